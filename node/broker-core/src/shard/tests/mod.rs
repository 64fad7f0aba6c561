//! Transcripts of shards: these packets in, exactly those packets out.
//!
//! [`bed::Bed`] is a node of one or more shards over a store in memory; [`client::Client`] speaks
//! through the codec. After every input the bed runs to quiet and checks the shards' invariants and
//! the ledger. [`mesh::Mesh`] joins beds for handovers.

mod access;
mod alias;
mod bed;
mod bounds;
mod bridge;
mod changed;
mod client;
mod connection;
mod copies;
mod crash;
mod delivery;
mod extensions;
mod granted;
mod greedy;
mod handover;
mod honest;
mod lost;
mod mesh;
mod moves_often;
mod offline;
mod once;
mod pages;
mod parked;
mod publish;
mod queue;
mod refusing;
mod registry;
mod retained;
mod scopes;
mod session;
mod shared;
mod sizes;
mod subscribe;
mod turn;
mod violations;
mod waits;
mod will;
mod will_outage;

pub(super) use self::waits::keep;
