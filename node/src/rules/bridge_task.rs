//! The task of a bridge at a node: sends its outbox stream, and publishes what comes in.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use verge_broker_core::mail::Mail;
use verge_broker_core::rules::{Custody, Ingress};
use verge_broker_core::shared::NodeShared;
use verge_model::principal::RULE_PRINCIPAL;
use verge_mqtt_proto::TopicName;
use verge_rules::Rule;
use verge_rules::delivery::Reading;
use verge_service::bridge::{
    Bridge, Exchange, Fitness, Incoming, Receipt, Report, Sharing, StoredSession,
};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op};

use super::backlog::Outbox;
use super::reader::{POLL_EVERY, Reader};
use crate::mailbox::shard::ShardMailbox;

/// The connection is not read while so many messages, or bytes, wait for this node's custody.
const ARRIVING_MAX: (usize, usize) = (1_024, 8 << 20);

/// The keys in `meta` of the filters that a session at the other broker may have, as JSON: this, the
/// destination, and for a shared session a slash and its ClientId.
const FILTERS_PREFIX: &str = "filters/";

/// Most shared sessions that are looked at after a start.
const SESSIONS_MAX: usize = 64;

/// A bridge of this node, and its counts since the start.
pub(super) struct NodeBridge {
    pub(super) bridge: Arc<Bridge>,
    shared: Arc<NodeShared>,
    /// One for each filter.
    local_topics: Vec<TopicName>,
    missing: Mutex<Option<Missing>>,
    pub(super) standby: AtomicU64,
    pub(super) connected: AtomicU64,
    pub(super) sent: AtomicU64,
    pub(super) expired: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) skipped: AtomicU64,
}

/// A rule that selects the bridge, and runs only at other nodes.
struct Missing {
    id: String,
    /// Else it is for another region, whose nodes may have a broker of their own.
    is_of_another_role: bool,
}

/// A message that is not acknowledged, its size, and whether this node has taken it.
type Arriving = (Receipt, usize, oneshot::Receiver<bool>);

impl NodeBridge {
    pub(super) fn new(bridge: Bridge, shared: Arc<NodeShared>) -> Self {
        let (standby, connected, sent, expired, received, skipped) = <_>::default();
        Self {
            local_topics: bridge.local_topics(),
            missing: Mutex::default(),
            bridge: Arc::new(bridge),
            shared,
            standby,
            connected,
            sent,
            expired,
            received,
            skipped,
        }
    }

    pub(super) async fn run(
        self: Arc<Self>,
        (shard, outbox): (ShardMailbox, Outbox),
        mut stream: Reader,
    ) {
        let stored = self.stored_sessions(&outbox).await;
        let stored = stored.map_err(|cause| stream.note_failure(cause)).unwrap_or_default();
        let (mut exchange, this) = (Exchange::of_node(Arc::clone(&self.bridge)), Arc::clone(&self));
        let fitness = move || this.fitness();
        let mut sharing = Sharing::new(Arc::clone(&self.bridge), stored, fitness, &mut exchange);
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
            let mut reports = tokio::select! {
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
                reports = sharing.next(&mut exchange), if reads => reports,
                () = tokio::task::yield_now(), if has_room && may_have_rows => continue,
                () = looks.tick(), if has_room => {
                    may_have_rows = true;
                    continue;
                }
            };
            self.connected.store(exchange.is_connected().into(), Ordering::Relaxed);
            self.standby.store(sharing.is_standby().into(), Ordering::Relaxed);
            if self.bridge.shared_client_id().is_some()
                && reports.iter().any(|report| matches!(report, Report::Received(..)))
                && let Some(cause) = self.lack_of_grant()
            {
                reports.retain(|report| !matches!(report, Report::Received(..)));
                exchange.close(cause);
            }
            for report in reports {
                match report {
                    Report::Failing(cause) => stream.note_failure(cause),
                    Report::Delivered(seq) => count(&self.sent, rows.remove(&seq)),
                    Report::Expired(seq) => count(&self.expired, rows.remove(&seq)),
                    Report::Dead(seq, reason) => {
                        stream.give_up((seq, rows.remove(&seq).unwrap_or_default()), reason);
                    }
                    Report::Received(receipt, message) => {
                        let bytes = match &message {
                            Incoming::Message(message) => message.0.payload.len(),
                            Incoming::Skipped(_) | Incoming::Own => 0,
                        };
                        arriving_bytes += bytes;
                        arriving.push_back((receipt, bytes, self.publish(message, &shard)));
                    }
                    Report::Unsubscribed => {
                        let op = self.put_filters(self.bridge.filters());
                        commit(&outbox, op)
                            .await
                            .unwrap_or_else(|cause| stream.note_failure(cause));
                    }
                    Report::Retired(client_id) => {
                        let op = Op::Delete { family: Family::Meta, key: self.key(&client_id) };
                        commit(&outbox, op)
                            .await
                            .unwrap_or_else(|cause| stream.note_failure(cause));
                    }
                    Report::Subscribed => {}
                    Report::Working => stream.note_success(),
                }
            }
        }
    }

    /// The answer comes when this node has custody of a message, or has skipped it.
    fn publish(&self, message: Incoming, shard: &ShardMailbox) -> oneshot::Receiver<bool> {
        let ((answer, is_taken), source) = (oneshot::channel(), self.bridge.destination().clone());
        let custody = Custody(Box::new(move |is_taken| answer.send(is_taken).unwrap_or_default()));
        match message {
            Incoming::Own => custody.0(true),
            Incoming::Message(message) => {
                self.received.fetch_add(1, Ordering::Relaxed);
                let (publication, properties) = *message;
                let ingress = Ingress { source, publication, properties, custody };
                shard.put(Mail::Ingress(Box::new(ingress)));
            }
            Incoming::Skipped(cause) => {
                let skipped = self.skipped.fetch_add(1, Ordering::Relaxed) + 1;
                if skipped.is_power_of_two() {
                    tracing::warn!(from = %source, cause, skipped, "a message is skipped");
                }
                custody.0(true);
            }
        }
        is_taken
    }

    /// Why this node would drop the messages. It then does not receive them for the others.
    fn lack_of_grant(&self) -> Option<String> {
        let (grants, node) = (&self.shared.grants, self.shared.node);
        let author = [self.bridge.destination().text(), RULE_PRINCIPAL].join("\0");
        let is_refused = |topic: &&TopicName| {
            grants.is_enforced() && !grants.may_publish(node, Some(&author), topic.as_str())
        };
        let topic = self.local_topics.iter().find(is_refused)?;
        Some(format!("this node's grant lacks --publish for its messages, such as {topic}"))
    }

    fn fitness(&self) -> Fitness {
        match self.lack_of_grant() {
            Some(cause) => Fitness::Unable(cause),
            None if self.missing.lock().is_some() => Fitness::Substitute,
            None => Fitness::Preferred,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.bridge.destination().text().split_once(':').map_or("", |(_, name)| name)
    }

    /// Takes the rules that run only at other nodes, and this node's role.
    pub(super) fn note_missing<'a>(&self, rules: impl Iterator<Item = &'a Rule>, role: &str) {
        let rules = rules.filter(|rule| rule.query().bridges().any(|name| name == self.name()));
        let missing = rules.map(Rule::spec).map(|spec| Missing {
            id: spec.id.clone(),
            is_of_another_role: !spec.roles.is_empty() && !spec.roles.iter().any(|own| own == role),
        });
        *self.missing.lock() = missing.max_by_key(|missing| missing.is_of_another_role);
    }

    /// A shared session waits for a node with the grant, and reports that itself.
    pub(super) fn warning(&self) -> Option<String> {
        let to = self.bridge.destination();
        if self.bridge.shared_client_id().is_none() {
            return Some(format!("{to}: {}", self.lack_of_grant()?));
        }
        let receives =
            self.connected.load(Ordering::Relaxed) > self.standby.load(Ordering::Relaxed);
        let missing = self.missing.lock();
        let Missing { id, .. } =
            missing.as_ref().filter(|rule| receives && rule.is_of_another_role)?;
        Some(format!(
            "{to}: rule {id} misses its messages, because only this node can receive them now"
        ))
    }

    /// The sessions that this node has used. Notes the present filters before they are subscribed to.
    async fn stored_sessions(&self, outbox: &Outbox) -> Result<Vec<StoredSession>, String> {
        let own = self.bridge.own_client_id();
        let prefix = self.key(&own);
        let rows = outbox.store.scan(Family::Meta, &KeyRange::prefix(&prefix), SESSIONS_MAX);
        let session = |(key, json): &(Bytes, Bytes)| {
            let client_id = match str::from_utf8(&key[prefix.len()..]).ok()? {
                "" => own.clone(),
                rest => rest.strip_prefix('/')?.to_owned(),
            };
            let filters: Vec<String> = serde_json::from_slice(json).ok()?;
            (!filters.is_empty()).then_some(StoredSession { client_id, filters })
        };
        let stored = Vec::from_iter(
            rows.map_err(|error| error.to_string())?.rows.iter().filter_map(session),
        );
        let present = stored.iter().filter(|session| session.client_id == self.client_id());
        let known = BTreeSet::from_iter(present.flat_map(|session| &session.filters));
        if self.bridge.filters().iter().any(|filter| !known.contains(filter)) {
            let all = BTreeSet::from_iter(known.into_iter().chain(self.bridge.filters()));
            commit(outbox, self.put_filters(&Vec::from_iter(all.into_iter().cloned()))).await?;
        }
        Ok(stored)
    }

    fn client_id(&self) -> String {
        self.bridge.shared_client_id().map_or_else(|| self.bridge.own_client_id(), str::to_owned)
    }

    fn put_filters(&self, filters: &[String]) -> Op {
        let value = serde_json::json!(filters).to_string().into();
        Op::Put { family: Family::Meta, key: self.key(&self.client_id()), value }
    }

    fn key(&self, client_id: &str) -> KeyBuf {
        let mut key = format!("{FILTERS_PREFIX}{}", self.bridge.destination());
        if client_id != self.bridge.own_client_id() {
            key = format!("{key}/{client_id}");
        }
        KeyBuf::from_slice(key.as_bytes())
    }
}

async fn commit(outbox: &Outbox, op: Op) -> Result<(), String> {
    let mut batch = Batch::new();
    batch.push(op);
    outbox.commit(batch).await
}

fn count(counter: &AtomicU64, row: Option<Bytes>) {
    counter.fetch_add(row.is_some().into(), Ordering::Relaxed);
}
