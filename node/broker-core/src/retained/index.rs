//! An index of retained values, for comparison with other nodes.

use std::collections::BTreeMap;

use verge_mesh_proto::crdt::retained::{Digests, Version, topic_hash};
use verge_model::Reach;

use super::{RetainedValue, is_own};

/// Whom values are compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum With {
    /// A node of this region: all that leaves this node.
    Neighbour,
    /// A node of another region: what goes to the whole mesh.
    Stranger,
}

/// Values by the hashes of their topics.
#[derive(Debug, Default)]
pub(super) struct Index {
    rows: BTreeMap<(u64, Box<str>), Row>,
    mesh: Digests,
    region: Digests,
}

#[derive(Debug, Clone, Copy)]
struct Row {
    version: Version,
    /// Whether it stays in the region.
    in_region: bool,
}

impl Index {
    /// What is known of a topic changed.
    pub(super) fn set(&mut self, topic: &str, value: Option<&RetainedValue>) {
        let hash = topic_hash(topic);
        let key = (hash, Box::from(topic));
        let row = value.and_then(|value| row_of(topic, value));
        let old = match row {
            Some(row) => self.rows.insert(key, row),
            None => self.rows.remove(&key),
        };
        for row in old.into_iter().chain(row) {
            let digests = if row.in_region { &mut self.region } else { &mut self.mesh };
            digests.toggle(hash, row.version);
        }
    }

    pub(super) fn root(&self, with: With) -> u64 {
        self.mesh.root() ^ self.of_region(with, Digests::root)
    }

    pub(super) fn group(&self, with: With, group: u8) -> u64 {
        self.mesh.group(group) ^ self.of_region(with, |digests| digests.group(group))
    }

    pub(super) fn bucket(&self, with: With, group: u8, bucket: u8) -> u64 {
        let of_region = self.of_region(with, |digests| digests.bucket(group, bucket));
        self.mesh.bucket(group, bucket) ^ of_region
    }

    /// Hashes, topics and versions, by hash.
    pub(super) fn range(
        &self,
        with: With,
        first: u64,
        last: u64,
    ) -> impl Iterator<Item = (u64, &str, Version)> {
        let rows = self.rows.range((first, Box::from(""))..);
        rows.take_while(move |((hash, _), _)| *hash <= last)
            .filter(move |(_, row)| with == With::Neighbour || !row.in_region)
            .map(|((hash, topic), row)| (*hash, &**topic, row.version))
    }

    fn of_region(&self, with: With, digest: impl Fn(&Digests) -> u64) -> u64 {
        match with {
            With::Neighbour => digest(&self.region),
            With::Stranger => 0,
        }
    }
}

/// How a value is compared; `None` if it stays at this node.
fn row_of(topic: &str, value: &RetainedValue) -> Option<Row> {
    let in_region = match value.extent.reach {
        Reach::Mesh => false,
        Reach::Region => true,
        // Who is near is said when it is published; a node that comes later does not hear of it.
        Reach::Node | Reach::Radius(_) => return None,
    };
    let version = Version { stamp: value.stamp, node: value.node };
    (!is_own(topic)).then_some(Row { version, in_region })
}
