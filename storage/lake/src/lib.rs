//! Delta Lake tables: exactly-once ingestion, upkeep and SQL queries.
//!
//! [`ingest::TableWriter`] stores rows together with the last sequence number of their log, and
//! [`delta`] implements it. Beside ingestion, [`upkeep`] compacts the tables, applies retention,
//! writes checkpoints, vacuums and trims the log.

pub mod bucket;
pub mod commit;
mod data_file;
pub mod delta;
mod delta_log;
pub mod disk;
pub mod health;
pub mod ingest;
pub mod json;
pub mod lake;
pub mod log;
pub mod query;
#[cfg(feature = "delta")]
pub mod replays;
pub mod rule_sink;
pub mod schema;
mod shape;
mod table;
pub mod tables;
#[cfg(test)]
mod testing;
pub mod upkeep;
