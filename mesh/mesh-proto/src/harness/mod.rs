//! Simulates several cores with a network, disks and a clock, in memory and from one seed.

mod addresses;
mod backhaul;
mod garbage;
mod greetings;
mod replaced;
mod scenarios;
mod wiped;
mod world;
