//! The allocator of the program `verge`, and what it gives back to the system.
//!
//! jemalloc returns freed pages in the course of later allocations. A node that is quiet after a burst makes none:
//! it would stay as large as it once was, and near `node.memory_bytes_max` go on refusing clients. jemalloc's own
//! background threads mend that too, but then nothing is returned during the burst, whose peak is half as high again.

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
        tracing::trace!(arena, %error, "nothing was given back");
    }
}
