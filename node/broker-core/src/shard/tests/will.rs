//! Wills.

use std::time::Duration;

use verge_mesh_proto::{KeptWill, SessionName};
use verge_model::{Claim, ClientKey, MessageId, NodeKey};
use verge_mqtt_proto::ReasonCode;
use verge_storage::StoreRows as _;
use verge_storage::record::WillRecord;

use super::bed::Bed;
use super::client::{Client, v4, v5, want};
use super::mesh::Mesh;
use crate::mail::{HubMail, Mail};
use crate::shard::api::{WillMail, WillSaid};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_lost_connection_publishes_the_will_and_a_disconnect_does_not() {
    // [MQTT-3.1.2-8, MQTT-3.14.4-3]
    for persistent in [false, true] {
        let mut bed = Bed::new(1);
        let watcher = watch(&mut bed);
        let who = if persistent { v5("v").persistent() } else { v4("v") }.will("w", "gone", 0);
        let client = bed.connect(&who);
        bed.send(client, client.disconnect(ReasonCode::Success));
        bed.expect(watcher, &[]);
        let client = bed.connect(&who);
        bed.lose(client);
        bed.expect(watcher, &["publish w q1 id=16385 \"gone\""]);
        bed.wait(100 * SECOND);
        bed.expect(watcher, &[]);
    }
}

#[test]
fn a_disconnect_that_is_not_normal_publishes_the_will_mqtt_3_1_2_8() {
    for reason in [
        ReasonCode::DisconnectWithWill,
        ReasonCode::UnspecifiedError,
        ReasonCode::ImplementationSpecificError,
        ReasonCode::PacketTooLarge,
        ReasonCode::PayloadFormatInvalid,
    ] {
        let mut bed = Bed::new(1);
        let watcher = watch(&mut bed);
        let client = bed.connect(&v5("v").will("w", "gone", 0));
        bed.send(client, client.disconnect(reason));
        assert_eq!(bed.got(watcher).len(), 1, "{reason:?}");
    }
}

#[test]
fn a_client_that_is_elsewhere_now_is_gone_here_though_nobody_keeps_its_session_mqtt_3_1_4_3() {
    for there in [v5("v"), v5("v").persistent().expiry(0)] {
        let mut mesh = Mesh::new(&["a", "b"]);
        let watcher = mesh.at(0, watch);
        let here = mesh.at(0, |a| a.connect(&v5("v").will("w", "gone", 0)));
        let there = mesh.at(1, |b| b.connect(&there));
        mesh.at(0, |a| {
            a.expect(here, &["connack present=0", "disconnect Session taken over", "closed"])
        });
        mesh.at(0, |a| a.expect(watcher, &[]));
        mesh.at(1, |b| b.expect(there, &["connack present=0"]));
        // Back again, and what is late finds another session.
        let late = mesh.at(0, |a| a.connect(&v5("v")));
        mesh.at(1, |b| b.got(there));
        assert!(!mesh.nodes[1].is_open(there));
        let ended = SessionName { client: ClientKey::anonymous("v"), session: 1 };
        mesh.at(0, |a| a.mail(0, Mail::TakenOver(ended)));
        assert!(mesh.nodes[0].is_open(late));
    }
}

#[test]
fn a_delayed_will_waits_and_a_return_cancels_it() {
    // [MQTT-3.1.3-9]
    let mut bed = Bed::new(1);
    let watcher = watch(&mut bed);
    let who = v5("v").persistent().will("w", "gone", 10);
    let client = bed.connect(&who);
    bed.lose(client);
    bed.wait(9 * SECOND);
    let client = bed.connect(&who);
    bed.wait(30 * SECOND);
    bed.expect(watcher, &[]);
    bed.lose(client);
    bed.wait(9 * SECOND);
    bed.expect(watcher, &[]);
    bed.wait(2 * SECOND);
    assert_eq!(bed.got(watcher).len(), 1);
}

#[test]
fn a_delayed_will_comes_with_the_end_of_its_session() {
    let mut bed = Bed::new(1);
    let watcher = watch(&mut bed);
    let client = bed.connect(&v5("v").persistent().expiry(5).will("w", "gone", 100));
    bed.lose(client);
    bed.wait(6 * SECOND);
    assert_eq!(bed.got(watcher).len(), 1);
    bed.wait(200 * SECOND);
    bed.expect(watcher, &[]);
}

#[test]
fn the_will_of_a_client_whose_node_crashed_is_published_after_its_delay() {
    let mut bed = Bed::new(1);
    let watcher = watch(&mut bed);
    bed.connect(&v5("v").persistent().will("w", "gone", 10));
    bed.got(watcher);
    let mut bed = bed.crash();
    let watcher = watch(&mut bed);
    bed.wait(9 * SECOND);
    bed.expect(watcher, &[]);
    bed.wait(2 * SECOND);
    assert_eq!(bed.got(watcher).len(), 1);
}

pub(super) fn watch(bed: &mut Bed) -> Client {
    let watcher = bed.connect(&v5("watcher"));
    bed.send(watcher, watcher.subscribe(1, want("w", 1)));
    bed.got(watcher);
    watcher
}

/// What the node said of Wills since the last look.
#[expect(clippy::wildcard_enum_match_arm, reason = "other mail is of no interest here")]
pub(super) fn said(bed: &mut Bed) -> Vec<String> {
    let said = std::mem::take(&mut bed.hub).into_iter().filter_map(|(_, mail)| match mail {
        HubMail::Will(WillSaid::Keep { client, will }) => {
            let will = will.map(|will| will.delay_secs);
            Some(format!("keep {} {will:?}", client.client_id))
        }
        HubMail::Will(WillSaid::Recovered { client, .. }) => {
            Some(format!("recovered {}", client.client_id))
        }
        HubMail::Will(WillSaid::Held { client, .. }) => Some(format!("held {}", client.client_id)),
        HubMail::Will(WillSaid::Published(id)) => Some(format!("published {}", id.is_will())),
        _ => None,
    });
    said.collect()
}

#[test]
fn others_keep_a_will_while_it_may_be_due() {
    let mut bed = Bed::in_mesh("a");
    let who = v5("v").will("w", "gone", 7);
    let client = bed.connect(&who);
    assert_eq!(said(&mut bed), ["keep v Some(0)"], "its session ends with its connection");
    bed.send(client, client.disconnect(ReasonCode::Success));
    assert_eq!(said(&mut bed), ["keep v None"]);
    let client = bed.connect(&v5("u").will("w", "gone", 0));
    bed.lose(client);
    assert_eq!(said(&mut bed), ["keep u Some(0)", "keep u None"], "it is published");
    let client = bed.connect(&v5("w"));
    bed.lose(client);
    assert!(said(&mut bed).is_empty());
}

#[test]
fn a_kept_will_is_published_once_and_not_for_a_client_that_is_here() {
    let mut bed = Bed::in_mesh("b");
    let watcher = watch(&mut bed);
    let name = |seq| MessageId { node: NodeKey(9), incarnation: 1, seq: seq | MessageId::WILL };
    let will = WillRecord {
        topic: "w".into(),
        payload: "gone".into(),
        qos: 1,
        retain: false,
        delay_secs: 0,
        properties: vec![0; 16].into(),
    };
    let kept = |seq| {
        let claim = Claim { epoch: 1, node: NodeKey(9) };
        Box::new(KeptWill { id: name(seq), claim, delay_secs: 0, will: will.clone() })
    };
    let client = ClientKey::anonymous("v");
    let publish = |bed: &mut Bed, seq| {
        bed.mail(0, Mail::Will(WillMail::Publish { client: client.clone(), will: kept(seq) }));
    };
    said(&mut bed);
    publish(&mut bed, 1);
    assert_eq!(bed.got(watcher).len(), 1);
    assert_eq!(said(&mut bed), ["published true"]);
    publish(&mut bed, 1);
    let mut bed = bed.crash();
    let watcher = watch(&mut bed);
    bed.shared.wills.restore(bed.store.published_wills().map(|row| row.unwrap().0.0));
    publish(&mut bed, 1);
    assert!(bed.got(watcher).is_empty(), "it was published in an earlier life");
    bed.connect(&v5("v"));
    said(&mut bed);
    let asked = WillMail::Asked { from: NodeKey(4), client: client.clone() };
    bed.mail(0, Mail::Will(asked));
    publish(&mut bed, 2);
    assert!(bed.got(watcher).is_empty(), "the client is here");
    assert_eq!(said(&mut bed), ["held v"]);
}

#[test]
fn a_node_of_a_mesh_that_goes_down_leaves_wills_to_the_others() {
    for peers in [true, false] {
        let mut bed = Bed::in_mesh("a");
        let watcher = watch(&mut bed);
        if peers {
            bed.mail(0, Mail::PeerUp(NodeKey(4)));
        }
        let client = bed.connect(&v5("v").will("w", "gone", 0));
        assert_eq!(said(&mut bed), ["keep v Some(0)"]);
        bed.mail(0, Mail::Shutdown);
        bed.lose(client);
        bed.wait(20 * SECOND);
        let over = if peers { vec![] } else { vec!["keep v None".to_owned()] };
        assert_eq!(said(&mut bed), over);
        let published = bed.got(watcher).iter().filter(|packet| packet.contains("gone")).count();
        assert_eq!(published, 0, "the watcher is sent away as well");
    }
}

#[test]
fn the_will_of_a_session_without_expiry_outlives_its_node() {
    for comes_back in [false, true] {
        let mut bed = Bed::new(1);
        let who = v5("v").will("w", "gone", 0).retained_will();
        bed.connect(&who);
        let ends_well = bed.connect(&v5("other").will("x", "gone", 0).retained_will());
        bed.send(ends_well, ends_well.disconnect(ReasonCode::Success));
        let mut bed = bed.crash();
        if comes_back {
            // Its session ended with the connection, whatever it asks for.
            let back = bed.connect(&v5("v").persistent());
            bed.expect(back, &["connack present=0"]);
        }
        bed.wait(SECOND);
        let watcher = bed.connect(&v5("watcher"));
        bed.send(watcher, watcher.subscribe(1, want("#", 0)));
        let got = bed.got(watcher);
        assert_eq!(got[2..], ["publish w retain \"gone\""], "{comes_back}");
        assert_eq!(bed.store.sessions().count(), usize::from(comes_back));
        bed.lose(watcher);
    }
}
