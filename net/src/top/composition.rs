//! The time of all Produce requests since the start by its cause, for each ack mode and each range of latencies. So one can
//! tell what the requests at the median consist of, and those at the p99.

use std::collections::BTreeMap;

use engine::histogram::{BUCKETS, bucket};
use replication::Acks;

use super::trace::{Cause, Spent};

/// The requests of one range.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sums {
    pub requests: u64,
    /// By the kind of the cause.
    pub micros: [u64; Cause::KINDS - 1],
}

/// By ack mode, and by the [bucket] of the latency. A mode takes memory from its first request on.
#[derive(Clone, Default)]
pub(crate) struct Composition([Vec<Sums>; 3]);

impl Composition {
    #[inline]
    pub(crate) fn count(&mut self, acks: Acks, spent: &Spent) {
        let of_mode = &mut self.0[acks as usize];
        if of_mode.is_empty() {
            of_mode.resize(BUCKETS, Sums::default());
        }
        let sums = &mut of_mode[bucket(spent.latency_micros())];
        sums.requests += 1;
        for (sum, micros) in sums.micros.iter_mut().zip(spent.unwished()) {
            *sum += u64::from(*micros);
        }
    }

    /// Adds its ranges that have a request to `all`, by the index of their ack mode and their bucket.
    pub(crate) fn add_to(&self, all: &mut BTreeMap<(usize, usize), Sums>) {
        for (acks, of_mode) in self.0.iter().enumerate() {
            for (bucket, sums) in of_mode.iter().enumerate().filter(|(_, it)| it.requests > 0) {
                let total = all.entry((acks, bucket)).or_default();
                total.requests += sums.requests;
                total.micros = std::array::from_fn(|at| total.micros[at] + sums.micros[at]);
            }
        }
    }
}
