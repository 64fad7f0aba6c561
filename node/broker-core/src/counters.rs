//! A node's event counters for operators.

mod snapshot;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use verge_model::Class;
use verge_mqtt_proto::QoS;

pub use self::snapshot::CountersSnapshot;

/// Most different labels of one counter. Labels are texts of the program, never of a peer, and are
/// far fewer; what is beyond the bound is counted as [`OTHER`].
const LABELS_MAX: usize = 64;
/// The label of what has no place of its own.
const OTHER: &str = "other";

/// Why a QoS 0 message was not sent to a session that wanted it. QoS 0 is nobody's debt, so this
/// is not in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Qos0Drop {
    /// The client does not read as fast as messages come.
    OutputFull,
    /// It is larger than the client accepts [MQTT-3.1.2-25].
    TooLarge,
    /// The client is not connected, or not served yet.
    Away,
    /// It was for another node, and no link leads there now.
    Unlinked,
    /// It was for another node, and the link carries less than there is.
    LinkFull,
}

impl Qos0Drop {
    /// Every reason.
    pub const ALL: [Self; 5] =
        [Self::OutputFull, Self::TooLarge, Self::Away, Self::Unlinked, Self::LinkFull];

    /// Its name in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OutputFull => "output_full",
            Self::TooLarge => "too_large",
            Self::Away => "away",
            Self::Unlinked => "unlinked",
            Self::LinkFull => "link_full",
        }
    }
}

/// Counters since this process began, shared by all threads of a node.
#[derive(Debug, Default)]
pub struct Counters {
    received: [AtomicU64; 3],
    sent: [AtomicU64; 3],
    /// By reason, then class.
    dropped_qos0: [[AtomicU64; Class::ALL.len()]; Qos0Drop::ALL.len()],
    forwarded: AtomicU64,
    forward_received: AtomicU64,
    duplicates_suppressed: AtomicU64,
    retained_superseded: AtomicU64,
    uplink_selected: AtomicU64,
    refused_storage: AtomicU64,
    handovers_started: AtomicU64,
    handovers_completed: AtomicU64,
    handovers_unreachable: AtomicU64,
    handovers_given: AtomicU64,
    handovers_hurried: AtomicU64,
    handovers_unheard: AtomicU64,
    publishes_waited: AtomicU64,
    orders_given_up: AtomicU64,
    late_routes_made_up: AtomicU64,
    late_routes_missed: AtomicU64,
    offers: [AtomicU64; 3],
    steered: AtomicU64,
    forgotten: [AtomicU64; 2],
    bad_frames: AtomicU64,
    payloads_refused: AtomicU64,
    share_unserved: AtomicU64,
    retained_replays_cut: AtomicU64,
    subscriptions_refused: Labelled,
    connects_accepted: AtomicU64,
    connects_refused: Labelled,
    authentications_failed: Labelled,
    connections_closed: Labelled,
    streams_reset: Labelled,
}

impl Counters {
    /// A client's PUBLISH was accepted.
    pub fn received(&self, qos: QoS, count: usize) {
        add(&self.received[qos as usize], count);
    }

    /// PUBLISH packets were sent to clients for the first time.
    pub fn sent(&self, qos: QoS, count: usize) {
        add(&self.sent[qos as usize], count);
    }

    /// QoS 0 messages were dropped.
    pub fn dropped_qos0_for(&self, reason: Qos0Drop, class: Class, count: usize) {
        add(&self.dropped_qos0[reason as usize][class as usize], count);
    }

    /// QoS 0 messages dropped, by reason and then class, in the order of their `ALL`.
    #[must_use]
    pub(crate) fn dropped_qos0_by_class(&self) -> [[u64; Class::ALL.len()]; Qos0Drop::ALL.len()] {
        self.dropped_qos0.each_ref().map(|classes| classes.each_ref().map(read))
    }

    /// Messages were put into forward logs.
    pub fn forwarded(&self, count: usize) {
        add(&self.forwarded, count);
    }

    /// Messages came from other nodes.
    pub(crate) fn forward_received(&self, count: usize) {
        add(&self.forward_received, count);
    }

    /// Messages reached a session that had them already.
    pub(crate) fn duplicate_suppressed(&self, count: usize) {
        add(&self.duplicates_suppressed, count);
    }

    /// Retained messages from other nodes came after a newer value of their topic.
    pub(crate) fn retained_superseded(&self, count: usize) {
        add(&self.retained_superseded, count);
    }

    /// Messages were put into the outbox.
    pub(crate) fn uplink_selected(&self, count: usize) {
        add(&self.uplink_selected, count);
    }

    /// Deliveries were given up and refused to their publisher, since storage did not take them.
    pub(crate) fn refused_storage(&self, count: usize) {
        add(&self.refused_storage, count);
    }

    /// CONNECTs were accepted.
    pub(crate) fn connect_accepted(&self, count: usize) {
        add(&self.connects_accepted, count);
    }

    /// A CONNECT was refused, for the reason that the standard names so.
    pub fn connect_refused(&self, reason: &'static str) {
        self.connects_refused.add(reason);
    }

    /// A client could not prove who it is, by this means.
    pub(crate) fn authentication_failed(&self, means: &'static str) {
        self.authentications_failed.add(means);
    }

    /// Sessions of other nodes were claimed for clients that connected here.
    pub(crate) fn handover_started(&self, count: usize) {
        add(&self.handovers_started, count);
    }

    /// Sessions of other nodes are here, with all that was owed to them there.
    pub(crate) fn handover_completed(&self, count: usize) {
        add(&self.handovers_completed, count);
    }

    /// Sessions were served from what is replicated, since their owner did not answer.
    pub(crate) fn handover_unreachable(&self, count: usize) {
        add(&self.handovers_unreachable, count);
    }

    /// Sessions of this node went to other nodes.
    pub(crate) fn handover_given(&self, count: usize) {
        add(&self.handovers_given, count);
    }

    /// Messages were forwarded for routes that came after them.
    pub(crate) fn late_routes_made_up(&self, count: usize) {
        add(&self.late_routes_made_up, count);
    }

    /// Routes came, and not all was there any more that was accepted since they are wanted.
    pub(crate) fn late_routes_missed(&self, count: usize) {
        add(&self.late_routes_missed, count);
    }

    /// Times that messages of or for a client that moved waited no longer for earlier ones.
    pub fn order_given_up(&self, count: usize) {
        add(&self.orders_given_up, count);
    }

    /// Publications that waited for what their client had published at another node.
    pub(crate) fn publish_waited(&self, count: usize) {
        add(&self.publishes_waited, count);
    }

    /// Logs were closed before all nodes that are away were heard: their sessions have too many.
    pub(crate) fn handover_hurried(&self, count: usize) {
        add(&self.handovers_hurried, count);
    }

    /// Sessions were sent newer messages before an older log of theirs was heard: what was
    /// delivered from that may come again.
    pub(crate) fn handover_unheard(&self, count: usize) {
        add(&self.handovers_unheard, count);
    }

    /// Sessions were offered to other nodes, before their clients went there.
    pub fn offered(&self, count: usize) {
        add(&self.offers[0], count);
    }

    /// Nodes took sessions that were offered to them.
    pub(crate) fn offer_taken(&self, count: usize) {
        add(&self.offers[1], count);
    }

    /// Nodes did not take sessions that were offered to them, or not in time.
    pub(crate) fn offer_refused(&self, count: usize) {
        add(&self.offers[2], count);
    }

    /// Clients were sent to a node that is nearer to them.
    pub fn steered(&self, count: usize) {
        add(&self.steered, count);
    }

    /// Logs were given up with their nodes, which will not come back.
    pub(crate) fn handover_forgotten(&self, count: usize) {
        add(&self.forgotten[0], count);
    }

    /// Messages for nodes that will not come back were given up.
    pub(crate) fn forward_forgotten(&self, count: usize) {
        add(&self.forgotten[1], count);
    }

    /// Frames of other nodes could not be read, and were left out.
    pub(crate) fn bad_frame(&self, count: usize) {
        add(&self.bad_frames, count);
    }

    /// Messages for groups of shared subscriptions found no member in the mesh any more.
    pub(crate) fn share_unserved(&self, count: usize) {
        add(&self.share_unserved, count);
    }

    /// A new subscription was sent some of its retained messages only.
    pub(crate) fn retained_replay_cut(&self, count: usize) {
        add(&self.retained_replays_cut, count);
    }

    /// A filter of a SUBSCRIBE was refused, for the reason that the standard names so.
    pub(crate) fn subscription_refused(&self, reason: &'static str) {
        self.subscriptions_refused.add(reason);
    }

    /// Messages were refused whose payload is not UTF-8 as they say.
    pub(crate) fn payload_refused(&self, count: usize) {
        add(&self.payloads_refused, count);
    }

    /// A connection was closed for what its client did or did not do, by the label of
    /// [`CloseReason`](verge_mqtt_proto::CloseReason).
    pub fn connection_closed(&self, label: &'static str) {
        self.connections_closed.add(label);
    }

    /// A stream of a connection was reset, and the connection went on; by the same labels.
    pub(crate) fn stream_reset(&self, label: &'static str) {
        self.streams_reset.add(label);
    }

    /// The counts as they are now, read one after the other.
    #[must_use]
    pub fn snapshot(&self) -> CountersSnapshot {
        let dropped = Qos0Drop::ALL.into_iter().zip(self.dropped_qos0_by_class());
        CountersSnapshot {
            received: self.received.each_ref().map(read),
            sent: self.sent.each_ref().map(read),
            dropped_qos0: dropped.map(|(reason, counts)| (reason.as_str(), counts)).collect(),
            forwarded: read(&self.forwarded),
            forward_received: read(&self.forward_received),
            duplicates_suppressed: read(&self.duplicates_suppressed),
            retained_superseded: read(&self.retained_superseded),
            uplink_selected: read(&self.uplink_selected),
            refused_storage: read(&self.refused_storage),
            handovers_started: read(&self.handovers_started),
            handovers_completed: read(&self.handovers_completed),
            handovers_unreachable: read(&self.handovers_unreachable),
            handovers_given: read(&self.handovers_given),
            handovers_hurried: read(&self.handovers_hurried),
            orders_given_up: read(&self.orders_given_up),
            publishes_waited: read(&self.publishes_waited),
            handovers_unheard: read(&self.handovers_unheard),
            late_routes_made_up: read(&self.late_routes_made_up),
            late_routes_missed: read(&self.late_routes_missed),
            offers: self.offers.each_ref().map(read),
            steered: read(&self.steered),
            forgotten: self.forgotten.each_ref().map(read),
            bad_frames: read(&self.bad_frames),
            payloads_refused: read(&self.payloads_refused),
            retained_replays_cut: read(&self.retained_replays_cut),
            subscriptions_refused: self.subscriptions_refused.snapshot(),
            share_unserved: read(&self.share_unserved),
            connects_accepted: read(&self.connects_accepted),
            connects_refused: self.connects_refused.snapshot(),
            authentications_failed: self.authentications_failed.snapshot(),
            connections_closed: self.connections_closed.snapshot(),
            streams_reset: self.streams_reset.snapshot(),
        }
    }
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Counts by label.
#[derive(Debug, Default)]
struct Labelled {
    /// A lock, since labels come as they come; it is taken for connections, never for messages.
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Labelled {
    fn add(&self, label: &'static str) {
        let mut counts = self.counts.lock();
        let known = counts.len() < LABELS_MAX || counts.contains_key(label);
        *counts.entry(if known { label } else { OTHER }).or_default() += 1;
    }

    fn snapshot(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_has_one_metric() {
        let counters = Counters::default();
        counters.received(QoS::AtLeastOnce, 1);
        counters.sent(QoS::ExactlyOnce, 1);
        counters.dropped_qos0_for(Qos0Drop::OutputFull, Class::Safety, 2);
        counters.dropped_qos0_for(Qos0Drop::Away, Class::Bulk, 3);
        counters.forwarded(4);
        counters.forward_received(5);
        counters.duplicate_suppressed(6);
        counters.retained_superseded(61);
        counters.uplink_selected(7);
        counters.refused_storage(8);
        counters.handover_started(9);
        counters.handover_completed(10);
        counters.handover_unreachable(11);
        counters.handover_given(12);
        counters.late_routes_made_up(31);
        counters.late_routes_missed(32);
        counters.order_given_up(33);
        counters.publish_waited(34);
        counters.handover_hurried(14);
        counters.handover_unheard(18);
        counters.offered(20);
        counters.offer_taken(21);
        counters.offer_refused(22);
        counters.steered(23);
        counters.handover_forgotten(24);
        counters.forward_forgotten(25);
        counters.bad_frame(13);
        counters.payload_refused(16);
        counters.share_unserved(15);
        counters.retained_replay_cut(17);
        counters.subscription_refused("Quota exceeded");
        counters.connect_accepted(1);
        counters.connect_refused("Not authorized");
        counters.authentication_failed("password");
        counters.connection_closed("keep_alive_timeout");
        counters.stream_reset("malformed_packet");
        let shown: Vec<_> = counters
            .snapshot()
            .metrics()
            .into_iter()
            .filter(|metric| metric.value > 0)
            .map(|metric| (metric.name, metric.labels, metric.value))
            .collect();
        let expected = [
            ("messages_received_total", vec![("qos", "1")], 1),
            ("messages_sent_total", vec![("qos", "2")], 1),
            ("connections_refused_total", vec![("reason", "Not authorized")], 1),
            ("subscriptions_refused_total", vec![("reason", "Quota exceeded")], 1),
            ("authentications_failed_total", vec![("means", "password")], 1),
            ("connections_closed_total", vec![("reason", "keep_alive_timeout")], 1),
            ("streams_reset_total", vec![("reason", "malformed_packet")], 1),
            ("handover_offers_total", vec![("state", "offered")], 20),
            ("handover_offers_total", vec![("state", "taken")], 21),
            ("handover_offers_total", vec![("state", "refused")], 22),
            ("messages_dropped_qos0_total", vec![("reason", "away"), ("class", "bulk")], 3),
            (
                "messages_dropped_qos0_total",
                vec![("reason", "output_full"), ("class", "safety")],
                2,
            ),
            ("connections_accepted_total", vec![], 1),
            ("forward_sent_messages_total", vec![], 4),
            ("forward_received_messages_total", vec![], 5),
            ("messages_duplicates_suppressed_total", vec![], 6),
            ("retained_superseded_messages_total", vec![], 61),
            ("uplink_selected_messages_total", vec![], 7),
            ("storage_refused_deliveries_total", vec![], 8),
            ("handover_started_sessions_total", vec![], 9),
            ("handover_completed_sessions_total", vec![], 10),
            ("handover_unreachable_sessions_total", vec![], 11),
            ("handover_given_sessions_total", vec![], 12),
            ("late_routes_forwarded_messages_total", vec![], 31),
            ("late_routes_missed_total", vec![], 32),
            ("handover_order_given_up_total", vec![], 33),
            ("handover_waited_publishes_total", vec![], 34),
            ("handover_hurried_logs_total", vec![], 14),
            ("handover_unheard_sessions_total", vec![], 18),
            ("steering_sent_clients_total", vec![], 23),
            ("handover_forgotten_logs_total", vec![], 24),
            ("forward_forgotten_messages_total", vec![], 25),
            ("mesh_bad_frames_total", vec![], 13),
            ("messages_refused_payload_total", vec![], 16),
            ("share_unserved_messages_total", vec![], 15),
            ("retained_replays_cut_total", vec![], 17),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn labels_are_bounded_and_nothing_goes_uncounted() {
        let labelled = Labelled::default();
        let events = LABELS_MAX + 10;
        for number in 0..events {
            labelled.add(Box::leak(number.to_string().into_boxed_str()));
        }
        labelled.add("0");
        let counts = labelled.snapshot();
        assert_eq!(counts.len(), LABELS_MAX + 1);
        assert_eq!(counts["0"], 2);
        assert_eq!(counts[OTHER], 10);
    }
}
