//! The envelope of all objects except those with records. Numbers are little endian.
//!
//! ```text
//! 0   4  magic, by kind
//! 4   4  version of the layout
//! 8   4  CRC-32C of the rest
//! 12  …  an rkyv archive, checked on read
//! ```

use engine::crc::crc32c;
use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Error;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

const VERSION: u32 = 1;

/// The magic of a log's [prefix](engine::log::Prefix).
pub(crate) const PRODUCERS_MAGIC: &[u8; 4] = b"RBtp";

pub(crate) fn wrap(magic: &[u8; 4], content: &[u8]) -> Vec<u8> {
    [magic, &VERSION.to_le_bytes(), &crc32c(content).to_le_bytes(), content].concat()
}

pub(crate) fn unwrap<'b>(magic: &[u8; 4], bytes: &'b [u8]) -> Result<&'b [u8], String> {
    let Some((head, content)) = bytes.split_at_checked(12).filter(|it| it.0.starts_with(magic))
    else {
        return Err("it is of another kind".into());
    };
    match (head[4..8] == VERSION.to_le_bytes(), head[8..] == crc32c(content).to_le_bytes()) {
        (true, true) => Ok(content),
        (false, _) => Err("its version is not known to this release".into()),
        (_, false) => Err("its checksum does not match".into()),
    }
}

pub(crate) fn encode<L>(magic: &[u8; 4], layout: &L) -> Vec<u8>
where
    L: for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, Error>>,
{
    wrap(magic, &rkyv::to_bytes::<Error>(layout).expect("an archive in memory fits 2 GiB"))
}

pub(crate) fn decode<L>(magic: &[u8; 4], bytes: &[u8]) -> Result<L, String>
where
    L: Archive,
    L::Archived:
        for<'a> CheckBytes<HighValidator<'a, Error>> + Deserialize<L, HighDeserializer<Error>>,
{
    let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
    aligned.extend_from_slice(unwrap(magic, bytes)?);
    rkyv::from_bytes::<L, Error>(&aligned).map_err(|error| error.to_string())
}

#[test]
fn each_flipped_bit_and_each_cut_is_noticed() {
    let bytes = encode(b"test", &(7_u64, "text".to_owned()));
    let read = |bytes: &[u8]| decode::<(u64, String)>(b"test", bytes);
    assert_eq!(read(&bytes), Ok((7, "text".into())));
    for at in 0..8 * bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at / 8] ^= 1 << (at % 8);
        assert!(read(&flipped).is_err() && read(&bytes[..at / 8]).is_err(), "bit {at}");
    }
}
