//! What operators see and do: nodes, links, custody, sessions, handovers, and a fleet of units.

mod backhaul;
mod ca_change;
mod configuration;
mod confinement;
mod confinement_bench;
mod defaults;
mod desk;
mod enrolment;
mod grants;
mod leaves;
mod moves;
mod one_view;
mod permits;
mod programs;
mod seen;
mod trust;
mod units;
