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

#[test]
fn it_agrees_with_another_library_at_each_length_and_alignment() {
    let bytes =
        Vec::from_iter((0..70_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8));
    for len in (0..1_200).chain([4_095, 16_384, 65_537]) {
        let part = &bytes[len % 67..][..len];
        let (first, second) = part.split_at(len / 3);
        let expected = ::crc32c::crc32c(part);
        assert_eq!([crc32c(part), crc32c_append(crc32c(first), second)], [expected; 2], "{len}");
    }
}
