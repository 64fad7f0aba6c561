//! What every program needs from the operating system: clocks, files, signals, limits and systemd.

pub mod clock;
pub mod command;
pub mod descriptors;
pub mod files;
pub mod idle;
pub mod memory;
pub mod private;
pub mod stall;
pub mod supervise;
pub mod systemd;
pub mod thread;
