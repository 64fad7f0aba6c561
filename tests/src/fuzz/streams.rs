//! The framing of MQTT on QUIC streams: a client says anything on several streams, and ends them anywhere. However
//! they are cut into reads, it is told the same on each, and what is kept of them stays within its bound.

use std::collections::BTreeMap;

use verge_broker_core::shard::api::StreamNo;
use verge_broker_core::shard::streams::framing::PARTIAL_BYTES_MAX;
use verge_storage::memory::MemoryDisk;

use super::site::{Site, Told, take_said};

/// The one client.
const CLIENT: u8 = 0;

/// A bound of what is kept that an input can reach.
const PARTIAL_BYTES_FEW: usize = 24;

/// A script: the two highest bits of a byte say whether it is a step of a stream, or the control stream speaks.
pub(super) fn run(input: &[u8]) {
    let whole = told(input, usize::MAX, PARTIAL_BYTES_MAX);
    for piece_bytes_max in [1, 5] {
        let cut = told(input, piece_bytes_max, PARTIAL_BYTES_MAX);
        assert_eq!(cut, whole, "reads of {piece_bytes_max} bytes change nothing");
    }
    told(input, 16, PARTIAL_BYTES_FEW);
}

fn told(
    mut input: &[u8],
    piece_bytes_max: usize,
    partial_bytes_max: usize,
) -> BTreeMap<(u64, StreamNo), Told> {
    let mut site = Site::start(MemoryDisk::default(), 1_000);
    (site.piece_bytes_max, site.partial_bytes_max) = (piece_bytes_max, partial_bytes_max);
    site.open(CLIENT);
    while let Some((&step, after)) = input.split_first() {
        if step >> 6 == 0b11 {
            let said;
            (said, input) = take_said(after);
            site.say(CLIENT, said);
        } else {
            input = site.stream_step(Some(CLIENT), input);
        }
        site.settle();
    }
    site.told
}
