//! Frames that two nodes without a direct link exchange through a third node.
//!
//! ```text
//! from u64 │ to u64 │ link u64 │ word u8 │ bytes
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use verge_model::NodeKey;

use crate::output::{Lane, LinkKind};

/// Bytes in front of those that are passed on.
const HEADER: usize = 8 + 8 + 8 + 1;

/// Something that is passed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relayed {
    /// Who says it.
    pub from: NodeKey,
    /// To whom.
    pub to: NodeKey,
    /// On which link; whoever opens one numbers it.
    pub link: u64,
    /// What it is.
    pub word: Word,
    /// A greeting or a frame.
    pub bytes: Bytes,
}

/// Kinds of what is passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Word {
    /// A frame of a lane.
    Frame(Lane),
    /// A greeting that opens a link.
    Open(LinkKind),
    /// The greeting that answers it.
    Answer(LinkKind),
    /// The answer was taken: frames may come.
    Ready(LinkKind),
    /// There is no such link, or no more, or no way.
    Gone(LinkKind),
}

impl Word {
    /// The lane on which it travels, with the frames that it must not overtake.
    #[must_use]
    pub fn lane(self) -> Lane {
        match self {
            Self::Frame(lane) => lane,
            Self::Open(kind) | Self::Answer(kind) | Self::Ready(kind) | Self::Gone(kind) => {
                match kind {
                    LinkKind::Fast => Lane::Control,
                    LinkKind::Bulk => Lane::Bulk,
                }
            }
        }
    }

    pub(crate) fn to_u8(self) -> u8 {
        match self {
            Self::Frame(lane) => lane as u8,
            Self::Open(kind) => 4 + kind as u8,
            Self::Answer(kind) => 6 + kind as u8,
            Self::Ready(kind) => 8 + kind as u8,
            Self::Gone(kind) => 10 + kind as u8,
        }
    }

    fn from_u8(number: u8) -> Option<Self> {
        let kind = LinkKind::ALL[usize::from(number % 2)];
        Some(match number {
            0..=3 => Self::Frame(Lane::ALL[usize::from(number)]),
            4 | 5 => Self::Open(kind),
            6 | 7 => Self::Answer(kind),
            8 | 9 => Self::Ready(kind),
            10 | 11 => Self::Gone(kind),
            _ => return None,
        })
    }
}

impl Relayed {
    pub(super) fn encode(&self, kind: u8) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + HEADER + self.bytes.len());
        out.put_u8(kind);
        out.put_u64(self.from.0);
        out.put_u64(self.to.0);
        out.put_u64(self.link);
        out.put_u8(self.word.to_u8());
        out.put_slice(&self.bytes);
        out.freeze()
    }

    /// The frame within these bytes, if they pass one on.
    pub(super) fn frame_in(bytes: &[u8]) -> Option<&[u8]> {
        let ([.., word], frame) = bytes.split_first_chunk::<HEADER>()?;
        matches!(Word::from_u8(*word)?, Word::Frame(_)).then_some(frame)
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<Self, &'static str> {
        if bytes.len() < HEADER {
            return Err("it ends within its header");
        }
        let (from, to) = (NodeKey(bytes.get_u64()), NodeKey(bytes.get_u64()));
        let link = bytes.get_u64();
        let word = Word::from_u8(bytes.get_u8()).ok_or("unknown word")?;
        Ok(Self { from, to, link, word, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_read_as_it_is_written() {
        let words: Vec<Word> = (0..=u8::MAX).map_while(Word::from_u8).collect();
        assert_eq!(words.len(), 12);
        for (number, word) in (0..).zip(words) {
            assert_eq!(word.to_u8(), number);
        }
    }
}
