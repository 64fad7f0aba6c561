//! A vehicle at each node downloads a file again and again, while caches are small and their chunks rot.
//! No wrong byte may arrive, and no download hang.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use verge_broker_core::components::FileHost;
use verge_broker_core::mail::HubMail;
use verge_files::{CHUNK_BYTES, Digest, Files, Indexer, Manifest, MemoryDisk, Output};
use verge_mesh_proto::Channel;
use verge_model::{Millis, NodeKey, Now, Role, UnixMillis};

use crate::plan::Plan;
use crate::world::node::Process;
use crate::world::{Act, MS, SECOND, World};

const CHUNKS: u32 = 4;

/// The core, which the hub calls too. Its outputs wait for the host's turn.
struct Core(Mutex<Files>);

impl FileHost for Core {
    fn call(self: Arc<Self>, call: &mut dyn FnMut(&mut Files)) {
        call(&mut self.0.lock());
    }
}

/// A node's files and its vehicle.
pub(crate) struct Host {
    file: (Digest, Manifest, Bytes),
    disk: MemoryDisk,
    core: Option<Arc<Core>>,
    /// The vehicle rests from then on, which spares the hashing while the mesh settles.
    until: Millis,
    received: u32,
    /// When the vehicle asks next; `None` while it waits.
    asks_at: Option<Millis>,
}

impl Host {
    pub(crate) fn is_origin(&self) -> bool {
        !self.disk.originals.is_empty()
    }

    pub(crate) fn turn(&mut self, process: &mut Process, clocks: Now) {
        let ((id, _, content), Some(core)) = (&self.file, &self.core) else { return };
        let (id, mut core, now) = (*id, core.0.lock(), clocks.mono);
        if core.poll_timeout().is_some_and(|due| due <= now) {
            core.handle_timeout(now);
        }
        let number = self.received % CHUNKS;
        if self.asks_at.take_if(|at| *at <= now && now < self.until).is_some() {
            let rotting = self.disk.chunks.get_mut(&(id, (now.0 % 16) as u32));
            rotting.into_iter().for_each(|it| it[0] ^= 1);
            core.request(0, (id, number), CHUNKS - 1, now);
        }
        while let Some(output) = core.poll_output() {
            match output {
                Output::Send(to, frame) => {
                    process.hub.handle_mail(HubMail::Send(to, Channel::Files, frame), clocks)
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
            }
        }
        let stored: u64 = self.disk.chunks.values().map(|it| it.len() as u64).sum();
        assert!(stored == core.counts().cache_bytes && stored <= core.counts().cache_limit_bytes);
    }

    pub(crate) fn start(&mut self, node: NodeKey, role: Role) -> Arc<dyn FileHost> {
        let ((id, manifest, _), is_regional) = (self.file.clone(), role == Role::Regional);
        let mut core = Files::new(node, is_regional);
        core.declare(id, manifest, self.disk.originals.contains_key(&id), is_regional);
        self.disk.chunks.keys().for_each(|it| core.restore(*it));
        core.set_limit((2 + node.0 % 4) * CHUNK_BYTES);
        self.asks_at = Some(Millis(0));
        self.core.insert(Arc::new(Core(core.into()))).clone()
    }
}

/// The original is at the first node that is not lost for good.
pub(super) fn prepare(world: &mut World, plan: &Plan) {
    let origin = usize::from(plan.acts.iter().any(|(_, act)| matches!(act, Act::Die { node: 0 })));
    let until = Millis((plan.family.trouble() + 5 * SECOND) / MS);
    let content =
        Bytes::from_iter((0..u64::from(CHUNKS) * CHUNK_BYTES - 9).map(|it| (it % 251) as u8));
    let mut manifest =
        Manifest::new("update".into(), world.nodes[origin].id.clone(), UnixMillis(0));
    let mut indexer = Indexer::default();
    indexer.update(&content);
    let (id, index) = indexer.finish(&mut manifest);
    for node in &mut world.nodes {
        let mut disk = MemoryDisk::default();
        disk.originals
            .extend((node.id == manifest.origin).then(|| (id, [&content[..], &index].concat())));
        let file = (id, manifest.clone(), content.clone());
        node.files = Some(Host { file, disk, core: None, until, received: 0, asks_at: None });
    }
}

/// Every vehicle downloads the whole file once more.
pub(super) fn judge(world: &mut World) {
    let until = world.now + 15 * SECOND;
    let received = |world: &World| {
        let living = world.nodes.iter().filter(|node| !node.is_lost);
        Vec::from_iter(living.flat_map(|node| &node.files).map(|host| host.received))
    };
    world
        .nodes
        .iter_mut()
        .flat_map(|node| &mut node.files)
        .for_each(|host| host.until = Millis(until / MS));
    let before = received(world);
    world.run_until(until);
    let after = received(world);
    assert!(
        before.iter().zip(&after).all(|(a, b)| b - a >= CHUNKS),
        "chunks: {before:?}, then {after:?}"
    );
}
