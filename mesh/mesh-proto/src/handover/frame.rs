//! Frames of the handover.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Claim, Class, ClientKey, MessageId, NodeKey, UnixMillis};
use verge_storage::record::{MessageRecord, WillRecord};

use crate::crdt::sessions::SubscriptionEntry;
use crate::wire::RouteHead;

/// Version of the encoding; a frame of another version is not understood.
const VERSION: u8 = 1;

/// A frame with entries of shared subscriptions: behind what version 1 has stand the place of each
/// such entry and its filter. No other frame is written so.
const VERSION_SHARED: u8 = 2;

/// A place in a fragment's order: entries are pulled after it. The default is before all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// Lane of the queue.
    pub lane: u8,
    /// Position in the lane.
    pub seq: u64,
}

/// One frame between the owners of a session. `client` and `fragment` name what it is about.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HandoverFrame {
    /// The session.
    pub client: ClientKey,
    /// The log that moves; its node is the giver.
    pub fragment: Claim,
    /// The new owner's claim.
    pub claim: Claim,
    /// What is said.
    pub body: Body,
}

/// What a frame says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// New → old: I own this session now; seal your log.
    Takeover,
    /// Old → new: sealed durably, and this is what the session was.
    Sealed(Box<SealedHeader>),
    /// Old → new: not mine to give.
    Refused(Refusal),
    /// New → old: everything up to `after` is durable here; what comes next?
    Pull {
        /// The last entry the new owner has.
        after: Cursor,
    },
    /// Old → new: the entries after `after`, in order.
    Entries {
        /// The cursor of the Pull this answers.
        after: Cursor,
        /// The entries; none if there is nothing after the cursor now.
        entries: Vec<TransferEntry>,
        /// Whether more are ready.
        more: bool,
        /// Whether nothing can follow: no route leads to the old owner any more.
        closed: bool,
        /// Whether its routes have gone, so that little can. It stands last, where an earlier Verge does not look.
        #[serde(skip)]
        closing: bool,
    },
    /// Old → new: something new is there to pull.
    Nudge,
    /// New → old: the session's filters are among this node's routes.
    Routed {
        /// From this operation on.
        head: RouteHead,
        /// Whether the log may stay open for what nodes that are away may still send to it. The
        /// oldest logs of a session that has very many may not.
        patient: bool,
    },
    /// New → old: the whole log is durable here and closed; forget it.
    Drained,
    /// Old → next: the session's client will be sent to you; claim it. Said to nodes only that say how
    /// they serve: others do not know it.
    Offer(Offer),
    /// New → any: the node of this log does not answer; give what you have of it. Said to nodes only
    /// where sessions have second copies, as are the answers: versions that know of none do not know it.
    Copy {
        /// What the session is subscribed to: messages that wait for the log's node are asked for, too.
        wants: Vec<SubscriptionEntry>,
        /// How far that node had taken the logs of the one that is asked; `None`: nobody said so yet, and
        /// only who has the log's second copy is to speak.
        taken: Option<Vec<TakenLog>>,
    },
    /// Buddy → new: the second copy of this log is here, and is given next.
    Copied {
        /// How far the log's node had taken the logs of others.
        taken: Vec<TakenLog>,
    },
}

/// How far a node has taken a log of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenLog {
    /// Whose log it is.
    pub origin: NodeKey,
    /// The log id of that node's disk.
    pub log_id: u64,
    pub class: Class,
    /// The last sequence taken.
    pub last: u64,
}

/// What a session that is offered is to the node that takes it before its client comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Session Expiry Interval in seconds; `None` never expires.
    pub session_expiry_secs: Option<u32>,
    /// What its client speaks: 3, 4 or 5.
    pub protocol_version: u8,
    /// For how long the client has been away, in seconds.
    pub away_secs: u32,
}

/// Why the old owner does not give.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// No such fragment is here: it ended, or never was.
    Unknown,
    /// A greater claim holds the session already.
    Superseded {
        /// That claim.
        by: Claim,
    },
    /// The session is being claimed here at this moment; ask again.
    Busy,
    /// No such fragment is here, and the session did not end: the node lost its disk, or has an older
    /// one.
    Lost,
}

/// What a session was at the moment it was sealed, apart from its queue.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SealedHeader {
    /// The claim under which the giver wrote the fragment.
    pub fragment: Claim,
    /// The last entry that was there when the log was sealed: an import is complete up to here
    /// before newer messages are delivered.
    pub end: Cursor,
    /// How many entries the log held.
    pub entries: u64,
    /// Packet ids of QoS 2 messages received and not released; after a 0, which is none, those that
    /// were received on streams other than the control stream; and another 0 if the giver served the client.
    /// A single 0 at the end: it was still waiting for the header of the latest of `open_fragments`.
    /// Ids after a second 0 hold only if the owner whose ids it lacks did not let the client reuse them.
    pub received: Vec<u16>,
    /// Messages settled a short time ago, which may arrive at the new owner by another way.
    pub settled: Vec<MessageId>,
    pub will: Option<WillRecord>,
    /// Session Expiry Interval in seconds; `None` never expires.
    pub session_expiry_secs: Option<u32>,
    /// The state of the session's `Orswot` of subscriptions.
    pub subscriptions: Bytes,
    /// Older fragments the giver had not finished pulling: the new owner pulls them now.
    pub open_fragments: Vec<Claim>,
}

/// An entry of a fragment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TransferEntry {
    /// Its place in the giver's order.
    pub cursor: Cursor,
    /// The message's name.
    pub id: MessageId,
    pub message: MessageRecord,
    /// QoS of the delivery.
    pub qos: u8,
    /// RETAIN flag of the delivery.
    pub retain: bool,
    /// Identifiers of the matching subscriptions.
    pub subscription_ids: Vec<u32>,
    /// When it was first enqueued.
    pub enqueued_at: UnixMillis,
    /// How far it has come.
    pub state: EntryState,
    /// Whether earlier messages of its publisher may be missing before it, which come by another log.
    /// The places of such entries stand behind all else, where an earlier Verge does not look.
    #[serde(skip)]
    pub ahead: bool,
    /// The shared subscription that chose the session, as its whole filter.
    #[serde(skip)]
    pub share: Option<Arc<str>>,
}

impl TransferEntry {
    /// The message's name in the session: that of a group's copy is another ([`MessageId::of_group`]).
    #[must_use]
    pub fn name(&self) -> MessageId {
        self.share.as_deref().map_or(self.id, |group| self.id.of_group(group))
    }
}

/// How far an entry had come at the giver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryState {
    /// Not sent.
    Queued,
    /// Sent under this packet id.
    Sent {
        /// The packet id, of the giver's band.
        packet_id: u16,
    },
    /// PUBREC came; PUBREL is owed under this packet id.
    Released {
        /// The packet id, of the giver's band.
        packet_id: u16,
    },
}

/// A frame that is not one: the peer speaks another version, or is broken. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// No bytes.
    #[error("an empty handover frame")]
    Empty,
    /// Another version.
    #[error("a handover frame of version {0}; this node speaks {VERSION}")]
    Version(u8),
    /// The bytes do not decode.
    #[error("a malformed handover frame: {0}")]
    Malformed(postcard::Error),
}

impl HandoverFrame {
    /// The frame's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        const WRITABLE: &str = "frames hold nothing that postcard cannot encode";
        let entries =
            if let Body::Entries { entries, .. } = &self.body { &entries[..] } else { &[] };
        let places = || (0_u32..).zip(entries);
        let shares: Vec<_> =
            places().filter_map(|(place, entry)| Some((place, entry.share.as_ref()?))).collect();
        let ahead: Vec<_> =
            places().filter_map(|(place, entry)| entry.ahead.then_some(place)).collect();
        let version = if shares.is_empty() { VERSION } else { VERSION_SHARED };
        let mut out = postcard::to_extend(self, vec![version]).expect(WRITABLE);
        if !shares.is_empty() {
            out = postcard::to_extend(&shares, out).expect(WRITABLE);
        }
        let closing = matches!(self.body, Body::Entries { closing: true, .. });
        if !ahead.is_empty() || closing {
            out = postcard::to_extend(&(ahead, closing), out).expect(WRITABLE);
        }
        out.into()
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// See [`FrameError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        match bytes {
            [] => Err(FrameError::Empty),
            [version @ (VERSION | VERSION_SHARED), body @ ..] => {
                Self::decode_body(body, *version == VERSION_SHARED).map_err(FrameError::Malformed)
            }
            [version, ..] => Err(FrameError::Version(*version)),
        }
    }

    /// Whether these are the bytes of Takeover, Sealed, Pull or Nudge: a timer has each said again until it is
    /// answered.
    pub(crate) fn is_said_again(bytes: &[u8]) -> bool {
        let [VERSION, rest @ ..] = bytes else { return false };
        let head = postcard::from_bytes::<(ClientKey, Claim, Claim, u32)>(rest);
        matches!(head, Ok((.., 0 | 1 | 3 | 5)))
    }

    fn decode_body(body: &[u8], has_shares: bool) -> Result<Self, postcard::Error> {
        let (mut frame, rest) = postcard::take_from_bytes::<Self>(body)?;
        let Body::Entries { entries, closing, .. } = &mut frame.body else { return Ok(frame) };
        let (shares, rest): (Vec<(u32, Arc<str>)>, _) =
            if has_shares { postcard::take_from_bytes(rest)? } else { (Vec::new(), rest) };
        let (ahead, rest): (Vec<u32>, _) =
            if rest.is_empty() { (Vec::new(), rest) } else { postcard::take_from_bytes(rest)? };
        *closing = !rest.is_empty() && postcard::from_bytes(rest)?;
        for (place, share) in shares {
            if let Some(entry) = entries.get_mut(place as usize) {
                entry.share = Some(share);
            }
        }
        for place in ahead {
            if let Some(entry) = entries.get_mut(place as usize) {
                entry.ahead = true;
            }
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn that_a_log_is_closing_stands_behind_what_an_earlier_verge_reads() {
        let [open, closing] = [false, true].map(|closing| {
            let (after, entries) = (Cursor::default(), Vec::new());
            let body = Body::Entries { after, entries, more: false, closed: false, closing };
            let (client, claim) = (ClientKey::anonymous("v1"), Claim::default());
            let frame = HandoverFrame { client, fragment: claim, claim, body };
            let bytes = frame.encode();
            assert_eq!(HandoverFrame::decode(&bytes), Ok(frame));
            bytes
        });
        assert_eq!(closing, [&open[..], &[0, 1]].concat());
    }

    #[test]
    fn a_busy_lane_may_do_without_what_a_timer_says_again() {
        let after = Cursor::default();
        let entries = Body::Entries {
            after,
            entries: Vec::new(),
            more: false,
            closed: false,
            closing: false,
        };
        for (body, is_spare) in [
            (Body::Takeover, true),
            (Body::Sealed(super::super::import::tests::header(0)), true),
            (Body::Refused(Refusal::Busy), false),
            (Body::Pull { after }, true),
            (entries, false),
            (Body::Nudge, true),
            (Body::Routed { head: RouteHead::default(), patient: true }, false),
            (Body::Drained, false),
        ] {
            let (client, claim) = (ClientKey::anonymous("v1"), Claim::default());
            let frame = HandoverFrame { client, fragment: claim, claim, body };
            let sent = crate::wire::Frame::Handover(frame.encode()).encode();
            assert_eq!(crate::wire::may_be_left_out(&sent), is_spare, "{frame:?}");
        }
    }

    #[test]
    fn a_frame_reads_back_and_another_version_is_named() {
        let frame = HandoverFrame {
            client: ClientKey::anonymous("v1"),
            fragment: Claim::default(),
            claim: Claim { epoch: 3, node: verge_model::NodeKey(9) },
            body: Body::Pull { after: Cursor { lane: 1, seq: 70 } },
        };
        let bytes = frame.encode();
        assert_eq!(HandoverFrame::decode(&bytes), Ok(frame));
        let mut other = bytes.to_vec();
        other[0] = 9;
        assert_eq!(HandoverFrame::decode(&other), Err(FrameError::Version(9)));
        assert_eq!(HandoverFrame::decode(&[]), Err(FrameError::Empty));
        assert!(matches!(HandoverFrame::decode(&bytes[..5]), Err(FrameError::Malformed(_))));
    }
}
