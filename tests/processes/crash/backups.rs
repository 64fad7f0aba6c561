//! Backup and restore under the traffic and checks of the crash test.
//!
//! Each round takes two backups. The first is taken under full traffic, restored to a spare
//! directory and read. The second replaces the node's data directory. A [`Gate`] withholds the
//! node's packets from the start of that backup, so the backup must contain everything that a
//! client saw acknowledged, and the checks for a kill apply unchanged.
//!
//! `VERGE_CRASH_RESTORES` sets the number of rounds.

use std::fs;

use rand::RngExt as _;
use verge_storage::Family;
use verge_storage_rocksdb::{Config, RocksStore};

use super::gate::Gate;
use super::{check_traffic, mortal, number, space};
use crate::node::Node;
use crate::programs::output_of;
use crate::site::Site;
use crate::time::{millis, pause};

/// Rounds by default.
const RESTORES: u64 = 4;

#[test]
fn no_acknowledged_message_is_lost_or_doubled_by_backup_and_restore() {
    let seed = number("VERGE_CRASH_SEED").unwrap_or(7);
    let restores = number("VERGE_CRASH_RESTORES").unwrap_or(RESTORES);
    println!("VERGE_CRASH_SEED={seed} VERGE_CRASH_RESTORES={restores}");
    let site = Site::new();
    let mut node = mortal(&site);
    let gate = Gate::before(node.mqtt);
    check_traffic(&site, &mut node, gate.addr, seed, |node, mut rng| {
        for _ in 0..restores {
            pause(millis(rng.random_range(200..600)));
            back_up(&site, node);
            restore(&site, "spare");
            read_all(&site, "spare");

            gate.closed_during(|| {
                back_up(&site, node);
                node.kill();
            });
            remove(&site, "mortal.data");
            restore(&site, "mortal.data");
            node.start();
            node.balances();
        }
    });
}

fn back_up(site: &Site, node: &Node) {
    output_of(&mut site.verge(["backup", "backup", "--admin", &node.admin.to_string()]));
}

fn restore(site: &Site, dir: &str) {
    output_of(&mut site.verge(["restore", "backup", "--data-dir", dir]));
    remove(site, "backup");
}

/// Reads every row of a restored directory, then removes it.
fn read_all(site: &Site, dir: &str) {
    let node = "mortal".parse().expect("a node id");
    let store = RocksStore::open(&Config::new(site.path(dir)), &node, 1).expect("it opens");
    for family in Family::ALL {
        let rows = space::rows(&store, family);
        assert!(rows > 0 || family != Family::Session, "the sessions are missing");
    }
    drop(store);
    remove(site, dir);
}

fn remove(site: &Site, dir: &str) {
    fs::remove_dir_all(site.path(dir)).expect("the directory can be removed");
}
