//! The contract that every destination passes against its server: sinks, webhooks, bridges and the source.
//!
//! `VERGE_SINK_KILLS` sets how often the node and the cloud tier are killed.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{configured, connected, rule, send};
use crate::background::beside;
use crate::client::Client;
use crate::node::Node;
use crate::programs::run;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

/// Text that breaks a destination which does not escape.
pub(super) const HOSTILE: &str = "x'); DROP TABLE t; -- \" \\N \\ \t,= ${n} ü\n2nd line";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Sink,
    Webhook,
    Bridge,
    /// It reads what the sink `out` writes.
    Source,
}

/// A destination under test, named `out`.
pub(super) struct Subject {
    pub(super) kind: Kind,
    pub(super) server: Server,
    /// Its entry, without the name. Rows have the fields `n` and `text`.
    pub(super) config: String,
    /// A row that it can never store.
    pub(super) poison: Value,
    /// Whether its server fails for the text `refused`, with an error that an outage could have too.
    pub(super) refuses: bool,
    /// Its rows, as objects, in the order of their arrival if it keeps one.
    pub(super) read: fn(&Server) -> Vec<Value>,
}

impl Subject {
    pub(super) fn sink(
        server: Server,
        config: String,
        poison: Value,
        read: fn(&Server) -> Vec<Value>,
    ) -> Self {
        Self { kind: Kind::Sink, server, config, poison, refuses: false, read }
    }

    /// The numbers of its rows. Only sinks promise to repeat none.
    pub(super) fn numbers(&self) -> Vec<u64> {
        let number = |row: Value| row["n"].as_u64().or_else(|| row["n"].as_str()?.parse().ok());
        let (all, mut seen) =
            ((self.read)(&self.server).into_iter().filter_map(number), BTreeSet::new());
        all.filter(|n| seen.insert(*n) || self.kind == Kind::Sink).collect()
    }

    #[track_caller]
    pub(super) fn has_all_up_to(&self, last: u64) {
        until("the last row has arrived", || self.numbers().contains(&last));
        let numbers = self.numbers();
        let wrong = numbers.iter().zip(1..).find(|(found, wanted)| *found != wanted);
        assert_eq!((numbers.len() as u64, wrong), (last, None));
    }
}

pub(super) fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A subject with its node, then the cloud tier if it needs one.
struct Rig {
    subject: Subject,
    processes: Vec<Node>,
    car: Client,
    /// Its type in destinations and warnings, and the start of its metrics.
    words: (&'static str, &'static str),
    /// The last row that must arrive, and the dead letters so far.
    last: u64,
    dead: usize,
}

/// Runs the whole contract. A second sink, which never answers, must hold up nothing.
pub(super) fn contract(site: &Site, subject: Subject) {
    let mut rig = Rig::start(site, subject);
    rig.a_rejected_row_holds_up_no_other();
    if rig.subject.refuses {
        rig.rows_that_keep_failing_give_way_to_a_later_one();
    }
    rig.a_silent_server_shows();
    rig.an_outage_shows_and_loses_nothing();
    rig.dead_letters_are_those_of_bad_rows();
    rig.kills_lose_nothing();
    rig.dead_letters_are_replayed_and_discarded();
    assert!(!rig.owner().log().contains(PASSWORD));
}

impl Rig {
    fn start(site: &Site, subject: Subject) -> Self {
        let (action, words) = match subject.kind {
            Kind::Sink => ("sink", ("sink", "verge_sink")),
            Kind::Source => ("sink", ("source", "verge_source")),
            Kind::Webhook => ("webhook", ("webhook", "verge_outbox")),
            Kind::Bridge => ("bridge", ("bridge", "verge_outbox")),
        };
        let entry = format!("[[{action}s]]\nname = 'out'\n{}\n", subject.config);
        let actions =
            format!("{{ type = '{action}', name = 'out' }}, {{ type = 'sink', name = 'down' }}");
        let toml = rule("r", "SELECT payload.n AS n, payload.text AS text FROM 'up'", &actions)
            + if action == "sink" { "" } else { &entry };
        let settings = ["session.packet_bytes_max=2MiB", "uplink.linger=20ms"];
        let node =
            configured(site, site.mesh_node("origin", "rsu", &[]), &toml).with(settings).started();
        let cloud = (action == "sink").then(|| {
            let nowhere = crate::ports::free();
            let toml = format!("{entry}[[sinks]]\nname = 'down'\ntype = 'redis'\nurl = 'redis://{nowhere}'\ntopic = 't'\n");
            let cloud = configured(site, site.cloud("cloud", &[&node]), &toml);
            let checked = run(site.verge_cloud(["check", "--config", "cloud.toml"]).env("SECRET", PASSWORD));
            let said = String::from_utf8_lossy(&checked.stdout);
            assert!(checked.status.code() == Some(1) && said.contains("): ok\ndown (redis): "), "{checked:?}");
            cloud.env("SECRET", PASSWORD).started()
        });
        let car = connected(&node, "car");
        Self {
            subject,
            processes: [node].into_iter().chain(cloud).collect(),
            car,
            words,
            last: 0,
            dead: 0,
        }
    }

    /// The process that runs the destination.
    fn owner(&self) -> &Node {
        self.processes.last().unwrap()
    }

    fn metric(&self, name: &str) -> u64 {
        self.owner().metric(&format!("{}_{name}", self.words.1), "out\"")
    }

    fn send_good(&mut self, text: &str) {
        self.last += 1;
        send(&mut self.car, "up", &json!({"n": self.last, "text": text}));
    }

    fn send_bad(&mut self, row: &Value) {
        self.dead += 1;
        send(&mut self.car, "up", row);
    }

    fn a_rejected_row_holds_up_no_other(&mut self) {
        self.send_good(HOSTILE);
        self.send_bad(&self.subject.poison.clone());
        self.send_good("after");
        self.subject.has_all_up_to(self.last);
        assert_eq!((self.subject.read)(&self.subject.server)[0]["text"], HOSTILE);
    }

    fn rows_that_keep_failing_give_way_to_a_later_one(&mut self) {
        // For a sink each is a batch of its own, and five fill the uplink's window.
        for _ in 0..if self.subject.kind == Kind::Sink { 5 } else { 2 } {
            self.send_bad(&json!({"n": 0, "text": "refused"}));
            pause(millis(60));
        }
        until("the failure shows", || self.metric("up") == 0);
        self.send_good("later");
        self.subject.has_all_up_to(self.last);
    }

    fn a_silent_server_shows(&mut self) {
        until("nothing waits", || self.metric("stalled_seconds") == 0);
        self.subject.server.signal("STOP");
        self.send_good("during the pause");
        until("the stall shows", || self.metric("stalled_seconds") >= 1);
        self.subject.server.signal("CONT");
        self.subject.has_all_up_to(self.last);
    }

    fn an_outage_shows_and_loses_nothing(&mut self) {
        self.subject.server.stop();
        (0..3).for_each(|_| self.send_good("during the outage"));
        let warning = format!("warning: {} out fails", self.words.0);
        until("the outage shows", || {
            self.metric("up") == 0 && self.owner().answer("/readyz").1.contains(&warning)
        });
        if self.subject.kind == Kind::Sink {
            let is_failing =
                |sink: &Value| sink["error"].is_string() && sink["lag"].as_u64() > Some(0);
            until("health and lag show it", || self.owner().list("sinks").iter().all(is_failing));
        }
        self.subject.server.start_again();
        until("it is up again", || self.metric("up") == 1);
        self.subject.has_all_up_to(self.last);
    }

    fn dead_letters_are_those_of_bad_rows(&self) {
        until("the letters are stored", || self.owner().list("dead-letters").len() >= self.dead);
        let letters = self.owner().list("dead-letters");
        assert_eq!(letters.len(), self.dead);
        assert!(letters.iter().all(|it| it["reason"].as_str().is_some_and(|it| !it.is_empty())));
    }

    fn kills_lose_nothing(&mut self) {
        let subject = &self.subject;
        let delivered = |owner: &Node| match subject.kind {
            Kind::Sink | Kind::Source => owner.metric("verge_sink_rows_total", "\"out\""),
            Kind::Webhook | Kind::Bridge => subject.numbers().len() as u64,
        };
        self.last = publish_through_kills(&mut self.processes, self.last, delivered);
        self.subject.has_all_up_to(self.last);
        until("the node has trimmed its outbox", || {
            self.processes[0].metric("verge_outbox_rows", ":out") == 0
        });
    }

    fn dead_letters_are_replayed_and_discarded(&mut self) {
        self.dead_letters_are_those_of_bad_rows();
        let to = format!("{}:out", self.words.0);
        let ids: Vec<_> =
            self.owner().list("dead-letters").into_iter().map(|mut it| it["id"].take()).collect();
        self.owner()
            .post("/api/v1/dead-letters/discard", &json!({"destination": to, "ids": ids[1..]}));
        self.dead = 1;
        // The first is rejected again.
        self.owner().post("/api/v1/dead-letters/replay", &json!({"destination": to}));
        self.dead_letters_are_those_of_bad_rows();
        self.owner().ctl(["dead-letters", "discard", &to, "--all"]);
        assert_eq!(self.owner().list("dead-letters").len(), 0);
    }
}

pub(super) fn kills() -> usize {
    std::env::var("VERGE_SINK_KILLS").map_or(4, |count| count.parse().unwrap())
}

/// Publishes the numbers after `last` exactly once each, and returns the last of them.
pub(super) fn publish_during(at: std::net::SocketAddr, mut last: u64, work: impl FnOnce()) -> u64 {
    let publisher = |is_over: &AtomicBool| {
        let mut client = Client::v5("vehicle");
        let mut deadline = None;
        while !is_over.load(Ordering::Acquire) || client.unacknowledged() > 0 {
            if is_over.load(Ordering::Acquire) {
                let deadline = *deadline.get_or_insert_with(|| now() + SOON);
                assert!(now() < deadline, "{} unacknowledged", client.unacknowledged());
            }
            if !client.is_connected() && client.try_connect(at).is_err() {
                pause(millis(10));
            } else if !is_over.load(Ordering::Acquire) && client.unacknowledged() < 8 {
                last += 1;
                client.publish(
                    "up",
                    &json!({"n": last, "text": "x"}).to_string(),
                    QoS::ExactlyOnce,
                );
            }
            client.work(millis(2));
        }
        last
    };
    beside(publisher, work)
}

/// The same while a node and any further process are killed in turn. `delivered` asks the last of them.
pub(super) fn publish_through_kills(
    processes: &mut [Node],
    last: u64,
    delivered: impl Fn(&Node) -> u64,
) -> u64 {
    publish_during(processes[0].mqtt, last, || {
        let (mut rng, count) = (StdRng::seed_from_u64(49), processes.len());
        for kill in 0..kills() {
            let before = delivered(&processes[count - 1]);
            until("rows flow", || delivered(&processes[count - 1]) > before);
            pause(millis(rng.random_range(0..300)));
            processes[kill % count].kill();
            processes[kill % count].start();
        }
    })
}
