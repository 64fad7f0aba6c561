//! Routes of another node that come after messages which they want.

use std::time::Duration;

use verge_mesh_proto::{LateRoutes, RouteHead};
use verge_model::{Class, Millis, NodeKey};
use verge_storage::{Batch, Family, KeyRange, LogKey, Store as _, meta};

use crate::late::LateWindow;
use crate::late::timeline::HISTORY;
use crate::mail::{HubMail, Mail};
use crate::record::ForwardRecord;
use crate::shard::api::Terms;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, Post, post, v5};

const PEER: NodeKey = NodeKey(9);

#[test]
fn what_was_accepted_since_a_route_is_wanted_is_forwarded_once() {
    let (mut bed, client) = node(LateWindow::default());
    bed.shared.router.set_remote(PEER, &["a/known"], &[]);
    publish(&mut bed, client, post("a/x", "before").q1(1));
    bed.wait(Duration::from_secs(1));
    let since = bed.now;
    publish(&mut bed, client, post("a/known", "went").q1(1));
    publish(&mut bed, client, post("a/x", "1").q1(1));
    publish(&mut bed, client, post("a/x", "at most once"));
    publish(&mut bed, client, post("a/x", "expires").q1(1).expiry(1));
    publish(&mut bed, client, post("b", "for a group").q1(1));
    publish(&mut bed, client, post("a/y", "2").q2(1));
    bed.wait(Duration::from_secs(5));
    for filter in ["a/#", "a/+", "$share/g/b"] {
        comes(&bed, filter, since);
        bed.mail(0, Mail::LateRoutes);
    }
    assert_eq!(forwarded(&bed), ["went", "1", "2", "for a group"]);
    assert_eq!(counted(&bed), (3, 0));
}

#[test]
fn a_group_gets_what_went_to_none_of_its_members() {
    let (mut bed, client) = node(LateWindow::default());
    let since = bed.now;
    publish(&mut bed, client, post("t", "to nobody").q1(1));
    bed.shared.router.set_remote(NodeKey(8), &["$share/g/t"], &[]);
    publish(&mut bed, client, post("t", "to another member").q1(1));
    for _ in 0..2 {
        comes(&bed, "$share/g/t", since);
        bed.mail(0, Mail::LateRoutes);
    }
    assert_eq!(forwarded(&bed), ["to nobody"]);
}

#[test]
fn the_next_message_does_not_pass_them_though_the_mail_has_not_come() {
    let (mut bed, client) = node(LateWindow::default());
    publish(&mut bed, client, post("t", "1").q1(1));
    comes(&bed, "t", bed.now);
    publish(&mut bed, client, post("t", "2").q1(1));
    bed.mail(0, Mail::LateRoutes);
    assert_eq!(forwarded(&bed), ["1", "2"]);
}

#[test]
fn a_circle_wants_what_was_published_in_it() {
    let (mut bed, client) = node(LateWindow::default());
    publish(&mut bed, client, post("t", "far").q1(1).saying(&[("verge-position", "52,13")]));
    publish(&mut bed, client, post("t", "near").q1(1).saying(&[("verge-position", "48,11")]));
    publish(&mut bed, client, post("t", "still there").q1(1));
    comes(&bed, "$geo/48,11,500/t", bed.now);
    bed.mail(0, Mail::LateRoutes);
    assert_eq!(forwarded(&bed), ["near", "still there"]);
}

#[test]
fn a_route_that_is_older_than_what_is_kept_gets_the_rest_and_is_counted() {
    let short = LateWindow { age_max: Duration::from_secs(3), ..LateWindow::default() };
    let small = LateWindow { bytes_max: 500, ..LateWindow::default() };
    for window in [short, small] {
        let (mut bed, client) = node(window);
        let since = bed.now;
        publish(&mut bed, client, post("t", "1").q1(1));
        bed.wait(Duration::from_secs(5));
        publish(&mut bed, client, post("t", "2").q1(1));
        comes(&bed, "t", since);
        bed.mail(0, Mail::LateRoutes);
        assert_eq!((forwarded(&bed), counted(&bed)), (vec!["2".into()], (1, 1)), "{window:?}");
    }
}

#[test]
fn what_was_refused_goes_nowhere_later() {
    let (mut bed, client) = node(LateWindow::default());
    bed.commits = false;
    publish(&mut bed, client, post("t", "refused").q1(1).retain());
    bed.fail_commit();
    bed.commits = true;
    comes(&bed, "t", bed.now);
    bed.mail(0, Mail::LateRoutes);
    assert_eq!((forwarded(&bed), counted(&bed)), (vec![], (0, 1)));
}

#[test]
fn much_goes_a_batch_at_a_time_and_a_flush_waits_for_the_last() {
    const MANY: usize = 9_000;
    let (mut bed, client) = node(LateWindow::default());
    (0..MANY).for_each(|_| publish(&mut bed, client, post("t", "m").q1(1)));
    bed.commits = false;
    comes(&bed, "t", bed.now);
    bed.mail(0, Mail::LateRoutes);
    bed.mail(0, Mail::Barrier);
    let mut batches = 0;
    while !bed.hub.iter().any(|(_, mail)| matches!(mail, HubMail::Barrier)) {
        bed.commit();
        batches += 1;
    }
    assert_eq!((forwarded(&bed).len(), batches), (MANY, 3));
}

#[test]
fn a_cut_off_node_backfills_after_a_restart_what_was_accepted_since_the_route() {
    let (mut bed, client) = node(LateWindow::default());
    bed.shared.router.set_remote(PEER, &["a/known"], &[]);
    publish(&mut bed, client, post("a/x", "before").q1(1));
    bed.wait(Duration::from_secs(1));
    let since = bed.now;
    publish(&mut bed, client, post("a/x", "before the cut was noticed").q1(1));
    cut_off(&mut bed, true);
    publish(&mut bed, client, post("a/known", "went").q1(1));
    publish(&mut bed, client, post("a/x", "behind the cut").q2(1));
    assert_eq!(bed.shared.late.unrouted(), 4);
    bed.wait(Duration::from_secs(60));
    for filter in ["a/#", "a/+"] {
        bed = bed.crash();
        comes(&bed, filter, since);
        bed.mail(0, Mail::LateRoutes);
    }
    assert_eq!(forwarded(&bed), ["went", "before the cut was noticed", "behind the cut"]);
    assert_eq!(counted(&bed), (0, 0));
}

#[test]
fn a_cut_that_outlasts_the_memory_loses_nothing_and_its_rows_go_when_the_links_are_back() {
    let window = LateWindow { age_max: Duration::from_secs(30), bytes_max: 64 * 1024 };
    let (mut bed, client) = node(window);
    cut_off(&mut bed, true);
    let (since, all) = (bed.now, Vec::from_iter((0..3_000).map(|number| number.to_string())));
    for (number, payload) in all.iter().enumerate() {
        publish(&mut bed, client, post("t", payload.clone().leak()).q1(1));
        if number == 1_000 {
            bed.wait(Duration::from_secs(100));
        }
    }
    cut_off(&mut bed, false);
    comes(&bed, "t", since);
    comes(&bed, "#", since);
    bed.mail(0, Mail::LateRoutes);
    assert_eq!((forwarded(&bed), counted(&bed)), (all, (3_000, 0)));
    bed.wait(Duration::from_secs(31));
    let mut batch = Batch::new();
    bed.shared.late.delete_finished(&mut batch);
    bed.store.commit(&[batch], false).unwrap();
    assert_eq!([rows(&bed, meta::BACKFILL), rows(&bed, meta::LATE_ROUTES)], [0, 0]);
}

#[test]
fn a_backfill_that_a_restart_interrupts_goes_on() {
    let (mut bed, client) = node(LateWindow { bytes_max: 1024 * 1024, ..LateWindow::default() });
    cut_off(&mut bed, true);
    let since = bed.now;
    (0..20_000).for_each(|_| publish(&mut bed, client, post("t", "m").q1(1)));
    bed.commits = false;
    comes(&bed, "t", since);
    bed.mail(0, Mail::LateRoutes);
    while forwarded(&bed).is_empty() {
        bed.commit();
    }
    assert!(forwarded(&bed).len() < 20_000);
    let mut bed = bed.crash();
    bed.mail(0, Mail::LateRoutes);
    assert_eq!(forwarded(&bed).len(), 20_000);
}

#[test]
fn at_the_limit_of_the_disk_the_oldest_go_and_that_is_counted() {
    let (mut bed, client) = node(LateWindow { bytes_max: 8 * 1024, ..LateWindow::default() });
    cut_off(&mut bed, true);
    let since = bed.now;
    (0..4_000).for_each(|_| publish(&mut bed, client, post("t", "m").q1(1)));
    let kept = rows(&bed, meta::BACKFILL);
    assert!((1..3_000).contains(&kept), "{kept}");
    comes(&bed, "t", since);
    bed.mail(0, Mail::LateRoutes);
    assert_eq!(counted(&bed), (kept as u64, 1));
}

/// What the hub does when the node loses its links or has them again.
fn cut_off(bed: &mut Bed, is_cut_off: bool) {
    bed.shared.late.set_cut_off(is_cut_off.then_some(Millis(bed.now)));
    bed.mail(0, Mail::LateRoutes);
}

fn rows(bed: &Bed, rows: meta::Rows) -> usize {
    let (mut count, mut rest) = (0, Some(KeyRange::prefix(rows.prefix)));
    while let Some(range) = rest {
        let page = bed.store.scan(Family::Meta, &range, usize::MAX).unwrap();
        (count, rest) = (count + page.rows.len(), page.rest);
    }
    count
}

fn node(late_window: LateWindow) -> (Bed, Client) {
    let mut bed = Bed::in_mesh_with("a", Terms { late_window, ..Terms::default() });
    let client = bed.connect(&v5("p"));
    (bed, client)
}

fn publish(bed: &mut Bed, client: Client, post: Post) {
    bed.send(client, client.publish(post));
}

/// What the hub does before it writes to the shards.
fn comes(bed: &Bed, filter: &str, since: u64) {
    let routes = vec![(filter.into(), Millis(since) + HISTORY)];
    let late = LateRoutes { origin: PEER, known: Some(RouteHead::default()), routes };
    let mut batch = Batch::new();
    bed.shared.add_late_routes(late, bed.clock(), &mut batch);
    bed.store.commit(&[batch], false).unwrap();
}

/// Payloads in the peer's log.
fn forwarded(bed: &Bed) -> Vec<String> {
    let log = LogKey::Forward { peer: PEER, class: Class::Telemetry };
    let payload = |row: &[u8]| ForwardRecord::decode(row).unwrap().message.payload.to_vec();
    let rows = bed.store.read_log(log, 1, usize::MAX, usize::MAX).unwrap();
    rows.iter().map(|(_, row)| String::from_utf8(payload(row)).unwrap()).collect()
}

/// Messages that were backfilled, and how often not all were.
fn counted(bed: &Bed) -> (u64, u64) {
    let counters = bed.shared.counters.snapshot();
    (counters.late_routes_made_up, counters.late_routes_missed)
}
