//! CRC-32C, the checksum of Kafka's batches and of every file format here.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of `bytes`.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The checksum of the bytes that gave `crc`, followed by `bytes`.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// The checksum of two parts in a row, from theirs and the length of the second.
pub(crate) fn crc32c_combine(first: u32, second: u32, second_len: u32) -> u32 {
    let bits = (0..u32::BITS as usize).filter(|bit| second_len >> bit & 1 == 1);
    bits.fold(first, |crc, bit| multiply(crc, SHIFTS[bit])) ^ second
}

/// The polynomial, with the coefficient of x^0 in the highest bit.
pub(crate) const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The factors that move a checksum past 1, 2, 4 … bytes: x^8, x^16, x^32 …
const SHIFTS: [u32; 32] = {
    let (mut shifts, mut at) = ([1 << (31 - 8); 32], 1);
    while at < shifts.len() {
        shifts[at] = multiply(shifts[at - 1], shifts[at - 1]);
        at += 1;
    }
    shifts
};

/// The product modulo the polynomial.
const fn multiply(mut one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    while one != 0 {
        product ^= other & (one >> 31).wrapping_neg();
        other = other >> 1 ^ POLYNOMIAL & (other & 1).wrapping_neg();
        one <<= 1;
    }
    product
}

#[test]
fn it_agrees_with_another_library_at_each_length_and_alignment() {
    let bytes =
        Vec::from_iter((0..70_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8));
    for len in (0..1_200).chain([4_095, 16_384, 65_537]) {
        let part = &bytes[len % 67..][..len];
        let (first, second) = part.split_at(len / 3);
        let expected = ::crc32c::crc32c(part);
        assert_eq!([crc32c(part), crc32c_append(crc32c(first), second)], [expected; 2], "{len}");
        assert_eq!(crc32c_combine(crc32c(first), crc32c(second), second.len() as u32), expected);
    }
}
