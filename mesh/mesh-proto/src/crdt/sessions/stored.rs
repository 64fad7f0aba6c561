//! Loads registry entries at startup.
//!
//! A registry replica reads a million entries before it serves. They are packed as they are read,
//! without building a value for each, and the load can run on its own thread during startup.

use std::collections::BTreeSet;

use bytes::Bytes;
use verge_model::ClientKey;

use super::entry::RegistryEntry;
use super::table::Table;

/// Registry entries as they were on disk, collected from the encoded entries of different clients.
#[derive(Debug, Default)]
pub struct StoredEntries {
    pub(super) table: Table,
    /// Those of sessions that have ended.
    pub(super) ended: BTreeSet<ClientKey>,
    /// How many were no entries, and are left out.
    pub(super) refused: u64,
}

impl FromIterator<(ClientKey, Bytes)> for StoredEntries {
    fn from_iter<I: IntoIterator<Item = (ClientKey, Bytes)>>(entries: I) -> Self {
        let (mut ended, mut refused) = (BTreeSet::new(), 0);
        let table = Table::of(entries.into_iter().filter(|(client, entry)| {
            let has_ended = RegistryEntry::has_ended(entry);
            match has_ended {
                Ok(true) => _ = ended.insert(client.clone()),
                Ok(false) => {}
                Err(_) => refused += 1,
            }
            has_ended.is_ok()
        }));
        Self { table, ended, refused }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Claim, NodeKey};

    use super::super::SubscriptionEntry;
    use super::*;

    #[test]
    fn whatever_is_taken_can_be_read_and_is_known_to_have_ended_or_not() {
        let claim = Claim { epoch: 300, node: NodeKey(7) };
        let mut entry = RegistryEntry::new(claim, false);
        let (filter, id) = ("cmd/é/#".into(), Some(70_000));
        let (no_local, retain_as_published) = (true, false);
        let wanted = SubscriptionEntry {
            filter,
            qos: 1,
            no_local,
            retain_as_published,
            retain_handling: 2,
            id,
        };
        entry.subscribe(claim, wanted);
        let sound = entry.encode().unwrap();
        let damaged = (0..sound.len()).flat_map(|at| {
            let with = |byte| [&sound[..at], &[byte], &sound[at + 1..]].concat().into();
            [sound.slice(..at), with(0), with(1), with(2), with(0xff)]
        });
        let named = (0..).map(|number| ClientKey::anonymous(&format!("obu-{number}")));
        let stored: StoredEntries = named.zip(damaged).collect();
        assert_eq!(stored.table.len() + stored.refused as usize, 5 * sound.len());
        assert!(!stored.ended.is_empty() && stored.ended.len() < stored.table.len());
        for row in stored.table.range(0, u64::MAX) {
            let entry = RegistryEntry::read(row.entry).unwrap();
            assert_eq!(entry.is_ended(), stored.ended.contains(&row.client()));
        }
    }
}
