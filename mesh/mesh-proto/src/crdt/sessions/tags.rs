//! Identifies entries by four-byte tags in a [`repair`](super::repair) with many differences.
//!
//! ```text
//! smaller key                                   greater key
//!   |--BucketTags (all of the differing buckets)-->|
//!   |<-RepairEntries (whose tags were not named)---|
//!   |<-BucketTags (wanted: named, and not here)----|
//!   |--RepairEntries------------------------------>|
//! ```
//!
//! With a million sessions a bucket holds fifteen entries, whose keys and digests would make up
//! most of a repair. One in 250 million differing entries collides with another tag in its bucket,
//! and waits for the next repair, which uses another salt.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::NodeKey;

use super::homes::mix;
use super::registry::Registry;
use super::repair::{item, lane, send_items};
use super::table::{TableRow, hashes_of};
use crate::effects::Effects;
use crate::limits::{BUCKETS_PER_GROUP, REPAIR_FRAME_BYTES};
use crate::wire::{BucketTags, Frame};

/// With fewer differing buckets in a group there is little to save.
const BUCKETS_MIN: usize = 4;

/// So that a group's tags fit into a frame. Buckets of more entries are told by their keys.
const TAGS_A_BUCKET_MAX: usize = REPAIR_FRAME_BYTES / BUCKETS_PER_GROUP / size_of::<Tag>() - 1;

type Tag = [u8; 4];

impl Registry {
    /// Tells what is in the `differing` buckets of a group, and takes those out that it has told of.
    pub(super) fn send_tags(
        &mut self,
        peer: NodeKey,
        group: u8,
        differing: &mut Vec<u8>,
        fx: &mut Effects,
    ) {
        if differing.len() < BUCKETS_MIN {
            return;
        }
        self.salt += 1;
        let (salt, mut buckets) = (self.salt, BTreeMap::new());
        for bucket in std::mem::take(differing) {
            let rows = self.bucket(group, bucket).take(TAGS_A_BUCKET_MAX + 1);
            let tags: Vec<Tag> = rows.map(|row| tag(row, salt)).collect();
            if tags.len() > TAGS_A_BUCKET_MAX {
                differing.push(bucket);
            } else {
                buckets.insert(bucket, tags);
            }
        }
        let tags = BucketTags { group, salt, are_wanted: false, buckets };
        fx.send(peer, lane(peer, fx), &Frame::BucketTags(tags));
    }

    pub(crate) fn handle_tags(&mut self, peer: NodeKey, theirs: BucketTags, fx: &mut Effects) {
        let BucketTags { group, salt, are_wanted, buckets } = theirs;
        if !self.shared(group, peer) {
            return;
        }
        let (mut items, mut lacked) = (Vec::new(), BTreeMap::new());
        for (bucket, tags) in buckets {
            let mut named: BTreeSet<Tag> = tags.into_iter().collect();
            let is_sent = |row: &TableRow<'_>| named.remove(&tag(*row, salt)) == are_wanted;
            items.extend(self.bucket(group, bucket).filter(is_sent).map(item));
            if !are_wanted && !named.is_empty() {
                lacked.insert(bucket, named.into_iter().collect());
            }
        }
        // First, or what is asked for would be merged with these, and have another tag.
        if !lacked.is_empty() {
            let wanted = BucketTags { group, salt, are_wanted: true, buckets: lacked };
            fx.send(peer, lane(peer, fx), &Frame::BucketTags(wanted));
        }
        send_items(peer, items, fx);
    }

    fn bucket(&self, group: u8, bucket: u8) -> impl Iterator<Item = TableRow<'_>> {
        let (first, last) = hashes_of(group, bucket);
        self.table.range(first, last)
    }
}

fn tag(row: TableRow<'_>, salt: u64) -> Tag {
    (mix(row.digest() ^ mix(salt)) as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use verge_model::{Claim, ClientKey};

    use super::super::table::group_of;
    use super::super::{Candidate, RegistryEntry};
    use super::*;
    use crate::effects::LinkState;
    use crate::output::{LinkKind, Output};
    use crate::wire::BucketDigests;

    const NODES: [NodeKey; 2] = [NodeKey(1), NodeKey(2)];

    /// Sessions of one group, as many as it has among a million: every hundredth was claimed at either node, and
    /// some are known to one only.
    fn home(own: usize, clients: &[ClientKey]) -> (Registry, Effects) {
        let entries =
            clients.iter().enumerate().filter(|(at, _)| at % 500 != 7 + own).map(|(at, client)| {
                let mut entry = RegistryEntry::new(Claim { epoch: 1, node: NODES[0] }, false);
                if at % 100 == own || at % 300 == 0 {
                    entry.claim(Claim { epoch: 2, node: NODES[own] }, false);
                }
                (client.clone(), entry.encode().unwrap())
            });
        let (mut registry, mut fx) = (Registry::new(NODES[own]), Effects::default());
        registry.restore(entries.collect());
        fx.set_link(NODES[1 - own], LinkKind::Fast, LinkState::Established);
        registry
            .set_candidates(NODES.map(|node| Candidate { node, regional: true }).into(), &mut fx);
        (registry, fx)
    }

    /// The bytes of one repair, after which both are equal.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no others are of a repair")]
    fn repair(clients: &[ClientKey], takes_tags: bool) -> usize {
        let mut homes = [0, 1].map(|own| home(own, clients));
        let mut bytes = 0;
        while let Some((to, output)) =
            (0..2).find_map(|from| Some((1 - from, homes[from].1.poll()?)))
        {
            let Output::Send { mut frame, .. } = output else { continue };
            if !takes_tags
                && let Ok(Some(Frame::BucketDigests(BucketDigests { .. }))) =
                    Frame::decode(frame.clone())
            {
                // As an earlier Verge sends it.
                frame.truncate(frame.len() - 1);
            }
            bytes += frame.len();
            let ((home, fx), peer) = (&mut homes[to], NODES[1 - to]);
            match Frame::decode(frame).unwrap().unwrap() {
                Frame::GroupDigests(groups) => home.handle_groups(peer, groups, fx),
                Frame::BucketDigests(buckets) => home.handle_buckets(peer, buckets, fx),
                Frame::BucketKeys(keys) => home.handle_keys(peer, keys, fx),
                Frame::BucketTags(tags) if takes_tags => home.handle_tags(peer, tags, fx),
                Frame::RepairWants(wants) => home.handle_wants(peer, &wants, fx),
                Frame::RepairEntries(entries) => home.handle_entries(entries, fx),
                other => assert!(matches!(other, Frame::Superseded(_)), "{other:?}"),
            }
        }
        let [(one, _), (other, _)] = &homes;
        assert_eq!((one.len(), other.len()), (clients.len(), clients.len()));
        assert_eq!(one.table.bucket_digests(0), other.table.bucket_digests(0));
        bytes
    }

    fn clients(count: usize, is_taken: impl Fn(u64) -> bool) -> Vec<ClientKey> {
        let all = (0..).map(|number| ClientKey::anonymous(&format!("obu-{number}")));
        all.filter(|client| is_taken(client.stable_hash())).take(count).collect()
    }

    #[test]
    fn homes_become_equal_with_tags_and_without_and_tags_take_less() {
        let clients = clients(4_000, |hash| group_of(hash) == 0);
        let (tags, keys) = (repair(&clients, true), repair(&clients, false));
        assert!(tags < keys * 2 / 3, "{tags} bytes with tags, {keys} with keys");
    }

    #[test]
    fn buckets_of_very_many_are_told_by_their_keys() {
        let few = hashes_of(0, 7).1;
        repair(&clients(8 * TAGS_A_BUCKET_MAX, |hash| hash <= few), true);
    }
}
