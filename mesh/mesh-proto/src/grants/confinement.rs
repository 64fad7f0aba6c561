//! What regional nodes let their leaves read and claim (`docs/adr/0037-leases.md`).
//!
//! The core knows frames, and the broker knows permissions. So the core asks a [`Screen`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Claim, Class, ClientKey, NodeKey};

use crate::crdt::sessions::RegistryEntry;

/// The key of the setting that holds the [`Confinement`].
pub const CONFINEMENT_KEY: &str = "confinement";

/// The value of that setting, in postcard. Add fields only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    /// Otherwise violations are only counted.
    pub is_enforced: bool,
    /// Most leases of one unit.
    pub leases_max: u32,
    /// How many clients from beyond its surroundings a unit may claim.
    pub claims_per_minute: u32,
    /// Units whose areas are further apart cannot both have a vehicle.
    pub roaming_distance_m: u32,
    /// The names of clients that are no vehicles.
    pub back_office: Vec<String>,
    pub back_office_roles: Vec<String>,
}

impl Default for Confinement {
    fn default() -> Self {
        Self {
            is_enforced: false,
            leases_max: 50_000,
            claims_per_minute: 300,
            roaming_distance_m: 5_000,
            back_office: Vec::new(),
            back_office_roles: Vec::new(),
        }
    }
}

impl Confinement {
    /// The value of its setting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_stdvec(self).expect("a vector can grow").into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value).ok()
    }
}

/// A message's place in a forward log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRow {
    /// Which of the unit's logs.
    pub class: Class,
    /// The store's sequence.
    pub seq: u64,
}

/// What becomes of a message for a leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// It is sent.
    Send,
    /// It is not. In a log an empty record takes its place, so that the leaf acknowledges it.
    Withhold,
    /// Its log waits for [`MeshCore::resume_logs`](crate::MeshCore::resume_logs).
    Wait,
}

/// What a leaf may do with a client's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tenure {
    /// It has a lease, and may take the session.
    Leased,
    /// It may keep the session or give it away, but not take it.
    Kept,
    /// Its lease is refused for now, or it has not named its leases on this link.
    Pending,
    /// It has asked for no lease.
    None,
}

/// Decides about the leaves that [grants confine](super::Grants::confines). It must not call the core.
pub trait Screen: Send + Sync {
    /// At a leaf, the frames for a server's hub that precede all others on a new link.
    fn opening_frames(&self) -> Vec<Vec<u8>>;

    /// Judges the record of a message, which is in no log without `row`.
    fn passage(&self, leaf: NodeKey, row: Option<LogRow>, record: &Bytes) -> Passage;

    /// What the leaf's lease for a client allows.
    fn tenure(&self, leaf: NodeKey, client: &ClientKey) -> Tenure;

    /// The owner of a session that a confined unit with this node's grant must not take. `entry` is given by a
    /// registry replica.
    fn guarded_owner(
        &self,
        node: NodeKey,
        client: &ClientKey,
        entry: Option<RegistryEntry>,
    ) -> Option<Claim>;

    /// Whether a user's password hash is kept from the leaf.
    fn withholds_user(&self, leaf: NodeKey, name: &str) -> bool;
}
