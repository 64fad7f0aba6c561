//! Shard threads, each of which owns a share of the clients, their connections and their sessions.
//!
//! [`verge_broker_core::shard::Shard`] holds the logic. This module is the loop that drives it with
//! sockets, mail, time and a storage writer. A shard uses no locks internally.
//!
//! | file | purpose |
//! |---|---|
//! | `turn` | the loop |
//! | `connection` | the connection table |
//! | `ready` | socket readiness |
//! | `read_priority` | which ready sockets are read first |
//! | `reader` | the thread that reads stored queues |
//! | `commit` | batches for the storage writer |
//! | `flush` | writing and closing |
//! | `write_queues`, `large_writes` | outputs that wait to be written |
//! | `output_budget` | the shared limit on slow connections' unsent output |
//! | `streams` | the streams of QUIC connections |
//! | `tap` | copies the packets of traced clients |

mod commit;
mod connection;
mod flush;
mod large_writes;
mod once_more;
mod output_budget;
mod probe;
mod read_priority;
mod reader;
mod ready;
mod streams;
mod tap;
mod terminals;
mod turn;
mod write_queues;

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use verge_broker_core::shard::Shard;
use verge_broker_types::ids::ShardIndex;
use verge_runtime::clock::Clock;
use verge_runtime::thread::on_this_thread;
use verge_storage_rocksdb::WriterHandle;

use self::reader::Reader;
use self::turn::Driver;
use crate::access::Access;
use crate::access::users::PasswordThreads;
use crate::alarm::Alarm;
use crate::listener::{self, Arrival, Opening};
pub(crate) use crate::mailbox::shard::Mailboxes;
use crate::packet_trace::PacketTraces;

/// Connections on their way to one shard; accepting waits beyond it.
pub(crate) const ARRIVALS_MAX: usize = 1_024;

/// How long listeners are waited for when the node goes down: a QUIC endpoint, for the last words to
/// clients of other shards.
const DRAIN: Duration = Duration::from_secs(3);

/// `jq` maps a stack for each call unless 64 MiB are left. Only the pages in use take memory.
const STACK_BYTES: usize = if cfg!(feature = "jq") { 66 << 20 } else { 2 << 20 };

/// What connections that do not read may be owed, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outputs {
    /// One of them.
    pub one: usize,
    /// All of a shard together, nearly: each may be owed little then.
    pub total: usize,
}

/// What one shard's thread is given.
pub(crate) struct ShardSetup {
    /// The shard, with its sessions restored.
    pub core: Shard,
    /// Which one it is.
    pub index: ShardIndex,
    /// The node's clock.
    pub clock: Clock,
    /// Where it writes.
    pub writer: WriterHandle,
    /// Everyone's mailboxes.
    pub mailboxes: Mailboxes,
    /// Its connections.
    pub arrivals: mpsc::Receiver<Arrival>,
    /// Listeners whose tasks run on this thread, as they come.
    pub openings: mpsc::Receiver<Opening>,
    /// What connections may be owed.
    pub outputs: Outputs,
    /// Who checks passwords, if there are users.
    pub passwords: Option<PasswordThreads>,
    /// Who asks authorisation back ends.
    pub access: Arc<Access>,
    /// Where the packets of traced clients go.
    pub traces: Arc<PacketTraces>,
    /// Raised if the thread panics.
    pub alarm: Alarm,
}

/// Starts a shard's thread. It ends when the shard was told to go down and everything is written.
///
/// # Errors
/// The system gives no thread.
pub(crate) fn spawn(setup: ShardSetup, gather: Duration) -> io::Result<JoinHandle<()>> {
    let name = format!("shard-{}", setup.index.0);
    let mailbox = setup.mailboxes.shards[usize::from(setup.index.0)].clone();
    let reader = Reader::spawn(setup.index, mailbox, setup.alarm.clone())?;
    Builder::new().name(name).stack_size(STACK_BYTES).spawn(move || {
        let ShardSetup {
            core,
            index,
            clock,
            writer,
            mailboxes,
            arrivals,
            openings,
            outputs,
            passwords,
            access,
            traces,
            alarm,
        } = setup;
        let _alarm = alarm;
        on_this_thread(async move {
            let (over, is_over) = oneshot::channel();
            let serving = tokio::task::spawn_local(serve(openings, is_over));
            let disk = (writer, reader);
            let mut driver = Driver::new(core, index, clock, disk, mailboxes, arrivals, outputs);
            (driver.passwords, driver.access) = (passwords, Some(access));
            driver.gathering.wait = gather;
            driver.taps = tap::Taps::new(traces);
            turn::run(driver).await;
            // A QUIC endpoint on this thread carries the last words of other shards too.
            drop(over);
            // A panic is one of this thread's tasks and was told.
            let _ = serving.await;
        });
    })
}

/// Serves listeners as they come, and waits for all to end once the thread's work is over.
async fn serve(mut openings: mpsc::Receiver<Opening>, mut over: oneshot::Receiver<()>) {
    let mut serving = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            Some(Opening { listener, doorman, stop }) = openings.recv() => {
                serving.spawn_local(listener::serve(listener, doorman, stop));
            }
            Some(_) = serving.join_next() => {}
            _ = &mut over => break,
        }
    }
    // The other shards say goodbye to their clients meanwhile.
    let _ = timeout(DRAIN, async { while serving.join_next().await.is_some() {} }).await;
}
