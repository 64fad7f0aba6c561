//! WebAssembly functions, run by `wasmi`. The crate does no I/O and reads no clock.
//!
//! Shards offer [`Call`]s to a [`Function`], which queues them. One thread takes them through the
//! function's [`Runner`], and gives the resulting effects back to a shard.
//!
//! | what | module |
//! |---|---|
//! | triggers and permissions | `function` |
//! | the queue, counts and log | `activity`, `queue` |
//! | timers and idle instances | `runner` |
//! | senders whose calls keep trapping | `suspensions` |
//! | who has caused a call, and its share of the state | `sender`, `shares` |
//! | one instance and its limits | `sandbox` |
//! | the guest interface | `host`, `state`, `durable` |
//! | the imports that compilers add | `wasi`, `assemblyscript` |

mod activity;
mod assemblyscript;
mod durable;
mod function;
mod host;
mod queue;
mod runner;
mod sandbox;
mod sender;
mod shares;
mod state;
mod suspensions;
#[cfg(test)]
mod tests;
mod wasi;

pub use self::activity::{Activity, Count, LogLine, Status};
pub use self::durable::StateChanges;
pub use self::function::{Call, Function, FunctionSpec, Trigger};
pub use self::runner::{Report, Runner};
pub use self::sandbox::MODULE_BYTES_MAX;

/// The result of compiling or calling. An error is one line for the operator.
pub type Result<T> = std::result::Result<T, String>;

/// Most functions of a mesh.
pub const FUNCTIONS_MAX: usize = 32;
