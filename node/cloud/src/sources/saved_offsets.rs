//! Keeps a copy of a consumer group's offsets in the lake. Kafka deletes those of an idle group, and the
//! source would then publish old commands again.

use std::sync::Arc;

use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use verge_lake::lake::{Lake, LakeError};
use verge_runtime::clock::wall;

use super::CHECK_TIMEOUT;
use super::offsets::Positions;

/// It has a JSON file for each group.
const DIRECTORY: &str = "_sources";

#[derive(Debug, thiserror::Error)]
pub(super) enum SavedOffsetsError {
    #[error("the copy of its offsets: {0}")]
    Store(#[from] object_store::Error),
    #[error("the copy of its offsets: {0}")]
    Json(#[from] serde_json::Error),
    #[error("its offsets: {0}")]
    Kafka(#[from] KafkaError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

#[derive(Serialize, Deserialize)]
struct Saved {
    /// Milliseconds since 1970.
    at: i64,
    /// Topic, partition and the next offset.
    offsets: Vec<(String, i32, i64)>,
}

#[derive(Clone)]
pub(super) struct SavedOffsets {
    store: Arc<dyn ObjectStore>,
    path: Path,
    client: ClientConfig,
}

impl SavedOffsets {
    pub(super) fn new(lake: &Lake, client: &ClientConfig) -> Result<Self, LakeError> {
        let path = Path::from_iter(client.get("group.id"));
        Ok(Self { store: lake.files(DIRECTORY)?, path, client: client.clone() })
    }

    /// Adds these offsets to the copy. Other processes add those of their partitions.
    pub(super) async fn save(&self, settled: Positions) -> Result<(), SavedOffsetsError> {
        let before = self.read().await?.into_iter().flat_map(|saved| saved.offsets);
        let before = before.map(|(topic, partition, next)| ((topic, partition), next));
        let all = Positions::from_iter(before.chain(settled));
        let offsets = all.into_iter().map(|((topic, partition), next)| (topic, partition, next));
        let saved = Saved { at: wall().0.cast_signed(), offsets: offsets.collect() };
        self.store.put(&self.path, serde_json::to_vec(&saved)?.into()).await?;
        Ok(())
    }

    /// Commits the offsets that the group lacks. Call it before joining the group.
    pub(super) async fn restore(&self) -> Result<(), SavedOffsetsError> {
        let (Some(saved), client) = (self.read().await?, self.client.clone()) else {
            return Ok(());
        };
        Ok(tokio::task::spawn_blocking(move || commit_missing(&client.create()?, &saved)).await??)
    }

    async fn read(&self) -> Result<Option<Saved>, SavedOffsetsError> {
        match self.store.get(&self.path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(serde_json::from_slice(&found?.bytes().await?)?)),
        }
    }
}

fn commit_missing(consumer: &BaseConsumer, saved: &Saved) -> Result<(), KafkaError> {
    let (mut known, mut missing) = (TopicPartitionList::new(), TopicPartitionList::new());
    let metadata = consumer.fetch_metadata(None, CHECK_TIMEOUT)?;
    let exists = |name: &str, partition: i32| {
        let mut topics = metadata.topics().iter().filter(|topic| topic.name() == name);
        topics.any(|topic| topic.partitions().iter().any(|one| one.id() == partition))
    };
    for (topic, partition, _) in saved.offsets.iter().filter(|(topic, at, _)| exists(topic, *at)) {
        known.add_partition(topic, *partition);
    }
    if known.count() == 0 {
        return Ok(());
    }
    let committed = consumer.committed_offsets(known, CHECK_TIMEOUT)?;
    for (topic, partition, next) in &saved.offsets {
        let found = committed.find_partition(topic, *partition);
        if found.is_some_and(|found| found.offset() == Offset::Invalid) {
            // In a topic that was created again, all records are newer than the copy.
            let mut time = TopicPartitionList::new();
            time.add_partition_offset(topic, *partition, Offset::Offset(saved.at))?;
            let found = consumer.offsets_for_times(time, CHECK_TIMEOUT)?;
            let newer = if let Offset::Offset(first) = found.elements()[0].offset() {
                first
            } else {
                consumer.fetch_watermarks(topic, *partition, CHECK_TIMEOUT)?.1
            };
            missing.add_partition_offset(topic, *partition, Offset::Offset(newer.min(*next)))?;
        }
    }
    if missing.count() > 0 {
        tracing::warn!(
            partitions = missing.count(),
            "Kafka has lost a source's offsets; their copy is used"
        );
        // It fails if another process has joined the group, which has then done this.
        let _ = consumer.commit(&missing, CommitMode::Sync);
    }
    Ok(())
}
