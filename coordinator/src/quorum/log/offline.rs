//! Decodes the quorum's files for tools that must not open the quorum, because that writes. Pure.

use super::super::snapshots;
use super::super::types::Payload;
use super::frame;

/// The records in the segment whose first entry has the index `first`, up to the first frame that
/// is not whole. The last ones may never have been committed.
pub fn segment_records(bytes: &[u8], first: u64) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    for (frame, _) in frame::scan(bytes, first) {
        if let Payload::Normal(decided) = frame.entry.payload {
            records.extend_from_slice(&decided.records);
        }
    }
    records
}

/// The state machine's part of a snapshot file, if the file is whole.
pub fn snapshot_body(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(snapshots::decode(bytes).ok()?.body.to_vec())
}
