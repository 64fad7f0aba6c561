//! The rows that a sink or a source has given up, in the lake's table `dead_letters`, each once.
//!
//! No row of it changes. A letter that was replayed or discarded gets a row in `dead_letters_settled`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use deltalake::arrow::array::{AsArray as _, RecordBatch};
use deltalake::arrow::datatypes::Int64Type;
use deltalake::datafusion::execution::runtime_env::RuntimeEnvBuilder;
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::{SinkError, StreamRows, TableWriter as _};
use verge_lake::query::{QueryError, plan};
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{MessageId, NodeId, UnixMillis};
use verge_rules::{Value, codec};
use verge_sinks::sink::{DEAD_LETTERS, SETTLED_LETTERS as SETTLED};
use verge_storage::record::OutboxRecord;

/// Commits of other processes that one `store` gives way to, and what each adds to its longest pause.
const CONFLICTS_MAX: u32 = 8;
const CONFLICT_PAUSE: Duration = Duration::from_millis(100);

/// What a query of letters may allocate.
const MEMORY_BYTES_MAX: usize = 256 << 20;

/// A row that was given up.
#[derive(Debug, Clone)]
pub(crate) struct Letter {
    /// The name of its sink, or `source:NAME`.
    pub(crate) to: String,
    pub(crate) origin: NodeId,
    pub(crate) log_id: u64,
    pub(crate) seq: u64,
    /// Its log's stream; not stored.
    pub(crate) stream: u16,
    pub(crate) rule: String,
    pub(crate) made_at: UnixMillis,
    pub(crate) reason: String,
    pub(crate) row: Value,
    pub(crate) message: Option<MessageId>,
}

/// Which letters are wanted. Names and ids must have no quotes.
#[derive(Default)]
pub(crate) struct Choice {
    pub(crate) to: Option<String>,
    pub(crate) ids: Option<Vec<String>>,
    /// Also those that were replayed or discarded.
    pub(crate) with_settled: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LettersError {
    #[error("{DEAD_LETTERS}: {0}")]
    Write(#[from] SinkError),
    #[error("{DEAD_LETTERS}: {0}")]
    Read(#[from] QueryError),
}

impl Letter {
    /// The id of its row.
    pub(crate) fn id(&self) -> String {
        format!("{}/{:016x}/{}", self.origin, self.log_id, self.seq)
    }

    /// JSON for people, with `packed` where JSON would change the row, as it does with binary values.
    fn payload(&self) -> Vec<u8> {
        let is_kept = codec::from_json(&codec::to_json(&self.row)).as_ref() == Ok(&self.row);
        let packed =
            (!is_kept).then(|| ("packed", hex::encode(codec::to_msgpack(&self.row)).into()));
        let fields = [("reason", self.reason.as_str().into()), ("row", self.row.clone())];
        codec::to_json(&Value::object(fields.into_iter().chain(packed)))
    }

    fn of(batch: &RecordBatch, at: usize) -> Option<Self> {
        let text = |column| Some(batch.column(column).as_string_view_opt()?.value(at));
        let number = |column| Some(batch.column(column).as_primitive_opt::<Int64Type>()?.value(at));
        // The row is the last field. It is read apart, because it may have all the levels that a value can have.
        let (head, row) = text(6)?.strip_suffix('}')?.split_once(r#","row":"#)?;
        let content = codec::from_json(format!("{head}}}").as_bytes()).unwrap_or_default();
        let packed = hex::decode(content.field(b"packed").text()).ok();
        Some(Self {
            to: text(0)?.to_owned(),
            origin: text(1)?.parse().ok()?,
            log_id: u64::from_str_radix(text(2)?, 16).ok()?,
            seq: number(3)?.unsigned_abs(),
            stream: 0,
            rule: text(4)?.to_owned(),
            made_at: UnixMillis(number(5)?.unsigned_abs() / 1_000),
            reason: String::from_utf8_lossy(&content.field(b"reason").text()).into(),
            row: packed
                .and_then(|it| codec::from_msgpack(&it).ok())
                .unwrap_or_else(|| codec::from_json(row.as_bytes()).unwrap_or_default()),
            message: None,
        })
    }
}

/// Commits letters of one destination together, but for those that are stored already.
pub(crate) async fn store(lake: &mut DeltaSink, letters: &[Letter]) -> Result<(), LettersError> {
    // The other writer may have stored the same letters, so each attempt looks for them anew.
    for conflicts in 0..CONFLICTS_MAX {
        match try_store(lake, letters).await {
            Err(LettersError::Write(SinkError::Contended { .. })) => {
                tokio::time::sleep((CONFLICT_PAUSE * conflicts).mul_f32(rand::random())).await;
            }
            outcome => return outcome,
        }
    }
    try_store(lake, letters).await
}

async fn try_store(lake: &mut DeltaSink, letters: &[Letter]) -> Result<(), LettersError> {
    let mut logs = by_log(letters, Letter::payload);
    for log in &mut logs {
        let (first, to) = (log.rows[0].0, &letters[0].to);
        log.after = lake.resume_point(DEAD_LETTERS, &log.origin, log.stream).await?;
        // Below the watermark is what was stored before a crash, but also a row that is found after a later one.
        if first <= log.after {
            let sql = format!(
                "SELECT seq FROM {DEAD_LETTERS} WHERE topic = '{to}' AND origin = '{}' AND log_id = '{:016x}' AND seq >= {first}",
                log.origin, log.stream.log_id
            );
            let stored: BTreeSet<u64> = numbers(&ask(lake, &sql).await?).collect();
            log.rows.retain(|(seq, _)| !stored.contains(seq));
        }
    }
    logs.retain(|log| !log.rows.is_empty());
    Ok(lake.try_append(DEAD_LETTERS, &logs).await?)
}

/// The last letter of each log of a sink, by `NODE/LOG`.
pub(crate) async fn last_of_logs(
    lake: &DeltaSink,
    to: &str,
) -> Result<BTreeMap<String, u64>, LettersError> {
    if !has_table(lake, DEAD_LETTERS).await? {
        return Ok(BTreeMap::new());
    }
    let sql = format!(
        "SELECT max(seq), arrow_cast(concat(origin, '/', log_id), 'Utf8View') FROM {DEAD_LETTERS} \
         WHERE topic = '{to}' GROUP BY origin, log_id"
    );
    let batches = ask(lake, &sql).await?;
    let logs = batches.iter().filter_map(|it| it.column(1).as_string_view_opt()).flatten();
    Ok(logs.map(|it| it.unwrap_or_default().to_owned()).zip(numbers(&batches)).collect())
}

/// The letters of a log after a row. Only a replay may write them.
pub(crate) async fn beyond(
    lake: &DeltaSink,
    (to, origin, log_id): (&str, &NodeId, u64),
    after: u64,
) -> Result<BTreeSet<u64>, LettersError> {
    let sql = format!(
        "SELECT seq FROM {DEAD_LETTERS} \
         WHERE topic = '{to}' AND origin = '{origin}' AND log_id = '{log_id:016x}' AND seq > {after}"
    );
    Ok(numbers(&ask(lake, &sql).await?).collect())
}

async fn has_table(lake: &DeltaSink, name: &str) -> Result<bool, QueryError> {
    Ok(lake.tables().lake().tables().await?.iter().any(|table| table == name))
}

/// Notes that letters were `replayed` or `discarded`.
pub(crate) async fn settle(
    lake: &DeltaSink,
    letters: &[Letter],
    how: &str,
) -> Result<(), LettersError> {
    let logs = by_log(letters, |_| how.into());
    if logs.is_empty() { Ok(()) } else { Ok(lake.append(SETTLED, &logs).await?) }
}

/// Some of the letters that are not settled, oldest first, and the number of all.
pub(crate) async fn open(
    lake: &DeltaSink,
    Choice { to, ids, with_settled }: &Choice,
    (offset, limit): (usize, usize),
) -> Result<(Vec<Letter>, u64), LettersError> {
    if !has_table(lake, DEAD_LETTERS).await? || ids.as_ref().is_some_and(Vec::is_empty) {
        return Ok((Vec::new(), 0));
    }
    let mut from = format!("FROM {DEAD_LETTERS} d");
    if !with_settled && has_table(lake, SETTLED).await? {
        from += &format!(
            " LEFT ANTI JOIN {SETTLED} s ON d.topic = s.topic AND d.origin = s.origin AND d.log_id = s.log_id AND d.seq = s.seq"
        );
    }
    from += &to.as_ref().map_or(" WHERE true".to_owned(), |to| format!(" WHERE d.topic = '{to}'"));
    if let Some(ids) = ids {
        from += &format!(
            " AND concat(d.origin, '/', d.log_id, '/', d.seq) IN ('{}')",
            ids.join("', '")
        );
    }
    let text = |column| format!("arrow_cast(d.{column}, 'Utf8View') AS {column}");
    let [topic, origin, log_id, rule, payload] =
        ["topic", "origin", "log_id", "client_id", "payload"].map(text);
    let sql = format!(
        "SELECT {topic}, {origin}, {log_id}, d.seq AS seq, {rule}, arrow_cast(d.published_at, 'Int64') AS micros, {payload} \
         {from} ORDER BY 6, 2, 3, 4 LIMIT {limit} OFFSET {offset}"
    );
    let batches = ask(lake, &sql).await?;
    let letters =
        batches.iter().flat_map(|it| (0..it.num_rows()).filter_map(|at| Letter::of(it, at)));
    let mut letters: Vec<_> = letters.collect();
    // An earlier release may have stored one twice.
    letters.dedup_by_key(|it| (it.id(), it.to.clone()));
    Ok((letters, numbers(&ask(lake, &format!("SELECT count(*) {from}")).await?).sum()))
}

fn by_log(letters: &[Letter], payload: impl Fn(&Letter) -> Vec<u8>) -> Vec<StreamRows> {
    let mut logs = BTreeMap::<StreamKey, StreamRows>::new();
    for it in letters {
        let (node, origin) = (it.origin.key(), it.origin.clone());
        let stream = StreamKey { origin: node, log_id: it.log_id, stream: it.stream };
        let record = OutboxRecord {
            id: it.message.unwrap_or(MessageId { node, incarnation: 0, seq: it.seq }),
            published_at: it.made_at,
            client_id: it.rule.as_str().into(),
            topic: it.to.as_str().into(),
            qos: 0,
            payload: payload(it).into(),
        };
        let empty = StreamRows { stream, origin, after: 0, last: 0, rows: Vec::new() };
        let log = logs.entry(stream).or_insert(empty);
        log.last = log.last.max(it.seq);
        log.rows.push((it.seq, record));
    }
    logs.values_mut().for_each(|log| log.rows.sort_by_key(|(seq, _)| *seq));
    logs.into_values().collect()
}

async fn ask(lake: &DeltaSink, sql: &str) -> Result<Vec<RecordBatch>, QueryError> {
    let runtime = RuntimeEnvBuilder::new().with_memory_limit(MEMORY_BYTES_MAX, 1.0).build()?;
    Ok(plan(lake.tables().lake(), sql, Arc::new(runtime)).await?.collect().await?)
}

fn numbers(batches: &[RecordBatch]) -> impl Iterator<Item = u64> {
    let columns = batches.iter().filter_map(|it| it.column(0).as_primitive_opt::<Int64Type>());
    columns.flatten().flatten().map(i64::unsigned_abs)
}

#[cfg(test)]
mod tests {
    use verge_lake::lake::Lake;

    use super::*;

    #[tokio::test]
    async fn a_letter_is_stored_once_and_comes_back_as_it_was_until_it_is_settled() {
        let dir = tempfile::tempdir().unwrap();
        let mut lake = DeltaSink::new(Lake::Dir(dir.path().to_owned()));
        let row = Value::object([("raw", Value::Str(vec![0xff, 0].into())), ("n", Value::Int(1))]);
        let letter = |seq| Letter {
            to: "out".into(),
            origin: "a".parse().unwrap(),
            log_id: 7,
            seq,
            stream: 3,
            rule: "r".into(),
            made_at: UnixMillis(1_800_000_000_123),
            reason: "it's \"bad\"".into(),
            row: row.clone(),
            message: None,
        };
        assert_eq!(open(&lake, &Choice::default(), (0, 10)).await.unwrap().1, 0);
        store(&mut lake, &[letter(2)]).await.unwrap();
        let mut standby = DeltaSink::new(Lake::Dir(dir.path().to_owned()));
        store(&mut standby, &[letter(1), letter(2), letter(3)]).await.unwrap();
        store(&mut lake, &[letter(3)]).await.unwrap();
        let (letters, total) = open(&lake, &Choice::default(), (1, 1)).await.unwrap();
        let [it] = &letters[..] else { panic!("{letters:?}") };
        assert_eq!((total, it.seq, &it.row, it.made_at), (3, 2, &row, letter(2).made_at));

        settle(&lake, &letters, "discarded").await.unwrap();
        let choice = Choice {
            to: Some("out".into()),
            ids: Some(vec![it.id(), letter(3).id()]),
            ..Choice::default()
        };
        let (left, total) = open(&lake, &choice, (0, 10)).await.unwrap();
        assert_eq!((total, left[0].seq, &left[0].reason), (1, 3, &it.reason));
    }
}
