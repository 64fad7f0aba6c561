//! Interleaves handshakes with the turns of the shard that shares their thread.
//!
//! Each handshake step waits until the shard has had a turn. A handshake costs a few hundred
//! microseconds, or a millisecond with the curves that some clients require. In a connection storm
//! or an attack, the thread would otherwise run sixty of them before it checks its sockets again,
//! and delay every message by that long.
//!
//! A handshake that has begun goes before those that have not. In arrival order, a storm would spend
//! its whole time limit on first steps and admit nobody. Long turns earn more steps, so that a
//! saturated shard still admits clients.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Small steps between two turns, of some ten microseconds each. A step of a handshake counts for all.
const A_TURN: u8 = 8;

/// As many while messages go through the node.
const BESIDE_OTHERS: u8 = 4;

/// Each such time of the shard's work earns a small step: handshakes get about a fifth of the thread.
const WORK_FOR_A_STEP: Duration = Duration::from_micros(100);

thread_local! {
    static STEPS: RefCell<Steps> = const {
        RefCell::new(Steps { shard: None, left: A_TURN, waiting: VecDeque::new(), waited: false, earned: 0 })
    };
}

struct Steps {
    /// The shard's task; on a thread without one, nobody waits.
    shard: Option<Waker>,
    /// How many small steps may be done before the shard's next turn.
    left: u8,
    /// Handshakes that wait: a few entries at most for each connection that has not said CONNECT.
    waiting: VecDeque<(Waker, u8)>,
    /// Whether any did when the shard's turn began.
    waited: bool,
    /// Small steps that the last turn has earned.
    earned: u8,
}

/// Ready when a handshake may do its next step.
pub(super) fn poll_step(cx: &Context<'_>) -> Poll<()> {
    poll_steps(cx, A_TURN)
}

/// The same for a handshake that has had its first step.
pub(super) fn poll_later_step(cx: &Context<'_>) -> Poll<()> {
    let step = poll_step(cx);
    if step.is_pending() {
        STEPS.with_borrow_mut(|steps| steps.waiting.rotate_right(1));
    }
    step
}

/// Waits until a socket may be accepted, read, or closed.
pub(super) async fn small_step() {
    std::future::poll_fn(|cx| poll_steps(cx, 1)).await;
}

fn poll_steps(cx: &Context<'_>, count: u8) -> Poll<()> {
    STEPS.with_borrow_mut(|steps| {
        let Some(shard) = &steps.shard else { return Poll::Ready(()) };
        if steps.left > 0 {
            steps.left = steps.left.saturating_sub(count);
            return Poll::Ready(());
        }
        steps.waiting.push_back((cx.waker().clone(), count));
        shard.wake_by_ref();
        Poll::Pending
    })
}

/// Whether steps waited for this turn, so that the thread goes on with them after it. A listener with thousands
/// to accept is one who waits.
pub(crate) fn are_waiting() -> bool {
    STEPS.with_borrow(|steps| steps.waited)
}

/// The shard has kept the thread for so long while steps waited.
pub(crate) fn shard_has_worked(time: Duration) {
    STEPS.with_borrow_mut(|steps| steps.earned = time.div_duration_f32(WORK_FOR_A_STEP) as u8);
}

/// The shard has no more turns, so no handshake waits for one.
pub(crate) fn shard_has_ended() {
    STEPS.with_borrow_mut(|steps| {
        steps.shard = None;
        steps.waiting.drain(..).for_each(|(next, _)| next.wake());
    });
}

/// The shard of this thread has a turn: a handshake may do its next step then.
pub(crate) fn shard_has_turn(cx: &Context<'_>, is_live: bool) {
    STEPS.with_borrow_mut(|steps| {
        match &mut steps.shard {
            Some(shard) => shard.clone_from(cx.waker()),
            None => steps.shard = Some(cx.waker().clone()),
        }
        steps.left = if is_live { BESIDE_OTHERS } else { A_TURN };
        steps.left = steps.left.max(std::mem::take(&mut steps.earned));
        steps.waited = !steps.waiting.is_empty();
        let mut woken = 0_u8;
        while woken < steps.left
            && let Some((next, count)) = steps.waiting.pop_front()
        {
            woken = woken.saturating_add(count);
            next.wake();
        }
        if !steps.waiting.is_empty() {
            cx.waker().wake_by_ref();
        }
    });
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_handshake_does_one_step_in_each_turn_of_its_shard() {
        let [shard, one, other] = [(); 3].map(|()| Arc::new(Woken(AtomicUsize::new(0))));
        let count = |woken: &Arc<Woken>| woken.0.load(Ordering::Relaxed);
        let step = |who: &Arc<Woken>| {
            let waker = Waker::from(Arc::clone(who));
            let step = pin!(std::future::poll_fn(|cx| poll_step(cx)));
            step.poll(&mut Context::from_waker(&waker)).is_ready()
        };
        let turn = || {
            let waker = Waker::from(Arc::clone(&shard));
            shard_has_turn(&Context::from_waker(&waker), false);
        };
        assert!(step(&one) && step(&one), "no shard is on this thread");
        turn();
        assert_eq!([step(&one), step(&one), step(&other)], [true, false, false]);
        assert_eq!((count(&shard), count(&one), count(&other)), (2, 0, 0), "the shard is asked");
        turn();
        assert_eq!((count(&shard), count(&one), count(&other)), (3, 1, 0), "and asks itself");
        assert!(step(&one));
        turn();
        assert_eq!((count(&shard), count(&other)), (3, 1));
        assert!(are_waiting(), "the last was woken, and has yet to do its step");
        assert!(step(&other));
        turn();
        assert!(!are_waiting());
    }
}
