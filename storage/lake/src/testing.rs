//! A lake in a temporary directory, and rows for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use deltalake::DeltaTable;
use deltalake::kernel::{DataType, StructField};
use tempfile::TempDir;
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{MessageId, NodeId, UnixMillis};
use verge_storage::record::OutboxRecord;

use crate::delta::DeltaSink;
use crate::ingest::{StreamRows, TableWriter};
use crate::lake::Lake;
use crate::query::{Format, query};

pub(crate) struct TempLake {
    pub(crate) dir: TempDir,
}

impl TempLake {
    pub(crate) fn new() -> Self {
        Self { dir: TempDir::new().unwrap() }
    }

    pub(crate) fn lake(&self) -> Lake {
        Lake::Dir(self.dir.path().to_owned())
    }

    pub(crate) fn sink(&self) -> DeltaSink {
        DeltaSink::new(self.lake())
    }

    pub(crate) fn versions(&self) -> usize {
        let log = std::fs::read_dir(self.dir.path().join("messages/_delta_log")).unwrap();
        log.filter(|entry| entry.as_ref().unwrap().path().extension() == Some("json".as_ref()))
            .count()
    }

    pub(crate) async fn ask(&self, sql: &str, format: Format) -> String {
        let mut out = Vec::new();
        query(&self.lake(), sql, format, &mut out).await.unwrap();
        String::from_utf8(out).unwrap()
    }

    pub(crate) async fn load(&self) -> DeltaTable {
        self.lake().table("messages").unwrap().load().await.unwrap()
    }

    /// Adds a nullable text column, as another tool would.
    pub(crate) async fn add_column(&self, name: &str) {
        let field = StructField::new(name, DataType::STRING, true);
        self.load().await.add_columns().with_fields([field]).await.unwrap();
    }

    /// The sequences in the table, a line per log.
    pub(crate) async fn seqs(&self) -> Vec<String> {
        let csv = self
            .ask("SELECT origin, log_id, seq FROM messages ORDER BY 1, 2, 3", Format::Csv)
            .await;
        let mut logs: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in csv.lines().skip(1) {
            let fields: Vec<&str> = line.split(',').collect();
            let log = format!("{}/{}", fields[0], fields[1].trim_start_matches('0'));
            logs.entry(log).or_default().push(fields[2].to_owned());
        }
        logs.into_iter().map(|(log, seqs)| format!("{log}: {}", seqs.join(" "))).collect()
    }
}

pub(crate) async fn resume(sink: &mut DeltaSink, origin: &str, log_id: u64) -> u64 {
    let of = rows(origin, log_id, 0, 1..=1);
    sink.resume_point("messages", &of.origin, of.stream).await.unwrap()
}

pub(crate) async fn commit(sink: &mut DeltaSink, group: &[StreamRows]) -> Vec<u64> {
    let marks = sink.commit("messages", group).await.unwrap();
    marks.into_iter().map(|mark| mark.last).collect()
}

pub(crate) fn rows(
    origin: &str,
    log_id: u64,
    after: u64,
    seqs: std::ops::RangeInclusive<u64>,
) -> StreamRows {
    let origin: NodeId = origin.parse().unwrap();
    let record = |seq| OutboxRecord {
        id: MessageId { node: origin.key(), incarnation: 1, seq },
        published_at: UnixMillis(1_795_500_000_000 + seq),
        client_id: "v-1".into(),
        topic: "v2x/cam".into(),
        qos: 1,
        payload: Bytes::from_static(br#"{"lat":48.5,"lon":11}"#),
    };
    StreamRows {
        stream: StreamKey { origin: origin.key(), log_id, stream: 0 },
        after,
        last: *seqs.end(),
        rows: seqs.map(|seq| (seq, record(seq))).collect(),
        origin,
    }
}
