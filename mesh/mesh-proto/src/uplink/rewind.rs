//! Lets a sink whose store has gone backwards have acknowledged rows again.
//!
//! These fields follow an [`Offer`](Frame::Offer) or a [`Resume`](Frame::Resume), where earlier releases do not look.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Frame;

/// Follows an offer. Its node answers any [`Wish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The first row with the offer's log id.
    pub start: u64,
    /// The rows before this one were acknowledged or dropped.
    pub first: u64,
}

/// Follows a resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// The store knows what it has, so send the rows that follow although they were acknowledged.
    AllRows,
    /// Ignore the number, and offer the stream as on a new link.
    NewOffer,
}

/// An encoded frame with an [`Extent`] or a [`Wish`].
#[must_use]
pub fn with_tail(frame: &[u8], tail: &impl Serialize) -> Bytes {
    postcard::to_extend(tail, frame.to_vec()).expect("numbers can be encoded").into()
}

/// The inverse of [`with_tail`].
#[must_use]
pub fn tail_of<T: DeserializeOwned>(frame: &[u8]) -> Option<T> {
    let (_, rest) = postcard::take_from_bytes::<Frame>(frame.get(1..)?).ok()?;
    postcard::from_bytes(rest).ok()
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;
    use crate::uplink::StreamKey;

    #[test]
    fn a_tail_leaves_the_frame_readable() {
        let frame = Frame::Resume {
            stream: StreamKey { origin: NodeKey(1), log_id: 2, stream: 3 },
            last: 4,
        };
        let bytes = with_tail(&frame.encode(), &Wish::AllRows);
        assert_eq!(
            (tail_of(&bytes), tail_of::<Wish>(&frame.encode())),
            (Some(Wish::AllRows), None)
        );
        assert_eq!(Frame::decode(&bytes), Ok(frame));
    }
}
