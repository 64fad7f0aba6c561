//! Frames that may be dropped, such as QoS 0 messages and frames that are repeated anyway. Every
//! other frame of a stream must arrive, or its link must close.
//!
//! A node that relays frames between two unlinked nodes applies the same rules.

use super::frame::{
    ADMIN, BEGUN, BUCKET_KEYS, BUCKET_TAGS, FORWARD, HANDOVER, LOOKUP_ASK, LOOKUP_REPLY,
    REGISTRY_FORGET, RELAYED, REPAIR_ENTRIES, REPAIR_WANTS, RETAINED, TAKEN_OVER, TRANSIENT,
};
use super::leaves::{Routed, TUNNELLED_ADMIN};
use super::relayed::Relayed;
use crate::crdt::retained::RetainedFrame;
use crate::handover::HandoverFrame;
use crate::wire::frame::{PACKED_TRANSIENT, ROUTED};

/// Whether these bytes are a frame that is said again if it is not sent: keys, wants or values of a repair, or that
/// an entry is forgotten, which the next repair finds missing again; or a step of a handover that is repeated.
#[must_use]
pub fn may_be_left_out(frame: &[u8]) -> bool {
    match within(frame) {
        [BUCKET_KEYS | BUCKET_TAGS | REPAIR_WANTS | REPAIR_ENTRIES | REGISTRY_FORGET, ..] => true,
        // Its sender reports that there was no answer.
        [ADMIN, ..] => true,
        [HANDOVER, step @ ..] => HandoverFrame::is_said_again(step),
        [RETAINED, step @ ..] => RetainedFrame::may_be_left_out(step),
        _ => false,
    }
}

/// Whether they are what any CONNECT makes nodes say, once: that a session begins, or who has it. Clients decide how
/// many there are, and the end of a link would lose them as well.
#[must_use]
pub fn is_of_a_connect(frame: &[u8]) -> bool {
    matches!(within(frame), [BEGUN | TAKEN_OVER | LOOKUP_ASK | LOOKUP_REPLY, ..])
}

/// Whether they are between the hubs of a leaf and its server, one of which may wait for the answer.
#[must_use]
pub fn is_of_a_leaf(frame: &[u8]) -> bool {
    frame.first() == Some(&crate::wire::frame::LEAF)
}

/// Whether they are an admin request or answer whose order does not matter: one of no tunnel or relayed link.
#[must_use]
pub fn is_unordered_admin(frame: &[u8]) -> bool {
    matches!(frame, [ADMIN, first, ..] if *first != TUNNELLED_ADMIN)
}

/// Whether they are a message that nobody keeps: one of QoS 0.
#[must_use]
pub fn is_transient(frame: &[u8]) -> bool {
    matches!(within(frame), [TRANSIENT | PACKED_TRANSIENT, ..])
}

/// Whether they are a forwarded message, as a released node would send it.
pub(crate) fn is_message(frame: &[u8]) -> bool {
    matches!(frame, [FORWARD | TRANSIENT, ..])
}

fn within(frame: &[u8]) -> &[u8] {
    match frame {
        [RELAYED, relayed @ ..] => Relayed::frame_in(relayed).unwrap_or(frame),
        [ROUTED, routed @ ..] => Routed::frame_in(routed).unwrap_or(frame),
        _ => frame,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use verge_model::NodeKey;

    use super::super::{Frame, RepairWants, Word};
    use super::*;
    use crate::output::{Lane, LinkKind};

    #[test]
    fn a_frame_that_is_passed_on_is_what_it_would_be_by_itself_and_a_greeting_is_neither() {
        let frames = [
            (Frame::Transient(Bytes::from_static(b"cam")), (true, false)),
            (Frame::RepairWants(RepairWants { keys: vec![[1; 8]] }), (false, true)),
            (Frame::Leaving, (false, false)),
        ];
        let what = |frame: Frame| (is_transient(&frame.encode()), may_be_left_out(&frame.encode()));
        for (frame, it_is) in frames {
            let (from, to, bytes) = (NodeKey(1), NodeKey(2), frame.encode());
            let passed = |word| Relayed { from, to, link: 3, word, bytes: bytes.clone() };
            assert_eq!(what(frame), it_is);
            assert_eq!(what(Frame::Relayed(passed(Word::Frame(Lane::Bulk)))), it_is);
            assert_eq!(what(Frame::Relayed(passed(Word::Open(LinkKind::Fast)))), (false, false));
        }
    }

    #[test]
    fn admin_frames_of_tunnels_and_relayed_links_keep_their_order() {
        let bytes = Frame::Admin(Bytes::from_static(b"status")).encode();
        assert!(is_unordered_admin(&bytes) && !is_unordered_admin(&Frame::Leaving.encode()));
        assert!(!is_unordered_admin(
            &Frame::Admin(Bytes::from_static(&[TUNNELLED_ADMIN, 1])).encode()
        ));
        let (from, to, word) = (NodeKey(1), NodeKey(2), Word::Frame(Lane::Bulk));
        assert!(!is_unordered_admin(
            &Frame::Relayed(Relayed { from, to, link: 3, word, bytes }).encode()
        ));
    }
}
