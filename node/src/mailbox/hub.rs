//! The mesh thread's mailbox.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Context;

use bytes::Bytes;
use tokio::sync::oneshot;
use verge_broker_core::hub::Hub;
use verge_broker_core::mail::HubMail;
use verge_broker_core::shard::api::Ticket;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{RegistryEntry, Service};
use verge_model::{ClientKey, NodeId, NodeKey};
use verge_service::admin::remote::Inbox;
use verge_storage::{LogKey, StoreError};

use super::{HUB_MAIL_MAX, Mailbox, Weigh};

/// A piece of mail for the mesh thread.
pub(crate) enum HubItem {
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

impl Weigh for HubItem {
    fn weight(&self) -> usize {
        1
    }
}

/// What the homes of a session know of it.
#[derive(Debug)]
pub(crate) struct Found {
    /// Their entries, merged; `None` if nobody knows it.
    pub entry: Option<Box<RegistryEntry>>,
    /// Whether all of them answered.
    pub complete: bool,
    pub homes: Vec<NodeKey>,
}

/// What came back from the storage writer.
#[derive(Debug)]
pub(crate) enum HubDone {
    /// Rows were added to logs, by whosever batch.
    Appended(Vec<(LogKey, u64, Bytes)>),
    /// A batch of the hub was committed, or was not; with the rows it added to logs.
    Committed(Ticket, Result<Vec<(LogKey, u64, Bytes)>, StoreError>),
    /// A batch that deletes what nobody needs was committed.
    Tidied,
}

/// The mesh thread's mailbox.
#[derive(Clone)]
pub(crate) struct HubMailbox(Mailbox<HubItem, HubDone>, Arc<OnceLock<Inbox>>, Arc<Lingering>);

impl Default for HubMailbox {
    fn default() -> Self {
        Self(Mailbox::new(HUB_MAIL_MAX), Arc::default(), Arc::default())
    }
}

impl HubMailbox {
    /// Moves mail into the box while there is room.
    pub(crate) fn put_all(&self, mail: &mut VecDeque<HubItem>) {
        self.0.put_all(mail);
    }

    /// Tells that rows were added to logs. A few rows for a lingering uplink do not wake the thread.
    pub(crate) fn appended(&self, rows: Vec<(LogKey, u64, Bytes)>) {
        verge_runtime::idle::note_input();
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

    pub(crate) fn set_lingering(&self, streams: impl Iterator<Item = u16>) {
        self.2.store(streams.fold(0, |bits, stream| bits | bit_of(stream)), Ordering::SeqCst);
    }

    /// Asks what the homes of a session know of it.
    pub(crate) fn find(&self, client: ClientKey, answer: oneshot::Sender<Found>) {
        self.0.put(HubItem::Find(client, answer));
    }

    /// Forgets a node that will not come back, unless it is there.
    pub(crate) fn forget(&self, node: NodeKey, done: oneshot::Sender<bool>) {
        self.0.put(HubItem::Forget(node, done));
    }

    /// Applies and replicates settings that this node has signed.
    pub(crate) fn issue(&self, settings: Vec<Setting>, done: oneshot::Sender<()>) {
        self.0.put(HubItem::Issue(settings, done));
    }

    /// Tells other nodes how this one serves.
    pub(crate) fn serve(&self, service: Service) {
        self.0.put(HubItem::Serve(service));
    }

    /// Sends an admin request or response to another node.
    pub(crate) fn send_admin(&self, to: NodeKey, frame: Bytes) {
        self.0.put(HubItem::Admin(to, frame));
    }

    /// Passes the admin frames of other nodes to `inbox` from now on.
    pub(crate) fn pass_admin_to(&self, inbox: Inbox) {
        self.1.get_or_init(|| inbox);
    }

    /// Tells the thread to leave the mesh and end.
    pub(crate) fn stop(&self) {
        self.0.put(HubItem::Stop);
    }

    pub(crate) fn send(&self, mail: HubMail) {
        self.0.put(HubItem::Mail(mail));
    }

    /// Has the hub answer a question.
    pub(crate) fn inspect<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&Hub) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (answer, answered) = oneshot::channel();
        self.send(HubMail::Inspect(Box::new(move |hub| drop(answer.send(ask(hub))))));
        answered
    }

    pub(crate) fn pass_admin(&self, from: &NodeId, frame: Bytes) {
        self.1.get().into_iter().for_each(|inbox| inbox.put(from.clone(), frame.clone()));
    }

    pub(crate) fn complete(&self, done: HubDone) {
        self.0.complete(done);
    }

    pub(crate) fn take(
        &self,
        cx: &mut Context<'_>,
        mail: &mut VecDeque<HubItem>,
        done: &mut VecDeque<HubDone>,
    ) {
        self.0.take(cx, mail, done);
    }
}

/// The outbox streams whose uplink has a timer running, as bits of their numbers modulo 64.
type Lingering = AtomicU64;

/// Most outbox rows of one commit, and most such commits, that wait for that timer.
const UNANNOUNCED_MAX: usize = 64;

const fn bit_of(stream: u16) -> u64 {
    1 << (stream % 64)
}
