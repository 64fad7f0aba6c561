//! Wills of clean sessions that a node of a mesh finds when it restarts.

use std::time::Duration;

use verge_model::NodeKey;
use verge_mqtt_proto::ReasonCode;
use verge_storage::StoreRows as _;

use super::bed::Bed;
use super::client::v5;
use super::will::{said, watch};
use crate::mail::{HubMail, Mail};
use crate::shard::api::{WillMail, WillSaid};

#[test]
fn a_recovered_will_is_published_when_the_hub_decides_and_only_once() {
    let (mut bed, publish) = restarted();
    let watcher = watch(&mut bed);
    bed.wait(Duration::from_secs(70));
    bed.expect(watcher, &[]);
    assert_eq!(bed.store.sessions().count(), 1, "the row outlasts an isolated node's wait");
    bed.mail(0, publish);
    bed.expect(watcher, &["publish w q1 id=16385 \"gone\""]);
    assert_eq!(bed.store.sessions().count(), 0);
    assert!(said(&mut restart(bed)).is_empty());
}

#[test]
fn a_recovered_will_outlives_another_crash() {
    let (bed, _) = restarted();
    assert_eq!(said(&mut restart(bed)), ["recovered v"]);
}

#[test]
fn a_recovered_will_that_the_hub_withdraws_expires_unpublished() {
    let (mut bed, _) = restarted();
    let watcher = watch(&mut bed);
    bed.wait(Duration::from_secs(120));
    bed.expect(watcher, &[]);
    assert_eq!(bed.store.sessions().count(), 0);
}

#[test]
fn a_recovered_will_is_not_published_for_a_client_that_is_back() {
    let (mut bed, publish) = restarted();
    let watcher = watch(&mut bed);
    let client = bed.connect(&v5("v"));
    bed.mail(0, publish);
    bed.expect(client, &["connack present=0"]);
    bed.expect(watcher, &[]);
    assert!(said(&mut restart(bed)).is_empty());
}

#[test]
fn a_will_that_is_over_is_not_recovered() {
    let mut bed = Bed::in_mesh("a");
    let polite = bed.connect(&v5("polite").will("w", "gone", 0));
    bed.send(polite, polite.disconnect(ReasonCode::Success));
    let lost = bed.connect(&v5("lost").will("w", "gone", 0));
    bed.lose(lost);
    assert!(said(&mut restart(bed)).is_empty());
}

#[test]
fn a_shutdown_keeps_the_wills_that_it_leaves_to_peers() {
    for has_peers in [true, false] {
        let mut bed = Bed::in_mesh("a");
        if has_peers {
            bed.mail(0, Mail::PeerUp(NodeKey(4)));
        }
        let client = bed.connect(&v5("v").will("w", "gone", 0).retained_will());
        bed.mail(0, Mail::Shutdown);
        bed.lose(client);
        let mut bed = restart(bed);
        let recovered: &[&str] = if has_peers { &["recovered v"] } else { &[] };
        assert_eq!(said(&mut bed), recovered);
        let is_published = bed.shared.retained.get("w").is_some();
        assert_eq!(is_published, !has_peers);
    }
}

/// Crashes a node, and lets the next incarnation find the sessions that were connected.
fn restart(bed: Bed) -> Bed {
    let mut bed = bed.crash();
    bed.wait(Duration::from_millis(100));
    bed
}

/// A node that crashed with client `v` connected, and the mail that would publish its Will.
fn restarted() -> (Bed, Mail) {
    let mut bed = Bed::in_mesh("a");
    bed.connect(&v5("v").will("w", "gone", 0));
    let mut bed = restart(bed);
    let publish = bed.hub.drain(..).find_map(|(_, mail)| {
        let HubMail::Will(WillSaid::Recovered { client, will }) = mail else { return None };
        Some(Mail::Will(WillMail::Publish { client, will }))
    });
    (bed, publish.expect("the hub is given the Will"))
}
