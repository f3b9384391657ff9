//! The transaction state that a log must have, derived by scanning all appended batches.

use engine::batch::{Batch, batches};
use engine::env::sim::{Random, SimEnv};
use engine::ids::Offset;
use engine::log::{Chunk, Log};

use super::batches::Stored;

/// Producers from this id on write for transactions only.
pub const TRANSACTIONAL: i64 = 3;

/// Which part a batch has in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Part {
    #[default]
    None,
    /// Records.
    Data,
    /// A marker.
    End { id: i64, commit: bool },
}

impl Stored {
    /// Whose transaction it is part of, if it has records.
    fn data_of(&self) -> Option<i64> {
        let (id, _) = self.sent.producer?;
        (self.sent.part == Part::Data).then_some(id)
    }

    /// Whose transaction it ends, and how.
    fn ends(&self) -> Option<(i64, bool)> {
        match self.sent.part {
            Part::End { id, commit } => Some((id, commit)),
            _ => None,
        }
    }
}

/// A producer's next step.
pub fn next_part(all: &[Stored], id: i64, random: &Random) -> Part {
    if id < TRANSACTIONAL {
        return Part::None;
    }
    let last = all.iter().rfind(|b| b.data_of() == Some(id) || b.ends().is_some_and(|e| e.0 == id));
    let open = last.is_some_and(|last| last.sent.part == Part::Data);
    match open && random.chance(1, 3) {
        true => Part::End { id, commit: random.chance(1, 2) },
        false => Part::Data,
    }
}

/// The marker of the transaction that includes the batch ending at `end`.
fn end_of(all: &[Stored], id: i64, end: u64) -> Option<&Stored> {
    let behind = all.partition_point(|batch| batch.base < end);
    all[behind..].iter().find(|batch| batch.ends().is_some_and(|(of, _)| of == id))
}

/// Whether a batch does not count.
pub fn is_aborted(all: &[Stored], batch: &Stored) -> bool {
    let end = batch.data_of().and_then(|id| end_of(all, id, batch.end));
    end.and_then(Stored::ends).is_some_and(|(_, commit)| !commit)
}

/// The last stable offset where everything below `high_watermark` is committed, if only batches
/// from `from` on count.
fn stable(all: &[Stored], from: u64, high_watermark: u64) -> u64 {
    let undecided = all.iter().filter(|batch| batch.base >= from).find(|batch| {
        let end = batch.data_of().map(|id| end_of(all, id, batch.end));
        end.is_some_and(|end| end.is_none_or(|end| end.base >= high_watermark))
    });
    undecided.map_or(high_watermark, |batch| batch.base.min(high_watermark))
}

/// Compares the last stable offset of a log that starts at `start`.
pub fn check_stable(all: &[Stored], log: &Log<SimEnv>, high_watermark: u64) -> Result<(), String> {
    let start = log.start().value();
    let found = log.last_stable(Offset::new(high_watermark)).value();
    // Where producers are read back, what was deleted may be missing.
    let least = stable(all, 0, high_watermark).max(start.min(high_watermark));
    let most = stable(all, start, high_watermark).max(start.min(high_watermark));
    match (least..=most).contains(&found) {
        true => Ok(()),
        false => {
            let open = log.with_producers(|all| all.open_transactions().collect::<Vec<_>>());
            let parts = all
                .iter()
                .filter(|batch| batch.end > least)
                .map(|batch| (batch.base, batch.sent.part, batch.sent.producer));
            let parts: Vec<_> = parts.filter(|part| part.1 != Part::None).collect();
            Err(format!(
                "the last stable offset below {high_watermark} is {found}, not in {least}..={most}; \
                 open are {open:?} of {parts:?}"
            ))
        }
    }
}

/// Compares which transactions a log calls aborted of those in `chunk`, which was read below the last
/// stable offset.
pub async fn check_aborted(
    all: &[Stored],
    log: &Log<SimEnv>,
    chunk: &Chunk,
    high_watermark: u64,
) -> Result<(), String> {
    let found = match log.aborted(chunk, Offset::new(high_watermark)).await {
        Ok(found) => found.ok_or("the log has not changed")?,
        Err(error) => return Err(error.to_string()),
    };
    let found: Vec<_> = found.iter().map(|one| (one.first.value(), one.producer.0)).collect();
    let mut expected: Vec<(u64, i64, u64)> = Vec::new();
    for batch in chunk.slices.iter().flat_map(|slice| batches(slice)).map_while(Result::ok) {
        let Some((base, id)) = data_in(&batch) else { continue };
        let end = end_of(all, id, batch.next_offset().value()).and_then(|end| {
            let (_, commit) = end.ends()?;
            (!commit).then_some(end.base)
        });
        if let Some(end) = end
            && !expected.iter().any(|&(_, of, at)| (of, at) == (id, end))
        {
            expected.push((base, id, end));
        }
    }
    let expected: Vec<_> = expected.into_iter().map(|(base, id, _)| (base, id)).collect();
    match found == expected {
        true => Ok(()),
        false => Err(format!("aborted are said to be {found:?} instead of {expected:?}")),
    }
}

fn data_in(batch: &Batch<'_>) -> Option<(u64, i64)> {
    let attributes = batch.attributes();
    let data = attributes.is_transactional() && !attributes.is_control();
    let id = batch.producer().filter(|_| data && batch.record_count() > 0)?.id;
    Some((batch.base_offset().value(), id.0))
}
