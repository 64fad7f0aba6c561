//! A checkpoint restores with the reference counts that it had.

use tempfile::TempDir;
use verge_model::{Class, Hlc, MessageId, NodeId, NodeKey};
use verge_storage::record::MessageView;
use verge_storage::{Batch, Family, KeyRange, Store};
use verge_storage_rocksdb::{Config, Profile, RocksStore, renew};

fn id(seq: u64) -> MessageId {
    MessageId { node: NodeKey(7), incarnation: 1, seq }
}

fn put(store: &RocksStore, seq: u64, references: u32) {
    let message = MessageView {
        id: id(seq),
        publisher: "p",
        stamp: Hlc::default(),
        expires_at: None,
        topic: "t",
        qos: 1,
        retain: false,
        class: Class::Telemetry,
        properties: b"",
        payload: b"payload",
    };
    let mut batch = Batch::new();
    batch.put_message(id(seq), references, &message);
    store.commit(&[batch], false).expect("the store is writable");
}

fn release(store: &RocksStore, seq: u64) {
    let mut batch = Batch::new();
    batch.release_message(id(seq));
    store.commit(&[batch], false).expect("the store is writable");
}

fn messages(store: &RocksStore) -> usize {
    store.scan(Family::Message, &KeyRange::all(), 1 << 20).expect("rows are readable").rows.len()
}

#[test]
fn a_copy_with_releases_in_its_write_ahead_log_restores() {
    let node: NodeId = "rsu-1".parse().unwrap();
    for profile in Profile::ALL {
        let dir = TempDir::new().unwrap();
        let config = Config { profile, reserve_bytes: 0, ..Config::new(dir.path()) };
        let store = RocksStore::open(&config, &node, 7).unwrap();
        put(&store, 1, 2);
        store.write_out().unwrap();
        release(&store, 1);
        put(&store, 2, 3);
        release(&store, 2);
        // Closing does not flush, so the directory is like a checkpoint taken during writes.
        drop(store);

        renew(dir.path(), &node, 5_000, 8).unwrap();
        let store = RocksStore::open(&config, &node, 9).unwrap();
        assert_eq!((store.identity().incarnation, store.identity().log_id), (5_001, 8));
        assert_eq!(messages(&store), 2, "{profile}");
        release(&store, 1);
        release(&store, 2);
        assert_eq!(messages(&store), 1, "{profile}");
        release(&store, 2);
        assert_eq!(messages(&store), 0, "{profile}");
    }
}
