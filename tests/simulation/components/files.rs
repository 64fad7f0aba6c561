//! A file beside the traffic and the faults of other families. A vehicle at each node downloads it again
//! and again, while caches are small and their chunks rot. No wrong byte may arrive, and no download hang.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use verge_broker_core::hub::ChannelSink;
use verge_broker_core::internal::ToHub;
use verge_files::{CHUNK_BYTES, Digest, Files, Indexer, Manifest, MemoryDisk, Output};
use verge_mesh_proto::{Channel, ChannelEvent};
use verge_model::{Millis, NodeKey, Role, UnixMillis};

use crate::family::Family;
use crate::plan::Plan;
use crate::scenario;
use crate::world::node::HubIn;
use crate::world::node::Process;
use crate::world::{SECOND, World};

const CHUNKS: u32 = 4;

/// What a hub has passed on.
pub(crate) type Inputs = Arc<Mutex<Vec<Box<dyn FnOnce(&mut Files, Millis) + Send>>>>;

/// A node's files and its vehicle.
pub(crate) struct Host {
    file: (Digest, Manifest, Bytes),
    disk: MemoryDisk,
    /// With the life of its process.
    core: Option<(u64, Files)>,
    received: u32,
    /// When the vehicle asks next; `None` while it waits.
    asks_at: Option<Millis>,
}

pub(crate) fn sink(inputs: &Inputs) -> ChannelSink {
    let inputs = Arc::clone(inputs);
    Box::new(move |event, mesh| {
        inputs.lock().push(match *event {
            ChannelEvent::Up(peer) => {
                let kind = mesh
                    .info(peer)
                    .map(|it| (it.role == Role::Regional, it.region == mesh.own().region));
                Box::new(move |it, now| it.handle_link_up(peer, kind.expect("it has greeted"), now))
            }
            ChannelEvent::Down(peer) => Box::new(move |it, now| it.handle_link_down(peer, now)),
            ChannelEvent::Frame(peer, _, ref bytes) => {
                let bytes = bytes.clone();
                Box::new(move |it, now| it.handle_frame(peer, &bytes, now).expect("a frame"))
            }
            _ => return,
        });
    })
}

impl Host {
    pub(crate) fn turn(&mut self, process: &mut Process, (life, role): (u64, Role), now: Millis) {
        let ((id, _, content), node) = (self.file.clone(), process.shared.node);
        let mut core = self
            .core
            .take()
            .filter(|it| it.0 == life)
            .map_or_else(|| self.start(node, role), |it| it.1);
        process.file_inputs.lock().drain(..).for_each(|input| input(&mut core, now));
        if core.poll_timeout().is_some_and(|due| due <= now) {
            core.handle_timeout(now);
        }
        let number = self.received % CHUNKS;
        if self.asks_at.take_if(|at| *at <= now).is_some() {
            let rotting = self.disk.chunks.get_mut(&(id, (now.0 % 16) as u32));
            rotting.into_iter().for_each(|it| it[0] ^= 1);
            core.request(0, (id, number), CHUNKS - 1, now);
        }
        while let Some(output) = core.poll_output() {
            match output {
                Output::Send(to, frame) => {
                    process.hub_in.push_back(HubIn::Mail(ToHub::Send(to, Channel::Files, frame)))
                }
                Output::Run(job) => {
                    job.run(&mut self.disk).into_iter().for_each(|it| core.handle_done(it, now))
                }
                Output::Answer(_, bytes) => {
                    let expected = content.chunks(CHUNK_BYTES as usize).nth(number as usize);
                    assert!(bytes.is_none() || bytes.as_deref() == expected, "a wrong chunk");
                    self.received += u32::from(bytes.is_some());
                    self.asks_at = Some(Millis(now.0 + 1_000));
                }
                _ => {}
            }
        }
        let stored: u64 = self.disk.chunks.values().map(|it| it.len() as u64).sum();
        assert!(stored == core.counts().cache_bytes && stored <= core.counts().cache_limit_bytes);
        self.core = Some((life, core));
    }

    fn start(&mut self, node: NodeKey, role: Role) -> Files {
        let ((id, manifest, _), is_regional) = (self.file.clone(), role == Role::Regional);
        let mut core = Files::new(node, is_regional);
        core.declare(id, manifest, self.disk.originals.contains_key(&id), is_regional);
        self.disk.chunks.keys().for_each(|it| core.restore(*it));
        core.set_limit((2 + node.0 % 4) * CHUNK_BYTES);
        self.asks_at = Some(Millis(0));
        core
    }
}

fn add_file(world: &mut World) {
    let content =
        Bytes::from_iter((0..u64::from(CHUNKS) * CHUNK_BYTES - 9).map(|it| (it % 251) as u8));
    let mut manifest = Manifest::new("update".into(), world.nodes[0].id.clone(), UnixMillis(0));
    let mut indexer = Indexer::default();
    indexer.update(&content);
    let (id, index) = indexer.finish(&mut manifest);
    for node in &mut world.nodes {
        let mut disk = MemoryDisk::default();
        disk.originals
            .extend((node.id == manifest.origin).then(|| (id, [&content[..], &index].concat())));
        let file = (id, manifest.clone(), content.clone());
        node.files = Some(Host { file, disk, core: None, received: 0, asks_at: None });
    }
}

fn check(family: Family, seed: u64) {
    let mut world = scenario::run_with(&Plan::of(family, seed), add_file);
    let received = |world: &World| {
        Vec::from_iter(world.nodes.iter().flat_map(|it| &it.files).map(|it| it.received))
    };
    let (before, run) = (received(&world), format!("{family:?}, seed {seed}"));
    world.run_until(world.now + 15 * SECOND);
    assert!(world.oracle.failures.is_empty(), "{run}: {:?}", world.oracle.failures);
    let after = received(&world);
    assert!(
        before.iter().zip(&after).all(|(a, b)| b - a >= CHUNKS),
        "{run}: {before:?}, then {after:?}"
    );
}

#[test]
fn every_node_serves_a_file_intact() {
    scenario::beside_faults(check);
}
