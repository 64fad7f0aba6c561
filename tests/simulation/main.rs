//! Whole nodes under a seeded scheduler: virtual network, disk and clock, real shards and hubs.
//!
//! By default a tenth of a round of seeds is run, spread over the families of [`family`];
//! `VERGE_SIM_ROUND` runs a whole round. `VERGE_SIM_SEEDS` and `VERGE_SIM_FROM` choose how many seeds
//! and the first of them, and `VERGE_SIM_SEED` replays one. A failing seed is shrunk: the test prints
//! the shortest plan found that fails in the same way, and its log.

mod city;
mod client;
mod components;
mod diary;
mod family;
mod fickle;
mod invariants;
mod leaves;
#[cfg(mutation)]
mod mutations;
mod one_broker;
mod oracle;
mod overlap;
mod plan;
mod power;
mod rush;
mod scenario;
mod seeds;
mod sent;
mod settings;
mod shrink;
mod topology;
mod troubles;
mod two_ways;
mod world;
