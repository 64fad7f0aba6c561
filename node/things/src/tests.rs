//! Nodes with stores in memory, whose links can be cut and whose processes can pause or restart.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde_json::{Value, json};
use verge_model::{Millis, NodeId, NodeKey, Now, UnixMillis};
use verge_storage::{Batch, MemoryStore, Store as _};

use crate::{Amendment, Members, Output, Request, Spec, Status, Things};

struct Node {
    key: NodeKey,
    store: Arc<MemoryStore>,
    things: Things,
    inbox: VecDeque<(NodeKey, Vec<u8>)>,
    is_paused: bool,
    fails: bool,
}

/// The first `regionals` nodes are regional.
#[derive(Default)]
struct Mesh {
    nodes: Vec<Node>,
    regionals: usize,
    /// The node that is in another region, and the thing that no unit may change.
    far: Option<usize>,
    ungranted: Option<&'static str>,
    links: BTreeSet<(usize, usize)>,
    now: u64,
    answer: Option<Value>,
    published: Vec<(usize, String, Value)>,
    settings: Vec<(String, Option<Vec<u8>>)>,
}

impl Mesh {
    fn new(regionals: usize, units: usize) -> Self {
        Self::default().with(regionals, units)
    }

    fn with(self, regionals: usize, units: usize) -> Self {
        let mut mesh = Self { regionals, ..self };
        mesh.nodes = (0..regionals + units).map(|it| mesh.start(it, None)).collect();
        mesh.split(&[]);
        mesh.wait(3_000);
        mesh
    }

    fn start(&self, index: usize, store: Option<Arc<MemoryStore>>) -> Node {
        let id: NodeId = format!("n{index}").parse().expect("an id");
        let store = store.unwrap_or_else(|| MemoryStore::new(&id, 0).into());
        let mut things = Things::open(store.clone(), id.key().0 ^ self.now, 4).expect("it opens");
        self.settings.iter().for_each(|it| things.apply_setting(&it.0, it.1.as_deref()));
        Node { key: id.key(), store, things, inbox: <_>::default(), is_paused: false, fails: false }
    }

    /// Restarts a node, which stays cut off.
    fn restart(&mut self, index: usize, keeps_disk: bool) {
        self.split(&[index]);
        self.nodes[index] = self.start(index, keeps_disk.then(|| self.nodes[index].store.clone()));
        self.split(&[index]);
    }

    /// Links all nodes, but for those of one side with the others.
    fn split(&mut self, side: &[usize]) {
        let keys = Vec::from_iter(self.nodes.iter().map(|it| it.key));
        for (a, node) in self.nodes.iter_mut().enumerate() {
            let mut members =
                Members { is_regional: a < self.regionals, has_joined: true, ..<_>::default() };
            for (b, key) in keys.iter().enumerate().filter(|it| it.0 != a) {
                let is_linked = side.contains(&a) == side.contains(&b);
                members.has_regional |= b < self.regionals;
                members.misses_regional |= !is_linked && b < self.regionals;
                members.misses_replica = members.misses_regional;
                let is_near = ![Some(a), Some(b)].contains(&self.far);
                if is_linked && self.links.insert((a, b)) {
                    node.things.handle_link_up(
                        *key,
                        (b < self.regionals, is_near),
                        Millis(self.now),
                    );
                } else if !is_linked && self.links.remove(&(a, b)) {
                    node.things.handle_link_down(*key);
                    node.inbox.retain(|it| it.0 != *key);
                }
            }
            node.things.set_members(members);
        }
        self.wait(200);
    }

    fn time(&self) -> Now {
        Now { mono: Millis(self.now), wall: UnixMillis(1_800_000_000_000 + self.now) }
    }

    fn wait(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now += 10;
            let (now, mut frames) = (self.time(), Vec::new());
            for (index, node) in self.nodes.iter_mut().enumerate().filter(|it| !it.1.is_paused) {
                for (from, frame) in node.inbox.drain(..) {
                    let is_granted =
                        |thing: &str, _| index >= self.regionals || Some(thing) != self.ungranted;
                    node.things.handle_frame(from, &frame, is_granted).expect("a frame");
                }
                node.things.step(now, false);
                while let Some(output) = node.things.poll_output() {
                    match output {
                        Output::Send(to, frame) => frames.push((to, (node.key, frame))),
                        Output::Commit(it) if node.fails && !it.batch.is_empty() => {
                            node.things.handle_commit(false, now.mono)
                        }
                        Output::Commit(it) => {
                            let parse =
                                |it: &[u8]| serde_json::from_slice::<Value>(it).expect("JSON");
                            node.store.commit(&[it.batch], true).expect("it is stored");
                            it.answers
                                .iter()
                                .for_each(|it| self.answer = Some(parse(&it.1.payload)));
                            self.published.extend(
                                it.publications
                                    .into_iter()
                                    .map(|it| (index, it.topic, parse(&it.payload))),
                            );
                            node.things.handle_commit(true, now.mono);
                        }
                    }
                }
            }
            for (to, frame) in frames {
                self.nodes
                    .iter_mut()
                    .find(|it| it.key == to)
                    .expect("a node")
                    .inbox
                    .push_back(frame);
            }
        }
    }

    fn request(&self, topic: &str, payload: impl ToString) -> Request {
        Request::of_message(
            &format!("$aws/things/{topic}"),
            payload.to_string().into(),
            self.time().wall,
        )
        .expect("a request")
    }

    fn ask(&mut self, node: usize, topic: &str, payload: impl ToString) -> Value {
        let request = Request { ticket: Some(1), ..self.request(topic, payload) };
        self.nodes[node].things.request(request, Millis(self.now));
        let answer = (0..32).find_map(|_| {
            self.wait(100);
            self.answer.take()
        });
        answer.expect("an answer")
    }

    fn report(&mut self, node: usize, fields: Value) -> Value {
        self.ask(node, "car/shadow/update", json!({"state": {"reported": fields}}))
    }

    /// Creates and deletes named shadows. Returns how many were accepted.
    fn use_names(&mut self, node: usize, names: std::ops::Range<u32>) -> usize {
        self.published.clear();
        for name in names {
            for (verb, body) in [("update", r#"{"state": {}}"#), ("delete", "")] {
                let request = self.request(&format!("car/shadow/name/{name}/{verb}"), body);
                self.nodes[node].things.request(request, Millis(self.now));
            }
            self.wait(10);
        }
        self.wait(500);
        self.take(node, "delete/accepted").len()
    }

    /// The reported state, or the error code.
    fn reported(&mut self, node: usize) -> Value {
        let answer = self.ask(node, "car/shadow/get", "");
        answer.get("code").unwrap_or(&answer["state"]["reported"]).clone()
    }

    fn connect(&mut self, node: usize, thing: &str) {
        self.nodes[node].things.set_client(thing, 1, Some(vec!["bus".into()]));
        self.wait(100);
    }

    fn issue(&mut self, key: &str, spec: Option<Spec>) {
        let spec =
            spec.map(|it| Spec { role: Some("bus".into()), percent: 100, stop_after: 2, ..it });
        self.set(key, spec);
    }

    fn set(&mut self, key: &str, value: Option<impl serde::Serialize>) {
        let json = value.map(|it| serde_json::to_vec(&it).expect("JSON"));
        self.nodes.iter_mut().for_each(|it| it.things.apply_setting(key, json.as_deref()));
        self.settings.push((key.into(), json));
        self.wait(100);
    }

    fn take(&mut self, node: usize, suffix: &str) -> Vec<Value> {
        self.published
            .extract_if(.., |it| it.0 == node && it.1.ends_with(suffix))
            .map(|it| it.2)
            .collect()
    }

    /// At the second node.
    fn renewal(&self, topic: &str, body: &Value, at: UnixMillis) -> Option<Request> {
        let (node, order) = (
            &self.nodes[1],
            crate::Order::of(&format!("$aws/things/car/{topic}"), at, self.time().wall)?,
        );
        order.renewal(body.to_string().as_bytes(), &*node.store, &node.things.overview().jobs)
    }

    fn count(&self, status: Status) -> u64 {
        self.nodes[0].things.overview().jobs[0].count(status)
    }
}

#[test]
fn bad_requests_get_aws_s_codes_with_their_token_and_change_nothing() {
    let mut mesh = Mesh::new(0, 1);
    let nested = |depth| {
        format!(r#""state": {{"desired": {}1{}}}"#, r#"{"a":"#.repeat(depth), "}".repeat(depth))
    };
    let large = |bytes| format!(r#""state": {{"desired": {{"a": "{}"}}}}"#, "x".repeat(bytes));
    for (topic, fields, code) in [
        ("shadow/update", r#""a": 1"#, json!(400)),
        ("shadow/update", r#""state": {"delta": {}}"#, json!(400)),
        ("shadow/update", r#""state": {"desired": {"a": [null]}}"#, json!(400)),
        ("shadow/update", r#""state": {}, "version": "1""#, json!(400)),
        ("shadow/update", r#""state": {}, "version": 7"#, json!(409)),
        ("shadow/update", &nested(9), json!(400)),
        ("shadow/update", &nested(4_000), json!(400)),
        ("shadow/update", &large(8_192), json!(413)),
        ("shadow/update", &large(1 << 20), json!(413)),
        ("shadow/name/a b/update", r#""state": {}"#, json!(400)),
        ("shadow/delete", r#""a": 1"#, json!(404)),
        ("jobs/j/update", r#""status": "DONE""#, json!("InvalidRequest")),
        ("jobs/j/update", r#""status": "QUEUED""#, json!("InvalidStateTransition")),
        ("jobs/j/update", r#""status": "FAILED""#, json!("ResourceNotFound")),
        ("jobs/next", r#""a": 1"#, json!("InvalidTopic")),
    ] {
        let answer =
            mesh.ask(0, &format!("car/{topic}"), format!(r#"{{{fields}, "clientToken": "t"}}"#));
        assert_eq!((&answer["code"], &answer["clientToken"]), (&code, &json!("t")), "{fields:.60}");
    }
    assert_eq!(mesh.ask(0, "car/shadow/update", format!("{{{}}}", nested(8)))["version"], 1);
    assert_eq!(mesh.ask(0, "car/shadow/delete", "")["version"], 1);
    assert_eq!(mesh.report(0, json!({}))["version"], 2);
}

#[test]
fn a_shadow_follows_its_vehicle_behind_a_cut_and_merges_afterwards() {
    for regionals in 0..3 {
        let mut mesh = Mesh::new(regionals, 4 - regionals);
        mesh.report(2, json!({"a": 1}));
        mesh.split(&[2, 3]);
        mesh.report(2, json!({"b": 2}));
        mesh.connect(3, "car");
        assert_eq!(mesh.reported(3), json!({"a": 1, "b": 2}));
        mesh.ask(0, "car/shadow/update", json!({"state": {"desired": {"b": 2.0, "c": 3}}}));
        mesh.split(&[]);
        assert_eq!(mesh.take(3, "delta").pop().unwrap()["state"], json!({"c": 3}));
        for node in 0..4 {
            let answer = mesh.ask(node, "car/shadow/get", "");
            assert_eq!(
                (&answer["version"], &answer["state"]["delta"]),
                (&json!(3), &json!({"c": 3}))
            );
        }
    }
}

#[test]
fn silence_and_an_empty_disk_never_mean_that_there_is_no_shadow() {
    let mut mesh = Mesh::new(2, 1);
    assert_eq!(mesh.reported(2), 404);
    mesh.report(0, json!({"a": 1}));
    (0..2).for_each(|it| mesh.nodes[it].is_paused = true);
    assert_eq!(mesh.reported(2), 500);
    (0..2).for_each(|it| mesh.nodes[it].is_paused = false);
    mesh.restart(0, false);
    assert_eq!(mesh.reported(0), 500);
    mesh.split(&[1]);
    mesh.connect(2, "van");
    assert_eq!(mesh.ask(2, "van/shadow/get", "")["code"], 500);
    mesh.split(&[]);
    assert_eq!(mesh.ask(2, "van/shadow/get", "")["code"], 404);
    mesh.split(&[0]);
    assert_eq!(mesh.reported(0), json!({"a": 1}));
}

#[test]
fn an_acknowledged_request_survives_a_crash_without_undoing_later_ones() {
    let mut mesh = Mesh::new(1, 1);
    let mut batch = Batch::new();
    mesh.request("car/shadow/update", json!({"state": {"reported": {"a": 1, "b": 1}}}))
        .store(1, &mut batch);
    mesh.nodes[1].store.commit(&[batch], true).unwrap();
    mesh.wait(100);
    mesh.report(0, json!({"b": 2}));
    (0..2).for_each(|_| mesh.restart(1, true));
    assert_eq!((mesh.take(1, "accepted").len(), mesh.reported(1)), (1, json!(500)));
    mesh.split(&[]);
    assert_eq!(mesh.reported(0), json!({"a": 1, "b": 2}));
}

#[test]
fn a_failing_disk_rejects_changes_and_loses_none_of_a_peer() {
    let mut mesh = Mesh::new(1, 2);
    mesh.connect(1, "car");
    (mesh.nodes[0].fails, mesh.nodes[2].fails) = (true, true);
    assert_eq!(mesh.report(0, json!({"a": 1}))["code"], 500);
    mesh.report(1, json!({"b": 1}));
    assert_eq!(mesh.reported(2), 500);
    mesh.nodes[0].fails = false;
    mesh.wait(2_000);
    mesh.split(&[0]);
    assert_eq!(mesh.reported(0), json!({"b": 1}));
}

#[test]
fn a_unit_evicts_only_what_a_replica_has() {
    let mut mesh = Mesh::new(1, 1);
    let cars = Vec::from_iter((0..600).map(|it| format!("car-{it}")));
    cars.iter().for_each(|it| mesh.connect(1, it));
    mesh.split(&[1]);
    for car in &cars {
        mesh.ask(
            1,
            &format!("{car}/shadow/update"),
            json!({"state": {"reported": {"a": "x".repeat(2_000)}}}),
        );
        mesh.nodes[1].things.set_client(car, 1, None);
    }
    assert_eq!(mesh.nodes[1].things.overview().unsent, 600);
    mesh.split(&[]);
    mesh.wait(5_000);
    assert_eq!([0, 1].map(|it| mesh.nodes[it].things.overview().shadows), [600, 4]);
}

#[test]
fn a_job_is_offered_once_and_again_after_its_id_is_reused() {
    let mut mesh = Mesh::new(1, 2);
    mesh.connect(1, "car");
    mesh.issue("z/1", Some(Spec::default()));
    mesh.issue("a/2", Some(Spec::default()));
    assert_eq!([mesh.take(1, "notify").len(), mesh.take(1, "notify-next").len()], [2, 1]);
    mesh.nodes[1].things.set_client("car", 1, None);
    mesh.connect(2, "car");
    assert_eq!(mesh.ask(2, "car/jobs/start-next", "")["execution"]["jobId"], "z");
    assert_eq!(mesh.published, []);
    let done = |version| json!({"status": "SUCCEEDED", "expectedVersion": version});
    assert_eq!(mesh.ask(2, "car/jobs/z/update", done("1"))["executionState"]["versionNumber"], 2);
    mesh.ask(2, "car/jobs/z/update", done("2"));
    assert_eq!(mesh.ask(0, "car/jobs/z/get", "")["code"], "TerminalStateReached");
    ["z/1", "a/2"].into_iter().for_each(|it| mesh.issue(it, None));
    assert_eq!(mesh.nodes[0].things.overview().documents, 0);
    mesh.issue("z/3", Some(Spec::default()));
    let next = Value::from_iter(
        mesh.take(2, "notify-next").iter().map(|it| it["execution"]["jobId"].clone()),
    );
    assert_eq!(next, json!(["a", null, "z"]));
}

#[test]
fn failures_and_timeouts_at_different_units_stop_a_job_for_good() {
    let mut mesh = Mesh::new(1, 2);
    mesh.issue(
        "j/1",
        Some(Spec { stop_percent: Some(100), timeout_minutes: Some(1), ..Spec::default() }),
    );
    [(1, "a"), (2, "b"), (1, "c")].into_iter().for_each(|(node, thing)| mesh.connect(node, thing));
    mesh.ask(1, "a/jobs/j/update", json!({"status": "FAILED"}));
    mesh.ask(2, "b/jobs/start-next", "");
    mesh.split(&[2]);
    mesh.ask(2, "b/jobs/j/update", json!({"status": "SUCCEEDED"}));
    mesh.wait(59_000);
    assert_eq!([Status::TimedOut, Status::Queued].map(|it| mesh.count(it)), [0, 1]);
    mesh.wait(2_000);
    assert_eq!([Status::TimedOut, Status::Canceled].map(|it| mesh.count(it)), [1, 1]);
    assert_eq!(mesh.ask(1, "c/jobs/start-next", "").get("execution"), None);
    mesh.split(&[]);
    assert_eq!([Status::TimedOut, Status::Succeeded].map(|it| mesh.count(it)), [0, 1]);
    mesh.restart(2, true);
    assert_eq!(mesh.nodes[2].things.overview().jobs[0].status(), "STOPPED");
}

#[test]
fn a_new_percentage_undoes_no_cancellation_or_deletion() {
    let mut mesh = Mesh::new(0, 1);
    mesh.set("a/1/cancel", Some(Amendment::Cancel));
    ["a/1", "b/2"].into_iter().for_each(|it| mesh.issue(it, Some(Spec::default())));
    mesh.issue("b/2", None);
    ["a/1/percent", "b/2/percent"]
        .into_iter()
        .for_each(|it| mesh.set(it, Some(Amendment::Percent(100, 0))));
    assert!(mesh.nodes[0].things.overview().jobs.iter().map(|it| it.status()).eq(["CANCELED"]));
}

#[test]
fn a_result_counts_where_the_start_behind_a_cut_was_not_known() {
    for amendment in [Amendment::Cancel, Amendment::Percent(0, 100)] {
        let mut mesh = Mesh::new(1, 1);
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.ask(1, "car/jobs/start-next", "");
        mesh.set(&format!("j/1/{}", amendment.name()), Some(amendment));
        mesh.connect(0, "car");
        mesh.ask(0, "car/jobs/j/update", json!({"status": "SUCCEEDED"}));
        mesh.split(&[]);
        assert_eq!((mesh.count(Status::Succeeded), mesh.take(0, "succeeded").len()), (1, 1));
    }
}

#[test]
fn a_timer_that_was_extended_behind_a_cut_runs_on() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    mesh.ask(1, "car/jobs/start-next", json!({"stepTimeoutInMinutes": 1}));
    mesh.split(&[1]);
    mesh.ask(1, "car/jobs/j/update", json!({"status": "IN_PROGRESS", "stepTimeoutInMinutes": 60}));
    mesh.wait(62_000);
    assert_eq!(mesh.count(Status::TimedOut), 1);
    mesh.split(&[]);
    assert_eq!(mesh.count(Status::InProgress), 1);
}

#[test]
fn a_late_delta_with_a_value_that_has_lost_is_replaced() {
    let mut mesh = Mesh::new(1, 1);
    mesh.report(1, json!({"door": "locked", "0": 1}));
    mesh.split(&[1]);
    mesh.report(1, json!({"0": 2}));
    let removed = Value::from_iter((0..1_000).map(|it| (it.to_string(), Value::Null)));
    mesh.ask(
        0,
        "car/shadow/update",
        json!({"state": {"desired": {"door": "open", "fan": 1}, "reported": removed}}),
    );
    let at = mesh.time().wall;
    let delta = mesh.take(0, "delta").remove(0);
    let renewal = |it: &Mesh| it.renewal("shadow/update/delta", &delta, at);
    mesh.wait(3_000);
    assert!(renewal(&mesh).is_none());
    mesh.ask(1, "car/shadow/update", json!({"state": {"desired": {"door": "locked"}}}));
    mesh.split(&[]);
    let request = renewal(&mesh).unwrap();
    mesh.nodes[1].things.request(request, Millis(mesh.now));
    mesh.wait(100);
    assert_eq!(mesh.take(1, "delta")[0]["state"], json!({"fan": 1}));
    assert_eq!(mesh.reported(0), json!({"door": "locked"}));
}

#[test]
fn a_late_notification_of_a_cancelled_job_is_replaced() {
    let mut mesh = Mesh::new(1, 1);
    mesh.connect(1, "car");
    mesh.issue("j/1", Some(Spec::default()));
    let (sent, at) = (
        ["jobs/notify", "jobs/notify-next"].map(|it| (it, mesh.take(1, it).remove(0))),
        mesh.time().wall,
    );
    mesh.wait(3_000);
    assert!(sent.iter().all(|it| mesh.renewal(it.0, &it.1, at).is_none()));
    mesh.set("j/1/cancel", Some(Amendment::Cancel));
    assert!(sent.iter().all(|it| mesh.renewal(it.0, &it.1, at).is_some()));
}

#[test]
fn a_unit_holds_a_failing_job_while_its_replica_stores_nothing() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec { stop_percent: Some(50), ..Spec::default() }));
    ["a", "b", "c"].into_iter().for_each(|it| mesh.connect(1, it));
    mesh.nodes[0].fails = true;
    for topic in ["a/jobs/j/update", "b/jobs/j/update"] {
        mesh.ask(1, topic, json!({"status": "FAILED"}));
    }
    mesh.wait(1_000);
    assert_eq!(mesh.ask(1, "c/jobs/start-next", "")["code"], "RequestThrottled");
}

#[test]
fn an_offline_thing_is_told_once_of_a_deleted_job() {
    for regionals in 0..3 {
        let mut mesh = Mesh::new(regionals, 3 - regionals);
        ["offline", "online"].into_iter().for_each(|it| mesh.connect(2, it));
        mesh.issue("j/1", Some(Spec::default()));
        mesh.nodes[2].things.set_client("offline", 1, None);
        mesh.wait(100);
        mesh.published.clear();
        mesh.issue("j/1", None);
        let told = |thing: &str| {
            let topic = format!("$aws/things/{thing}/jobs/notify-next");
            let all = mesh.published.iter().filter(|it| it.1 == topic);
            Vec::from_iter(all.map(|it| it.2.get("execution").is_some()))
        };
        assert_eq!(told("offline"), [false]);
        assert!(regionals == 0 || told("online") == [false]);
    }
}

#[test]
fn a_late_notification_without_jobs_is_replaced_if_one_is_pending() {
    let mut mesh = Mesh::new(1, 1);
    let at = mesh.time().wall;
    mesh.connect(1, "car");
    mesh.wait(3_000);
    assert!(mesh.renewal("jobs/notify-next", &json!({}), at).is_none());
    mesh.issue("j/1", Some(Spec::default()));
    assert!(mesh.renewal("jobs/notify-next", &json!({}), at).is_some());
}

#[test]
fn a_thing_can_use_new_shadow_names_for_ever_and_no_cache_brings_an_old_one_back() {
    let mut mesh = Mesh::new(3, 2);
    let (state, old, kept) =
        (json!({"state": {"reported": {"a": 1}}}), "car/shadow/name/old", "car/shadow/name/kept");
    mesh.ask(4, &format!("{old}/update"), &state);
    mesh.ask(4, &format!("{kept}/update"), &state);
    mesh.connect(3, "car");
    mesh.ask(3, &format!("{old}/delete"), "");
    assert_eq!(mesh.use_names(3, 0..300), 300);
    for node in 0..4 {
        let documents = mesh.nodes[node].things.overview().documents;
        assert!((101..120).contains(&documents), "{node}: {documents}");
    }
    for node in [4, 0, 1, 2] {
        assert_eq!(mesh.ask(node, &format!("{old}/get"), "")["code"], 404);
        assert_eq!(mesh.ask(node, &format!("{kept}/get"), "")["version"], 1);
    }
    assert_eq!(mesh.ask(4, "car/shadow/name/299/update", &state)["version"], 2);
}

#[test]
fn a_deletion_is_not_forgotten_before_the_regional_nodes_have_it() {
    for node in [0, 2] {
        let mut mesh = Mesh::new(2, 1);
        mesh.connect(node, "car");
        mesh.ask(node, "car/shadow/name/old/update", json!({"state": {}}));
        mesh.split(&[node]);
        mesh.ask(node, "car/shadow/name/old/delete", "");
        assert_eq!(mesh.use_names(node, 0..200), 199);
        mesh.split(&[]);
        mesh.wait(1_000);
        assert_eq!(mesh.ask(1, "car/shadow/name/old/get", "")["code"], 404);
        assert_eq!(mesh.use_names(node, 200..201), 1);
    }
}

#[test]
fn a_vehicle_with_costly_requests_delays_another_by_one_step() {
    let mut mesh = Mesh::new(0, 1);
    let fields = Value::from_iter((0..700).map(|it| (it.to_string(), 1)));
    mesh.report(0, fields);
    mesh.published.clear();
    let requests = std::iter::repeat_n("car/shadow/get", 128).chain(["van/shadow/get"]);
    for request in Vec::from_iter(requests.map(|it| mesh.request(it, ""))) {
        mesh.nodes[0].things.request(request, Millis(mesh.now));
    }
    mesh.wait(10);
    assert_eq!(mesh.take(0, "van/shadow/get/rejected").len(), 1);
    let bytes: usize = mesh.take(0, "accepted").iter().map(|it| it.to_string().len()).sum();
    assert!((1..600_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_change_from_another_region_is_repeated_as_a_delta_while_a_subscription_spreads() {
    let mut mesh = Mesh { far: Some(0), ..Mesh::default() }.with(2, 1);
    mesh.connect(2, "car");
    for (node, wait, deltas) in [(1, 0, 0), (0, 0, 1), (0, 5_000, 0)] {
        mesh.wait(wait);
        mesh.ask(node, "car/shadow/update", json!({"state": {"desired": {"a": mesh.now}}}));
        assert_eq!(mesh.take(2, "delta").len(), deltas, "node {node} after {wait} ms");
    }
}

#[test]
fn security_a_change_beyond_a_grant_is_taken_only_once_it_is_granted() {
    let mut mesh = Mesh::new(1, 1);
    mesh.ungranted = Some("car");
    mesh.connect(1, "car");
    mesh.report(1, json!({"a": 1}));
    mesh.ask(1, "van/shadow/update", json!({"state": {}}));
    assert_eq!(mesh.reported(0), 404);
    assert_eq!(mesh.ask(0, "van/shadow/get", "")["version"], 1);
    mesh.ungranted = None;
    mesh.split(&[1]);
    mesh.split(&[]);
    assert_eq!(mesh.reported(0), json!({"a": 1}));
}

#[test]
fn an_offline_thing_is_told_of_a_deleted_job_that_it_got_behind_a_cut() {
    for first in [0, 1] {
        let mut mesh = Mesh::new(1, 1);
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.nodes[1].things.set_client("car", 1, None);
        mesh.wait(100);
        mesh.published.clear();
        mesh.nodes[first].things.apply_setting("j/1", None);
        mesh.wait(100);
        mesh.split(&[]);
        mesh.issue("j/1", None);
        let told = [0, 1].map(|it| mesh.take(it, "notify-next")).concat();
        assert!(told.len() == 1 && told[0].get("execution").is_none(), "{first}: {told:?}");
    }
}
