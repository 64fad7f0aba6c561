//! A snapshot of the counters, and its conversion to metrics.

use std::collections::BTreeMap;

use serde::Serialize;
use verge_broker_types::report::Metric;
use verge_model::Class;

/// Counts at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CountersSnapshot {
    /// PUBLISHes of clients, by QoS.
    pub received: [u64; 3],
    /// PUBLISHes to clients, by QoS, repetitions left out.
    pub sent: [u64; 3],
    /// QoS 0 messages dropped, by [`Qos0Drop`](super::Qos0Drop), and by class in the order of [`Class::ALL`].
    pub dropped_qos0: BTreeMap<&'static str, [u64; Class::ALL.len()]>,
    /// Messages put into forward logs, once per node they are for.
    pub forwarded: u64,
    /// Messages from other nodes.
    pub forward_received: u64,
    /// Messages that reached a session again.
    pub duplicates_suppressed: u64,
    /// See [`Counters::retained_superseded`](super::Counters::retained_superseded).
    pub retained_superseded: u64,
    /// Messages put into the outbox.
    pub uplink_selected: u64,
    /// Deliveries given up since storage did not take them.
    pub refused_storage: u64,
    /// Sessions of other nodes claimed.
    pub handovers_started: u64,
    /// Sessions of other nodes taken over with all that was owed to them.
    pub handovers_completed: u64,
    /// Sessions served without their owner, which did not answer.
    pub handovers_unreachable: u64,
    /// Sessions given to other nodes.
    pub handovers_given: u64,
    /// See [`Counters::handover_hurried`](super::Counters::handover_hurried).
    pub handovers_hurried: u64,
    /// See [`Counters::handover_unheard`](super::Counters::handover_unheard).
    pub handovers_unheard: u64,
    /// Publications that waited for what their client had published at another node.
    pub publishes_waited: u64,
    /// Times that messages of or for a client that moved waited no longer for earlier ones.
    pub orders_given_up: u64,
    /// See [`Counters::late_routes_made_up`](super::Counters::late_routes_made_up).
    pub late_routes_made_up: u64,
    /// See [`Counters::late_routes_missed`](super::Counters::late_routes_missed).
    pub late_routes_missed: u64,
    /// Sessions offered to other nodes; those that were taken, and those that were not.
    pub offers: [u64; 3],
    /// Clients sent to a nearer node.
    pub steered: u64,
    /// Given up with nodes that will not come back: logs of sessions, and messages for the nodes.
    pub forgotten: [u64; 2],
    /// Frames of other nodes that could not be read.
    pub bad_frames: u64,
    /// Messages for groups that have no member any more.
    pub share_unserved: u64,
    /// Messages refused for their payload's format.
    pub payloads_refused: u64,
    /// New subscriptions that were sent some of their retained messages only.
    pub retained_replays_cut: u64,
    /// Filters of SUBSCRIBEs refused, by the standard's name of the reason.
    pub subscriptions_refused: BTreeMap<&'static str, u64>,
    pub connects_accepted: u64,
    /// CONNECTs refused, by the standard's name of the reason.
    pub connects_refused: BTreeMap<&'static str, u64>,
    /// Clients that could not prove who they are, by means.
    pub authentications_failed: BTreeMap<&'static str, u64>,
    /// Connections closed for what their client did or did not do, by reason.
    pub connections_closed: BTreeMap<&'static str, u64>,
    /// Streams reset for what their client did or did not do, by reason.
    pub streams_reset: BTreeMap<&'static str, u64>,
}

impl CountersSnapshot {
    /// The counts as metrics.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let mut metrics = Vec::new();
        let by_qos = ["0", "1", "2"];
        let mut labelled =
            |name, help, label, counts: &mut dyn Iterator<Item = (&'static str, u64)>| {
                metrics.extend(counts.map(|(value, count)| Metric {
                    name,
                    help,
                    labels: vec![(label, value)],
                    value: count,
                }));
            };
        labelled(
            "messages_received_total",
            "Messages published by clients of this node",
            "qos",
            &mut by_qos.into_iter().zip(self.received),
        );
        labelled(
            "messages_sent_total",
            "Messages sent to clients of this node, without retransmissions",
            "qos",
            &mut by_qos.into_iter().zip(self.sent),
        );
        let each = |counts: &BTreeMap<&'static str, u64>| counts.clone().into_iter();
        labelled(
            "connections_refused_total",
            "Connections refused at CONNECT",
            "reason",
            &mut each(&self.connects_refused),
        );
        labelled(
            "subscriptions_refused_total",
            "Filters of SUBSCRIBE refused",
            "reason",
            &mut each(&self.subscriptions_refused),
        );
        labelled(
            "authentications_failed_total",
            "Clients that failed authentication",
            "means",
            &mut each(&self.authentications_failed),
        );
        labelled(
            "connections_closed_total",
            "Connections closed because of their client's behaviour",
            "reason",
            &mut each(&self.connections_closed),
        );
        labelled(
            "streams_reset_total",
            "Streams reset because of their client's behaviour, while the connection stayed open",
            "reason",
            &mut each(&self.streams_reset),
        );
        labelled(
            "handover_offers_total",
            "Sessions offered to other nodes before their clients were sent there",
            "state",
            &mut ["offered", "taken", "refused"].into_iter().zip(self.offers),
        );
        for (reason, counts) in &self.dropped_qos0 {
            metrics.extend(Class::ALL.into_iter().zip(counts).map(|(class, count)| Metric {
                name: "messages_dropped_qos0_total",
                help: "QoS 0 messages not sent to a session that wanted them",
                labels: vec![("reason", *reason), ("class", class.as_str())],
                value: *count,
            }));
        }
        let single = |(name, help, value)| Metric { name, help, labels: Vec::new(), value };
        metrics.extend(self.singles().map(single));
        metrics
    }

    fn singles(&self) -> [(&'static str, &'static str, u64); 24] {
        [
            (
                "connections_accepted_total",
                "Connections accepted at CONNECT",
                self.connects_accepted,
            ),
            (
                "forward_sent_messages_total",
                "Messages to be sent to other nodes, once per node",
                self.forwarded,
            ),
            (
                "forward_received_messages_total",
                "Messages received from other nodes",
                self.forward_received,
            ),
            (
                "messages_duplicates_suppressed_total",
                "Duplicate messages that were not delivered again",
                self.duplicates_suppressed,
            ),
            (
                "retained_superseded_messages_total",
                "Retained messages from other nodes that arrived after a newer value",
                self.retained_superseded,
            ),
            (
                "uplink_selected_messages_total",
                "Messages selected for the cloud tier",
                self.uplink_selected,
            ),
            (
                "storage_refused_deliveries_total",
                "Deliveries dropped because they could not be stored",
                self.refused_storage,
            ),
            (
                "handover_started_sessions_total",
                "Sessions of other nodes claimed for clients that connected here",
                self.handovers_started,
            ),
            (
                "handover_completed_sessions_total",
                "Sessions of other nodes taken over with all their pending deliveries",
                self.handovers_completed,
            ),
            (
                "handover_unreachable_sessions_total",
                "Sessions served from replicated state because their owner did not answer",
                self.handovers_unreachable,
            ),
            (
                "handover_given_sessions_total",
                "Sessions handed to other nodes",
                self.handovers_given,
            ),
            (
                "late_routes_forwarded_messages_total",
                "Messages backfilled for subscriptions whose routes arrived at this node late",
                self.late_routes_made_up,
            ),
            (
                "late_routes_missed_total",
                "Times that routes arrived too late to backfill all messages published since",
                self.late_routes_missed,
            ),
            (
                "handover_order_given_up_total",
                "Times that messages of or for a moved client stopped waiting for earlier ones",
                self.orders_given_up,
            ),
            (
                "handover_waited_publishes_total",
                "Publications that waited for their client's earlier ones at another node",
                self.publishes_waited,
            ),
            (
                "handover_hurried_logs_total",
                "Log segments closed before all absent nodes answered, as a session had too many",
                self.handovers_hurried,
            ),
            (
                "handover_unheard_sessions_total",
                "Sessions sent newer messages before all their older log segments arrived",
                self.handovers_unheard,
            ),
            (
                "steering_sent_clients_total",
                "Clients sent to a node that is nearer to them",
                self.steered,
            ),
            (
                "handover_forgotten_logs_total",
                "Log segments of sessions dropped because their node was decommissioned",
                self.forgotten[0],
            ),
            (
                "forward_forgotten_messages_total",
                "Messages dropped because they were for decommissioned nodes",
                self.forgotten[1],
            ),
            (
                "mesh_bad_frames_total",
                "Frames of other nodes that could not be read",
                self.bad_frames,
            ),
            (
                "messages_refused_payload_total",
                "Messages refused because a payload marked as UTF-8 is invalid",
                self.payloads_refused,
            ),
            (
                "share_unserved_messages_total",
                "Messages for shared subscriptions that had no member any more",
                self.share_unserved,
            ),
            (
                "retained_replays_cut_total",
                "New subscriptions sent some of their retained messages only",
                self.retained_replays_cut,
            ),
        ]
    }
}
