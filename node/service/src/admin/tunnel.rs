//! Authenticates admin frames between two nodes that have no link, such as a leaf and the regional node of
//! another region. The servers between them can read and drop frames, but cannot make, change or repeat one.
//!
//! ```text
//! asker                                 asked
//!   |--Open(proof)---------------------->|  once, with the proofs of a relayed link
//!   |<-Opened(proof)---------------------|
//!   |--Ask(number, call, tag)----------->|
//!   |<-Answer(number, reply, tag)--------|
//!   |--Ask(empty)----------------------->|  before each later call
//!   |<-Answer(empty), or Unknown---------|  after a restart; the asker opens another
//! ```
//!
//! Anybody can say `Unknown`, so a call is never sent twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::MEMBERS_MAX;
use verge_mesh_proto::relay_proof::{Exchange, LinkKey, ProofError, Proven, Prover, TAG_BYTES};
use verge_mesh_proto::wire::TUNNELLED_ADMIN;
use verge_model::{NodeId, NodeKey};

/// Keeps these proofs apart from those of relayed links.
const LABEL: &[u8] = b"admin tunnel 1\0";

/// A frame, after the byte [`TUNNELLED_ADMIN`]. Add variants only at the end.
#[derive(Serialize, Deserialize)]
enum Step {
    Open { id: u64, proof: Bytes },
    Opened { id: u64, proof: Bytes },
    Ask(Sealed),
    Answer(Sealed),
    Unknown { id: u64 },
}

#[derive(Serialize, Deserialize)]
struct Sealed {
    id: u64,
    number: u64,
    body: Bytes,
    tag: [u8; TAG_BYTES],
}

/// What a received frame leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// This goes back to its sender.
    Send(Bytes),
    /// The sender takes calls now.
    Ready,
    /// The sender has made this frame.
    Frame(Bytes),
    Ignored,
}

/// This node's ends: one tunnel to each node that it has asked, and one from each that has asked it.
pub(super) struct Tunnels {
    own: NodeKey,
    prover: Arc<dyn Prover>,
    outbound: BTreeMap<NodeKey, Outbound>,
    inbound: BTreeMap<NodeKey, Inbound>,
}

enum Outbound {
    Opening { id: u64, exchange: Box<dyn Exchange>, proof: Bytes },
    Open(End),
}

struct Inbound {
    end: End,
    /// For an `Open` that comes again.
    proof: Bytes,
}

struct End {
    id: u64,
    key: Box<dyn LinkKey>,
    /// The last numbers.
    sent: u64,
    received: u64,
}

impl End {
    fn new(id: u64, key: Box<dyn LinkKey>) -> Self {
        Self { id, key, sent: 0, received: 0 }
    }

    fn seal(&mut self, body: Bytes) -> Sealed {
        self.sent += 1;
        let tag = self.key.tag(&self.sent.to_be_bytes(), &body);
        Sealed { id: self.id, number: self.sent, body, tag }
    }

    /// The body, if the other end has made it, and later than all before.
    fn open(&mut self, Sealed { number, body, tag, .. }: Sealed) -> Option<Bytes> {
        (number > self.received && self.key.verify(&number.to_be_bytes(), &body, &tag)).then(|| {
            self.received = number;
            body
        })
    }

    /// Whether a frame is for this tunnel, and the other end's certificate still holds.
    fn takes(&mut self, sealed: &Sealed) -> bool {
        self.id == sealed.id && self.key.is_trusted()
    }
}

impl Tunnels {
    pub(super) fn new(own: NodeKey, prover: Arc<dyn Prover>) -> Self {
        Self { own, prover, outbound: BTreeMap::new(), inbound: BTreeMap::new() }
    }

    /// The frame that leads to [`Event::Ready`].
    pub(super) fn check(&mut self, node: NodeKey) -> Result<Bytes, ProofError> {
        match self.outbound.get_mut(&node) {
            Some(Outbound::Open(end)) => Ok(Step::Ask(end.seal(Bytes::new())).encode()),
            Some(Outbound::Opening { id, proof, .. }) => {
                Ok(Step::Open { id: *id, proof: proof.clone() }.encode())
            }
            None => {
                let id = rand::random();
                let (exchange, proof) = self.prover.prove(&statement(node, id, &[]))?;
                let opening = Outbound::Opening { id, exchange, proof: proof.into() };
                insert_within_limit(&mut self.outbound, node, opening);
                self.check(node)
            }
        }
    }

    /// A call as it is sent; `None` if the tunnel has closed.
    pub(super) fn seal_call(&mut self, node: NodeKey, call: Bytes) -> Option<Bytes> {
        let Outbound::Open(end) = self.outbound.get_mut(&node)? else { return None };
        Some(Step::Ask(end.seal(call)).encode())
    }

    /// The same for a reply.
    pub(super) fn seal_reply(&mut self, node: NodeKey, reply: Bytes) -> Option<Bytes> {
        Some(Step::Answer(self.inbound.get_mut(&node)?.end.seal(reply)).encode())
    }

    /// Takes a frame without its first byte. `from` is only what the servers say.
    pub(super) fn handle(&mut self, from: &NodeId, frame: &[u8]) -> Result<Event, ProofError> {
        let node = from.key();
        Ok(match postcard::from_bytes(frame).map_err(|_| ProofError::Malformed)? {
            Step::Open { id, proof } => {
                Event::Send(Step::Opened { id, proof: self.accept(from, id, &proof)? }.encode())
            }
            Step::Opened { id, proof } => self.finish(from, id, &proof)?,
            Step::Ask(sealed) => {
                let known = self.inbound.get_mut(&node).map(|inbound| &mut inbound.end);
                let Some(end) = known.and_then(|end| end.takes(&sealed).then_some(end)) else {
                    return Ok(Event::Send(Step::Unknown { id: sealed.id }.encode()));
                };
                match end.open(sealed) {
                    Some(body) if body.is_empty() => {
                        Event::Send(Step::Answer(end.seal(body)).encode())
                    }
                    body => body.map_or(Event::Ignored, Event::Frame),
                }
            }
            Step::Answer(sealed) => {
                let Some(Outbound::Open(end)) = self.outbound.get_mut(&node) else {
                    return Ok(Event::Ignored);
                };
                if !end.takes(&sealed) {
                    return self.open_again(node, sealed.id);
                }
                match end.open(sealed) {
                    Some(body) if body.is_empty() => Event::Ready,
                    body => body.map_or(Event::Ignored, Event::Frame),
                }
            }
            Step::Unknown { id } => self.open_again(node, id)?,
        })
    }

    /// Returns this node's proof.
    fn accept(&mut self, from: &NodeId, id: u64, theirs: &[u8]) -> Result<Bytes, ProofError> {
        if let Some(known) = self.inbound.get(&from.key()).filter(|known| known.end.id == id) {
            return Ok(known.proof.clone());
        }
        let (exchange, proof) = self.prover.prove(&statement(from.key(), id, theirs))?;
        let key = exchange.finish(Proven::new(from, &statement(self.own, id, &[]), theirs))?;
        let proof = Bytes::from(proof);
        let inbound = Inbound { end: End::new(id, key), proof: proof.clone() };
        insert_within_limit(&mut self.inbound, from.key(), inbound);
        Ok(proof)
    }

    fn finish(&mut self, from: &NodeId, answered: u64, theirs: &[u8]) -> Result<Event, ProofError> {
        match self.outbound.remove(&from.key()) {
            Some(Outbound::Opening { id, exchange, proof }) if id == answered => {
                let said = statement(self.own, id, &proof);
                let key = exchange.finish(Proven::new(from, &said, theirs))?;
                self.outbound.insert(from.key(), Outbound::Open(End::new(id, key)));
                Ok(Event::Ready)
            }
            other => {
                self.outbound.extend(other.map(|other| (from.key(), other)));
                Ok(Event::Ignored)
            }
        }
    }

    fn open_again(&mut self, node: NodeKey, id: u64) -> Result<Event, ProofError> {
        if !matches!(self.outbound.get(&node), Some(Outbound::Open(end)) if end.id == id) {
            return Ok(Event::Ignored);
        }
        self.outbound.remove(&node);
        self.check(node).map(Event::Send)
    }
}

impl Step {
    fn encode(&self) -> Bytes {
        postcard::to_extend(self, vec![TUNNELLED_ADMIN]).expect("a vector can grow").into()
    }
}

/// What a proof signs: its addressee, the tunnel, and the proof that it answers.
fn statement(to: NodeKey, id: u64, answered: &[u8]) -> Vec<u8> {
    [LABEL, &to.0.to_be_bytes(), &id.to_be_bytes(), answered].concat()
}

/// A tunnel that makes room is opened again when it is needed.
fn insert_within_limit<T>(all: &mut BTreeMap<NodeKey, T>, node: NodeKey, tunnel: T) {
    if all.len() >= MEMBERS_MAX {
        all.pop_first();
    }
    all.insert(node, tunnel);
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use verge_mesh::pki::dev_identity;
    use verge_mesh::prover::RelayProver;

    use super::*;

    struct Node(NodeId, Tunnels);

    /// A node that calls itself `name`, with the certificate of `holder`.
    fn node(home: &TempDir, name: &str, holder: &str) -> Node {
        let identity = dev_identity(home.path(), &holder.parse().unwrap()).unwrap();
        let prover = RelayProver::new(Arc::new(move || Some(identity.clone())));
        let name: NodeId = name.parse().unwrap();
        Node(name.clone(), Tunnels::new(name.key(), Arc::new(prover)))
    }

    fn take(to: &mut Node, from: &Node, frame: &Bytes) -> Result<Event, ProofError> {
        to.1.handle(&from.0, &frame[1..])
    }

    /// Passes frames to and fro, from a check on.
    fn check(asker: &mut Node, asked: &mut Node) -> Result<Event, ProofError> {
        let mut event = Event::Send(asker.1.check(asked.0.key())?);
        let (mut from, mut to) = (asker, asked);
        while let Event::Send(frame) = &event {
            event = take(to, from, frame)?;
            std::mem::swap(&mut from, &mut to);
        }
        Ok(event)
    }

    #[test]
    fn security_a_call_arrives_once_and_unchanged_also_after_a_restart() {
        let home = TempDir::new().unwrap();
        let (mut office, mut road) = (node(&home, "office", "office"), node(&home, "road", "road"));
        for restarts in [false, false, true] {
            if restarts {
                road = node(&home, "road", "road");
            }
            assert_eq!(check(&mut office, &mut road), Ok(Event::Ready));
            let call = office.1.seal_call(road.0.key(), "kick".into()).unwrap();
            let changed =
                Bytes::from_iter(call.iter().map(|it| if *it == b'k' { b'l' } else { *it }));
            assert!(!matches!(take(&mut road, &office, &changed), Ok(Event::Frame(_))));
            assert_eq!(take(&mut road, &office, &call), Ok(Event::Frame("kick".into())));
            assert_eq!(take(&mut road, &office, &call), Ok(Event::Ignored));
            let reply = road.1.seal_reply(office.0.key(), "done".into()).unwrap();
            assert_eq!(take(&mut office, &road, &reply), Ok(Event::Frame("done".into())));
        }
    }

    #[test]
    fn security_a_server_can_play_neither_end() {
        let home = TempDir::new().unwrap();
        let as_office =
            check(&mut node(&home, "office", "server"), &mut node(&home, "road", "road"));
        let as_road =
            check(&mut node(&home, "office", "office"), &mut node(&home, "road", "server"));
        for refused in [as_office, as_road] {
            assert_eq!(refused, Err(ProofError::Refused("it is signed by server".into())));
        }
    }
}
