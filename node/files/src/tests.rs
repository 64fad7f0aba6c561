//! The original's node in one region; a regional node and two units in another.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use verge_model::{Millis, NodeId, NodeKey, UnixMillis};

use super::*;

const ORIGIN: usize = 0;
const REGIONAL: usize = 1;
const UNIT: usize = 2;
const OTHER: usize = 3;
const CHUNKS: u32 = 6;
const BYTES: u64 = (CHUNKS as u64 - 1) * CHUNK_BYTES + 5;
/// With the index.
const STORED: u64 = BYTES + 36 * CHUNKS as u64;

#[test]
fn each_link_carries_a_file_once_and_a_cut_does_not_stop_what_is_cached() {
    let mut mesh = Mesh::new();
    for number in 0..30 {
        mesh.nodes[UNIT].0.request(
            100 + u64::from(number),
            (mesh.id, number % 3),
            CHUNKS - 1,
            mesh.now,
        );
    }
    assert!(mesh.downloads(UNIT) && mesh.downloads(OTHER));
    assert_eq!(mesh.answers.values().flatten().count(), 30);
    assert_eq!(mesh.counts(|it| it.fetched_bytes), [0, STORED, STORED, STORED]);
    assert_eq!(mesh.counts(|it| it.relayed_bytes), [STORED, 2 * STORED, 0, 0]);
    mesh.cut(UNIT);
    assert!(mesh.downloads(UNIT));
}

#[test]
fn damage_in_a_cache_an_index_or_the_original_is_repaired_from_peers() {
    let mut mesh = Mesh::new();
    assert!(mesh.downloads(UNIT));
    mesh.nodes[UNIT].1.chunks.get_mut(&(mesh.id, 1)).unwrap()[7] ^= 1;
    mesh.nodes[REGIONAL].1.chunks.get_mut(&(mesh.id, CHUNKS)).unwrap().truncate(9);
    mesh.nodes[ORIGIN].1.originals.get_mut(&mesh.id).unwrap()[0] ^= 1;
    assert!([UNIT, OTHER, ORIGIN].into_iter().all(|it| mesh.downloads(it)));
    assert_eq!(mesh.counts(|it| it.damaged_chunks), [1, 1, 1, 0]);
    assert!(mesh.nodes[ORIGIN].1.originals[&mesh.id].starts_with(&mesh.content));
}

#[test]
fn an_original_that_nobody_reads_is_scrubbed_daily() {
    let mut mesh = Mesh::new();
    assert!(mesh.downloads(UNIT));
    (0..9).for_each(|_| mesh.step());
    mesh.nodes[ORIGIN].1.originals.get_mut(&mesh.id).unwrap()[BYTES as usize - 9..].fill(0);
    let states = [(); 2].map(|()| {
        mesh.now.0 += 43_200_000;
        (0..9).for_each(|_| mesh.step());
        mesh.id.is_hash_of_original(&mesh.nodes[ORIGIN].1.originals[&mesh.id][..], STORED).unwrap()
    });
    assert_eq!(states, [false, true]);
}

#[test]
fn security_a_peer_that_forges_chunks_is_passed_over() {
    let mut mesh = Mesh::new();
    mesh.forger = Some(REGIONAL);
    assert!(mesh.downloads(UNIT));
    assert_eq!(mesh.counts(|it| it.damaged_chunks)[UNIT], u64::from(CHUNKS) + 1);
}

#[test]
fn a_paused_peer_is_passed_over_and_a_neighbour_is_the_last_resort() {
    let mut mesh = Mesh::new();
    mesh.paused = Some(REGIONAL);
    assert!(mesh.downloads(UNIT) && mesh.now < Millis(7_000), "{:?}", mesh.now);
    mesh.cut(ORIGIN);
    mesh.cut(REGIONAL);
    assert!(mesh.downloads(OTHER));
}

#[test]
fn a_chunk_that_nobody_has_fails_in_bounded_time() {
    let mut mesh = Mesh::new();
    mesh.cut(ORIGIN);
    assert!(!mesh.downloads(UNIT) && mesh.now < Millis(7_000), "{:?}", mesh.now);
    assert!(mesh.nodes[UNIT].0.status().all(|it| it.is_unavailable && it.percent == 0));
}

#[test]
fn a_file_passes_a_cache_of_any_size_once_and_the_limit_holds() {
    for limit in [0, CHUNK_BYTES, 4 * CHUNK_BYTES] {
        let mut mesh = Mesh::new();
        mesh.nodes[UNIT].0.set_limit(limit);
        assert!(mesh.downloads(UNIT));
        assert_eq!(mesh.counts(|it| it.fetched_bytes)[UNIT], STORED);
        assert!(
            mesh.on_disk(UNIT) <= limit
                && mesh.on_disk(UNIT) == mesh.counts(|it| it.cache_bytes)[UNIT]
        );
        mesh.nodes[UNIT].0.set_limit(0);
        mesh.step();
        assert_eq!(mesh.on_disk(UNIT), 0);
    }
}

#[test]
fn a_file_is_prefetched_if_it_fits_and_deleted_with_its_chunks() {
    let mut mesh = Mesh::new();
    mesh.nodes[OTHER].0.set_limit(STORED - 1);
    for (files, _) in &mut mesh.nodes[UNIT..] {
        files.declare(mesh.id, Manifest::clone(&files.manifest(mesh.id).unwrap()), false, true);
    }
    (0..9).for_each(|_| mesh.step());
    let status = [UNIT, OTHER].map(|it| mesh.nodes[it].0.status().next().unwrap());
    assert_eq!(status.map(|it| (it.percent, it.lacks_room)), [(100, false), (0, true)]);
    // What was evicted comes back.
    mesh.nodes[UNIT].0.set_limit(CHUNK_BYTES);
    mesh.nodes[UNIT].0.set_limit(STORED);
    (0..700).for_each(|_| mesh.step());
    assert_eq!(mesh.on_disk(UNIT), STORED);
    mesh.nodes[UNIT].0.delete(mesh.id, mesh.now);
    assert!(!mesh.downloads(UNIT) && mesh.on_disk(UNIT) == 0);
}

struct Mesh {
    id: Digest,
    content: Vec<u8>,
    nodes: [(Files, MemoryDisk); 4],
    answers: BTreeMap<u64, Option<Bytes>>,
    paused: Option<usize>,
    forger: Option<usize>,
    now: Millis,
}

fn name(node: usize) -> NodeId {
    format!("n{node}").parse().expect("a node id")
}

fn key(node: usize) -> NodeKey {
    name(node).key()
}

impl Mesh {
    fn new() -> Self {
        let content: Vec<_> = (0..BYTES).map(|it| (it % 251) as u8).collect();
        let (mut manifest, mut indexer) =
            (Manifest::new("f".into(), name(ORIGIN), UnixMillis(1)), Indexer::default());
        content.chunks(100_000).for_each(|it| indexer.update(it));
        let ((id, index), now) = (indexer.finish(&mut manifest), Millis(0));
        let mut nodes = std::array::from_fn(|node| {
            let mut files = Files::new(key(node), node < UNIT);
            files.set_limit(u64::MAX);
            files.declare(id, manifest.clone(), node == ORIGIN, false);
            for peer in (0..4).filter(|it| *it != node) {
                files.handle_link_up(
                    key(peer),
                    (peer < UNIT, ![node, peer].contains(&ORIGIN)),
                    now,
                );
            }
            (files, MemoryDisk::default())
        });
        nodes[ORIGIN].1.originals.insert(id, [&content[..], &index].concat());
        Self { id, content, nodes, answers: BTreeMap::new(), paused: None, forger: None, now }
    }

    /// False if a chunk is out of reach.
    fn downloads(&mut self, node: usize) -> bool {
        (0..CHUNKS).all(|number| {
            self.nodes[node].0.request(0, (self.id, number), CHUNKS - 1, self.now);
            self.step();
            while !self.answers.contains_key(&0) {
                self.step();
            }
            let expected = self.content.chunks(CHUNK_BYTES as usize).nth(number as usize);
            self.answers
                .remove(&0)
                .flatten()
                .inspect(|it| assert!(Some(&it[..]) == expected))
                .is_some()
        })
    }

    fn cut(&mut self, node: usize) {
        for other in 0..4 {
            self.nodes[node].0.handle_link_down(key(other), self.now);
            self.nodes[other].0.handle_link_down(key(node), self.now);
        }
    }

    fn counts(&self, count: fn(Counts) -> u64) -> [u64; 4] {
        self.nodes.each_ref().map(|it| count(it.0.counts()))
    }

    fn on_disk(&self, node: usize) -> u64 {
        self.nodes[node].1.chunks.values().map(|it| it.len() as u64).sum()
    }

    fn step(&mut self) {
        self.now.0 += 50;
        let mut busy = VecDeque::from_iter(0..4);
        while let Some(node) = busy.pop_front() {
            let (files, disk) = &mut self.nodes[node];
            if files.poll_timeout().is_some_and(|due| due <= self.now) {
                files.handle_timeout(self.now);
            }
            let Some(output) = files.poll_output().filter(|_| self.paused != Some(node)) else {
                continue;
            };
            busy.push_back(node);
            match output {
                Output::Run(job) => {
                    job.run(disk).into_iter().for_each(|it| files.handle_done(it, self.now))
                }
                Output::Answer(ticket, bytes) => _ = self.answers.insert(ticket, bytes),
                Output::Send(to, mut frame) => {
                    frame
                        .get_mut(70)
                        .into_iter()
                        .for_each(|it| *it ^= u8::from(self.forger == Some(node)));
                    let to = (0..4).find(|it| key(*it) == to).expect("a node");
                    self.nodes[to]
                        .0
                        .handle_frame(key(node), &frame.into(), self.now)
                        .expect("a frame");
                    busy.push_back(to);
                }
            }
        }
    }
}
