//! Facts about a mirror that are kept in [`Mirror::reason`]. So every release with links stores them, and they need no
//! feature level.

use std::fmt;

use crate::cluster::links::{Mirror, MirrorState};

const FORCED: &str = "its promotion is forced";
const DRAINED: &str = "the sum of the source's ends at its promotion: ";
const DELETED: &str = "deleted after its promotion: ";

/// One such fact. Its text is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note<'a> {
    /// Groups at the source do not stop this promotion.
    Forced,
    /// It was promoted when the ends of the source's partitions had this sum. A larger sum means later writes there.
    Drained(i64),
    /// The entry has outlived the writable topic of this name, so that the link does not copy that again.
    Deleted(&'a str),
}

impl<'a> Note<'a> {
    /// The note of a mirror, if its reason is one.
    pub fn of(mirror: &'a Mirror) -> Option<Note<'a>> {
        let Mirror { reason, state, .. } = mirror;
        if state.is_writable() {
            let drained = || reason.strip_prefix(DRAINED)?.parse().ok().map(Note::Drained);
            reason.strip_prefix(DELETED).map(Note::Deleted).or_else(drained)
        } else {
            (*state == MirrorState::Promoting && reason == FORCED).then_some(Note::Forced)
        }
    }
}

impl fmt::Display for Note<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Note::Forced => f.write_str(FORCED),
            Note::Drained(sum) => write!(f, "{DRAINED}{sum}"),
            Note::Deleted(topic) => write!(f, "{DELETED}{topic}"),
        }
    }
}
