//! A windowed SQL rule that every node runs, and the check of its rows against the trace.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, http};
use super::scenario::TOPIC_ROOT;
use super::trace::Track;

/// The topic of the rule's rows.
pub(super) const TOPIC: &str = "demo/windows";

/// How long Kafka may take for the rows that nodes still have.
const KAFKA_WITHIN: Duration = Duration::from_secs(30);

/// The trace has speeds in 32 bits, and a report has them in decimal.
const TOLERANCE: f64 = 1e-3;

/// One row of the rule: a vehicle's reports at one node in one window.
#[derive(Debug, Deserialize)]
pub(super) struct Summary {
    pub(super) track: usize,
    reports: usize,
    /// The first and the last of their times in the trace, and the sum of all.
    times: [f64; 3],
    mean_speed: f64,
}

/// The configurations of the nodes and of the cloud tier. `kafka` and a Delta table may also get the rows.
pub(super) fn configurations(kafka: Option<&str>, has_table: bool) -> (String, String) {
    let sink = kafka.map_or("", |_| r#", { type = "sink", name = "kafka" }"#);
    let (to_table, table) = match has_table {
        true => (
            r#", { type = "sink", name = "speeds" }"#,
            "[[sinks]]\nname = 'speeds'\ntype = 'delta'\ntable = 'speeds'\nlinger = '5s'\n",
        ),
        false => ("", ""),
    };
    let rules = format!(
        r#"[[rules]]
id = "mean-speed"
sql = '''
SELECT payload.track AS track, clientid, node, count(*) AS reports, avg(payload.speed) AS mean_speed,
       [min(payload.t), max(payload.t), sum(payload.t)] AS times
FROM "{TOPIC_ROOT}/cam/#"
GROUP BY track, tumbling('2s')
'''
actions = [{{ type = "republish", topic = "{TOPIC}", payload = "${{.}}", qos = 1 }}{sink}{to_table}]
"#
    );
    let sinks = kafka.map(|broker| {
        format!("[[sinks]]\nname = 'kafka'\ntype = 'kafka'\nbrokers = [{broker:?}]\ntopic = 'verge-demo'\nkey = '${{clientid}}'\n")
    });
    (rules, sinks.unwrap_or_default() + table)
}

impl Summary {
    /// Whether it agrees with the trace. If reports were skipped or repeated, its mean can only be
    /// checked to lie among the speeds of its time.
    pub(super) fn agrees_with(&self, track: &Track) -> bool {
        let [first, last, sum] = self.times;
        let rows =
            track.rows.iter().map(|row| (f64::from(row.at_ms) / 1000.0, f64::from(row.speed)));
        let (times, speeds): (Vec<f64>, Vec<f64>) = rows
            .filter(|(time, _)| (first - TOLERANCE / 2.0..=last + TOLERANCE / 2.0).contains(time))
            .unzip();
        if times.len() == self.reports && (times.iter().sum::<f64>() - sum).abs() < TOLERANCE {
            return (speeds.iter().sum::<f64>() / self.reports as f64 - self.mean_speed).abs()
                < TOLERANCE;
        }
        speeds.iter().any(|speed| *speed <= self.mean_speed + TOLERANCE)
            && speeds.iter().any(|speed| *speed >= self.mean_speed - TOLERANCE)
    }
}

/// Waits until no node has rows for Kafka. Returns a complaint if some remain.
pub(super) async fn await_kafka(cluster: &Cluster) -> Option<String> {
    let deadline = Instant::now() + KAFKA_WITHIN;
    loop {
        // Nodes count their rows once a second, and the last window ends within two.
        sleep(Duration::from_secs(3)).await;
        let mut waiting = 0;
        for (_, admin, _) in cluster.brokers() {
            let outbox =
                http::get_json::<serde_json::Value>(admin, "/api/v1/outbox", KAFKA_WITHIN).await;
            waiting += outbox.ok().and_then(|it| it["items"][0]["rows"].as_u64()).unwrap_or(0);
        }
        if waiting == 0 || Instant::now() >= deadline {
            return (waiting > 0).then(|| {
                format!("{waiting} rows have not reached Kafka: see the cloud tier's log")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::LatLon;

    use super::super::trace::Row;
    use super::*;

    #[test]
    fn a_wrong_mean_is_noticed() {
        let row = |at_ms, speed| Row {
            at_ms,
            position: LatLon { lat: 0.0, lon: 0.0 },
            speed,
            heading: 0.0,
        };
        let track = Track {
            vehicle: "v".into(),
            rows: vec![row(0, 10.0), row(1_000, 20.0), row(2_000, 60.0)],
        };
        let agrees = |reports, times, mean_speed| {
            Summary { track: 0, reports, times, mean_speed }.agrees_with(&track)
        };
        assert!(agrees(3, [0.0, 2.0, 3.0], 30.0) && !agrees(3, [0.0, 2.0, 3.0], 31.0));
        assert!(agrees(2, [0.0, 2.0, 2.0], 35.0) && !agrees(2, [0.0, 2.0, 2.0], 61.0));
    }
}
