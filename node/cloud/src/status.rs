//! The process's status: a snapshot that the uplink task updates and the admin API reads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::Serialize;
use verge_lake::commit::SinkCounters;
use verge_mesh_proto::uplink::StreamStatus;
use verge_mesh_proto::{MemberSnapshot, NodeInfo};
use verge_runtime::clock::instant;
use verge_service::admin::metrics::Families;

/// A snapshot.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// This node.
    pub node: NodeView,
    /// Every other member of the mesh, by name.
    pub members: Vec<MemberView>,
    /// Every log that ever sent something to this process, in order.
    pub uplinks: Vec<UplinkView>,
    /// Compressed bytes received and not committed.
    pub held_bytes: usize,
    /// Counts of the sink.
    pub counters: Arc<SinkCounters>,
}

/// This node, as the API shows it.
#[derive(Debug, Clone, Default, Serialize)]
pub struct NodeView {
    /// Its name.
    pub node_id: String,
    /// What it is for.
    pub role: String,
    pub region: String,
    /// The version of the program.
    pub version: &'static str,
    /// Which life of its data directory.
    pub incarnation: u32,
    /// Where peers reach it.
    pub mesh_addr: String,
    /// Where the tables are.
    pub lake: String,
}

/// A member, as the API shows it.
#[derive(Debug, Clone, Serialize)]
pub struct MemberView {
    /// Its name.
    pub node_id: String,
    /// What it is for, once it said so.
    pub role: Option<String>,
    /// Its region, once it said so.
    pub region: Option<String>,
    /// `up` or `down`.
    pub state: &'static str,
    /// Where peers reach it.
    pub mesh_addr: String,
    /// Its client listeners.
    pub listeners: Vec<String>,
}

/// A log, as the API shows it.
#[derive(Debug, Clone, Serialize)]
pub struct UplinkView {
    /// The node.
    pub origin: String,
    /// Which life of its data directory, 16 hexadecimal digits.
    pub log_id: String,
    /// Which of its uplinks.
    pub stream: u16,
    pub table: String,
    /// The last row in the table; not known until the sink answered.
    pub watermark: Option<u64>,
    /// The last row received.
    pub accepted: u64,
    /// The last row the node is known to have.
    pub known: u64,
    /// Rows the node is known to have that are not in the table.
    pub lag: u64,
}

impl NodeView {
    /// What is shown of a node whose tables are in `lake`.
    #[must_use]
    pub fn of(info: &NodeInfo, lake: String) -> Self {
        Self {
            node_id: info.node_id.to_string(),
            role: info.role.to_string(),
            region: info.region.clone(),
            version: env!("CARGO_PKG_VERSION"),
            incarnation: info.incarnation,
            mesh_addr: info.mesh_addr.to_string(),
            lake,
        }
    }
}

impl From<MemberSnapshot> for MemberView {
    fn from(member: MemberSnapshot) -> Self {
        let info = member.info.as_ref();
        Self {
            node_id: member.node_id.to_string(),
            role: info.map(|info| info.role.to_string()),
            region: info.map(|info| info.region.clone()),
            state: if member.up { "up" } else { "down" },
            mesh_addr: member.addr.to_string(),
            listeners: info.map(|info| info.listeners.clone()).unwrap_or_default(),
        }
    }
}

impl From<StreamStatus> for UplinkView {
    fn from(status: StreamStatus) -> Self {
        Self {
            lag: status.lag(),
            origin: status.origin_id.to_string(),
            log_id: format!("{:016x}", status.stream.log_id),
            stream: status.stream.stream,
            table: status.name,
            watermark: status.watermark,
            accepted: status.accepted,
            known: status.known,
        }
    }
}

impl Status {
    /// The metrics in Prometheus's text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let (mut out, counters) = (Families::prefixed(""), &*self.counters);
        let SinkCounters { health, upkeep, .. } = counters;
        let now = instant();
        let up = self.members.iter().filter(|member| member.state == "up").count();
        let failing = f64::from(u8::from(health.problem(now).is_some()));
        let lag = health.commit_lag(now).as_secs_f64();
        for (name, help, value) in [
            ("mesh_members_up", "Members of the mesh alive, without this one", up as f64),
            (
                "uplink_held_bytes",
                "Compressed bytes received and not committed",
                self.held_bytes as f64,
            ),
            ("lake_failing", "1 while rows do not reach their tables", failing),
            ("lake_commit_lag_seconds", "Age of the commit under way, with its retries", lag),
        ] {
            out.add((name, help), &[], value);
        }
        for (name, help, counter) in [
            ("lake_commits_total", "Commits to tables", &counters.commits),
            (
                "lake_commit_failures_total",
                "Commits that failed and were tried again",
                &counters.commit_failures,
            ),
            ("lake_rows_total", "Rows in commits", &counters.rows),
            (
                "lake_rows_missing_total",
                "Rows that nodes dropped before they were sent",
                &counters.rows_missing,
            ),
            (
                "lake_batches_unreadable_total",
                "Batches that could not be read",
                &counters.batches_unreadable,
            ),
            ("lake_compactions_total", "Merges of small files", &upkeep.compactions),
            ("lake_compacted_bytes_total", "Bytes of merged files", &upkeep.bytes_compacted),
            ("lake_rows_expired_total", "Rows deleted by retention", &upkeep.rows_expired),
            ("lake_files_vacuumed_total", "Unused files deleted", &upkeep.files_vacuumed),
            ("lake_log_files_trimmed_total", "Old log files deleted", &upkeep.log_files_trimmed),
            ("lake_upkeep_failures_total", "Steps of upkeep that failed", &upkeep.failures),
        ] {
            out.add((name, help), &[], counter.load(Ordering::Relaxed) as f64);
        }
        for UplinkView { origin, log_id, stream, table, watermark, lag, .. } in &self.uplinks {
            let stream = stream.to_string();
            let labels =
                [("origin", &**origin), ("log_id", log_id), ("stream", &stream), ("table", table)];
            let watermark = watermark.unwrap_or(0) as f64;
            out.add(
                ("uplink_watermark_rows", "Last row of a log in its table"),
                &labels,
                watermark,
            );
            out.add(
                ("uplink_lag_rows", "Rows a node has that are not in the table"),
                &labels,
                *lag as f64,
            );
        }
        for (table, files) in &upkeep.files() {
            let labels = [("table", table.as_str())];
            out.add(
                ("lake_files", "Live data files after the last upkeep"),
                &labels,
                files.all as f64,
            );
            let small = ("lake_small_files", "Live data files below 32 MiB after the last upkeep");
            out.add(small, &labels, files.small as f64);
        }
        out.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_name_every_uplink() {
        let uplink = UplinkView {
            origin: "rsu-1".into(),
            log_id: format!("{:016x}", 5),
            stream: 0,
            table: "messages".into(),
            watermark: Some(7),
            accepted: 8,
            known: 9,
            lag: 2,
        };
        let status = Status { uplinks: vec![uplink], ..Status::default() };
        let text = status.metrics();
        let labels =
            "{origin=\"rsu-1\",log_id=\"0000000000000005\",stream=\"0\",table=\"messages\"}";
        for line in [
            "# TYPE lake_rows_total counter\nlake_rows_total 0\n".to_owned(),
            format!("uplink_watermark_rows{labels} 7\n"),
            format!("uplink_lag_rows{labels} 2\n"),
        ] {
            assert!(text.contains(&line), "{line} is not in {text}");
        }
    }
}
