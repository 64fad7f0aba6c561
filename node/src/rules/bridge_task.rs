//! The task of a bridge at a node: sends its outbox stream, and publishes what comes in.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;
use verge_broker_core::rules::{Custody, Ingress};
use verge_broker_core::shard::api::Mail;
use verge_mqtt_proto::OwnedPublishProperties;
use verge_rules::action::Publication;
use verge_rules::delivery::Reading;
use verge_service::bridge::{Bridge, Exchange, Receipt, Report};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op};

use super::backlog::Outbox;
use super::reader::{POLL_EVERY, Reader};
use crate::mailbox::shard::{ShardMail, ShardMailbox};

/// The connection is not read while so many messages, or bytes, wait for this node's custody.
const ARRIVING_MAX: (usize, usize) = (1_024, 8 << 20);

/// The start of the key in `meta` of the filters that the other broker may have, as JSON.
const FILTERS_PREFIX: &str = "filters/";

/// A bridge of this node, and its counts since the start.
pub(super) struct NodeBridge {
    pub(super) bridge: Arc<Bridge>,
    pub(super) connected: AtomicU64,
    pub(super) sent: AtomicU64,
    pub(super) expired: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) skipped: AtomicU64,
}

/// A message that is not acknowledged, its size, and whether this node has taken it.
type Arriving = (Receipt, usize, oneshot::Receiver<bool>);

impl NodeBridge {
    pub(super) fn new(bridge: Bridge) -> Self {
        let (connected, sent, expired, received, skipped) = <_>::default();
        Self { bridge: Arc::new(bridge), connected, sent, expired, received, skipped }
    }

    pub(super) async fn run(
        self: Arc<Self>,
        (shard, outbox): (ShardMailbox, Outbox),
        mut stream: Reader,
    ) {
        let removed = self.removed_filters(&outbox).await;
        let removed = removed.map_err(|cause| stream.note_failure(cause)).unwrap_or_default();
        let mut exchange = Exchange::of_node(Arc::clone(&self.bridge), removed);
        let (mut rows, mut may_have_rows) = (BTreeMap::<u64, Bytes>::new(), true);
        let mut looks = verge_runtime::idle::Pace::new(POLL_EVERY);
        let (mut arriving, mut arriving_bytes) = (VecDeque::<Arriving>::new(), 0);
        loop {
            let reading = exchange.reading();
            stream.set_reading(reading);
            if reading != Reading::Paused && may_have_rows {
                let page = stream.page().await;
                looks.stay_awake_if(page.is_err() || !rows.is_empty());
                let page = page.map_err(|cause| stream.note_failure(cause)).unwrap_or_default();
                may_have_rows = !page.is_empty();
                for row in page {
                    match exchange.push(row.seq, &row.value, row.made_at) {
                        Ok(true) => {
                            stream.note_taken(row.seq);
                            rows.insert(row.seq, row.bytes);
                        }
                        Ok(false) => {}
                        Err(reason) => stream.give_up((row.seq, row.bytes), reason.to_string()),
                    }
                }
            }
            if let Err(cause) = stream.settle(exchange.first()).await {
                stream.back_off(cause).await;
            }
            let reads = arriving.len() < ARRIVING_MAX.0 && arriving_bytes < ARRIVING_MAX.1;
            let (has_arrivals, has_room) = (!arriving.is_empty(), reading != Reading::Paused);
            let reports = tokio::select! {
                biased;
                is_taken = async { (&mut arriving[0].2).await }, if has_arrivals => {
                    let Some((receipt, bytes, _)) = arriving.pop_front() else { continue };
                    arriving_bytes -= bytes;
                    if is_taken == Ok(true) {
                        exchange.acknowledge(receipt);
                    } else {
                        (arriving, arriving_bytes) = <_>::default();
                        exchange.close("this node cannot store a message".to_owned());
                    }
                    continue;
                }
                reports = exchange.next(), if reads => reports,
                () = tokio::task::yield_now(), if has_room && may_have_rows => continue,
                () = looks.tick(), if has_room => {
                    may_have_rows = true;
                    continue;
                }
            };
            self.connected.store(exchange.is_connected().into(), Ordering::Relaxed);
            for report in reports {
                match report {
                    Report::Failing(cause) => stream.note_failure(cause),
                    Report::Delivered(seq) => count(&self.sent, rows.remove(&seq)),
                    Report::Expired(seq) => count(&self.expired, rows.remove(&seq)),
                    Report::Dead(seq, reason) => {
                        stream.give_up((seq, rows.remove(&seq).unwrap_or_default()), reason);
                    }
                    Report::Received(receipt, message) => {
                        let bytes = message.as_ref().map_or(0, |it| it.0.payload.len());
                        arriving_bytes += bytes;
                        arriving.push_back((receipt, bytes, self.publish(message, &shard)));
                    }
                    Report::Unsubscribed => {
                        let stored = self.store_filters(&outbox, self.bridge.filters()).await;
                        stored.unwrap_or_else(|cause| stream.note_failure(cause));
                    }
                    Report::Working | _ => stream.note_success(),
                }
            }
        }
    }

    /// The answer comes when this node has custody of a message, or has skipped it.
    fn publish(
        &self,
        message: Result<Box<(Publication, OwnedPublishProperties)>, String>,
        shard: &ShardMailbox,
    ) -> oneshot::Receiver<bool> {
        let ((answer, is_taken), source) = (oneshot::channel(), self.bridge.destination().clone());
        let custody = Custody(Box::new(move |is_taken| answer.send(is_taken).unwrap_or_default()));
        match message {
            Ok(message) => {
                self.received.fetch_add(1, Ordering::Relaxed);
                let (publication, properties) = *message;
                let ingress = Ingress { source, publication, properties, custody };
                shard.put(ShardMail(Mail::Ingress(Box::new(ingress))));
            }
            Err(cause) => {
                let skipped = self.skipped.fetch_add(1, Ordering::Relaxed) + 1;
                if skipped.is_power_of_two() {
                    tracing::warn!(from = %source, cause, skipped, "a message is skipped");
                }
                custody.0(true);
            }
        }
        is_taken
    }

    /// The filters of earlier configurations. Notes the present ones before they are subscribed to.
    async fn removed_filters(&self, outbox: &Outbox) -> Result<Vec<String>, String> {
        let stored = outbox.store.get(Family::Meta, &self.key()).map_err(|it| it.to_string())?;
        let stored = stored.and_then(|json| serde_json::from_slice(&json).ok());
        let (stored, present): (BTreeSet<String>, _) =
            (stored.unwrap_or_default(), self.bridge.filters());
        if present.iter().any(|filter| !stored.contains(filter)) {
            let all: BTreeSet<String> = stored.iter().chain(present).cloned().collect();
            self.store_filters(outbox, &Vec::from_iter(all)).await?;
        }
        Ok(stored.into_iter().filter(|filter| !present.contains(filter)).collect())
    }

    async fn store_filters(&self, outbox: &Outbox, filters: &[String]) -> Result<(), String> {
        let (mut batch, value) = (Batch::new(), serde_json::json!(filters).to_string().into());
        batch.push(Op::Put { family: Family::Meta, key: self.key(), value });
        outbox.commit(batch).await
    }

    fn key(&self) -> KeyBuf {
        KeyBuf::from_slice(format!("{FILTERS_PREFIX}{}", self.bridge.destination()).as_bytes())
    }
}

fn count(counter: &AtomicU64, row: Option<Bytes>) {
    counter.fetch_add(row.is_some().into(), Ordering::Relaxed);
}
