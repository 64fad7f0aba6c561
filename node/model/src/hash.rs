//! Hashes whose values are stored or compared between nodes, and so must never change.
//! They do not resist an attacker.

/// The state in which FNV-1a starts.
pub const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// The step between two states of SplitMix64.
pub const SPLIT_MIX_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// 64-bit FNV-1a.
#[inline]
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(FNV_OFFSET, fnv1a_step)
}

/// Adds one byte to an FNV-1a hash.
#[inline]
pub const fn fnv1a_step(hash: u64, byte: u8) -> u64 {
    (hash ^ byte as u64).wrapping_mul(0x0000_0100_0000_01b3)
}

/// The first output of SplitMix64 for a seed.
#[inline]
pub fn split_mix(seed: u64) -> u64 {
    avalanche(seed.wrapping_add(SPLIT_MIX_STEP))
}

/// The finaliser of SplitMix64: each bit of the result depends on all bits of the input.
#[inline]
pub fn avalanche(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_have_their_reference_values() {
        assert_eq!(fnv1a(*b"foobar"), 0x8594_4171_f739_67e8);
        assert_eq!(split_mix(0), 0xe220_a839_7b1d_cdaf);
    }
}
