//! Reads whom a [`HandoverFrame`](super::HandoverFrame) concerns, without its messages.

use serde::Deserialize;
use verge_model::{Claim, ClientKey};

use super::Refusal;

/// The first fields of a frame, in every version.
#[derive(Debug, Deserialize)]
pub(crate) struct Heading {
    pub(crate) client: ClientKey,
    pub(crate) fragment: Claim,
    pub(crate) claim: Claim,
    pub(crate) kind: Kind,
}

/// The variants of [`Body`](super::Body), in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Kind {
    Takeover,
    Sealed,
    Refused(Refusal),
    Pull,
    Entries,
    Nudge,
    Routed,
    Drained,
    Offer,
    Copy,
    Copied,
}

impl Heading {
    pub(crate) fn of(frame: &[u8]) -> Option<Self> {
        postcard::from_bytes(frame.get(1..)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handover::{Body, Cursor, HandoverFrame};

    #[test]
    fn the_kinds_follow_the_bodies() {
        let (after, entries) = (Cursor::default(), Vec::new());
        for (body, kind) in [
            (Body::Takeover, Kind::Takeover),
            (Body::Refused(Refusal::Lost), Kind::Refused(Refusal::Lost)),
            (
                Body::Entries { after, entries, more: true, closed: false, closing: true },
                Kind::Entries,
            ),
            (Body::Drained, Kind::Drained),
            (Body::Copy { wants: Vec::new(), taken: None }, Kind::Copy),
            (Body::Copied { taken: Vec::new() }, Kind::Copied),
        ] {
            let (client, claim) = (ClientKey::anonymous("car"), Claim::default());
            let frame = HandoverFrame { client, fragment: claim, claim, body }.encode();
            assert_eq!(Heading::of(&frame).unwrap().kind, kind);
        }
    }
}
