//! Nodes with stores in memory, whose links can be cut and whose processes can pause or restart.

mod currency;
mod jobs;
mod rollouts;
mod shadows;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde_json::{Value, json};
use verge_model::{Millis, NodeId, NodeKey, Now, UnixMillis};
use verge_storage::{Batch, MemoryStore, Store as _};

use crate::{Amendment, Members, Operation, Output, Request, Spec, Status, Things};

struct Node {
    key: NodeKey,
    store: Arc<MemoryStore>,
    things: Things,
    inbox: VecDeque<(NodeKey, Vec<u8>)>,
    is_paused: bool,
    fails: bool,
    /// How long its frames take, and those that are on their way.
    delay: u64,
    sent: VecDeque<(u64, NodeKey, Vec<u8>)>,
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
        let (inbox, sent) = <_>::default();
        Node { key: id.key(), store, things, inbox, is_paused: false, fails: false, delay: 0, sent }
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
                        Output::Send(to, frame) => {
                            node.sent.push_back((self.now + node.delay, to, frame))
                        }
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
                while let Some((_, to, frame)) = node.sent.pop_front_if(|(at, ..)| *at <= self.now)
                {
                    frames.push((to, (node.key, frame)));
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
        self.answer_to(node, self.request(topic, payload))
    }

    /// A request of the operator.
    fn operate(&mut self, node: usize, thing: &str, operation: Operation) -> Value {
        self.answer_to(
            node,
            Request::new(thing.into(), operation, <_>::default(), self.time().wall),
        )
    }

    fn answer_to(&mut self, node: usize, request: Request) -> Value {
        self.nodes[node].things.request(Request { ticket: Some(1), ..request }, Millis(self.now));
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

    fn leave(&mut self, node: usize, thing: &str) {
        self.nodes[node].things.set_client(thing, 1, None);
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
