//! Whole nodes under a seeded scheduler: virtual network, disk and clock, real shards and hubs.
//!
//! `VERGE_SIM_SEEDS` says how many seeds are run (default 1,600, spread over the families of
//! [`family`]), and `VERGE_SIM_FROM` the first of them; `VERGE_SIM_SEED` runs one, which is what a
//! failing seed asks for. A failing seed is shrunk: what is printed is the shortest plan found that
//! fails in the same way, and its log.

mod client;
mod diary;
mod family;
mod fickle;
mod invariants;
#[cfg(mutation)]
mod mutations;
mod oracle;
mod plan;
mod power;
mod rush;
mod scenario;
mod seeds;
mod sent;
mod shrink;
mod troubles;
mod two_ways;
mod world;
