//! The mesh thread: the hub of the node, with links, mail and a storage writer.
//!
//! [`verge_broker_core::hub::Hub`] makes the decisions. A standalone node also has a hub, without
//! links, which answers that no other node knows a session.
//!
//! | file | holds |
//! |---|---|
//! | [`links`] | link setup from the configuration |
//! | [`names`] | host names and their current addresses |
//! | `driver` | the loop |
//! | `to_shards` | mail queued for shards, and detection of stuck shards |
//! | [`peers`] | links, lag and custody as the admin API shows them |
//! | [`view`] | what the loop publishes for the admin API |

mod driver;
pub mod peers;
mod to_shards;
pub mod view;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use std::task::Context;
use std::thread::{Builder, JoinHandle};

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::oneshot;
use verge_broker_core::hub::Hub;
use verge_broker_core::shard::api::{HubMail, Ticket};
use verge_broker_core::shared::NodeShared;
use verge_config::sections::{MeshSection, UplinkSection};
use verge_mesh::{BindError, Links, LinksConfig};
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{RegistryEntry, Service};
use verge_model::{ClientKey, NodeId, NodeKey};
use verge_runtime::clock::Clock;
use verge_runtime::thread::on_this_thread;
use verge_service::admin::remote::Inbox;
use verge_service::mesh::names::NameWatch;
pub use verge_service::mesh::{links, names};
use verge_storage::{LogKey, Store, StoreError};
use verge_storage_rocksdb::WriterHandle;

use self::driver::Driver;
use self::view::MeshView;
use crate::app::Alarm;
use crate::shard::Mailboxes;
use crate::shard::mailbox::{HUB_MAIL_MAX, Mailbox, Weigh};
use crate::uplink::Uplink;

/// A piece of mail for the mesh thread.
pub enum HubItem {
    /// For the hub.
    Mail(HubMail),
    /// The operator asks what the homes of a session know of it.
    Find(ClientKey, oneshot::Sender<Found>),
    /// Forget a node that will not come back; whether that was done.
    Forget(NodeKey, oneshot::Sender<bool>),
    /// Apply and replicate settings that this node has signed; says when they are in effect.
    Issue(Vec<Setting>, oneshot::Sender<()>),
    /// Send an admin request or response to another node.
    Admin(NodeKey, Bytes),
    /// Tell other nodes how this one serves.
    Serve(Service),
    /// Leave the mesh and end.
    Stop,
}

/// What the homes of a session know of it.
#[derive(Debug)]
pub struct Found {
    /// Their entries, merged; `None` if nobody knows it.
    pub entry: Option<Box<RegistryEntry>>,
    /// Whether all of them answered.
    pub complete: bool,
    /// The homes.
    pub homes: Vec<NodeKey>,
}

/// What came back from the storage writer.
#[derive(Debug)]
pub enum HubDone {
    /// Rows were added to logs, by whosever batch.
    Appended(Vec<(LogKey, u64, Bytes)>),
    /// A batch of the hub was committed, or was not; with the rows it added to logs.
    Committed(Ticket, Result<Vec<(LogKey, u64, Bytes)>, StoreError>),
    /// A batch that deletes what nobody needs was committed.
    Tidied,
}

/// The mesh thread's mailbox.
#[derive(Clone)]
pub struct HubMailbox(Mailbox<HubItem, HubDone>, Arc<OnceLock<Inbox>>, Arc<Lingering>);

/// The outbox streams whose uplink has a timer running, as bits of their numbers modulo 64.
type Lingering = AtomicU64;

/// Most outbox rows of one commit, and most such commits, that wait for that timer.
const UNANNOUNCED_MAX: usize = 64;

impl Weigh for HubItem {
    fn weight(&self) -> usize {
        1
    }
}

impl Default for HubMailbox {
    fn default() -> Self {
        Self(Mailbox::new(HUB_MAIL_MAX), Arc::default(), Arc::default())
    }
}

impl HubMailbox {
    /// Moves mail into the box while there is room.
    pub fn put_all(&self, mail: &mut VecDeque<HubItem>) {
        self.0.put_all(mail);
    }

    /// Tells that rows were added to logs. A few rows for a lingering uplink do not wake the thread.
    pub fn appended(&self, rows: Vec<(LogKey, u64, Bytes)>) {
        let streams = rows.iter().try_fold(0, |bits, (log, ..)| match log {
            LogKey::Outbox { stream } if rows.len() <= UNANNOUNCED_MAX => {
                Some(bits | bit_of(*stream))
            }
            LogKey::Outbox { .. } | LogKey::Forward { .. } => None,
        });
        let Some(streams) = streams else { return self.0.complete(HubDone::Appended(rows)) };
        let waiting = self.0.complete_quietly(HubDone::Appended(rows));
        // The thread sets the bits before it looks into the box, so it sees the rows or is woken.
        if waiting >= UNANNOUNCED_MAX || streams & !self.2.load(Ordering::SeqCst) != 0 {
            self.0.wake();
        }
    }

    fn set_lingering(&self, streams: impl Iterator<Item = u16>) {
        self.2.store(streams.fold(0, |bits, stream| bits | bit_of(stream)), Ordering::SeqCst);
    }

    /// Asks what the homes of a session know of it.
    pub fn find(&self, client: ClientKey, answer: oneshot::Sender<Found>) {
        self.0.put(HubItem::Find(client, answer));
    }

    /// Forgets a node that will not come back, unless it is there.
    pub fn forget(&self, node: NodeKey, done: oneshot::Sender<bool>) {
        self.0.put(HubItem::Forget(node, done));
    }

    /// Applies and replicates settings that this node has signed.
    pub fn issue(&self, settings: Vec<Setting>, done: oneshot::Sender<()>) {
        self.0.put(HubItem::Issue(settings, done));
    }

    /// Tells other nodes how this one serves.
    pub fn serve(&self, service: Service) {
        self.0.put(HubItem::Serve(service));
    }

    /// Sends an admin request or response to another node.
    pub fn send_admin(&self, to: NodeKey, frame: Bytes) {
        self.0.put(HubItem::Admin(to, frame));
    }

    /// Passes the admin frames of other nodes to `inbox` from now on.
    pub fn pass_admin_to(&self, inbox: Inbox) {
        self.1.get_or_init(|| inbox);
    }

    /// Tells the thread to leave the mesh and end.
    pub fn stop(&self) {
        self.0.put(HubItem::Stop);
    }

    fn pass_admin(&self, from: &NodeId, frame: Bytes) {
        self.1.get().into_iter().for_each(|inbox| inbox.put(from.clone(), frame.clone()));
    }

    fn complete(&self, done: HubDone) {
        self.0.complete(done);
    }

    fn take(
        &self,
        cx: &mut Context<'_>,
        mail: &mut VecDeque<HubItem>,
        done: &mut VecDeque<HubDone>,
    ) {
        self.0.take(cx, mail, done);
    }
}

const fn bit_of(stream: u16) -> u64 {
    1 << (stream % 64)
}

/// Puts changed settings into effect. It runs on the mesh thread.
pub type SettingsSink = Box<dyn Fn(&[Setting]) + Send>;

/// What the mesh thread is given.
pub struct MeshSetup {
    /// Links, unless the node is alone.
    pub links: Option<LinksConfig>,
    /// Makes the hub, once it is known where links listen.
    pub hub: Box<dyn FnOnce(Option<SocketAddr>) -> Hub + Send>,
    /// What shards and hub share.
    pub shared: Arc<NodeShared>,
    /// The node's clock.
    pub clock: Clock,
    /// Where it writes.
    pub writer: WriterHandle,
    /// The store, for reading logs.
    pub store: Arc<dyn Store>,
    /// Everyone's mailboxes.
    pub mailboxes: Mailboxes,
    /// The uplink's settings.
    pub uplink: UplinkSection,
    /// Where the state of the mesh is published.
    pub view: Arc<ArcSwap<MeshView>>,
    /// Raised if the thread panics.
    pub alarm: Alarm,
}

/// Why the mesh thread did not start.
#[derive(Debug, thiserror::Error)]
pub enum MeshError {
    /// The links' address cannot be used.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The outbox cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The system gives no thread.
    #[error("the mesh thread did not start: {0}")]
    Thread(#[from] io::Error),
    /// It ended before it said why.
    #[error("the mesh thread ended at once")]
    Ended,
}

/// Starts the mesh thread. Returns its links, if there are any.
///
/// # Errors
/// The address is taken, or the system gives no thread.
pub fn spawn(setup: MeshSetup) -> Result<(JoinHandle<()>, Option<Links>), MeshError> {
    spawn_resolving(setup, None)
}

/// As [`spawn`], and the thread follows the host names in `names`.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_resolving(
    setup: MeshSetup,
    names: Option<MeshSection>,
) -> Result<(JoinHandle<()>, Option<Links>), MeshError> {
    spawn_with_settings(setup, names, Box::new(|_| ()))
}

/// As [`spawn_resolving`], and the thread gives changed settings to `settings`.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_with_settings(
    setup: MeshSetup,
    names: Option<MeshSection>,
    settings: SettingsSink,
) -> Result<(JoinHandle<()>, Option<Links>), MeshError> {
    let (started, start) = sync_channel(1);
    let thread = Builder::new().name("mesh".into()).spawn(move || {
        let _alarm = setup.alarm.clone();
        on_this_thread(async move {
            match begin(setup, names, settings) {
                Ok((driver, links)) => {
                    let _ = started.send(Ok(links));
                    driver.run().await;
                }
                Err(error) => {
                    let _ = started.send(Err(error));
                }
            }
        });
    })?;
    match start.recv() {
        Ok(Ok(links)) => Ok((thread, links)),
        Ok(Err(error)) => {
            // What it was given, the store above all, is let go of before the caller goes on.
            let _ = thread.join();
            Err(error)
        }
        Err(_) => Err(MeshError::Ended),
    }
}

fn begin(
    setup: MeshSetup,
    names: Option<MeshSection>,
    settings: SettingsSink,
) -> Result<(Driver, Option<Links>), MeshError> {
    let links = setup.links.map(Links::bind).transpose()?;
    let commands = links.as_ref().map(|(links, _)| links.clone());
    let addr = commands.as_ref().map(Links::local_addr);
    let (uplink, rows) = Uplink::new(setup.uplink, Arc::clone(&setup.store))?;
    let hub = (setup.hub)(addr);
    let names = names.zip(addr).map(|(section, bound)| NameWatch::start(&section, bound));
    let names = names.transpose()?.unwrap_or_default();
    let parts = driver::Parts {
        hub,
        shared: setup.shared,
        links,
        names,
        clock: setup.clock,
        writer: setup.writer,
        store: setup.store,
        mailboxes: setup.mailboxes,
        uplink,
        rows,
        view: setup.view,
        settings,
    };
    Ok((Driver::new(parts), commands))
}
