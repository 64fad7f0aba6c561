//! A node of one shard: several clients say anything, connections break, commits fail, time passes,
//! the process is killed. Whatever comes, nothing panics, the invariants hold, the ledger balances, and
//! what is written to a client is MQTT in the client's version.

use verge_storage::memory::MemoryDisk;

use super::site::{CLIENTS, Site, take, take_said};

/// A script: one byte says who and what, and what follows it is taken as that needs.
pub(super) fn run(input: &[u8]) {
    let mut site = Site::start(MemoryDisk::default(), 1_000);
    let mut rest = input;
    while let Some((&step, after)) = rest.split_first() {
        rest = after;
        let client = step & (CLIENTS - 1);
        match step >> 2 & 0b111 {
            0 => site.open(client),
            1 | 2 => {
                let (said, after) = take(rest);
                rest = after;
                site.say(client, said);
            }
            3 | 4 => {
                let (said, after) = take_said(rest);
                rest = after;
                site.say(client, said);
            }
            5 => site.lose(client),
            6 => site.pass(u64::from(rest.first().copied().unwrap_or_default()) * 100),
            _ if client == 0 => site = site.crash(),
            _ if client < 3 => site.failing = client == 1,
            _ => rest = site.stream_step(None, rest),
        }
        site.settle();
    }
}
