use std::path::Path;

use super::*;
use crate::ingest::StreamRows;
use crate::query::Format;
use crate::testing::{TempLake, commit, resume, rows};

fn of_cars(after: u64, cars: &[&str]) -> StreamRows {
    let mut log = rows("a", 1, after, after + 1..=after + cars.len() as u64);
    for ((_, record), car) in log.rows.iter_mut().zip(cars) {
        record.client_id = (*car).into();
    }
    log
}

fn subject(client_id: &str) -> Subject {
    Subject { name: client_id.into(), ..Subject::default() }
}

async fn erase_from(lake: &TempLake, client_id: &str, extent: Extent) -> Erased {
    let mut outcomes = erase(lake.lake(), &subject(client_id), extent).await.unwrap();
    outcomes.remove(0).erased.unwrap().unwrap()
}

/// The files below a directory that have this text, once decoded.
fn files_with(dir: &Path, text: &str) -> usize {
    let has = |path: &Path| {
        let content = std::fs::read(path).unwrap();
        if path.extension() != Some("parquet".as_ref()) {
            return String::from_utf8_lossy(&content).contains(text);
        }
        let has = |batch| format!("{batch:?}").contains(text);
        read::batches("", content.into()).unwrap().map(Result::unwrap).any(has)
    };
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|it| if it.is_dir() { files_with(&it, text) } else { usize::from(has(&it)) }).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_a_client_is_left_and_ingestion_goes_on_from_its_watermark() {
    let lake = TempLake::new();
    let mut sink = lake.sink();
    commit(&mut sink, &[of_cars(0, &["car-1", "car-2"])]).await;
    commit(&mut sink, &[of_cars(2, &["car-1"])]).await;
    commit(&mut sink, &[of_cars(3, &["car-3"])]).await;
    let before = files_with(lake.dir.path(), "car-1");

    assert_eq!(erase_from(&lake, "car-1", Extent::Count).await.rows, 2);
    assert_eq!(files_with(lake.dir.path(), "car-1"), before);

    let erased = erase_from(&lake, "car-1", Extent::Rows).await;
    assert_eq!((erased.rows, erased.old_files), (2, 2));
    assert!(matches!(erased.gone, Gone::By(_)));

    let erased = erase_from(&lake, "car-1", Extent::History).await;
    assert_eq!((erased.rows, erased.old_files, erased.gone), (0, 2, Gone::Now));
    assert_eq!(files_with(lake.dir.path(), "car-1"), 0);

    assert_eq!(commit(&mut sink, &[of_cars(4, &["car-2"])]).await, [5]);
    assert_eq!(resume(&mut lake.sink(), "a", 1).await, 5);
    let left = lake.ask("SELECT seq FROM messages ORDER BY 1", Format::Csv).await;
    assert_eq!(left, "seq\n2\n4\n5\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn security_older_rows_that_arrive_later_stay_out_and_no_draft_is_left() {
    let lake = TempLake::new();
    let mut sink = lake.sink();
    commit(&mut sink, &[of_cars(0, &["car-1", "car-2"])]).await;
    for draft in ["tmp", "tmp#1"] {
        std::fs::write(
            lake.dir.path().join(format!("messages/_delta_log/.{:032x}.{draft}", 1)),
            "car-1",
        )
        .unwrap();
    }
    assert_eq!(erase_from(&lake, "car-1", Extent::History).await.gone, Gone::Now);

    let mut backlog = of_cars(2, &["car-1", "car-2"]);
    backlog.rows.iter_mut().for_each(|(_, row)| row.published_at = UnixMillis(wall().0 - 60_000));
    assert_eq!(commit(&mut sink, &[backlog]).await, [4]);
    assert_eq!(files_with(lake.dir.path(), "car-1"), 0);

    let mut new = of_cars(4, &["car-1"]);
    new.rows[0].1.published_at = UnixMillis(wall().0 + 1);
    commit(&mut lake.sink(), &[new]).await;
    assert_eq!(lake.seqs().await, ["a/1: 2 4 5"]);

    std::fs::write(lake.dir.path().join("messages/export.csv"), "car-2,48.1").unwrap();
    assert_eq!(erase_from(&lake, "car-2", Extent::History).await.gone, Gone::Never);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_files_catches_up_with_another_writer() {
    let lake = TempLake::new();
    let mut sink = lake.sink();
    commit(&mut sink, &[of_cars(0, &["car-1", "car-2"])]).await;
    let tables = Tables::new(lake.lake());
    let files = tables.lock("messages").await.unwrap().files().clone();
    for after in 2..5 {
        commit(&mut sink, &[of_cars(after, &["car-3"])]).await;
    }
    let first = |batch: &RecordBatch| Ok((0..batch.num_rows()).map(|row| row == 0).collect());
    assert_eq!(delete_rows(&tables, "messages", files, &first).await.unwrap(), 1);
    assert_eq!(tables.lock("messages").await.unwrap().files().len(), 4);
    assert_eq!(lake.seqs().await, ["a/1: 2 3 4 5"]);
}
