//! The format of the controller's records in the log.
//!
//! A [`Record`] becomes the value of one Kafka record (without key). The value begins with three
//! bytes: the record's type and the version of its layout. The rest is an rkyv archive of that
//! version's struct in `layout`, validated (`bytecheck`) before use. Layouts never change. A new
//! field needs a new version with its own struct, and every version ever written stays readable. A
//! layout is written only when the finalized `metadata.version` says that every node can read it
//! ([`Record::version_needed`]). Until then, requests that need it are refused.

use crate::cluster::Record;
use crate::machine::Stored;

mod layout;
pub(crate) mod layout_access;
pub(crate) mod layout_links;
pub(crate) mod layout_tiers;
mod layout_v2;
pub(crate) mod plain;
pub mod snapshot;

pub(crate) use layout_v2::{PartitionV2, TopicV2};

/// Bytes before the archive: type (`u8`), version of the layout (`u16`, big endian).
const ENVELOPE_BYTES: usize = 3;

/// Why a value of the metadata log is not a record of ours.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Shorter than any record, or null.
    #[error("a metadata record of {len} bytes is too short to be one")]
    Short {
        /// Its length in bytes.
        len: usize,
    },
    /// Written by a newer release, or not by us.
    #[error("metadata record type {kind} version {version} is not known to this release")]
    Unknown {
        /// Its type.
        kind: u8,
        /// Its version.
        version: u16,
    },
    /// The archive is corrupt.
    #[error("metadata record type {kind} version {version} is corrupt: {reason}")]
    Corrupt {
        /// Its type.
        kind: u8,
        /// Its version.
        version: u16,
        /// The cause.
        reason: String,
    },
}

impl Record {
    /// As the value of a log record.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, version, archive) = layout::archive(self);
        let mut value = Vec::with_capacity(ENVELOPE_BYTES + archive.len());
        value.push(kind);
        value.extend_from_slice(&version.to_be_bytes());
        value.extend_from_slice(&archive);
        value
    }

    /// The finalized `metadata.version` that an encoded record needs: nodes of an older release
    /// cannot read it. `None`: it is no record of this release.
    pub fn version_needed(value: &[u8]) -> Option<i16> {
        let envelope = value.get(..ENVELOPE_BYTES)?;
        layout::since(envelope[0], u16::from_be_bytes([envelope[1], envelope[2]]))
    }

    /// From the value of a log record. Allocates in proportion to `value` only.
    pub fn decode(value: &[u8]) -> Result<Record, DecodeError> {
        let Some((envelope, archive)) = value.split_at_checked(ENVELOPE_BYTES) else {
            return Err(DecodeError::Short { len: value.len() });
        };
        let (kind, version) = (envelope[0], u16::from_be_bytes([envelope[1], envelope[2]]));
        match layout::restore(kind, version, archive) {
            Ok(Some(record)) => Ok(record),
            Ok(None) => Err(DecodeError::Unknown { kind, version }),
            Err(reason) => Err(DecodeError::Corrupt { kind, version, reason }),
        }
    }
}

impl Stored for Record {
    type Error = DecodeError;

    fn store(&self) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
        (None, Some(self.encode()))
    }

    fn load(_key: Option<&[u8]>, value: Option<&[u8]>) -> Result<Record, DecodeError> {
        Record::decode(value.unwrap_or_default())
    }
}
