//! The decisions of a link that span partitions: the names that it copies, the offsets of groups, and a promotion.
//!
//! One broker acts on them for each link. [`crate::cluster::links`] is the metadata, and [`replication::mirror`] copies the records.
//!
//! * **OffsetsNeverAhead**: a copied offset is at most the high watermark here, and a group with members here takes none.
//! * **OneWriter**: a promotion waits until the mirror has all of the source, and refuses while the source grows.

use std::time::Duration;

use engine::mutants::is_active;
use engine::time::Instant;
use regex::{Regex, RegexBuilder};

pub mod groups;
mod mutant;

pub use mutant::{GroupMutant, Mutant};

/// The member id under which a link commits offsets. The group refuses it while it has members.
pub const COPIER: &str = "ringbolt-link";

/// How long the source's ends have to stand still before a promotion.
pub const QUIET: Duration = Duration::from_secs(1);

/// Longest pattern, in bytes: the limit of a string in Kafka's protocol.
const PATTERN_BYTES_MAX: usize = i16::MAX as usize;

/// A regular expression for whole names. The empty one matches none.
#[derive(Clone, Debug)]
pub struct Pattern(Option<Regex>);

impl Pattern {
    /// Compiles it.
    pub fn new(text: &str) -> Result<Pattern, String> {
        if text.is_empty() {
            return Ok(Pattern(None));
        } else if text.len() > PATTERN_BYTES_MAX {
            return Err(format!("A pattern has at most {PATTERN_BYTES_MAX} bytes."));
        }
        let build = |text: &str| RegexBuilder::new(text).dot_matches_new_line(true).build();
        // Alone first: `a)|(b` is valid between the parentheses.
        let whole = build(text).and_then(|_| build(&format!("^(?:{text})$")));
        whole.map(|regex| Pattern(Some(regex))).map_err(|error| error.to_string())
    }

    /// Whether it matches all of `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_some_and(|regex| regex.is_match(name))
    }
}

/// A group's committed offset in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupOffset {
    /// The next record to consume.
    pub offset: i64,
    /// The leader epoch of the last record consumed; -1 if unknown.
    pub leader_epoch: i32,
    /// The client's metadata.
    pub metadata: String,
}

/// The offset to commit here, if any, for one that a group has at the source. `last_copied` is the one that the caller
/// has last committed or found in agreement.
///
/// Consumers without membership cannot be told from the link, so only an offset of the link itself moves backwards.
pub fn offset_to_copy(
    source: &GroupOffset,
    local: Option<&GroupOffset>,
    last_copied: Option<i64>,
    high_watermark: i64,
) -> Option<GroupOffset> {
    let mut wanted = source.clone();
    if wanted.offset > high_watermark && !is_active(Mutant::OffsetsUnclamped) {
        // The epoch is that of a record which is not here yet.
        (wanted.offset, wanted.leader_epoch) = (high_watermark, -1);
    }
    let replaces = |local: &GroupOffset| {
        *local != wanted && (wanted.offset >= local.offset || last_copied == Some(local.offset))
    };
    local.is_none_or(replaces).then_some(wanted)
}

/// The ends of one partition on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The source's last stable offset. It is read first.
    pub stable: i64,
    /// The source's high watermark.
    pub source: i64,
    /// The mirror's high watermark. It is read before both.
    pub local: i64,
}

/// The next step of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Look again soon.
    Wait(String),
    /// The topic goes back to mirroring.
    Refuse(String),
    /// The mirror has all of the source, which stands still.
    Ready,
}

/// The promotion of one topic. It keeps nothing durable: a successor watches the source anew.
#[derive(Clone, Debug, Default)]
pub struct Promotion {
    /// The ends at the last look, and since when the source has had them.
    last: Option<(Vec<Ends>, Instant)>,
}

impl Promotion {
    /// The sum of the source's ends at the last look.
    pub fn source_sum(&self) -> i64 {
        self.last.iter().flat_map(|(ends, _)| ends).map(|it| it.source).sum()
    }

    /// Takes the ends of all partitions that the source has.
    pub fn look(&mut self, ends: &[Ends], now: Instant) -> Verdict {
        let is_blind = is_active(Mutant::PromotesWhileMoving);
        let (before, mut since) = self.last.take().unwrap_or((Vec::new(), now));
        if before.len() != ends.len() {
            since = now;
        }
        for (index, (before, after)) in before.iter().zip(ends).enumerate() {
            if before.source == after.source || is_blind {
                continue;
            }
            // The marker of an open transaction may still come.
            if before.stable == before.source {
                return Verdict::Refuse(format!(
                    "the source still takes writes in partition {index}: stop its producers first"
                ));
            }
            since = now;
        }
        self.last = Some((ends.to_vec(), since));
        if let Some(index) = ends.iter().position(|it| it.local > it.source) {
            return Verdict::Refuse(format!("partition {index} has records that the source lacks"));
        }
        let lag: i64 = ends.iter().map(|it| it.source - it.local).sum();
        if let Some(index) = ends.iter().position(|it| it.stable < it.source) {
            Verdict::Wait(format!("partition {index} has an open transaction at the source"))
        } else if lag > 0 {
            Verdict::Wait(format!("{lag} offsets are left to copy"))
        } else if now.since(since) < QUIET {
            Verdict::Wait("the source has to stand still for a second".into())
        } else {
            Verdict::Ready
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let matches = |text, name| Pattern::new(text).unwrap().matches(name);
        assert!(matches("a|b.*", "bc") && matches(".*", "line\nbreak"));
        assert!(!matches("a|b", "ab") && !matches("", "") && !matches("orders", "orders-2"));
        assert!(Pattern::new("a)|(b").is_err() && Pattern::new("*").is_err());
    }

    #[test]
    fn only_its_own_offsets_move_backwards() {
        let at = |offset, leader_epoch| GroupOffset { offset, leader_epoch, metadata: "m".into() };
        let copy = |local: Option<GroupOffset>, last_copied, high_watermark| {
            offset_to_copy(&at(50, 3), local.as_ref(), last_copied, high_watermark)
        };
        assert_eq!(copy(None, None, 50), Some(at(50, 3)));
        assert_eq!(copy(None, None, 40), Some(at(40, -1)));
        assert_eq!(copy(Some(at(50, 3)), None, 90), None, "nothing is written twice");
        assert_eq!(copy(Some(at(70, 3)), Some(70), 90), Some(at(50, 3)), "a reset at the source");
        assert_eq!(copy(Some(at(70, 3)), Some(50), 90), None, "a consumer here has committed");
    }
}
