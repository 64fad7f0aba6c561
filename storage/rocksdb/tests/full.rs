//! A disk that fills while writes wait for memtables to become files.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError, Trouble};
use verge_storage_rocksdb::{Config, Profile, RocksStore};

/// Half a memtable: every other write begins one, and waits while two are on their way to files.
const ROW_BYTES: usize = 1024 * 1024;
/// How often the disk fills: where it does, in a file or in the log, is chance.
const ROUNDS: usize = 3;
/// Longer than RocksDB takes to look for room twice.
const REFUSED_WITHIN: Duration = Duration::from_secs(12);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A small file system in memory, unmounted when dropped.
struct Mount(TempDir);

impl Mount {
    /// `None`, loudly, where nothing can be mounted.
    fn new(megabytes: u32) -> Option<Self> {
        let dir = TempDir::new().unwrap();
        if mount(dir.path(), &format!("size={megabytes}m")) {
            return Some(Self(dir));
        }
        assert!(
            std::env::var_os("VERGE_TEST_UNPRIVILEGED").is_some(),
            "cannot mount: run as root, or set VERGE_TEST_UNPRIVILEGED=1 to skip this check"
        );
        eprintln!("SKIPPED: no file system can be mounted here, so no full disk");
        None
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn mount(at: &Path, options: &str) -> bool {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(at);
    mount.status().is_ok_and(|status| status.success())
}

fn open(dir: &Path) -> RocksStore {
    let config = Config {
        // Files are written at 16 MB/s, so that writes are faster than they.
        profile: Profile::Flash,
        memtables_bytes_max: 4 * ROW_BYTES,
        reserve_bytes: 0,
        ..Config::new(dir)
    };
    RocksStore::open(&config, &"rsu-1".parse().unwrap(), 7).unwrap()
}

fn row(number: u64) -> Batch {
    // Not compressible, so that rows fill the disk.
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let value: Vec<u8> = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    })
    .take(ROW_BYTES / 8)
    .flatten()
    .collect();
    let mut batch = Batch::new();
    let key = number.to_be_bytes()[..].into();
    batch.push(Op::Put { family: Family::Message, key, value: value.into() });
    batch
}

/// Writes until it is refused; how many rows were taken, and why there are no more.
fn fill(store: &RocksStore) -> (u64, StoreError) {
    let mut taken = 0;
    loop {
        match store.commit(&[row(taken)], false) {
            Ok(_) => taken += 1,
            Err(error) => return (taken, error),
        }
    }
}

#[test]
fn a_write_that_waits_for_room_is_refused_and_writes_go_on_when_there_is_some() {
    for round in 0..ROUNDS {
        let Some(mount) = Mount::new(24) else { return };
        let store = Arc::new(open(mount.0.path()));
        let filled = Arc::clone(&store);
        // Not a scope: a write that waits for ever is to fail the test, not to hold it.
        let filling = thread::spawn(move || fill(&filled));
        let mut waited = Duration::ZERO;
        while !filling.is_finished() {
            assert!(waited < REFUSED_WITHIN, "round {round}: a write waits for ever");
            store.look_after();
            thread::park_timeout(LOOK_EVERY);
            waited += LOOK_EVERY;
        }
        let (taken, error) = filling.join().unwrap();
        assert!(matches!(error, StoreError::Full { .. }), "{error}");
        // It may have gone on by now: what failed to be written was deleted.
        assert!(store.health().counts().contains(&(Trouble::Full, 1)));

        assert!(
            Command::new("mount")
                .args(["-o", "remount,size=100m"])
                .arg(mount.0.path())
                .status()
                .is_ok_and(|status| status.success())
        );
        store.look_after();
        assert_eq!(store.health().trouble(), None);
        store.commit(&[row(taken)], true).unwrap();
        let mut kept = 0;
        let mut rest = Some(KeyRange::all());
        while let Some(range) = rest {
            let page = store.scan(Family::Message, &range, 1_000).unwrap();
            let expected = page.rows.iter().zip(kept..);
            for ((key, _), number) in expected {
                assert_eq!(*key, Bytes::copy_from_slice(&u64::to_be_bytes(number)));
            }
            kept += page.rows.len() as u64;
            rest = page.rest;
        }
        assert_eq!(kept, taken + 1, "what was taken is there, and nothing else");
    }
}

#[test]
fn a_queue_that_was_drained_leaves_a_small_disk() {
    const ROWS: u64 = 40;
    let Some(mount) = Mount::new(160) else { return };
    let store = open(mount.0.path());
    let bytes = || {
        let details = store.details().unwrap();
        details.families.iter().map(|family| family.disk_bytes).sum::<u64>()
    };
    // Enough rows that their deletion is worth the while.
    for number in 0..ROWS {
        store.commit(&[row(number)], false).unwrap();
    }
    let small = |number: u64| KeyBuf::from_slice(&(number + ROWS).to_be_bytes());
    let mut batch = Batch::new();
    for number in 0..1_000 {
        let value = Bytes::from_static(b"value");
        batch.push(Op::Put { family: Family::Message, key: small(number), value });
    }
    store.commit(&[batch], false).unwrap();
    store.write_out().unwrap();
    let before = bytes();
    assert!(before > ROWS * ROW_BYTES as u64 / 2, "{before}");
    store.look_after();
    assert_eq!(bytes(), before, "nothing was deleted");

    let mut batch = Batch::new();
    for number in 0..ROWS + 1_000 {
        let key = KeyBuf::from_slice(&number.to_be_bytes());
        batch.push(Op::Delete { family: Family::Message, key });
    }
    store.commit(&[batch], false).unwrap();
    store.look_after();
    assert!(bytes() < before / 10, "{} of {before} bytes are left", bytes());
}
