//! Beds joined by a stand-in for their hubs: handover frames pass at once while their link is up,
//! one registry answers every look-up, and nothing is under way to a node that asks for a flush.

use std::collections::{BTreeMap, BTreeSet};

use verge_broker_types::options::Copying;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::HandoverFrame;
use verge_mesh_proto::{RouteHead, SessionName};
use verge_model::ClientKey;

use super::bed::Bed;
use crate::mail::{HubMail, Mail};
use crate::shard::api::{Answered, CopySaid};

pub(super) struct Mesh {
    pub(super) nodes: Vec<Bed>,
    pub(super) registry: BTreeMap<ClientKey, RegistryEntry>,
    /// Where clients began their last sessions.
    begun: BTreeMap<ClientKey, (usize, SessionName)>,
    /// Links that are down.
    cut: BTreeSet<(usize, usize)>,
    /// Names of frames that are lost on the way.
    pub(super) lost: Vec<&'static str>,
    /// How many of them arrive before.
    pub(super) spared: usize,
    /// What a node that asks for a session knows itself. While there is something, the homes do not
    /// answer.
    pub(super) known: Option<BTreeMap<ClientKey, RegistryEntry>>,
    /// Questions that wait for them: of which node and shard.
    lookups: Vec<(usize, usize, u64, ClientKey)>,
    /// Whether flushes are not answered for now.
    pub(super) unflushed: bool,
    flushes: Vec<(usize, usize, Mail)>,
    /// What each node said of copies; nobody answers.
    pub(super) copies: Vec<(usize, CopySaid)>,
    /// Every frame that passed, or would have.
    pub(super) frames: Vec<String>,
}

impl Mesh {
    pub(super) fn new(names: &[&str]) -> Self {
        Self {
            nodes: names.iter().map(|name| Bed::in_mesh(name)).collect(),
            registry: BTreeMap::new(),
            begun: BTreeMap::new(),
            cut: BTreeSet::new(),
            lost: Vec::new(),
            spared: 0,
            known: None,
            lookups: Vec::new(),
            unflushed: false,
            flushes: Vec::new(),
            copies: Vec::new(),
            frames: Vec::new(),
        }
    }

    /// Nodes that keep sessions twice and are linked.
    pub(super) fn copying(names: &[&str]) -> Self {
        let mut mesh = Self::new(&[]);
        mesh.nodes = names.iter().map(|name| Bed::copying(name, Copying::Available)).collect();
        for a in 0..names.len() {
            (a + 1..names.len()).for_each(|b| mesh.heal(a, b));
        }
        mesh
    }

    /// Does something at one node, and lets all nodes run to quiet.
    pub(super) fn at<R>(&mut self, node: usize, act: impl FnOnce(&mut Bed) -> R) -> R {
        let result = act(&mut self.nodes[node]);
        self.settle();
        result
    }

    pub(super) fn cut(&mut self, a: usize, b: usize) {
        self.cut.insert((a.min(b), a.max(b)));
        self.tell(a, b, Mail::PeerDown);
    }

    pub(super) fn heal(&mut self, a: usize, b: usize) {
        self.cut.remove(&(a.min(b), a.max(b)));
        self.tell(a, b, Mail::PeerUp);
    }

    pub(super) fn crash(&mut self, node: usize) {
        let bed = self.nodes.remove(node).crash();
        self.nodes.insert(node, bed);
        self.settle();
    }

    pub(super) fn replace_disk(&mut self, node: usize) {
        let bed = self.nodes.remove(node).replace_disk();
        self.nodes.insert(node, bed);
        self.settle();
    }

    pub(super) fn wait(&mut self, millis: u64) {
        let end = self.nodes[0].now + millis;
        loop {
            let due = self.nodes.iter().filter_map(Bed::next_due).min();
            let Some(due) = due.filter(|due| *due <= end) else { break };
            for node in &mut self.nodes {
                node.wait_until(due.max(node.now));
            }
            self.settle();
        }
        for node in &mut self.nodes {
            node.wait_until(end);
        }
    }

    /// Time passes, and the homes hear nothing of what happens in it.
    pub(super) fn wait_unheard(&mut self, millis: u64) {
        let known = self.registry.clone();
        self.wait(millis);
        self.registry = known;
    }

    /// The homes forget everything.
    pub(super) fn forget_registry(&mut self) {
        self.registry.clear();
    }

    /// The filters the homes know of a client's session.
    pub(super) fn registered(&self, client: &str) -> Vec<String> {
        let entry = self.registry.get(&ClientKey::anonymous(client));
        entry.map(|entry| entry.subscriptions().into_keys().collect()).unwrap_or_default()
    }

    fn tell(&mut self, a: usize, b: usize, mail: impl Fn(verge_model::NodeKey) -> Mail) {
        for (node, peer) in [(a, b), (b, a)] {
            let key = self.nodes[peer].id.key();
            self.nodes[node].mail(0, mail(key));
        }
        self.settle();
    }

    fn answer_flushes(&mut self) {
        while let Some((node, shard, mail)) = self.flushes.pop_if(|_| !self.unflushed) {
            self.nodes[node].mail(shard, mail);
        }
    }

    /// The homes answer what they were asked, with what they know now.
    pub(super) fn answer_lookups(&mut self) {
        self.known = None;
        for (node, shard, ticket, client) in std::mem::take(&mut self.lookups) {
            let entry = self.registry.get(&client).cloned().map(Box::new);
            let answer = Mail::LookupAnswer { ticket, entry, answered: Answered::All };
            self.nodes[node].mail(shard, answer);
        }
        self.settle();
    }

    /// What was planned without the owners' routes has arrived.
    pub(super) fn flush(&mut self) {
        self.unflushed = false;
        self.answer_flushes();
        self.settle();
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "other mail is of no interest here")]
    pub(super) fn settle(&mut self) {
        while let Some(node) = self.nodes.iter().position(|node| !node.hub.is_empty()) {
            let (shard, mail) = self.nodes[node].hub.pop_front().unwrap();
            match mail {
                HubMail::PutRegistry { client, entry } => {
                    let entry = *entry;
                    match self.registry.get_mut(&client) {
                        Some(known) => known.merge(entry).unwrap(),
                        None => {
                            self.registry.insert(client, entry);
                        }
                    }
                }
                HubMail::Begun(begun) => {
                    let last = self.begun.insert(begun.client.clone(), (node, begun));
                    if let Some((other, ended)) = last.filter(|(other, _)| *other != node) {
                        self.nodes[other].mail(0, Mail::TakenOver(ended));
                    }
                }
                HubMail::Lookup { ticket, client, .. } if self.known.is_some() => {
                    let known = self.known.as_ref().and_then(|known| known.get(&client));
                    if let Some(entry) = known.cloned().map(Box::new) {
                        self.nodes[node].mail(shard, Mail::LookupHint { ticket, entry });
                    }
                    self.lookups.push((node, shard, ticket, client));
                }
                HubMail::Lookup { ticket, client, .. } => {
                    let entry = self.registry.get(&client).cloned().map(Box::new);
                    let answer = Mail::LookupAnswer { ticket, entry, answered: Answered::All };
                    self.nodes[node].mail(shard, answer);
                }
                HubMail::RouteHead { token, .. } => {
                    let head = RouteHead { incarnation: 1, seq: 1 };
                    self.nodes[node].mail(shard, Mail::RouteHead { token, head });
                }
                HubMail::Flush { owner, head } => {
                    self.flushes.push((node, shard, Mail::Flushed { owner, head }));
                }
                HubMail::Handover { to, frame } => {
                    let to = self.nodes.iter().position(|n| n.id.key() == to).unwrap();
                    let from = self.nodes[node].id.clone();
                    let body = HandoverFrame::decode(&frame).unwrap().body;
                    let name = format!("{body:?}");
                    let name = name.split([' ', '(']).next().unwrap_or_default();
                    self.frames.push(format!("{from}→{} {name}", self.nodes[to].id));
                    let mut lost = self.lost.contains(&name);
                    if lost && self.spared > 0 {
                        (lost, self.spared) = (false, self.spared - 1);
                    }
                    if !lost && !self.cut.contains(&(node.min(to), node.max(to))) {
                        let mail = Mail::Handover { from: from.key(), frame };
                        self.nodes[to].mail(0, mail);
                    }
                }
                HubMail::Copy(said) => self.copies.push((node, said)),
                _ => {}
            }
            self.answer_flushes();
        }
    }
}
