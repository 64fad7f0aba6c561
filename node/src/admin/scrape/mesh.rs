//! Mesh metrics by peer, link, lane and class, and handover durations.
//!
//! Node names are used as labels, because a mesh has few of them.

use verge_model::NodeId;
use verge_service::admin::metrics::Families;

use crate::admin::Admin;
use crate::admin::members::custody;
use crate::mesh::view::MemberView;

/// A metric's name and help text.
type Kind = (&'static str, &'static str);

const UP: Kind = ("mesh_member_up", "Whether a node is seen as alive");
const STATE: Kind = ("mesh_member_state", "1 for the state a node is in");
const CLOCK_OFFSET: Kind =
    ("mesh_clock_offset_seconds", "How far a node's wall clock is ahead of this one's");
const LINK_UP: Kind = ("link_up", "Whether a link to a node is up");
const RTT: Kind = ("link_rtt_seconds", "The round trip to a node as estimated now");
const SENT: Kind = ("link_sent_packets_total", "Packets sent since the link came up");
const SENT_BYTES: Kind =
    ("link_sent_bytes_total", "Bytes sent since the link came up, with UDP and IP");
const LOST: Kind = ("link_lost_packets_total", "Packets lost since the link came up");
const LANE_QUEUED: Kind = ("link_lane_queued_bytes", "Bytes that wait for QUIC");
const LANE_SENT: Kind =
    ("link_lane_sent_bytes_total", "Bytes of frames sent since the link came up");
const LANE_RECEIVED: Kind =
    ("link_lane_received_bytes_total", "Bytes of frames received since the link came up");
const ROUTE_LAG: Kind =
    ("mesh_route_lag_operations", "Route operations a node has not acknowledged");
const REGISTRY_LAG: Kind =
    ("mesh_registry_lag_entries", "Session registry entries a node has not acknowledged");
const CUSTODY: Kind = ("custody_messages", "Messages kept until a node has custody");
const CUSTODY_BYTES: Kind = ("custody_bytes", "Bytes of messages kept for a node");
const CUSTODY_AGE: Kind = ("custody_oldest_seconds", "Age of the oldest message kept for a node");

/// All of them, as text.
pub(crate) async fn text(admin: &Admin) -> String {
    let mesh = admin.mesh.load_full();
    let mut samples = Families::default();
    for member in mesh.members.iter().filter(|member| !member.is_self) {
        of_member(member, &mut samples);
        let key = member.node_id.parse::<NodeId>().ok().filter(|_| member.is_alive());
        if let Some(offset) = key.and_then(|id| admin.shared.clock_offset(id.key())) {
            samples.add(CLOCK_OFFSET, &[("peer", &member.node_id)], offset as f64 / 1_000.0);
        }
    }
    for ((peer, _), kept) in custody(admin).await {
        let name = mesh.name_of(peer);
        let labels = [("peer", &*name), ("class", kept.class)];
        samples.add(CUSTODY, &labels, kept.messages as f64);
        samples.add(CUSTODY_BYTES, &labels, kept.bytes as f64);
        let oldest = kept.oldest_ms.unwrap_or_default();
        samples.add(CUSTODY_AGE, &labels, oldest as f64 / 1_000.0);
    }
    for (name, help, histogram) in [
        (
            "handover_served_seconds",
            "Time from CONNECT until a client with a session at another node was served",
            &admin.shared.handover_served,
        ),
        (
            "handover_imported_seconds",
            "Time from CONNECT until all of the session's pending deliveries arrived",
            &admin.shared.handover_imported,
        ),
    ] {
        samples.add_histogram((name, help), histogram.view());
    }
    samples.text()
}

fn of_member(member: &MemberView, samples: &mut Families) {
    let peer = [("peer", &*member.node_id)];
    samples.add(UP, &peer, f64::from(u8::from(member.is_alive())));
    samples.add(STATE, &[("peer", &member.node_id), ("state", member.state)], 1.0);
    for kind in ["fast", "bulk"] {
        let labels = [("peer", &*member.node_id), ("link", kind)];
        let link = member.links.iter().find(|link| link.kind == kind);
        samples.add(LINK_UP, &labels, f64::from(u8::from(link.is_some())));
        let Some(link) = link else { continue };
        samples.add(RTT, &labels, link.rtt_ms / 1_000.0);
        samples.add(SENT, &labels, link.sent_packets as f64);
        samples.add(SENT_BYTES, &labels, link.sent_bytes as f64);
        samples.add(LOST, &labels, link.lost_packets as f64);
        for lane in &link.lanes {
            let labels = [("peer", &*member.node_id), ("lane", lane.lane)];
            samples.add(LANE_QUEUED, &labels, lane.queued_bytes as f64);
            samples.add(LANE_SENT, &labels, lane.sent_bytes as f64);
            samples.add(LANE_RECEIVED, &labels, lane.received_bytes as f64);
        }
    }
    if let Some(lag) = member.lag.route_operations {
        samples.add(ROUTE_LAG, &peer, lag as f64);
    }
    samples.add(REGISTRY_LAG, &peer, member.lag.registry_entries as f64);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use verge_broker_types::histogram::Histogram;

    use super::*;

    #[test]
    fn samples_of_one_name_share_a_header_and_histograms_add_up() {
        let mut samples = Families::default();
        samples.add(RTT, &[("peer", "b\""), ("link", "fast")], 0.25);
        samples.add(UP, &[("peer", "b")], 1.0);
        samples.add(RTT, &[("peer", "c"), ("link", "bulk")], 1.5);
        let wanted = "\
            # HELP verge_link_rtt_seconds The round trip to a node as estimated now\n\
            # TYPE verge_link_rtt_seconds gauge\n\
            verge_link_rtt_seconds{peer=\"b\\\"\",link=\"fast\"} 0.25\n\
            verge_link_rtt_seconds{peer=\"c\",link=\"bulk\"} 1.5\n\
            # HELP verge_mesh_member_up Whether a node is seen as alive\n\
            # TYPE verge_mesh_member_up gauge\n\
            verge_mesh_member_up{peer=\"b\"} 1\n";
        assert_eq!(samples.text(), wanted);
        let histogram = Histogram::default();
        histogram.note(Duration::from_millis(7));
        let mut samples = Families::default();
        samples.add_histogram(("x_seconds", "X"), histogram.view());
        let text = samples.text();
        for line in [
            "_bucket{le=\"0.005\"} 0",
            "_bucket{le=\"0.01\"} 1",
            "_bucket{le=\"1\"} 1",
            "_bucket{le=\"+Inf\"} 1",
            "_sum 0.007",
            "_count 1",
        ] {
            assert!(text.contains(&format!("verge_x_seconds{line}\n")), "{text}");
        }
    }
}
