//! The thread that samples the node's resident memory and releases freed pages. It samples more
//! often as usage nears the limit.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_core::shared::NodeShared;
use verge_broker_types::memory::Memory;
use verge_runtime::clock::instant;
use verge_runtime::idle::Pace;
use verge_runtime::thread::with_timers;

use super::{LOOK_EVERY, MIB, look};
use crate::alarm::Alarm;

/// The next look comes before the ceiling is reached at so many bytes in a millisecond: four times what a thread can
/// fill of new pages.
const GROWTH_BYTES_A_MILLI: u64 = 4 * MIB;

/// But not sooner than this; one takes some twenty microseconds.
const LOOK_EVERY_LEAST: Duration = Duration::from_millis(4);

/// How long freed pages are kept at most.
const GIVE_BACK_EVERY: Duration = Duration::from_secs(5);

/// And while they may be why clients are refused. To give them back holds up other threads for milliseconds.
const GIVE_BACK_EVERY_WHILE_FULL: Duration = Duration::from_secs(1);

/// Starts the thread. It calls `when_full` after each look that finds memory full, and ends when `stop` is true or has
/// no sender.
///
/// # Errors
/// The system gives no thread.
pub(crate) fn spawn(
    shared: Arc<NodeShared>,
    when_full: impl Fn() + Send + 'static,
    give_back: fn(),
    alarm: Alarm,
    mut stop: watch::Receiver<bool>,
) -> io::Result<JoinHandle<()>> {
    Builder::new().name("memory".into()).spawn(move || {
        let _alarm = alarm;
        with_timers(async {
            tokio::select! {
                () = follow(&shared.memory, when_full, give_back) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        });
    })
}

async fn follow(memory: &Memory, when_full: impl Fn(), give_back: fn()) {
    let (mut looks, mut given_back) = (Pace::new(LOOK_EVERY), instant());
    loop {
        looks.tick().await;
        let before = memory.used();
        look(memory);
        if memory.is_full() {
            when_full();
        }
        if given_back.elapsed() >= freed_pages_are_kept(memory) {
            give_back();
            given_back = instant();
        }
        looks.set_period(until_next_look(memory));
        looks.stay_awake_if(memory.is_short() || memory.used().abs_diff(before) >= MIB);
    }
}

fn freed_pages_are_kept(memory: &Memory) -> Duration {
    match (memory.is_overfull(), memory.is_full()) {
        (true, _) => LOOK_EVERY,
        (false, true) => GIVE_BACK_EVERY_WHILE_FULL,
        (false, false) => GIVE_BACK_EVERY,
    }
}

fn until_next_look(memory: &Memory) -> Duration {
    let left = memory.bytes_max().saturating_sub(memory.used());
    Duration::from_millis(left / GROWTH_BYTES_A_MILLI).clamp(LOOK_EVERY_LEAST, LOOK_EVERY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_is_left_the_sooner_is_the_next_look() {
        let memory = Memory::with_max(1_024 * MIB);
        let waits = [24, 896, 2_000].map(|mib| {
            memory.note(mib * MIB);
            until_next_look(&memory).as_millis()
        });
        assert_eq!(waits, [100, 32, 4]);
    }
}
