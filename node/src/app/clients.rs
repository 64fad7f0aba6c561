//! Starts the shard threads.

use std::io;
use std::sync::Arc;

use tokio::sync::mpsc;
use verge_broker_core::shard::Shard;
use verge_broker_core::shared::NodeShared;
use verge_broker_types::ids::ShardIndex;
use verge_config::Config;
use verge_runtime::clock::Clock;
use verge_storage_rocksdb::WriterHandle;

use super::settings;
use super::threads::Threads;
use crate::access::Access;
use crate::access::users::PasswordThreads;
use crate::alarm::Alarm;
use crate::listener::{Arrival, Doorman, Room};
use crate::mailbox::shard::Mailboxes;
use crate::packet_trace::PacketTraces;
use crate::reload::{Doors, OPENINGS_MAX};
use crate::shard::{self, ARRIVALS_MAX, ShardSetup};

/// What shard threads are started with.
pub(super) struct Clients<'a> {
    pub(super) config: &'a Config,
    pub(super) shared: &'a Arc<NodeShared>,
    pub(super) clock: Clock,
    pub(super) writer: WriterHandle,
    pub(super) mailboxes: &'a Mailboxes,
    pub(super) room: Room,
    pub(super) passwords: Option<PasswordThreads>,
    pub(super) access: Arc<Access>,
    pub(super) traces: Arc<PacketTraces>,
    pub(super) alarm: Alarm,
}

impl Clients<'_> {
    /// Starts a thread per shard; listeners come later.
    pub(super) fn serve(self, shards: Vec<Shard>, threads: &mut Threads) -> io::Result<Doors> {
        let (doors, arrivals): (Vec<mpsc::Sender<Arrival>>, Vec<_>) =
            shards.iter().map(|_| mpsc::channel(ARRIVALS_MAX)).unzip();
        let doorman = Doorman {
            shards: doors.into(),
            here: ShardIndex(0),
            room: self.room,
            connect_timeout: self.config.session.connect_timeout.0.0,
            limits: settings::decode_limits(self.config),
            has_users: self.passwords.is_some(),
            clock: self.clock,
            shared: Arc::clone(self.shared),
            access: Arc::clone(&self.access),
        };
        let outputs = settings::outputs(self.config, shards.len());
        let mut posts = Vec::with_capacity(shards.len());
        for (index, (core, arrivals)) in (0_u16..).zip(shards.into_iter().zip(arrivals)) {
            let (post, openings) = mpsc::channel(OPENINGS_MAX);
            posts.push(post);
            let setup = ShardSetup {
                core,
                index: ShardIndex(index),
                clock: self.clock,
                writer: self.writer.clone(),
                mailboxes: self.mailboxes.clone(),
                arrivals,
                openings,
                outputs,
                passwords: self.passwords.clone(),
                access: Arc::clone(&self.access),
                traces: Arc::clone(&self.traces),
                alarm: self.alarm.clone(),
            };
            threads.shards.push(shard::spawn(setup, self.config.storage.gather())?);
        }
        Ok(Doors { openings: posts, doorman })
    }
}
