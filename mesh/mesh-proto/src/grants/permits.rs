//! The [permits](verge_access::permit) of an issuer: what it lets every unit publish beyond its grant's filters.
//!
//! A unit refuses what the permits that it has do not allow, and sends them ahead of its messages. A permit that is
//! withdrawn is *retired*: receivers accept it from a unit until that has drained its backlog, as after a narrower
//! grant. So each message is judged by what was in force at its unit when that accepted it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_access::permit::{Permit, fit};

/// The start of the key of an issuer's [`Permits`]. Its name follows.
pub const PERMITS_PREFIX: &str = "permits/";

/// The value of that setting, in postcard. Add fields only at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permits {
    /// Those in force.
    pub current: Vec<Permit>,
    /// Whether they allow more than the permissions do, because those are too many.
    pub is_widened: bool,
    /// Earlier ones, each with the stamp of its withdrawal.
    pub retired: Vec<(Permit, u64)>,
}

impl Permits {
    /// The value of their setting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_stdvec(self).expect("a vector can grow").into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value).ok()
    }

    /// Replaces the current ones, and retires at `stamp` those that are lost by that. Every unit has drained what was
    /// retired up to `drained`.
    pub fn replace(&mut self, wanted: Vec<Permit>, stamp: u64, drained: u64) {
        let (current, is_widened) = fit(wanted);
        let before = std::mem::replace(&mut self.current, current);
        self.is_widened = is_widened;
        self.retired.retain(|(permit, at)| *at > drained && !before.contains(permit));
        self.retired.extend(before.into_iter().map(|permit| (permit, stamp)));
        self.retired.retain(|(old, _)| !self.current.iter().any(|permit| permit.includes(old)));
        let (fewer, is_too_long) =
            fit(self.retired.iter().map(|(permit, _)| permit.clone()).collect());
        if is_too_long || fewer.len() < self.retired.len() / 2 {
            self.retired = fewer.into_iter().map(|permit| (permit, stamp)).collect();
        }
    }
}
