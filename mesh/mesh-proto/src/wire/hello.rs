//! The handshake: the first frame on each link, in both directions. It names the node, its
//! incarnation and its position in the peer's logs.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Class, Incarnation};

use crate::config::NodeInfo;
use crate::limits::{
    INCARNATION_AHEAD_MAX, LISTENERS_MAX, LOGS_PER_ORIGIN_MAX, REGION_BYTES_MAX, WIRE_VERSION,
};

/// How far an origin's route operations are known: all of `incarnation` up to `seq`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct RouteHead {
    /// The origin's life.
    pub incarnation: Incarnation,
    /// The last operation of that life; 0: none.
    pub seq: u64,
}

/// How far the greeted node's forward log of one class is durable here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    pub class: Class,
    /// Which log of the greeted node.
    pub log_id: u64,
    /// The last sequence whose effects are durable.
    pub last: u64,
}

/// Who the sender is, and what it has of the receiver, so that both resume where they were.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// The lowest version of the wire that the sender reads. `742e8a18` sends 1, and so does this program.
    pub version: u16,
    /// The sender.
    pub info: NodeInfo,
    /// What the sender knows of the receiver's routes.
    pub routes: Option<RouteHead>,
    /// What the sender has of the receiver's logs.
    pub received: Vec<Received>,
    /// The greatest incarnation of the receiver the sender ever heard of.
    pub known_incarnation: Incarnation,
    /// The highest. It follows the other fields, unless it is the same.
    #[serde(skip)]
    pub version_max: u16,
}

/// What a node can do, as bits that follow its [`Hello`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Features(u8);

impl Features {
    /// Every node sets these. `742e8a18` takes a peer without them for one that knows no realms or warnings.
    pub(crate) const ALWAYS: Self = Self(1 | 4);
    /// Its mesh may hold sessions from before realms.
    pub(crate) const OLDER_SESSIONS: Self = Self(2);
    /// It reads the frames of [channels](crate::Channel).
    pub(crate) const CHANNELS: Self = Self(8);
    /// With a new disk, it says when its sessions are back.
    pub(crate) const NEW_DISK: Self = Self(16);
    /// The other bits hold a [`Mode`].
    const MODE_SHIFT: u8 = 5;

    /// `None` for a release before `742e8a18`.
    pub(crate) fn mode(self) -> Option<Mode> {
        let index = usize::from(self.0 >> Self::MODE_SHIFT).checked_sub(1)?;
        Some(Mode::ALL.get(index).copied().unwrap_or(Mode::Peer))
    }

    pub(crate) fn with_mode(self, mode: Mode) -> Self {
        let number = (1..).zip(Mode::ALL).find(|(_, known)| *known == mode);
        self.with(Self(number.map_or(0, |(number, _)| number << Self::MODE_SHIFT)))
    }

    pub(crate) fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Appends them to the frame of a handshake.
    pub(crate) fn after(self, frame: &[u8]) -> Bytes {
        [frame, &[self.0]].concat().into()
    }

    /// The features in the frame of a handshake, and the bytes that follow them.
    pub(crate) fn of(frame: &[u8]) -> (Self, &[u8]) {
        let hello = frame.get(1..).and_then(|it| postcard::take_from_bytes::<Hello>(it).ok());
        let rest = hello.and_then(|(_, rest)| postcard::take_from_bytes::<u16>(rest).ok());
        let bits = rest.and_then(|(_, rest)| rest.split_first());
        bits.map_or_else(<_>::default, |(bits, rest)| (Self(*bits), rest))
    }
}

/// What a node is on a link, with regard to [leaves](crate::leaves).
///
/// `on_demand`: as a leaf it gets [personal settings](crate::settings::personal) on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Peer,
    /// A peer whose mesh has leaves.
    Inviting,
    /// A unit that has met nobody. It becomes a leaf if the other end invites it, so that it never links
    /// to a whole city.
    New {
        on_demand: bool,
    },
    Leaf {
        on_demand: bool,
    },
}

impl Mode {
    /// By their numbers on the wire, from 1.
    const ALL: [Self; 6] = [
        Self::Peer,
        Self::Inviting,
        Self::New { on_demand: false },
        Self::New { on_demand: true },
        Self::Leaf { on_demand: false },
        Self::Leaf { on_demand: true },
    ];

    pub(crate) fn invites(self) -> bool {
        matches!(self, Self::Inviting | Self::Leaf { .. })
    }

    /// Whether it is a leaf on a link whose other end has greeted with `other`.
    pub(crate) fn is_leaf_to(self, other: Self) -> bool {
        matches!(self, Self::Leaf { .. }) || matches!(self, Self::New { .. }) && other.invites()
    }

    pub(crate) fn is_on_demand(self) -> bool {
        matches!(self, Self::New { on_demand: true } | Self::Leaf { on_demand: true })
    }
}

impl Hello {
    /// The body of the frame.
    pub(super) fn encode(&self, frame: Vec<u8>) -> Vec<u8> {
        let written = "a handshake holds only what postcard can write, into memory that grows";
        let mut bytes = postcard::to_extend(self, frame).expect(written);
        if self.version_max != self.version {
            bytes = postcard::to_extend(&self.version_max, bytes).expect(written);
        }
        bytes
    }

    /// The inverse of [`Hello::encode`]; fields of later versions are passed over.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, postcard::Error> {
        let (mut hello, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        hello.version_max = match rest.is_empty() {
            true => hello.version,
            false => postcard::take_from_bytes(rest)?.0,
        };
        Ok(hello)
    }

    /// Checks what decoding cannot.
    ///
    /// # Errors
    /// Says what is wrong, for the peer's operator.
    pub fn validate(&self, receiver: &NodeInfo) -> Result<(), String> {
        if self.version > WIRE_VERSION {
            return Err(format!(
                "it needs mesh version {}, and this node speaks {WIRE_VERSION}",
                self.version
            ));
        }
        if self.info.region.len() > REGION_BYTES_MAX {
            return Err(format!("its region name is longer than {REGION_BYTES_MAX} bytes"));
        }
        if self.info.listeners.len() > LISTENERS_MAX {
            return Err(format!("it announces more than {LISTENERS_MAX} listeners"));
        }
        if self.known_incarnation > receiver.incarnation.saturating_add(INCARNATION_AHEAD_MAX) {
            return Err(format!(
                "it knows incarnation {} of this node, which is at incarnation {}",
                self.known_incarnation, receiver.incarnation
            ));
        }
        if self.received.len() > LOGS_PER_ORIGIN_MAX * Class::LOGS.len() {
            return Err("its handshake lists too many forward logs".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mode_keeps_the_other_features_and_a_new_unit_is_a_leaf_only_if_invited() {
        let others = Features::ALWAYS.with(Features::CHANNELS);
        assert_eq!(others.mode(), None);
        assert_eq!(Mode::ALL.map(|mode| others.with_mode(mode).0), [45, 77, 109, 141, 173, 205]);
        assert_eq!(Mode::ALL.map(|mode| others.with_mode(mode).mode()), Mode::ALL.map(Some));
        let leaf_to = Mode::ALL.map(|other| Mode::New { on_demand: true }.is_leaf_to(other));
        assert_eq!(leaf_to, [false, true, false, false, true, true]);
    }
}
