//! Authenticates the two ends of a relayed link to each other.
//!
//! Each end appends a *proof* to its handshake: its certificate chain, a fresh key share, and a
//! signature over both and the handshake. The answer also signs the opener's proof. Every later message
//! ends in its number on its lane, and a tag under the agreed key. The relay can read the link and end
//! it, but cannot add, change or repeat a frame. It can leave out only those that any link may drop.
//!
//! The driver supplies the cryptography as a [`Prover`].

use bytes::Bytes;
use verge_model::NodeId;

use crate::output::Lane;
use crate::wire::{Word, is_of_a_connect, is_transient, may_be_left_out};

pub const TAG_BYTES: usize = 16;

/// Set in the number of a frame that may be dropped. Those frames are numbered apart from the others.
const DROPPABLE: u64 = 1 << 63;

/// Why a proof cannot be made, or is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// The peer sent none.
    #[error("it does not prove its identity: upgrade it, or let it link directly")]
    Missing,
    /// It cannot be read.
    #[error("its proof is malformed")]
    Malformed,
    /// The certificate or the signature is refused, for this cause.
    #[error("its proof is refused: {0}")]
    Refused(String),
    /// This node's key cannot be used.
    #[error("this node cannot make a proof")]
    Own,
}

/// A handshake as it was received.
#[derive(Debug, Clone, Copy)]
pub struct Proven<'a> {
    /// The node that it names.
    pub peer: &'a NodeId,
    /// What that node must have signed.
    pub statement: &'a [u8],
    pub proof: &'a [u8],
}

impl<'a> Proven<'a> {
    /// From its parts.
    #[must_use]
    pub fn new(peer: &'a NodeId, statement: &'a [u8], proof: &'a [u8]) -> Self {
        Self { peer, statement, proof }
    }
}

/// A node's means to prove its identity, and to check that of others.
pub trait Prover: Send + Sync {
    /// Begins a key exchange, and proves a statement.
    ///
    /// # Errors
    /// [`ProofError::Own`].
    fn prove(&self, statement: &[u8]) -> Result<(Box<dyn Exchange>, Vec<u8>), ProofError>;
}

/// One end of a key exchange.
pub trait Exchange: Send + Sync {
    /// Checks the other end's proof, and agrees on a key.
    ///
    /// # Errors
    /// The proof is refused.
    fn finish(self: Box<Self>, theirs: Proven<'_>) -> Result<Box<dyn LinkKey>, ProofError>;
}

/// The key of a relayed link.
pub trait LinkKey: Send + Sync {
    /// The tag of a message that this end sends.
    fn tag(&self, header: &[u8], message: &[u8]) -> [u8; TAG_BYTES];

    /// Whether the other end made this tag.
    fn verify(&self, header: &[u8], message: &[u8], tag: &[u8; TAG_BYTES]) -> bool;

    /// Whether the other end's certificate is still valid, and not revoked.
    fn is_trusted(&mut self) -> bool;
}

/// How far a relayed link is authenticated.
#[derive(Default)]
pub(crate) enum Protection {
    /// Not at all.
    #[default]
    None,
    /// This node has opened it with this proof.
    Opening(Box<dyn Exchange>, Vec<u8>),
    Keyed(Box<dyn LinkKey>, Box<[Numbers; Lane::ALL.len()]>),
}

/// The last numbers of a lane: of frames that must arrive, and of those that may be dropped.
#[derive(Default)]
pub(crate) struct Numbers {
    sent: [u64; 2],
    received: [u64; 2],
}

impl Protection {
    pub(crate) fn keyed(key: Box<dyn LinkKey>) -> Self {
        Self::Keyed(key, <_>::default())
    }

    /// A message as it is sent.
    pub(crate) fn seal(&mut self, word: Word, message: Bytes) -> Bytes {
        let Self::Keyed(key, lanes) = self else { return message };
        let is_droppable =
            [may_be_left_out, is_of_a_connect, is_transient].iter().any(|is| is(&message));
        let last = &mut lanes[word.lane() as usize].sent[usize::from(is_droppable)];
        *last += 1;
        let number = (*last | if is_droppable { DROPPABLE } else { 0 }).to_be_bytes();
        [&message[..], &number, &key.tag(&header(word, number), &message)].concat().into()
    }

    /// A received message without its tag; `None` if it is not the other end's next one.
    pub(crate) fn open(&mut self, word: Word, mut message: Bytes) -> Option<Bytes> {
        match self {
            Self::None => Some(message),
            Self::Opening(..) => None,
            Self::Keyed(key, lanes) => {
                let (rest, tag) = message.split_last_chunk()?;
                let (body, number) = rest.split_last_chunk()?;
                let is_authentic = key.verify(&header(word, *number), body, tag);
                let (number, length) = (u64::from_be_bytes(*number), body.len());
                let is_droppable = number & DROPPABLE != 0;
                let last = &mut lanes[word.lane() as usize].received[usize::from(is_droppable)];
                let is_next = if is_droppable { number > *last } else { number == *last + 1 };
                *last = number;
                (is_authentic && is_next).then(|| message.split_to(length))
            }
        }
    }
}

impl std::fmt::Debug for Protection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Opening(..) => "Opening",
            Self::Keyed(..) => "Keyed",
        })
    }
}

/// What a tag covers beside its message.
fn header(word: Word, number: [u8; 8]) -> [u8; 9] {
    let mut header = [word.to_u8(); 9];
    header[1..].copy_from_slice(&number);
    header
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    struct Hashed;

    impl LinkKey for Hashed {
        fn tag(&self, header: &[u8], message: &[u8]) -> [u8; TAG_BYTES] {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((header, message));
            u128::from(hash).to_be_bytes()
        }

        fn verify(&self, header: &[u8], message: &[u8], tag: &[u8; TAG_BYTES]) -> bool {
            self.tag(header, message) == *tag
        }

        fn is_trusted(&mut self) -> bool {
            true
        }
    }

    #[test]
    fn security_a_relay_cannot_repeat_skip_move_or_invent_a_frame() {
        let (word, new) = (Word::Frame(Lane::Control), || Protection::keyed(Box::new(Hashed)));
        let mut sender = new();
        let [first, second] = ["1", "2"].map(|text| sender.seal(word, text.into()));
        let mut receiver = new();
        assert_eq!(receiver.open(word, first.clone()).unwrap(), "1");
        assert_eq!(receiver.open(word, first.clone()), None);
        assert_eq!(new().open(word, second), None);
        assert_eq!(new().open(Word::Frame(Lane::Safety), first), None);
        assert_eq!(new().open(word, "1".into()), None);

        let transient = crate::wire::Frame::Transient("x".into()).encode();
        let [dropped, later] = [(); 2].map(|()| sender.seal(word, transient.clone()));
        let mut receiver = new();
        assert_eq!(receiver.open(word, later), Some(transient));
        assert_eq!(receiver.open(word, dropped), None);
    }
}
