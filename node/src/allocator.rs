//! The allocator of the `verge` program, and the release of freed pages to the system.
//!
//! jemalloc releases freed pages during later allocations. A node that is idle after a burst makes
//! none, so it would stay at its peak size and, near `node.memory_bytes_max`, keep refusing
//! clients. jemalloc's background threads also solve this, but then no pages are released during
//! the burst, and its peak is 50% higher.

use tikv_jemalloc_ctl::{Access, AsName, arenas};

/// The C library's allocator costs a tenth more time a message and a seventh more memory a connection.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Gives all freed pages back.
pub(crate) fn give_back() {
    (0..arenas::narenas::read().unwrap_or(0)).for_each(give_back_of);
}

/// "A decay time of 0 causes all unused dirty pages to be purged immediately" (jemalloc(3), `opt.dirty_decay_ms`).
/// An arena that no thread has used yet has no such setting.
fn give_back_of(arena: u32) {
    let key = format!("arena.{arena}.dirty_decay_ms\0");
    let decay = key.as_bytes().name();
    let purge = |usual: usize| decay.write(0_usize).and_then(|()| decay.write(usual));
    if let Err(error) = decay.read().and_then(purge) {
        tracing::trace!(arena, %error, "no memory was released");
    }
}
