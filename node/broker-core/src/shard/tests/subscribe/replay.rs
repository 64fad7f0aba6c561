//! A retained message that changes while it waits for its SUBACK to be stored.

use std::sync::Arc;

use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;

use crate::mail::Mail;
use crate::planner::Planner;
use crate::router::{ForwardTargets, Origin};
use crate::shard::tests::bed::{Bed, far_message};
use crate::shard::tests::client::{Client, post, v5, want};

#[test]
fn an_unchanged_value_follows_the_suback() {
    let (mut bed, client) = subscribing();
    bed.expect(client, &[]);
    bed.commit_all();
    bed.expect(client, &["suback 1 [1]", "publish t q1 id=16385 retain \"old\""]);
}

#[test]
fn a_value_that_another_node_replaced_or_removed_is_not_sent_after_the_change() {
    for (payload, shown) in [("new", "\"new\""), ("", "\"\"")] {
        let (mut bed, client) = subscribing();
        let far = far_message(1, "t", payload, bed.now + 1);
        let message = Arc::new(Message { retain: true, qos: QoS::AtMostOnce, ..far });
        // The other node does not know the route yet.
        let targets = ForwardTargets::default();
        let mut planner = Planner::new(Arc::clone(&bed.shared));
        let origin = Origin::Forwarded(&targets);
        let plan = planner.plan(&message, origin, bed.clock(), &mut Batch::new());
        for (_, delivery) in plan.deliveries {
            bed.mail(0, Mail::Deliver(vec![delivery]));
        }
        bed.commit_all();
        assert_eq!(payloads(&mut bed, client), [shown]);
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)), "the old value leaves no row");
    }
}

#[test]
fn a_client_that_replaces_or_removes_the_value_itself_gets_both_in_order() {
    for (payload, shown) in [("new", "\"new\""), ("", "\"\"")] {
        let (mut bed, client) = subscribing();
        bed.send(client, client.publish(post("t", payload).q1(2).retain()));
        bed.commit_all();
        assert_eq!(payloads(&mut bed, client), ["\"old\"", shown]);
    }
}

/// A client whose subscription to `t`, which retains "old", is not stored yet.
fn subscribing() -> (Bed, Client) {
    let mut bed = Bed::new(1);
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "old").q1(1).retain()));
    let client = bed.connect(&v5("sub").persistent());
    bed.got(client);
    bed.commits = false;
    bed.send(client, client.subscribe(1, want("t", 1)));
    (bed, client)
}

fn payloads(bed: &mut Bed, client: Client) -> Vec<String> {
    let lines = bed.got(client);
    let published = lines.iter().filter(|line| line.starts_with("publish "));
    published.filter_map(|line| line.rsplit(' ').next()).map(str::to_owned).collect()
}
