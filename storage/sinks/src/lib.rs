//! Writes the rows of SQL rules to other systems.
//!
//! [`sink::Sink`] is the contract. Every other module implements it for one system, behind a cargo
//! feature. The Delta sink is in `verge-lake`, and `verge-cloud` runs them all.

#[cfg(feature = "clickhouse")]
pub mod clickhouse;
#[cfg(any(feature = "clickhouse", feature = "influxdb"))]
mod http;
#[cfg(feature = "influxdb")]
pub mod influxdb;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "mongodb")]
pub mod mongodb;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    expect(dead_code, reason = "only these use all helpers")
)]
pub mod sink;
#[cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    expect(dead_code, reason = "only these write tables")
)]
mod table;
