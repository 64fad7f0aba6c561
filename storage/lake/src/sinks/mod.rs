//! Sinks: the systems that the rows of SQL rules go to.
//!
//! Each sink has a task with its own uplink receiver, so one that is down holds up no other. It
//! acknowledges rows only after its [`Store`] has them, and nodes keep them until then.
//!
//! | file | responsibility |
//! |---|---|
//! | `store` | the contract of a store, and the rows that it gets |
//! | `writer` | skips stored rows, and moves rejected ones to the dead-letter table |
//! | `task` | the uplink protocol of one sink |
//! | others | one type of store each, behind a cargo feature |

#[cfg(feature = "clickhouse")]
mod clickhouse;
#[cfg(feature = "delta")]
mod delta;
#[cfg(any(feature = "clickhouse", feature = "influxdb"))]
mod http;
#[cfg(feature = "influxdb")]
mod influxdb;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod store;
mod task;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use verge::access::files::Secret;
use verge::admin::metrics::family;
use verge::clock::Clock;
use verge::config::dataflow::{SinkKind, SinkSection};
use verge_broker_core::spans::Spans;
use verge_mesh_proto::uplink::{Frame, SINK_PREFIX};
use verge_model::NodeKey;

use self::store::Store;
use self::writer::Writer;
use crate::delta::DeltaSink;

/// Frames that wait for one sink, and answers that wait for the mesh. A frame beyond it is dropped,
/// and its node sends it again.
const FRAMES_MAX: usize = 256;

/// A frame, and the node that it is from or for.
type Addressed = (NodeKey, Bytes);

/// The state of one sink. Counts are since the start.
#[derive(Debug, Clone, Default, Serialize)]
pub struct SinkView {
    /// Its name.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// Why its last attempt failed; `None` while it is healthy.
    pub error: Option<String>,
    /// Rows that nodes are known to hold for it.
    pub lag: u64,
    /// Rows that it has written.
    pub rows: u64,
    /// Rows that went to the dead-letter table.
    pub rejected: u64,
    /// Attempts that failed.
    pub failures: u64,
}

/// The states of all sinks.
#[derive(Debug, Clone, Default)]
pub struct SinkViews(Arc<Vec<watch::Receiver<SinkView>>>);

/// The running sinks. Dropping it ends them.
pub(crate) struct Sinks {
    /// By the name of their streams.
    inboxes: BTreeMap<String, mpsc::Sender<Addressed>>,
    answers: mpsc::Receiver<Addressed>,
    pub(crate) views: SinkViews,
    _tasks: JoinSet<()>,
}

impl Sinks {
    /// Starts a task for each sink. None has to be reachable.
    pub(crate) fn start(
        sections: &[SinkSection],
        (lake, spans): (&DeltaSink, &Arc<Spans>),
        clock: Clock,
    ) -> Result<Self, String> {
        let (mut inboxes, mut views, mut tasks) = (BTreeMap::new(), Vec::new(), JoinSet::new());
        let (answer, answers) = mpsc::channel(FRAMES_MAX);
        for (index, section) in sections.iter().enumerate() {
            let (name, kind) = (section.name.clone(), section.kind.as_str());
            let (view, reader) = watch::channel(SinkView { name, kind, ..SinkView::default() });
            let writer = Writer::new(
                open(index, section, lake)?,
                section,
                (lake.clone(), Arc::clone(spans)),
                view.clone(),
            );
            let (inbox, frames) = mpsc::channel(FRAMES_MAX);
            tasks.spawn(task::Task::new(section, writer, answer.clone(), view, clock).run(frames));
            inboxes.insert(format!("{SINK_PREFIX}{}", section.name), inbox);
            views.push(reader);
        }
        Ok(Self { inboxes, answers, views: SinkViews(Arc::new(views)), _tasks: tasks })
    }

    /// Passes on a frame that is about a sink's stream. Returns false for any other frame.
    pub(crate) fn take(&self, from: NodeKey, bytes: &Bytes) -> bool {
        let name = match Frame::decode(bytes) {
            Ok(Frame::Offer { name, .. }) => name,
            Ok(Frame::Batch(batch)) => batch.name,
            Ok(Frame::Resume { .. } | Frame::Ack { .. }) | Err(_) => return false,
        };
        match (self.inboxes.get(&name), name.strip_prefix(SINK_PREFIX)) {
            (Some(inbox), _) => drop(inbox.try_send((from, bytes.clone()))),
            (None, Some(sink)) => {
                tracing::warn!(node = %from, sink, "no such sink here; its rows wait at the node")
            }
            (None, None) => return false,
        }
        true
    }

    /// The next frame for a node. It never completes without sinks.
    pub(crate) async fn answer(&mut self) -> Addressed {
        match self.answers.recv().await {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }
}

impl SinkViews {
    /// The present states.
    #[must_use]
    pub fn snapshot(&self) -> Vec<SinkView> {
        self.0.iter().map(|view| view.borrow().clone()).collect()
    }

    /// The metrics in Prometheus's text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let views = self.snapshot();
        let of = |name, help, value: fn(&SinkView) -> u64| {
            family(name, help, views.iter().map(|it| (vec![("sink", it.name.as_str())], value(it))))
        };
        [
            of("sink_up", "Whether the sink's last attempt succeeded", |it| {
                it.error.is_none().into()
            }),
            of("sink_lag_rows", "Rows that nodes are known to hold for the sink", |it| it.lag),
            of("sink_rows_total", "Rows written", |it| it.rows),
            of("sink_rejected_rows_total", "Rows moved to the dead-letter table", |it| it.rejected),
            of("sink_failures_total", "Attempts that failed, and were repeated", |it| it.failures),
        ]
        .concat()
    }
}

/// Tries the connection of the sink with this index, without disturbing a process that uses it.
///
/// # Errors
/// One line with the cause.
pub async fn check(index: usize, section: &SinkSection, lake: &DeltaSink) -> Result<(), String> {
    store::within(section.timeout.0.0, open(index, section, lake)?.check())
        .await
        .map_err(|it| it.to_string())
}

#[cfg_attr(not(feature = "delta"), expect(unused_variables, reason = "only that sink needs it"))]
fn open(index: usize, section: &SinkSection, lake: &DeltaSink) -> Result<Box<dyn Store>, String> {
    verge::access::web::install_provider();
    let key = format!("sinks[{index}]");
    let secret = Secret::load(&key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
    let secret = secret.as_ref().map(Secret::expose);
    #[allow(unreachable_patterns, reason = "the other arms depend on features")]
    let opened = match section.kind {
        #[cfg(feature = "clickhouse")]
        SinkKind::Clickhouse => clickhouse::open(section, secret),
        #[cfg(feature = "delta")]
        SinkKind::Delta => delta::open(section, lake.tables()),
        #[cfg(feature = "influxdb")]
        SinkKind::Influxdb => influxdb::open(section, secret),
        #[cfg(feature = "kafka")]
        SinkKind::Kafka => kafka::open(section, secret),
        #[cfg(feature = "mongodb")]
        SinkKind::Mongodb => mongodb::open(section, secret),
        #[cfg(feature = "mysql")]
        SinkKind::Mysql => mysql::open(section, secret),
        #[cfg(feature = "postgres")]
        SinkKind::Postgres => postgres::open(section, secret),
        #[cfg(feature = "redis")]
        SinkKind::Redis => redis::open(section, secret),
        other => Err(format!("type: this build lacks the feature \"{}\"", other.as_str())),
    };
    opened.map_err(|cause| format!("{key}.{cause}"))
}
