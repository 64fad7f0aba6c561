//! The canonical encoding of a registry entry: equal entries encode to equal bytes, and decoding
//! accepts no other form.

use std::collections::BTreeMap;

use bytes::Bytes;
use crdts::{LWWReg, Orswot, VClock};
use serde::{Deserialize, Serialize};
use verge_model::Claim;

use super::{EntryError, FragmentState, Owner, RegistryEntry, SubscriptionEntry};
use crate::limits::{ENTRY_BYTES_MAX, ENTRY_FRAGMENTS_MAX, ENTRY_SUBSCRIPTIONS_MAX};

/// The first byte of an encoded entry.
const VERSION: u8 = 1;

/// Beyond it an epoch or a dot's counter is not believed: no session moves or subscribes that often.
pub(super) const COUNTER_MAX: u64 = 1 << 48;

impl RegistryEntry {
    /// The canonical bytes: equal entries have equal bytes on every node.
    ///
    /// # Errors
    /// The entry exceeds a bound.
    pub fn encode(&self) -> Result<Bytes, EntryError> {
        let entries: BTreeMap<SubscriptionEntry, VClock<Claim>> =
            self.subscriptions.iter().map(|held| (held.val.clone(), held.rm_clock)).collect();
        if entries.len() > ENTRY_SUBSCRIPTIONS_MAX {
            return Err(EntryError::Subscriptions(entries.len()));
        }
        if self.fragments.len() > ENTRY_FRAGMENTS_MAX {
            return Err(EntryError::Fragments(self.fragments.len()));
        }
        let body = Written {
            owner: (self.owner.marker, self.owner.val),
            generation: self.generation,
            subscriptions: (self.subscriptions.clock(), entries, BTreeMap::new()),
            fragments: &self.fragments,
        };
        let bytes = postcard::to_extend(&body, vec![VERSION])
            .expect("entries hold only what postcard can write, into memory that grows");
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(EntryError::Bytes(bytes.len()));
        }
        Ok(bytes.into())
    }

    /// The inverse of [`RegistryEntry::encode`]; accepts nothing but canonical bytes of a sound
    /// entry, so that what is merged can be trusted to be a state some replica had.
    ///
    /// # Errors
    /// The bytes are no such thing.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let entry = Self::read(bytes)?;
        entry.check_claims()?;
        entry.check_dots()?;
        if entry.encode()?[..] != *bytes {
            return Err(EntryError::Malformed("it is not in order"));
        }
        Ok(entry)
    }

    /// As [`decode`](Self::decode), of bytes that this node has encoded itself: only their layout is checked.
    pub(in crate::crdt::sessions) fn read(bytes: &[u8]) -> Result<Self, EntryError> {
        let read: Read = parse(bytes)?;
        Ok(Self {
            owner: LWWReg { val: read.owner.1, marker: read.owner.0 },
            generation: read.generation,
            subscriptions: read.subscriptions,
            fragments: read.fragments,
        })
    }

    /// Whether [`read`](Self::read) would give an entry that [is ended](Self::is_ended), without making it.
    pub(in crate::crdt::sessions) fn has_ended(bytes: &[u8]) -> Result<bool, EntryError> {
        let (.., fragments): Skimmed<'_> = parse(bytes)?;
        Ok(fragments.values().all(|state| *state == FragmentState::Drained))
    }

    fn check_claims(&self) -> Result<(), EntryError> {
        let clock = self.subscriptions.clock();
        let claims = self.fragments.keys().chain(clock.dots.keys());
        let claims = claims.chain([&self.owner.marker, &self.generation]);
        if claims.into_iter().any(|claim| claim.epoch > COUNTER_MAX) {
            return Err(EntryError::Malformed("an epoch is out of range"));
        }
        Ok(())
    }

    fn check_dots(&self) -> Result<(), EntryError> {
        let clock = self.subscriptions.clock();
        if clock.dots.values().any(|counter| *counter == 0 || *counter > COUNTER_MAX) {
            return Err(EntryError::Malformed("a counter is out of range"));
        }
        for held in self.subscriptions.iter() {
            let known = held
                .rm_clock
                .iter()
                .all(|dot| dot.counter > 0 && dot.counter <= clock.get(dot.actor));
            if held.rm_clock.is_empty() || !known {
                return Err(EntryError::Malformed("a subscription's dot is not in the clock"));
            }
        }
        Ok(())
    }
}

/// The layout as written: maps in order.
#[derive(Serialize)]
struct Written<'a> {
    owner: (Claim, Owner),
    generation: Claim,
    subscriptions: WrittenSet,
    fragments: &'a BTreeMap<Claim, FragmentState>,
}

/// As `Orswot` lays itself out: clock, entries, deferred removals. There are never any deferred:
/// removals name only what their replica has seen.
type WrittenSet = (VClock<Claim>, BTreeMap<SubscriptionEntry, VClock<Claim>>, BTreeMap<(), ()>);

/// The same layout as read.
#[derive(Deserialize)]
struct Read {
    owner: (Claim, Owner),
    generation: Claim,
    subscriptions: Orswot<SubscriptionEntry, Claim>,
    fragments: BTreeMap<Claim, FragmentState>,
}

/// And without the texts and maps that a start has no use for.
type Skimmed<'a> = (
    (Claim, Owner),
    Claim,
    (Dots, Vec<((&'a str, u8, bool, bool, u8, Option<u32>), Dots)>, Deferred),
    BTreeMap<Claim, FragmentState>,
);

type Dots = Vec<(Claim, u64)>;

/// Written as the length 0.
#[derive(Deserialize)]
enum Deferred {
    None,
}

fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, EntryError> {
    if bytes.len() > ENTRY_BYTES_MAX {
        return Err(EntryError::Bytes(bytes.len()));
    }
    let Some((&VERSION, body)) = bytes.split_first() else {
        return Err(EntryError::Malformed("unknown version"));
    };
    let (read, rest) = postcard::take_from_bytes(body)
        .map_err(|_| EntryError::Malformed("it does not follow its layout"))?;
    if !rest.is_empty() {
        return Err(EntryError::Malformed("it goes on after its end"));
    }
    Ok(read)
}
