//! Every origin against every policy, observed at a subscriber.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use serde_json::json;
use verge_access::policy::Source;
use verge_access::{Login, Template};
use verge_broker_types::options::RealmQuota;
use verge_broker_types::rules::Validation;
use verge_functions::{Activity, Function};
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_mesh_proto::settings::Setting;
use verge_model::Role;
use verge_mqtt_proto::{QoS, TopicFilter, TopicName};
use verge_rules::action::Publication;
use verge_rules::{Destination, Effect, Event, RuleSet, Schemas};
use verge_warnings::v2x::SignedTopics;

use crate::admission::{Draft, Origin, Policy};
use crate::mail::Mail;
use crate::realms::Realms;
use crate::rules::{Custody, Engine, Ingress, Outputs};
use crate::shard::api::{Admission, NodeMessage};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, Who, post, v5, want};
use crate::shard::things;
use crate::shared::NodeShared;
use crate::things::ThingDriver;

/// Too large for the listener, unsigned, and no Protobuf message.
const PAYLOAD: &str = "probe";

/// An `x` where the policy keeps the message from its topic.
///
/// For a Will or a delayed message, bans, quotas and grants begin while it waits.
fn is_stopped(origin: Origin, policy: Policy) -> bool {
    #[rustfmt::skip]
    let row: [&str; 11] = match origin {
        //                        size ban  quota $SYS thing ACL mount grant sign schema rate
        Origin::Client =>        ["x", "x", "x", "x", "x", "x", "x", "x", "x", "x", "x"],
        Origin::DelayedClient => ["x", "x", "x", "x", "x", "x", "x", "x", "x", "x", "x"],
        Origin::DeclaredWill =>  ["x", "x", "-", "x", "x", "x", "x", "x", "x", "x", "-"],
        Origin::Will =>          ["x", "x", "-", "x", "x", "x", "x", "-", "x", "x", "-"],
        Origin::DelayedWill =>   ["x", "x", "x", "x", "x", "x", "x", "-", "x", "x", "-"],
        Origin::Delayed =>       ["x", "x", "-", "x", "x", "x", "x", "-", "x", "x", "-"],
        Origin::Rule =>          ["-", "-", "-", "x", "x", "-", "-", "x", "x", "-", "-"],
        Origin::Function =>      ["-", "-", "-", "x", "x", "-", "-", "x", "x", "x", "-"],
        Origin::Bridge =>        ["-", "-", "-", "x", "x", "-", "-", "x", "x", "x", "-"],
        Origin::Things =>        ["-", "-", "-", "-", "-", "-", "-", "-", "x", "-", "-"],
        Origin::JobAnswer =>     ["-", "-", "-", "-", "-", "-", "-", "-", "-", "-", "-"],
        Origin::System =>        ["-", "-", "-", "-", "-", "-", "-", "-", "-", "-", "-"],
        Origin::Operator =>      ["-", "-", "-", "-", "-", "-", "-", "x", "-", "-", "-"],
    };
    let cell = match policy {
        Policy::Size => row[0],
        Policy::Ban => row[1],
        Policy::Quota => row[2],
        Policy::ReservedTopic => row[3],
        Policy::ThingTopic => row[4],
        Policy::Permission => row[5],
        Policy::Mountpoint => row[6],
        Policy::Grant => row[7],
        Policy::Signature => row[8],
        Policy::Schema => row[9],
        Policy::Rate => row[10],
    };
    cell == "x"
}

#[test]
fn security_every_origin_meets_its_policies() {
    let mut wrong = Vec::new();
    let Ok(()) = Origin::try_each::<std::convert::Infallible>(|origin| {
        assert!(Case::new(None).delivers(origin), "{origin:?} without a policy");
        Policy::try_each(|policy| {
            let is_delivered = Case::new(Some(policy)).delivers(origin);
            if is_delivered == is_stopped(origin, policy) {
                wrong.push((origin, policy));
            }
            Ok(())
        })
    });
    assert_eq!(wrong, []);
}

#[test]
fn an_invalid_delayed_message_is_refused_before_it_is_acknowledged() {
    let mut case = Case::new(Some(Policy::Schema));
    let car = case.connect(&v5("car"));
    case.bed.send(car, car.publish(post("$delayed/1/valid", PAYLOAD).q1(1)));
    assert!(case.bed.raw(car).windows(3).any(|bytes| bytes == [0, 1, 0x99]));
}

#[test]
fn the_packet_id_of_an_oversized_qos_2_message_stays_free() {
    let mut case = Case::new(Some(Policy::Size));
    for post in [post("t", PAYLOAD).q2(1), post("t", "ok").q2(1).dup()] {
        let car = case.connect(&v5("car").persistent());
        case.bed.send(car, car.publish(post));
    }
    assert_eq!(case.bed.got(case.watcher).len(), 1);
}

/// A node with all policies, and a message that breaks one of them or none.
struct Case {
    bed: Bed,
    broken: Option<Policy>,
    topic: &'static str,
    watcher: Client,
    access: Arc<verge_access::Policy>,
    verifications: mpsc::Receiver<Arc<verge_warnings::v2x::Verification>>,
}

impl Case {
    fn new(broken: Option<Policy>) -> Self {
        let topic = match broken {
            Some(Policy::ReservedTopic) => "$SYS/t",
            Some(Policy::ThingTopic) => "north/$aws/things/van/shadow/update/accepted",
            Some(Policy::Permission) => "denied",
            Some(Policy::Signature) => "signed",
            Some(Policy::Schema) => "valid",
            Some(
                Policy::Size
                | Policy::Ban
                | Policy::Quota
                | Policy::Mountpoint
                | Policy::Grant
                | Policy::Rate,
            )
            | None => "t",
        };
        let mut bed = Bed::configured(1, configure);
        let (queue, verifications) = mpsc::sync_channel(8);
        bed.shared.extensions.v2x.signed.connect(queue);
        install_rules(&bed.shared);
        let acl = verge_access::file::parse(r#"{deny, all, publish, ["denied"]}. {allow, all}."#);
        let sources = vec![Source::File("acl".to_owned(), Arc::new(acl.unwrap()))];
        let access = Arc::new(verge_access::Policy { sources, ..<_>::default() });
        bed.mail(0, Mail::Policy(Arc::clone(&access)));
        let watcher =
            log_in(&mut bed, &v5("watcher"), Login { superuser: true, ..Login::default() }, None);
        bed.send(watcher, watcher.subscribe(1, want(topic, 0)));
        bed.got(watcher);
        Self { bed, broken, topic, watcher, access, verifications }
    }

    fn delivers(mut self, origin: Origin) -> bool {
        let waits = matches!(origin, Origin::Will | Origin::DelayedWill | Origin::Delayed);
        if !waits {
            self.restrict();
        }
        self.publish(origin);
        if waits {
            self.restrict();
        }
        while let Ok(job) = self.verifications.try_recv() {
            job.verdict.set(Err(verge_v2x::Unverified::Unsigned)).unwrap();
            self.bed.settle();
        }
        self.bed.settle();
        self.bed.wait(Duration::from_secs(3));
        self.bed.got(self.watcher).iter().any(|line| line.contains(PAYLOAD))
    }

    fn publish(&mut self, origin: Origin) {
        let (topic, now) = (TopicName::parse(self.topic).unwrap(), self.bed.clock());
        let delayed: &str = format!("$delayed/1/{topic}").leak();
        let own = NodeMessage { topic: topic.clone(), payload: PAYLOAD.into(), retain: false };
        let publication = Publication {
            topic,
            payload: PAYLOAD.into(),
            qos: QoS::AtLeastOnce,
            retain: false,
            expiry_secs: None,
            user_properties: Vec::new(),
            skips_rules: false,
        };
        let (custody, shard) = (Custody(Box::new(drop)), &mut self.bed.shards[0]);
        match origin {
            Origin::Client | Origin::DelayedClient | Origin::Delayed => {
                let topic = if origin == Origin::Client { self.topic } else { delayed };
                let car = self.connect(&v5("car"));
                let burst = (1..=4).flat_map(|id| car.publish(post(topic, PAYLOAD).q1(id)));
                self.bed.send(car, burst.collect());
            }
            Origin::DeclaredWill | Origin::Will | Origin::DelayedWill => {
                let topic = if origin == Origin::DelayedWill { delayed } else { self.topic };
                let car = self.connect(&v5("car").persistent().will(topic, PAYLOAD, 1));
                self.bed.lose(car);
            }
            Origin::Rule => {
                let mut fields = verge_rules::Map::default();
                crate::rules::input::extend(&mut fields, [("topic", self.topic.into())]);
                self.bed.mail(0, Mail::Event(Event::Unsubscribed, fields));
            }
            Origin::Function => {
                let spec = serde_json::from_value(json!({"on": ["in"], "publish": ["#"]})).unwrap();
                let function =
                    Function::new("f", spec, Activity::new(|| ()).into()).unwrap().into();
                let effects = vec![Effect::Publish(publication)];
                self.bed.mail(
                    0,
                    Mail::Outputs(
                        Outputs { function, effects, callers: Vec::new(), custody }.into(),
                        None,
                    ),
                );
            }
            Origin::Bridge => {
                let source = Destination::new(Destination::BRIDGE, "b").unwrap();
                self.bed.mail(
                    0,
                    Mail::Ingress(
                        Ingress { source, publication, properties: <_>::default(), custody }.into(),
                    ),
                );
            }
            Origin::Things => {
                shard.with_run(now, |run| {
                    drop(run.publish(origin, "$things", publication, <_>::default()))
                });
            }
            Origin::JobAnswer => things::send_answer(
                shard,
                self.watcher.conn,
                Draft::of_node(own.topic, own.payload),
                now,
            ),
            Origin::System => self.bed.mail(0, Mail::Publish(vec![own])),
            Origin::Operator => shard.publish_own(origin, own, true, now),
        }
    }

    fn connect(&mut self, who: &Who) -> Client {
        let mut login = Login::default();
        login.change_context(|context| {
            context.payload_bytes_max = if self.broken == Some(Policy::Size) { 2 } else { 0 };
            context.is_realm_named = matches!(self.broken, Some(Policy::Quota | Policy::Rate));
            let realm = if self.broken == Some(Policy::Rate) { "slow" } else { "small" };
            context.realm = context.is_realm_named.then(|| realm.into());
        });
        log_in(&mut self.bed, who, login, (self.broken == Some(Policy::Mountpoint)).then_some("m/"))
    }

    /// Puts a ban, a full realm or a narrow grant into force.
    fn restrict(&mut self) {
        let shared = &self.bed.shared;
        if self.broken == Some(Policy::Ban) {
            let ban = json!({"as": "clientid", "who": "car", "by": "", "reason": "", "at": 0});
            self.access
                .directory
                .apply("ban/clientid/car", Some(ban.to_string().as_bytes()))
                .unwrap();
        } else if self.broken == Some(Policy::Grant) {
            let mut grant = Grant::new(Role::Rsu, "south".into());
            grant.publish = vec!["other".into()];
            let (key, value) = (format!("{GRANT_PREFIX}{}", self.bed.id), Some(grant.encode()));
            let (issuer, (certificates, signature)) = ("desk".parse().unwrap(), <_>::default());
            shared.grants.configure(std::slice::from_ref(&issuer), true);
            shared.grants.apply(&Setting { key, stamp: 1, issuer, value, certificates, signature });
        } else if matches!(self.broken, Some(Policy::Quota | Policy::Rate)) {
            let filler = self.connect(&v5("filler"));
            self.bed.send(filler, filler.publish(post("$delayed/60/filler", "x").q1(1)));
        }
        self.bed.mail(0, Mail::Policy(Arc::clone(&self.access)));
    }
}

fn log_in(bed: &mut Bed, who: &Who, login: Login, mountpoint: Option<&str>) -> Client {
    let client = bed.dial(who);
    let mountpoint = mountpoint.map(|text| Template::parse(text, &[]).unwrap().into());
    bed.shards[0].handle_admission(client.conn, Admission { principal: None, login, mountpoint });
    bed.send(client, who.bytes());
    bed.got(client);
    client
}

fn configure(mut shared: NodeShared) -> NodeShared {
    let required = vec![TopicFilter::parse("signed").unwrap()];
    shared.extensions.v2x.signed = SignedTopics::new(Vec::new(), required);
    shared.extensions.delayed = crate::extension::DelayedBounds::new(100, 100_000);
    let mut quota = RealmQuota::default();
    (quota.name, quota.queued_bytes_max) = ("small".into(), 1);
    let mut rate = RealmQuota::default();
    (rate.name, rate.publish_rate_max) = ("slow".into(), 1);
    let shared = Arc::new(shared.with_realms(Realms::with(&[quota, rate])));
    ThingDriver::open(&shared, <_>::default(), 1, || ()).unwrap();
    Arc::into_inner(shared).unwrap()
}

/// A rule that publishes to an event's topic, and a validation.
fn install_rules(shared: &NodeShared) {
    let (mut schemas, mut rules) = (Schemas::default(), RuleSet::default());
    // The descriptor set of a file `f` with `message M {}`.
    schemas.add_protobuf("s", b"\x0a\x08\x0a\x01f\x22\x03\x0a\x01M").unwrap();
    let validation = Validation {
        name: "v".into(),
        filter: TopicFilter::parse("valid").unwrap(),
        message_type: schemas.message_type("s", "M").unwrap(),
        refused: 0.into(),
    };
    let spec = json!({
        "id": "r",
        "sql": r#"SELECT topic FROM "$events/session_unsubscribed""#,
        "actions": [{"type": "republish", "topic": "${topic}", "payload": PAYLOAD, "qos": 1, "retain": false}],
    });
    let rule = verge_rules::Rule::compile(serde_json::from_value(spec).unwrap(), &schemas);
    rules.push(rule.unwrap().into()).unwrap();
    Engine::replace(shared, "n", rules, [validation].into());
}
