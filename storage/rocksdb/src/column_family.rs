//! The on-disk settings of each column family.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    LruCacheOptions, Options,
};
use verge_storage::key::{Key as _, QueueKey};
use verge_storage::{Family, meta};

use crate::open::Config;
use crate::{courtesy, references};

/// A memtable's memory is taken in steps of this size. RocksDB's own choice, an eighth of the
/// memtable, would cost an idle node several megabytes over all families.
const ARENA_BLOCK_BYTES: usize = 32 * 1024;

/// Bits per key of the filters that keep reads of absent rows off the disk: 1 % false positives.
const BLOOM_BITS_PER_KEY: f64 = 10.0;

/// Indexes and filters are cut into pieces of this size. One filter of a whole table file is larger
/// than a small cache can keep beside blocks, and would be read again for every row.
const METADATA_BLOCK_BYTES: usize = 4 * 1024;

/// A small cache is one whole: shards of it would be too small to hold what is read often.
const CACHE_SHARD_BITS: i32 = 0;

/// Blocks of rows that are read one after the other, as queues and logs are: half of the bytes that
/// RocksDB's own choice of 4 KB takes when they are compressed, and fewer to look for.
const QUEUE_BLOCK_BYTES: usize = 16 * 1024;

/// Flushes of a family of queues before they are compacted. What is drained by then is never copied, so a queue
/// that comes and goes is written half as often as with RocksDB's own choice of 4; a read looks into as many.
const QUEUE_FILES: i32 = 8;

/// The part of the memory for writing that a family has of which little is written.
const SMALL_PART: usize = 8;

/// Range tombstones with which a memtable is written out: each new one has the next read sort them all, and so
/// many take half a millisecond.
const RANGE_TOMBSTONES_MAX: u32 = 512;

/// Shorter queues share their blocks with those of other sessions.
const BACKLOG_ROWS_MIN: usize = 64;

/// The family that RocksDB cannot do without; it holds nothing.
pub(crate) const DEFAULT: &str = "default";

/// The one cache of a store.
pub(crate) fn cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits(CACHE_SHARD_BITS);
    Cache::new_lru_cache_opts(&options)
}

/// The column families of a store, each with its options.
pub(crate) fn descriptors(
    options_of: impl Fn(Family) -> Options,
    cache: &Cache,
    config: &Config,
) -> Vec<ColumnFamilyDescriptor> {
    let default = ColumnFamilyDescriptor::new(DEFAULT, options(&table(cache), config, SMALL_PART));
    let ours = Family::ALL
        .into_iter()
        .map(|family| ColumnFamilyDescriptor::new(family.name(), options_of(family)));
    std::iter::once(default).chain(ours).collect()
}

/// How a family lies on the disk.
pub(crate) fn of(family: Family, cache: &Cache, config: &Config) -> Options {
    let mut table = table(cache);
    if is_short_lived(family) {
        table.set_block_size(QUEUE_BLOCK_BYTES);
    }
    let mut options = options(&table, config, memtable_part(family));
    if is_short_lived(family) {
        options.set_level_zero_file_num_compaction_trigger(QUEUE_FILES);
    }
    if family == Family::Queue {
        courtesy::in_compactions(&mut options);
    }
    if family == Family::Message {
        references::count_in(&mut options);
    }
    options
}

/// About the most that one compaction reads, and so the free space that it needs. Universal
/// compaction would need as much as the whole backlog.
pub(crate) fn compaction_bytes_max(config: &Config) -> u64 {
    config.memtables_bytes_max as u64 * QUEUE_FILES as u64
}

/// The memory for writing is divided by this for one family's memtable. Together they may have more
/// than all: the largest is then written out first. A message that is settled while it is still in
/// the memtable is never written to a file, so that messages have the most.
fn memtable_part(family: Family) -> usize {
    match family {
        Family::Message | Family::Queue | Family::Outbox | Family::Forward | Family::Copy => 2,
        Family::Received
        | Family::Seen
        | Family::Delayed
        | Family::Retained
        | Family::Inflight
        | Family::Client
        | Family::Timer
        | Family::Will
        | Family::Copied
        | Family::Meta
        | Family::Session
        | Family::Subscription
        | Family::LinkIn
        | Family::Route
        | Family::RouteHead
        | Family::Registry
        | Family::Member => SMALL_PART,
    }
}

fn table(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BLOCK_BYTES);
    table.set_pin_top_level_index_and_filter(true);
    // Indexes and filters count against the cache, so that memory does not grow with what is stored.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

fn options(table: &BlockBasedOptions, config: &Config, memtable_part: usize) -> Options {
    // It has no setter.
    let ranges = format!("memtable_max_range_deletions={RANGE_TOMBSTONES_MAX}");
    let mut options = Options::default().get_options_from_string(ranges).expect("RocksDB knows it");
    options.set_block_based_table_factory(table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_bottommost_compression_type(config.profile.oldest());
    options.set_write_buffer_size(config.memtables_bytes_max / memtable_part);
    options.set_arena_block_size(ARENA_BLOCK_BYTES);
    options.set_max_compaction_bytes(compaction_bytes_max(config));
    options.set_max_bytes_for_level_base(compaction_bytes_max(config) / 2);
    options.set_target_file_size_base(compaction_bytes_max(config) / 16);
    options
}

/// Whether a read from this key stays out of the cache. A fleet's shadows are each read seldom, and
/// together would fill it and displace the blocks of queues.
pub(crate) fn is_uncached(family: Family, key: &[u8]) -> bool {
    family == Family::Meta && key.starts_with(meta::THING_DOCUMENTS.prefix)
}

/// Whether a scan reads a page from the middle of a long queue. Such blocks are read once, and a backlog
/// would fill the whole cache with them.
pub(crate) fn is_backlog(family: Family, start: &[u8], rows: usize) -> bool {
    family == Family::Queue && rows >= BACKLOG_ROWS_MIN && QueueKey::decode(start).is_ok()
}

/// Whether most rows are deleted soon after they were written.
pub(crate) fn is_short_lived(family: Family) -> bool {
    match family {
        Family::Queue
        | Family::Received
        | Family::Seen
        | Family::Message
        | Family::Forward
        | Family::Outbox
        | Family::Delayed
        | Family::Inflight
        | Family::Timer
        | Family::Copy => true,
        Family::Meta
        | Family::Session
        | Family::Subscription
        | Family::Retained
        | Family::LinkIn
        | Family::Route
        | Family::RouteHead
        | Family::Registry
        | Family::Member
        | Family::Client
        | Family::Will
        | Family::Copied => false,
    }
}
