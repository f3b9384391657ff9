//! The table by which recovery tells a torn tail from damage, after TigerBeetle's `journal.zig`.
//!
//! The scan of a segment stops where it finds no whole batch. Recovery makes three observations
//! there, and exactly one row of the table applies to them.
//!
//! A device loses unsynced writes by whole sectors. A lost sector reads as zeros, because a log
//! truncates its file before it writes to a position again. Damage flips bits or swaps data.
//!
//! One fault looks like a torn tail and is none: the loss of a whole synced sector after the last
//! checkpoint. The journal and the checkpoints limit that to the last seconds before a crash.
//! The other way round, a client that chooses its checksums can make a lost sector or a write that was
//! broken off look like a flipped bit: after such a crash its partition needs another replica.

/// The content of the file from the bad batch to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rest {
    Zeros,
    OneBit,
    Data,
}

/// The place of the single bit whose flip would make the batch whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flip {
    Nowhere,
    /// In a sector that reads as zeros.
    InZeros,
    InData,
}

/// The part of the batch that is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Missing {
    Nothing,
    /// The file ends inside the batch.
    End,
    /// A sector of the batch reads as zeros.
    Sector,
}

/// The reason why a segment has no whole batch at a position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Case {
    /// Only zeros follow: padding, reserved space, or a length that became durable without its data.
    Unwritten,
    /// A bit flipped in unwritten space.
    StrayBit,
    /// Only a part of the file's length became durable.
    ShortFile,
    /// A sector of the batch never became durable.
    LostSector,
    /// The lost sector held a single set bit, so the loss looks like a flip.
    LostBit,
    /// A bit of a durable batch flipped. A torn batch of n bits looks like this n times in 2³².
    FlippedBit,
    /// All sectors of the batch are there, with wrong content.
    Overwritten,
}

/// Recovery's response to a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Shortens the file without a warning.
    Trim,
    /// Cuts the torn tail and reports the cut.
    Cut,
    /// Changes nothing and leaves the log offline.
    Refuse,
}

/// The values that each observation may have, and the decision.
type Row = (Rest, &'static [Flip], &'static [Missing], Case, Action);

const ANY_FLIP: &[Flip] = &[Flip::Nowhere, Flip::InZeros, Flip::InData];
const ANY_PART: &[Missing] = &[Missing::Nothing, Missing::End, Missing::Sector];

#[rustfmt::skip]
const TABLE: [Row; 7] = {
    use {Action::*, Case::*, Flip::*, Missing::*, Rest::*};
    [
        // rest  flip                 missing     case         action
        (Zeros,  ANY_FLIP,            ANY_PART,   Unwritten,   Trim),
        (OneBit, ANY_FLIP,            ANY_PART,   StrayBit,    Cut),
        (Data,   &[Nowhere, InZeros], &[End],     ShortFile,   Cut),
        (Data,   &[Nowhere],          &[Sector],  LostSector,  Cut),
        (Data,   &[InZeros],          &[Sector],  LostBit,     Cut),
        (Data,   &[InData],           ANY_PART,   FlippedBit,  Refuse),
        (Data,   &[Nowhere, InZeros], &[Nothing], Overwritten, Refuse),
    ]
};

impl Case {
    /// The case of each row of the table.
    pub fn all() -> impl Iterator<Item = Case> {
        TABLE.into_iter().map(|(.., case, _)| case)
    }
}

/// Looks up the one row that applies.
pub(super) fn decide(observed: (Rest, Flip, Missing)) -> (Case, Action) {
    let mut rows = TABLE.into_iter().filter(|(rest, flips, parts, ..)| {
        *rest == observed.0 && flips.contains(&observed.1) && parts.contains(&observed.2)
    });
    match (rows.next(), rows.next()) {
        (Some((.., case, action)), None) => (case, action),
        rows => unreachable!("exactly one row must apply to {observed:?}: {rows:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_case_applies_to_each_combination() {
        for rest in [Rest::Zeros, Rest::OneBit, Rest::Data] {
            for &flip in ANY_FLIP {
                for &missing in ANY_PART {
                    let (_, action) = decide((rest, flip, missing));
                    let looks_torn = missing != Missing::Nothing && flip != Flip::InData;
                    assert_eq!(action == Action::Refuse, rest == Rest::Data && !looks_torn);
                    assert_eq!(action == Action::Trim, rest == Rest::Zeros);
                }
            }
        }
    }
}
