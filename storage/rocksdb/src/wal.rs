//! Tells damage in RocksDB's write-ahead log from a torn end. RocksDB stops replaying at either.
//!
//! A log is blocks of 32 KiB, and no record crosses one: `checksum u32 | length u16 | type u8 | data`.

use std::io::{self, Read};

use crc::{CRC_32_ISCSI, Crc, Table};

const BLOCK_BYTES: u64 = 32 * 1024;
const HEADER_BYTES: usize = 7;

/// The types of the records that begin a write.
const FULL: u8 = 1;
const FIRST: u8 = 2;

static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// What the logs that were read so far end with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Intact,
    /// Invalid bytes, as a power failure leaves them.
    Torn,
    /// A valid write follows invalid bytes.
    Damaged,
}

/// Reads the next log.
pub(crate) fn check(mut log: impl Read, mut found: Finding) -> io::Result<Finding> {
    let mut block = Vec::new();
    while found != Finding::Damaged && log.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        let mut rest = &block[..];
        while found == Finding::Intact && rest.len() >= HEADER_BYTES {
            match after_record(rest) {
                Some(next) => rest = next,
                None => found = Finding::Torn,
            }
        }
        let begins_write = |bytes: &[u8]| {
            matches!(bytes.get(HEADER_BYTES - 1), Some(&(FULL | FIRST)))
                && after_record(bytes).is_some()
        };
        if (0..rest.len()).any(|at| begins_write(&rest[at..])) {
            found = Finding::Damaged;
        }
        block.clear();
    }
    Ok(found)
}

/// What follows the record at the front, if that is valid.
fn after_record(bytes: &[u8]) -> Option<&[u8]> {
    let (stored, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (covered, rest) = rest.split_at_checked(1 + usize::from(u16::from_le_bytes(*length)))?;
    let masked = CRC32C.checksum(covered).rotate_right(15).wrapping_add(0xa282_ead8);
    (masked == u32::from_le_bytes(*stored)).then_some(rest)
}
