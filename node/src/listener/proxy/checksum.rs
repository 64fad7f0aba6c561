//! The checksum of a PROXY header of version 2 (`PP2_TYPE_CRC32C`, section 2.2.3).

use crc::{CRC_32_ISCSI, Crc};

static CRC_32C: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// What each checksum has: its type, its length and four bytes.
const VALUE_BYTES: usize = 4;

/// CRC-32C of `parts`, one after the other.
fn crc32c(parts: [&[u8]; 3]) -> u32 {
    let mut digest = CRC_32C.digest();
    parts.into_iter().for_each(|part| digest.update(part));
    digest.finalize()
}

/// Whether the value of `len` bytes at `at` is the checksum of the header, in which it counts as
/// zero.
pub(super) fn holds(header: &[u8], at: usize, len: usize) -> bool {
    let Some((before, rest)) = header.split_at_checked(at) else { return false };
    let Some((value, after)) = rest.split_first_chunk::<VALUE_BYTES>() else { return false };
    len == VALUE_BYTES && crc32c([before, &[0; VALUE_BYTES], after]) == u32::from_be_bytes(*value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_rfc_3720_hold() {
        let ascending: Vec<u8> = (0..32).collect();
        for (bytes, crc) in [
            (&[0; 32][..], 0x8a91_36aa),
            (&[0xff; 32], 0x62a8_ab43),
            (&ascending, 0x46dd_794e),
            (b"123456789", 0xe306_9283),
        ] {
            assert_eq!(crc32c([bytes, &[], &[]]), crc, "{bytes:x?}");
            assert_eq!(crc32c([&bytes[..3], &bytes[3..5], &bytes[5..]]), crc);
        }
    }
}
