//! Several cores on a network, with disks and a clock, all in memory and decided by one seed.

mod addresses;
mod backhaul;
mod garbage;
mod greetings;
mod replaced;
mod scenarios;
mod wiped;
mod world;
