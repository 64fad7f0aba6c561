//! Payloads for tests that count stored or sent bytes.

/// Text that does not compress well, and differs for each seed.
pub(crate) fn noise(seed: u32, len: usize) -> String {
    let mut state = (u64::from(seed) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(33 + u8::try_from(state % 94).expect("below 94"))
    };
    std::iter::repeat_with(next).take(len).collect()
}
