//! Transcripts of shards: these packets in, exactly those packets out.
//!
//! [`bed::Bed`] is a node of one or more shards over a store in memory; [`client::Client`] speaks
//! through the codec. After every input the bed runs to quiet and checks the shards' invariants and
//! the ledger. [`mesh::Mesh`] joins beds for handovers.

mod bed;
mod bounds;
mod client;
mod mesh;
mod reads;
mod replica;
mod streams;
mod waits;

mod ahead;
mod alias;
mod anew;
mod apart;
mod authenticate;
mod away;
mod bridge;
mod burst;
mod changed;
mod connack;
mod connect;
mod copies;
mod crash;
mod delayed;
mod dirty;
mod extensions;
mod full;
mod granted;
mod greedy;
mod handover;
mod hold;
mod honest;
mod intake;
mod journal;
mod leftover;
mod lost;
mod make_up;
mod many_filters;
mod marks;
mod moves_often;
mod offer;
mod once;
mod pace;
mod pages;
mod parked;
mod passing;
mod pieces;
mod publish;
mod pulls;
mod recount;
mod refusing;
mod restate;
mod retained;
mod scopes;
mod shared;
mod sizes;
mod steer;
mod streams_data;
mod streams_ends;
mod streams_lost;
mod streams_moves;
mod streams_qos;
mod streams_random;
mod streams_subscribe;
mod subscribe;
mod takeover;
mod token;
mod trail;
mod unreachable;
mod walks;
mod wide;
mod will;
mod words;

pub(super) use self::waits::keep;
