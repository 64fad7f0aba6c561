//! The mesh thread: the hub of the node, with links, mail and a storage writer.
//!
//! [`verge_broker_core::hub::Hub`] makes the decisions. A standalone node also has a hub, without
//! links, which answers that no other node knows a session.
//!
//! | file | holds |
//! |---|---|
//! | `driver` | the loop |
//! | `to_shards` | mail queued for shards, and detection of stuck shards |
//! | [`peers`] | links, lag and custody as the admin API shows them |
//! | [`view`] | what the loop publishes for the admin API |

mod driver;
pub(crate) mod peers;
mod silence;
mod slack;
mod to_shards;
pub(crate) mod view;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle};

use arc_swap::ArcSwap;
use verge_broker_core::hub::Hub;
use verge_broker_core::shared::NodeShared;
use verge_config::sections::{MeshSection, UplinkSection};
use verge_mesh::{BindError, Links, LinksConfig};
use verge_mesh_proto::settings::Setting;
use verge_model::personal::CopyEvent;
use verge_runtime::clock::Clock;
use verge_runtime::thread::on_this_thread;
use verge_service::mesh::names::NameWatch;
use verge_storage::{Store, StoreError};
use verge_storage_rocksdb::WriterHandle;

use self::driver::Driver;
use self::view::MeshView;
use crate::alarm::Alarm;
use crate::mailbox::shard::Mailboxes;
use crate::uplink::Uplink;

/// Puts changed settings into effect. It runs on the mesh thread.
pub(crate) type SettingsSink = Box<dyn Fn(&[Setting]) + Send>;

/// What takes the settings and frames that are not for the hub.
pub(crate) struct Sinks {
    pub(crate) settings: SettingsSink,
    /// For those that a leaf gets on demand.
    pub(crate) copies: Box<dyn Fn(Vec<CopyEvent>) + Send>,
    pub(crate) webhooks: FrameSink,
}

/// Takes a frame and the node that sent it.
type FrameSink = Box<dyn Fn(verge_model::NodeKey, &[u8]) + Send>;

/// What the mesh thread is given.
pub(crate) struct MeshSetup {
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
pub(crate) enum MeshError {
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
pub(crate) fn spawn(
    setup: MeshSetup,
    names: Option<MeshSection>,
    sinks: Sinks,
) -> Result<(JoinHandle<()>, Option<Links>), MeshError> {
    let keep_sent = setup.uplink.keep_sent.0.0;
    let (started, start) = sync_channel(1);
    let thread = Builder::new().name("mesh".into()).spawn(move || {
        let _alarm = setup.alarm.clone();
        on_this_thread(async move {
            match begin(setup, names, sinks, keep_sent) {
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
    sinks: Sinks,
    keep_sent: std::time::Duration,
) -> Result<(Driver, Option<Links>), MeshError> {
    let links = setup.links.map(Links::bind_for_loop).transpose()?;
    let commands = links.as_ref().map(|(links, _)| links.clone());
    let addr = commands.as_ref().map(Links::local_addr);
    let (mut uplink, rows) = Uplink::new(setup.uplink, Arc::clone(&setup.store))?;
    uplink.keep_sent(keep_sent);
    uplink.correct_by(Arc::clone(&setup.shared));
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
        sinks,
    };
    Ok((Driver::new(parts), commands))
}
