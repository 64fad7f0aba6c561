//! Messages that some workers may not read.

use super::*;

const DENIED: Outcome = Outcome::Failed(Failure::Denied);

#[test]
fn security_a_worker_without_permission_makes_no_dead_letters_and_little_work() {
    for holder in [0, 1] {
        let mut mesh = Mesh::new(|it| (it.attempts_max, it.retry_delay_ms) = (1, 0));
        mesh.publish(holder, 0..3_000);
        mesh.join(1, 32);
        mesh.work_if(1, |_| false, 10_000);
        let status = mesh.status(holder);
        assert_eq!((status.dead_letters, status.counts.failed, status.denied), (0, 0, 3_000));
        mesh.publish(holder, 3_000..3_001);
        let (done, offered) = mesh.work_if(1, |it| it == 3_000, 4_000);
        assert!(done == [3_000] && offered <= 5 * 256 + 1, "{done:?} {offered}");
        mesh.join(2, 32);
        assert_eq!(mesh.work_if(2, |_| true, 3_000).0.len() + mesh.holds(1).len(), 3_000);
        mesh.leave_unsent(1);
        mesh.work_if(2, |_| true, 2_000);
        assert_eq!((mesh.rows(holder), mesh.status(holder).denied), (0, 0));
    }
}

#[test]
fn workers_with_different_permissions_each_get_their_messages() {
    let mut mesh = Mesh::new(|it| it.attempts_max = 1);
    (0..3).for_each(|node| mesh.join(node, 32));
    mesh.publish(0, 0..3_000);
    let mut done = 0;
    for _ in 0..500 {
        for node in 0..3 {
            done += mesh.work_if(node, |it| it % 3 == node as u64, 10).0.len();
        }
    }
    assert_eq!((done, mesh.rows(0)), (3_000, 0));
}

#[test]
fn bounds_retention_and_a_drain_reach_messages_that_no_worker_may_read() {
    let mut mesh = Mesh::new(|it| {
        (it.messages_max, it.policy, it.retention_ms) = (600, Overflow::DropOldest, 9_000)
    });
    mesh.publish(0, 0..600);
    mesh.join(0, 32);
    mesh.work_if(0, |_| false, 5_000);
    mesh.publish(0, 600..900);
    mesh.work_if(0, |_| false, 5_000);
    assert_eq!([Entry::Displaced, Entry::TooOld].map(|it| mesh.ledger[&it]), [300; 2]);
    mesh.leave_unsent(0);
    mesh.call(0, |it, _| it.set_targets(vec![NodeKey(2)], true));
    assert_eq!((mesh.rows(0), mesh.status(0).denied, mesh.status(2).waiting), (0, 0, 300));
}

impl Mesh {
    fn leave_unsent(&mut self, node: usize) {
        self.call(node, |it, _| it.set_worker("q", node as u64, None));
        self.answer(node, Outcome::Returned);
    }

    /// For some time, acknowledges what a worker may read. Returns that, and how many it was offered.
    fn work_if(
        &mut self,
        node: usize,
        may_read: impl Fn(u64) -> bool,
        millis: u64,
    ) -> (Vec<u64>, usize) {
        let (mut done, mut offered) = (Vec::new(), 0);
        for _ in 0..millis / 10 {
            while let Some(place) = self.offers.iter().position(|it| it.worker == node as u64) {
                let Offer { queue, worker, lease, message, .. } = self.offers.remove(place);
                let outcome = if may_read(message.id.seq) { Outcome::Done } else { DENIED };
                done.extend((outcome == Outcome::Done).then_some(message.id.seq));
                offered += 1;
                self.call(node, |it, io| it.handle_outcome((&queue, worker, lease), outcome, io));
            }
            self.wait(10);
        }
        (done, offered)
    }
}
