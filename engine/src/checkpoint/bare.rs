//! Reads the facts from a checkpoint of the last version that did not store them separately. They
//! are read from where rkyv put them: its root is the last 144 bytes of its output.

use super::{BARE_VERSION, Facts, HEAD_BYTES, body};

const ROOT_BYTES: usize = 144;
const TOPIC: usize = 8;
const PARTITION: usize = 24;
const LOG_START: usize = 32;
/// Where the epochs are, counted from here, and how many: 16 bytes each.
const EPOCHS: usize = 80;
const CUT: usize = 104;
const HOLES_BELOW: usize = 112;
const CLEANED: usize = 120;

/// The facts of a whole slot of that version.
pub(super) fn facts(slot: &[u8]) -> Option<Facts> {
    let bytes = body(slot, BARE_VERSION, slot.get(HEAD_BYTES..)?)?;
    let root = bytes.len().checked_sub(ROOT_BYTES)?;
    let long = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let word = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    let epochs = (root + EPOCHS).checked_add_signed(word(root + EPOCHS)? as i32 as isize)?;
    let epoch = |at: usize| Some((word(at)? as i32, long(at + 8)?));
    let count = word(root + EPOCHS + 4)? as usize;
    Some(Facts {
        sequence: long(root)?,
        topic: bytes.get(root + TOPIC..root + PARTITION)?.try_into().ok()?,
        partition: word(root + PARTITION)? as i32,
        cut: *bytes.get(root + CUT)? != 0,
        log_start: long(root + LOG_START)?,
        holes_below: long(root + HOLES_BELOW)?,
        cleaned: long(root + CLEANED)?,
        epochs: (0..count).map(|at| epoch(epochs + 16 * at)).collect::<Option<_>>()?,
    })
}
