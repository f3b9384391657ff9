//! A generator for one decision, seeded from the words that came with it (SplitMix64).

use engine::splitmix::mix;

/// Not for secrets: ids only.
pub(super) struct Random {
    words: [u64; 2],
}

impl Random {
    pub(super) fn new(seed: [u64; 2]) -> Random {
        Random { words: seed }
    }

    /// The next 64 bits. Both seed words enter every answer, so two decisions repeat each other
    /// only if all 128 bits do.
    pub(super) fn word(&mut self) -> u64 {
        self.words[0] = self.words[0].wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = mix(self.words[0] ^ self.words[1].rotate_left(32));
        self.words[1] = self.words[1].wrapping_mul(0xd129_0d3b_3f4c_5f1d).wrapping_add(z | 1);
        z
    }
}
