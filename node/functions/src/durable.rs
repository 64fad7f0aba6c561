//! The rows of a function's durable state, and how their changes travel with a call's outputs.
//!
//! A row's key is `function-state/NAME/` and the entry's key. Its value is the expiry in milliseconds
//! since 1970, as eight big-endian bytes with 0 for never, and the entry's value.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_rules::{Destination, Effect};

/// No rule or function can name a destination of this kind.
const DESTINATION: (&str, &str) = ("state", "changes");

/// What is to be written in the batch that has a call's outputs.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChanges {
    /// Keys after [`Self::prefix`], and their rows. `None` deletes one.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
}

impl StateChanges {
    /// The key of the row with the function's time of creation. No entry has so long a key.
    pub const CREATED_AT: &[u8] = &[0; crate::state::KEY_BYTES_MAX + 1];

    /// The start of the keys of a function's rows.
    #[must_use]
    pub fn prefix(function: &str) -> Vec<u8> {
        format!("function-state/{function}/").into()
    }

    /// As one more effect of a call. [`Effect`] is exhaustive, so this is a row for a reserved destination.
    #[must_use]
    pub fn to_effect(&self) -> Effect {
        let to = Destination::new(DESTINATION.0, DESTINATION.1).expect("the name is valid");
        Effect::Append(to, postcard::to_stdvec(self).expect("postcard encodes bytes").into())
    }

    /// `None` for any other effect.
    #[must_use]
    pub fn of_effect(effect: &Effect) -> Option<Self> {
        let Effect::Append(to, bytes) = effect else { return None };
        (to.text().split_once(':')? == DESTINATION).then(|| postcard::from_bytes(bytes).ok())?
    }
}

pub(crate) fn row_of(value: &[u8], expires_at: Option<u64>) -> Bytes {
    [&expires_at.unwrap_or(0).to_be_bytes(), value].concat().into()
}

pub(crate) fn entry_of(row: &[u8]) -> Option<(Bytes, Option<u64>)> {
    let (expiry, value) = row.split_first_chunk()?;
    Some((Bytes::copy_from_slice(value), Some(u64::from_be_bytes(*expiry)).filter(|at| *at > 0)))
}
