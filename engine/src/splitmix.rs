//! The mixing function of SplitMix64, for seeded choices that must repeat.

/// A bijection of 64 bits in which every input bit moves about half of the output bits.
pub const fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
