//! Second copies: what a node's buddy has of its sessions is what the node has, row by row, and nobody
//! else has any of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use verge_broker_types::options::Copying;
use verge_storage::key::{CopiedLog, CopyKey, Key as _, KeyRange};
use verge_storage::{Family, MemoryStore, Store as _};

use crate::world::World;
use crate::world::node::Process;

const COPIED: [Family; 4] = [Family::Session, Family::Queue, Family::Inflight, Family::Seen];

/// More rows than a run has.
const ALL: usize = 4_096;

/// Whether a node that is to have its sessions twice has not.
pub(super) fn lack(world: &World) -> bool {
    let has = |process: &Process| {
        process.hub.copies().is_some_and(|buddy| buddy.whole && buddy.behind == 0)
    };
    let twice = world.nodes.iter().filter(|node| node.copying != Copying::Alone);
    twice.filter_map(|node| node.process.as_ref()).any(|process| !has(process))
}

pub(super) fn unsettled(world: &mut World) -> Option<String> {
    let twice = world.nodes.iter().filter(|node| node.copying != Copying::Alone && !node.is_lost);
    for node in twice {
        let process = node.process.as_ref()?;
        let Some(buddy) = process.hub.copies().filter(|buddy| buddy.whole && buddy.behind == 0)
        else {
            return Some(format!("{} has no buddy that has all", node.id));
        };
        let log = CopiedLog { origin: node.id.key(), log_id: node.log_id };
        let here = rows(&process.store, log);
        for other in world.nodes.iter().filter(|other| other.id != node.id) {
            let Some(process) = &other.process else { continue };
            let there = copies(&process.store, log);
            let due = if other.id.key() == buddy.node { &here } else { &BTreeMap::new() };
            if there != *due {
                let differ = |(key, value): &(&CopyKey, &Bytes)| due.get(*key) != Some(*value);
                let first = there
                    .iter()
                    .find(differ)
                    .or_else(|| due.iter().find(|(key, value)| there.get(*key) != Some(*value)));
                return Some(format!("{} has other copies of {}: {first:?}", other.id, node.id));
            }
        }
    }
    None
}

/// The rows of a node's sessions, as its buddy has them.
fn rows(store: &MemoryStore, log: CopiedLog) -> BTreeMap<CopyKey, Bytes> {
    let of = |family| {
        let rows = store.scan(family, &KeyRange::all(), ALL).expect("memory can be read").rows;
        rows.into_iter().map(move |(key, value)| {
            (CopyKey::of_row(log, family, &key).expect("it begins with a number"), value)
        })
    };
    COPIED.into_iter().flat_map(of).collect()
}

/// What a node has of another's sessions.
fn copies(store: &MemoryStore, log: CopiedLog) -> BTreeMap<CopyKey, Bytes> {
    let range = KeyRange::prefix(&log.prefix());
    let rows = store.scan(Family::Copy, &range, ALL).expect("memory can be read").rows;
    let rows =
        rows.into_iter().filter_map(|(key, value)| Some((CopyKey::decode(&key).ok()?, value)));
    // How far it took the logs of others is no session's.
    rows.filter(|(key, _)| key.session_no != 0).collect()
}
