//! How long things take: counted by one thread, read by any at any time.
//!
//! Buckets are four to a power of two, so that a value is known to within a quarter. Counting costs
//! a few nanoseconds and no lock: only the owner writes, with plain loads and stores of atomics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How many buckets there are. The last one holds everything from 117 s on.
pub const BUCKETS: usize = 104;

/// Durations by size. [`Histogram::note`] is for one thread only; others read.
#[derive(Debug)]
pub struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { counts: [const { AtomicU64::new(0) }; BUCKETS], sum_micros: AtomicU64::new(0) }
    }
}

/// A snapshot of one histogram, or the sum of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted {
    /// How often, by bucket.
    pub counts: [u64; BUCKETS],
    /// All durations together, in microseconds.
    pub sum_micros: u64,
}

impl Default for Counted {
    fn default() -> Counted {
        Counted { counts: [0; BUCKETS], sum_micros: 0 }
    }
}

/// Raises a counter that only this thread writes.
#[inline]
pub fn raise(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

/// The bucket of so many microseconds.
#[inline]
pub fn bucket(micros: u64) -> usize {
    if micros < 4 {
        return micros as usize;
    }
    let log = micros.ilog2();
    let quarter = (micros >> (log - 2)) & 3;
    ((log as usize - 1) * 4 + quarter as usize).min(BUCKETS - 1)
}

/// Everything in this bucket is shorter than so many microseconds; `None` for the last one.
pub const fn below_micros(bucket: usize) -> Option<u64> {
    if bucket < 4 {
        Some(bucket as u64 + 1)
    } else if bucket < BUCKETS - 1 {
        Some((5 + bucket as u64 % 4) << (bucket / 4 - 1))
    } else {
        None
    }
}

impl Histogram {
    /// Counts one.
    pub fn note(&self, took: Duration) {
        self.note_micros(took.as_micros() as u64);
    }

    /// The same without a conversion, for the stages of each request.
    #[inline]
    pub fn note_micros(&self, micros: u64) {
        raise(&self.counts[bucket(micros)], 1);
        raise(&self.sum_micros, micros);
    }

    /// Adds the counts so far.
    pub fn add_to(&self, all: &mut Counted) {
        for (sum, count) in all.counts.iter_mut().zip(&self.counts) {
            *sum += count.load(Ordering::Relaxed);
        }
        all.sum_micros += self.sum_micros.load(Ordering::Relaxed);
    }
}

impl Counted {
    /// The total count.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_in_the_bucket_that_ends_above_it() {
        let mut before = 0;
        for at in 0..BUCKETS - 1 {
            let below = below_micros(at).expect("not the last one");
            assert_eq!((bucket(before), bucket(below - 1), bucket(below)), (at, at, at + 1));
            assert!(below - before <= 1 + before / 4);
            before = below;
        }
        assert_eq!(before, 14 << 23, "117 s");
        assert_eq!((below_micros(BUCKETS - 1), bucket(u64::MAX)), (None, BUCKETS - 1));
    }

    #[test]
    fn several_are_added_up() {
        let (one, other) = (Histogram::default(), Histogram::default());
        one.note(Duration::from_micros(3));
        other.note(Duration::from_micros(3));
        other.note(Duration::from_secs(200));
        let mut all = Counted::default();
        one.add_to(&mut all);
        other.add_to(&mut all);
        assert_eq!((all.count(), all.counts[3], all.counts[BUCKETS - 1]), (3, 2, 1));
        assert_eq!(all.sum_micros, 200_000_006);
    }
}
