//! The workload of a compacted log: rounds of compaction, some of them concurrent, and readers that
//! continue while segments are swapped.

use std::collections::BTreeMap;

use engine::env::Env;
use engine::ids::Offset;
use engine::log::{Cleaner, CompactError, Limit};

use super::promise::{Broken, Invariant, Kept, broken, ensure};
use super::workload::{Life, chunk_end};
use crate::model::compacted::Seen;

impl Life {
    pub async fn step_of_compaction(&self) -> Kept {
        match self.random.below(6) {
            0..3 => self.compact().await,
            3 => {
                let life = self.clone();
                self.beside(async move { life.compact().await }).await
            }
            4 => {
                // Time passes, so that tombstones expire.
                self.pause(self.random.below(30_000)).await;
                self.compact().await
            }
            _ => {
                let life = self.clone();
                self.beside(async move { life.scan().await }).await
            }
        }
    }

    /// A round of compaction, if it is worth it.
    pub async fn compact(&self) -> Kept {
        let bound = {
            let mut promise = self.promise.borrow_mut();
            if promise.taking_back.is_some() {
                return Ok(());
            }
            promise.settled = promise.settled.max(self.log.durable().value());
            let bound = self.log.last_stable(Offset::new(promise.settled)).value();
            promise.compacted = promise.compacted.max(bound);
            bound
        };
        let mut cleaner = Cleaner::new(self.dedupe_bytes);
        match self.log.compact(&mut cleaner, Offset::new(bound)).await {
            Ok(Some(done)) => {
                let shrunk = done.read_bytes.saturating_sub(done.written_bytes);
                self.promise.borrow_mut().shrunk += shrunk;
                self.check_compacted(done.cleaned).await
            }
            Ok(None) | Err(CompactError::Interrupted | CompactError::NoSpace) => Ok(()),
            Err(_) if !self.log.is_open() => Ok(()),
            // There were no descriptors.
            Err(CompactError::Device(error)) if error.raw_os_error() == Some(24) => Ok(()),
            Err(error) => broken(Invariant::NewestOfEachKeyStays, format!("compacting: {error}")),
        }
    }

    /// Checks that each key appears once in the compacted part.
    async fn check_compacted(&self, cleaned: Offset) -> Kept {
        let Some((_, seen)) = self.read_up_to(Some(cleaned)).await? else { return Ok(()) };
        let mut keys = BTreeMap::new();
        for Seen { offset, key, .. } in seen {
            // Markers have no key, and aborted records are not counted.
            let Some(key) = key else { continue };
            let before = keys.insert(key, offset);
            ensure(before.is_none(), Invariant::CompactionShows, || {
                format!("{before:?} and {offset} of key {key} are read, {cleaned} is compacted")
            })?;
        }
        Ok(())
    }

    /// Reads from the start to the end in small pieces, and misses nothing that is newest.
    pub async fn scan(&self) -> Kept {
        let start = self.log.start().value();
        let Some((end, seen)) = self.read_up_to(None).await? else { return Ok(()) };
        let truth = self.promise.borrow();
        let truth = truth.truth(self.env.wall().0);
        for (key, (newest, may_go)) in truth.newest(end) {
            let found = seen.iter().any(|seen| (seen.key, seen.offset) == (Some(key), newest));
            if newest >= start && !found && !may_go {
                let how = format!("{newest} of key {key} was not seen from {start} to {end}");
                return broken(Invariant::ReadersSeeNoGap, how);
            }
        }
        Ok(())
    }

    /// Reads from the start in small pieces, up to `bound` or to the end; returns that offset and
    /// the records. `None`: some of them were deleted or truncated meanwhile.
    async fn read_up_to(&self, bound: Option<Offset>) -> Kept<Option<(u64, Vec<Seen>)>> {
        let epoch = self.promise.borrow().epoch;
        let (mut at, mut seen) = (self.log.start().value(), Vec::new());
        loop {
            let bound = bound.unwrap_or_else(|| Offset::new(self.log.durable().value()));
            let limit = Limit { bytes_max: 300, bound, at_least_one: true };
            let read = self.log.read(Offset::new(at), limit).await;
            let gone = {
                let promise = self.promise.borrow();
                promise.taking_back.is_some() || promise.epoch != epoch
            };
            if gone || self.log.start().value() > at {
                return Ok(None);
            }
            let chunk = match read {
                Ok(chunk) => chunk,
                Err(error) => {
                    return broken(Invariant::ReadersSeeNoGap, format!("from {at}: {error}"));
                }
            };
            let bytes: Vec<u8> = chunk.slices.iter().flat_map(|slice| slice.to_vec()).collect();
            let Some(end) = chunk_end(&bytes) else { return Ok(Some((at, seen))) };
            let now = self.env.wall().0;
            let found = self.promise.borrow().truth(now).check(at, end, &bytes);
            seen.extend(found.map_err(Broken::of_rule)?);
            at = end;
            if self.random.chance(1, 3) {
                self.pause(self.random.below(1_000)).await;
            }
        }
    }
}
