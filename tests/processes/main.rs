//! Real processes: nodes and the cloud tier are started, spoken to by other people's clients and by
//! a plain one of our own, killed, restarted and asked what became of every message.
//!
//! Each test has a [`site`] of its own, with directories and ports; it ends only what it started.
//! The programs are those of the same build, or of the directory `VERGE_BIN_DIR`.

mod abuse;
#[cfg(test)]
mod access;
#[cfg(test)]
mod api;
mod background;
mod backup;
mod bad_input;
mod bench;
mod book;
mod bridge;
mod buckets;
mod certificate_files;
mod certificates;
mod churn;
mod client;
mod cloud;
mod command_line;
mod copies;
mod crash;
mod demo;
mod environment;
mod extensions;
mod faults;
mod formats;
mod full;
#[cfg(test)]
mod functions;
mod half_open;
mod handover;
#[cfg(test)]
mod import;
mod interop;
mod lake;
mod last_words;
mod ledger;
mod local_keys;
mod manual;
mod mesh;
mod moves;
mod names;
mod node;
mod noise;
mod operate;
mod paho;
mod parked;
mod ports;
mod programs;
mod proxy;
mod python;
mod queues;
mod quic;
mod rate;
mod reload;
mod resumption;
mod retained;
#[cfg(test)]
mod rules;
mod scopes;
mod seaweedfs;
#[cfg(test)]
mod servers;
mod single;
mod site;
mod skip;
mod slow;
mod takeover;
mod terminals;
mod time;
mod tls_names;
mod traffic;
mod users;
mod violations;
#[cfg(test)]
mod web;
mod ws;
