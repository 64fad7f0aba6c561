//! Tests of a hub's behaviour before and between inputs.

mod retained;

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::{MeshConfig, MeshCore, Restored, RestoredRoutes, RouteHead};
use verge_model::{Class, Extent, Hlc, MessageId, Millis, NodeId, NodeKey, Now, Role, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{KeptProperties, QoS, TopicFilter, TopicName};
use verge_storage::{Promise, StoreError};

use super::{Hub, HubConfig, HubOutput};
use crate::mail::{HubMail, Mail};
use crate::record::ForwardRecord;
use crate::router::{ForwardTargets, Matches, Origin, Subscriber};
use crate::shard::api::Ticket;
use crate::shared::NodeShared;
use crate::topic_policy::TopicRules;

fn hub(restored: Restored) -> (Hub, Arc<NodeShared>) {
    let id: NodeId = "rsu-1".parse().unwrap();
    let config = MeshConfig {
        node_id: id.clone(),
        role: Role::Rsu,
        region: "north".into(),
        advertise: ([127, 0, 0, 1], 14_600).into(),
        position: None,
        listeners: vec![],
        admin: None,
        incarnation: 2,
        log_id: 7,
        dials_only: false,
        join: vec![],
        lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
        forget_after: None,
    };
    let core = MeshCore::new(config, restored, Now::default(), 1);
    let shared = Arc::new(NodeShared::new(id.key(), 2, TopicRules::default()));
    let config = HubConfig { shards: 1, promise: Promise::Buffered };
    (Hub::new(config, core, Arc::clone(&shared)), shared)
}

#[test]
fn the_router_knows_the_routes_of_an_earlier_life_before_any_client_is_served() {
    let known = RestoredRoutes {
        origin: NodeKey(5),
        head: RouteHead { incarnation: 1, seq: 1 },
        routes: vec![("cmd/v1".into(), 1)],
    };
    let restored = Restored { routes: vec![known], ..Restored::default() };
    let (_hub, shared) = hub(restored);

    let mut matches = Matches::default();
    shared.router.matches("cmd/v1", Origin::Here, &"p".into(), &mut matches);
    assert_eq!(matches.remotes.iter().map(|found| found.node).collect::<Vec<_>>(), [NodeKey(5)]);
}

/// A message of another node, for whoever wants topic `t` here.
struct Forwards(Hub, u64);

impl Forwards {
    fn take(&mut self, qos: QoS, again: bool) {
        let message = Message {
            id: MessageId { node: NodeKey(5), incarnation: 1, seq: self.1 },
            publisher: "p".into(),
            stamp: Hlc::from_wall(UnixMillis(1)),
            expires_at: None,
            topic: TopicName::parse("t").unwrap(),
            qos,
            retain: false,
            class: Class::Telemetry,
            properties: KeptProperties::default(),
            payload: Bytes::from_static(b"m"),
            row: None,
        };
        let targets = ForwardTargets { plain: true, ..ForwardTargets::default() };
        let (message, extent) = (message_to_record(&message), Extent::default());
        let record = ForwardRecord { targets, message, extent, crosses: false, routes: None };
        let log = (NodeKey(5), 3, Class::Telemetry, self.1);
        self.0.accept(log, &record.encode(), again, Now::default());
        self.1 += 1;
    }

    /// What the turn that ends at this time asks for.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn turn(&mut self, now: u64) -> Vec<String> {
        self.0.end_turn(Now { mono: Millis(now), wall: UnixMillis(now) });
        let said = std::iter::from_fn(|| self.0.poll_output()).map(|output| match output {
            HubOutput::Commit { ticket, .. } => format!("commit {}", ticket.0),
            HubOutput::Mail { mail: Mail::Deliver(deliveries), .. } => {
                let to = deliveries.iter().map(|delivery| delivery.session.0.to_string());
                format!("to {}", to.collect::<Vec<_>>().join(" "))
            }
            _ => "something else".into(),
        });
        said.collect()
    }

    fn commit(&mut self, ticket: u64, result: Result<(), StoreError>) {
        self.0.handle_commit(Ticket(ticket), result, Now::default());
    }
}

/// Session 1 is stored, 2 is not.
fn forwards(sessions: &[u64]) -> Forwards {
    let (hub, shared) = hub(Restored::default());
    for session in sessions {
        let subscriber = Subscriber {
            shard: ShardIndex(0),
            session: SessionNo(*session),
            tag: StreamTag::CONTROL,
            client: None,
            options: Subscription::with_qos(QoS::ExactlyOnce),
            durable: *session == 1,
            online: true,
        };
        shared.router.subscribe(&TopicFilter::parse("t").unwrap(), subscriber);
    }
    Forwards(hub, 1)
}

#[test]
fn who_is_there_gets_a_forwarded_message_at_once_and_its_place_is_stored_with_others() {
    let mut forwards = forwards(&[2]);
    forwards.take(QoS::AtLeastOnce, false);
    assert_eq!(forwards.turn(0), ["to 2"]);
    let due = forwards.0.poll_timeout().0;
    forwards.take(QoS::AtLeastOnce, false);
    assert_eq!(forwards.turn(due - 1), ["to 2"]);
    assert_eq!(forwards.turn(due), ["commit 1"]);
    for _ in 0..63 {
        forwards.take(QoS::AtLeastOnce, false);
        assert_eq!(forwards.turn(due), ["to 2"]);
    }
    forwards.take(QoS::AtLeastOnce, false);
    assert_eq!(forwards.turn(due), ["commit 2", "to 2"], "no more than so many wait");
}

#[test]
fn who_has_a_stored_session_gets_it_when_it_is_durable() {
    let mut forwards = forwards(&[1, 2]);
    forwards.take(QoS::AtLeastOnce, false);
    assert_eq!(forwards.turn(0), ["commit 1", "to 2"]);
    forwards.commit(1, Ok(()));
    assert_eq!(forwards.turn(0), ["to 1"]);
}

#[test]
fn exactly_once_waits_for_the_disk_and_nothing_overtakes_it() {
    let mut forwards = forwards(&[2]);
    forwards.take(QoS::ExactlyOnce, false);
    assert_eq!(forwards.turn(0), ["commit 1"]);
    forwards.take(QoS::AtLeastOnce, false);
    assert_eq!(forwards.turn(0), ["commit 2"]);
    forwards.commit(1, Ok(()));
    forwards.commit(2, Ok(()));
    assert_eq!(forwards.turn(0), ["to 2 2"]);
}

#[test]
fn what_could_not_be_stored_comes_again_for_those_who_have_nothing_yet() {
    let full = || Err(StoreError::Io { detail: "No space left on device".into() });
    let mut forwards = forwards(&[1, 2]);
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        forwards.take(qos, false);
        forwards.turn(0);
    }
    forwards.commit(1, full());
    forwards.commit(2, full());
    let said = forwards.turn(0);
    assert_eq!(said.last().unwrap(), "to 2", "the second had waited: {said:?}");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        forwards.take(qos, true);
    }
    assert_eq!(forwards.turn(0), ["commit 3"]);
    forwards.commit(3, Ok(()));
    assert_eq!(forwards.turn(0), ["to 1 1"]);
}

#[test]
fn a_group_is_announced_with_one_marker_that_follows_its_members() {
    let (mut hub, shared) = hub(Restored::default());
    let group = TopicFilter::parse("$share/g/t").unwrap();
    let mut announced = || {
        hub.handle_mail(HubMail::AddRoute(group.clone()), Now::default());
        let mut routes: Vec<String> = hub.core.own_routes().map(str::to_owned).collect();
        routes.sort();
        routes
    };
    let member = Subscriber {
        shard: ShardIndex(0),
        session: SessionNo(1),
        tag: StreamTag::CONTROL,
        client: Some(Box::new("c".into())),
        options: Subscription::with_qos(QoS::AtLeastOnce),
        durable: true,
        online: true,
    };
    shared.router.subscribe(&group, member);
    assert_eq!(announced(), ["$share/g/t", "$share/online/$SYS/members/$share/g/t"]);
    shared.router.set_online(SessionNo(1), std::iter::once(&group), false);
    assert_eq!(announced(), ["$share/g/t", "$share/offline/$SYS/members/$share/g/t"]);
    shared.router.unsubscribe(&group, SessionNo(1), StreamTag::CONTROL);
    assert!(announced().is_empty());
}
