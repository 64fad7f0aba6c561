//! Sinks: the systems that the rows of SQL rules go to.
//!
//! Each sink has a task with its own uplink receiver, so one that is down holds up no other. It
//! acknowledges rows only after its [`Sink`] has them, and nodes keep them until then.
//!
//! | file | responsibility |
//! |---|---|
//! | `inbox` | the frames that wait during a write |
//! | `order` | merges the streams of nodes |
//! | `gaps` | counts lost rows |
//! | `writer` | skips stored rows, and finds those that the sink does not take |
//! | `task` | the uplink protocol of one sink |

mod gaps;
mod inbox;
mod order;
mod peer_time;
mod task;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use verge_broker_types::spans::Spans;
use verge_config::Config;
use verge_config::dataflow::{SinkKind, SinkSection};
use verge_lake::delta::DeltaSink;
use verge_mesh_proto::uplink::{Frame, SINK_PREFIX};
use verge_model::NodeKey;
use verge_model::feature::MissingFeature;
use verge_runtime::clock::{Clock, instant};
use verge_runtime::files::Secret;
use verge_runtime::stall::Stall;
use verge_runtime::supervise::supervise;
use verge_service::admin::metrics::family;
use verge_sinks::sink::Sink;

use self::gaps::{Counts, Gaps};
use self::inbox::Inbox;
use self::peer_time::PeerTime;
use self::task::Inputs;
use self::writer::Writer;
use crate::leases::{self, Held};
use crate::replay::Replayers;

/// Answers that wait for the mesh. Sinks wait beyond it.
const ANSWERS_MAX: usize = 256;

/// A frame, and the node that it is from or for.
type Addressed = (NodeKey, Bytes);

/// The state of one sink. Counts are since the start.
#[derive(Debug, Clone, Default, Serialize)]
pub struct SinkView {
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
pub struct SinkViews(Arc<Vec<Watched>>);

#[derive(Debug)]
struct Watched {
    view: watch::Receiver<SinkView>,
    stall: Stall,
    gaps: Gaps,
}

/// The running sinks. Dropping it ends them.
pub(crate) struct Sinks {
    /// By the name of their streams.
    inboxes: BTreeMap<String, Inbox>,
    answers: mpsc::Receiver<Addressed>,
    pub(crate) views: SinkViews,
    pub(crate) peer_time: PeerTime,
    _tasks: JoinSet<()>,
}

impl Sinks {
    /// Starts a task for each sink. None has to be reachable.
    pub(crate) fn start(
        config: &Config,
        (lake, spans): (&DeltaSink, &Arc<Spans>),
        (held, replayers): (&Held, &mut Replayers),
        clock: Clock,
    ) -> Result<Self, String> {
        let (mut inboxes, mut views, mut tasks) = (BTreeMap::new(), Vec::new(), JoinSet::new());
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        let peer_time = PeerTime::default();
        for (index, section) in config.sinks.iter().enumerate() {
            let (name, kind) = (section.name.clone(), section.kind.as_str());
            let (view, reader) = watch::channel(SinkView { name, kind, ..SinkView::default() });
            open(index, section, lake)?;
            let (inbox, frames) = inbox::channel();
            let replays = replayers.add(format!("{SINK_PREFIX}{}", section.name));
            let gate = held.gate(&leases::of_sink(&section.name));
            let inputs = Arc::new(Mutex::new(Inputs { frames, replays, gate }));
            let (stall, gaps) = (Stall::default(), Gaps::default());
            views.push(Watched { view: reader, stall: stall.clone(), gaps: gaps.clone() });
            let parts =
                (section.clone(), lake.clone(), Arc::clone(spans), answer.clone(), view.clone());
            let time = peer_time.clone();
            let start = move || {
                let ((section, lake, spans, answer, view), inputs, stall) =
                    (parts.clone(), Arc::clone(&inputs), stall.clone());
                let (gaps, time) = (gaps.clone(), time.clone());
                async move {
                    let writer = Writer::new(
                        open(index, &section, &lake)?,
                        &section,
                        (lake, spans),
                        (view.clone(), stall, gaps.clone()),
                    );
                    task::Task::new(&section, writer, answer, (view, gaps), (clock, time))
                        .run(&mut *inputs.lock().await)
                        .await;
                    Ok(())
                }
            };
            let report = move |cause| {
                view.send_modify(|it| (it.failures, it.error) = (it.failures + 1, Some(cause)))
            };
            tasks.spawn(supervise(start, report));
            inboxes.insert(format!("{SINK_PREFIX}{}", section.name), inbox);
        }
        Ok(Self { inboxes, answers, views: SinkViews(Arc::new(views)), peer_time, _tasks: tasks })
    }

    /// Passes on a frame that is about a sink's stream. Returns false for any other frame.
    pub(crate) fn take(&self, from: NodeKey, bytes: &Bytes) -> bool {
        let name = match Frame::decode(bytes) {
            Ok(Frame::Offer { name, .. }) => name,
            Ok(Frame::Batch(batch)) => batch.name,
            Ok(Frame::Resume { .. } | Frame::Ack { .. }) | Err(_) => return false,
        };
        match (self.inboxes.get(&name), name.strip_prefix(SINK_PREFIX)) {
            (Some(inbox), _) => inbox.put(from, bytes),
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
        self.0.iter().map(|it| it.view.borrow().clone()).collect()
    }

    /// A line for each sink that fails, is stuck, or has lost rows.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|Watched { view, stall, gaps }| {
            let view = view.borrow();
            let failure =
                stall.warning(&format!("sink {}", view.name), view.error.is_some(), instant());
            failure.into_iter().chain(gaps.warning(&view.name, instant()))
        })
    }

    /// The metrics in Prometheus's text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let views = self.snapshot();
        let of = |name, help, value: fn(&SinkView) -> u64| {
            family(name, help, views.iter().map(|it| (vec![("sink", it.name.as_str())], value(it))))
        };
        let stalled = views.iter().zip(&*self.0).map(|(view, Watched { stall, .. })| {
            (vec![("sink", view.name.as_str())], stall.time(instant()).as_secs())
        });
        let of_gaps = |name, help, value: fn(Counts) -> u64| {
            let all = views.iter().zip(&*self.0);
            family(
                name,
                help,
                all.map(|(view, it)| (vec![("sink", view.name.as_str())], value(it.gaps.counts()))),
            )
        };
        [
            of_gaps(
                "sink_lost_rows_total",
                "Acknowledged rows that the store was found to lack",
                |it| it.lost,
            ),
            of_gaps(
                "sink_missing_rows_total",
                "Rows that the store lacks and their node no longer had",
                |it| it.missing,
            ),
            of_gaps(
                "sink_order_given_up_total",
                "Moves after which rows did not wait for the client's rows at its old node",
                |it| it.order_given_up,
            ),
            family(
                "sink_stalled_seconds",
                "Time for which rows have waited and none was written",
                stalled,
            ),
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
    verge_sinks::sink::within(section.timeout.0.0, open(index, section, lake)?.check())
        .await
        .map_err(|it| it.to_string())
}

#[allow(unused_variables, reason = "which sinks need the lake or a secret depends on features")]
fn open(index: usize, section: &SinkSection, lake: &DeltaSink) -> Result<Box<dyn Sink>, String> {
    verge_connect::web::install_provider();
    let key = format!("sinks[{index}]");
    let secret = Secret::load(&key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
    let secret = secret.as_ref().map(Secret::expose);
    #[allow(unreachable_patterns, reason = "the other arms depend on features")]
    let opened = match section.kind {
        #[cfg(feature = "clickhouse")]
        SinkKind::Clickhouse => verge_sinks::clickhouse::open(section, secret),
        #[cfg(feature = "delta")]
        SinkKind::Delta => verge_lake::rule_sink::open(section, lake.tables()),
        #[cfg(feature = "influxdb")]
        SinkKind::Influxdb => verge_sinks::influxdb::open(section, secret),
        #[cfg(feature = "kafka")]
        SinkKind::Kafka => verge_sinks::kafka::open(section, secret),
        #[cfg(feature = "mongodb")]
        SinkKind::Mongodb => verge_sinks::mongodb::open(section, secret),
        #[cfg(feature = "mysql")]
        SinkKind::Mysql => verge_sinks::mysql::open(section, secret),
        #[cfg(feature = "postgres")]
        SinkKind::Postgres => verge_sinks::postgres::open(section, secret),
        #[cfg(feature = "redis")]
        SinkKind::Redis => verge_sinks::redis::open(section, secret),
        other => Err(format!("type: {}", MissingFeature::new(other.as_str()))),
    };
    opened.map_err(|cause| format!("{key}.{cause}"))
}
