//! The limit on the replicas of one broker.
//!
//! When a broker registers or is fenced, one decision rewrites all of its partitions. A decision
//! beyond [`BATCH_BYTES_MAX`] is refused, and that broker could neither start nor be replaced.

use std::collections::BTreeMap;

use engine::ids::BrokerId;

use super::{Controller, Refusal, Why};
use crate::cluster::usage::{Measure, load_of};
use crate::config::BATCH_BYTES_MAX;
use crate::machine::Observed;

/// Most bytes of the records about all partitions of one broker. That is 112,000 partitions with one
/// replica, or 95,000 with three.
pub(super) const LOAD_BYTES_MAX: usize = BATCH_BYTES_MAX as usize - (1 << 20);
/// The same for a broker that gets no new replica. A move away from it lengthens its records for a while.
const MOVING_BYTES_MAX: usize = BATCH_BYTES_MAX as usize - (64 << 10);
/// New internal topics may exceed [`LOAD_BYTES_MAX`] by so much: 1,500 partitions with three replicas.
pub(super) const INTERNAL_BYTES: usize = 256 << 10;

/// The load that one request has added to each broker so far.
pub(super) struct Loads<'a> {
    seen: Observed<'a, Controller>,
    bytes: BTreeMap<BrokerId, usize>,
}

impl<'a> Loads<'a> {
    pub fn new(seen: Observed<'a, Controller>) -> Loads<'a> {
        Loads { seen, bytes: BTreeMap::new() }
    }

    /// Admits all of these partitions or none. Each has its replicas before and after the request.
    pub fn take<'r>(
        &mut self,
        partitions: impl Iterator<Item = (&'r [BrokerId], &'r [BrokerId])>,
    ) -> Result<(), Refusal> {
        self.take_beyond(partitions, 0)
    }

    /// The same with a limit that is higher by `extra` bytes.
    pub fn take_beyond<'r>(
        &mut self,
        partitions: impl Iterator<Item = (&'r [BrokerId], &'r [BrokerId])>,
        extra: usize,
    ) -> Result<(), Refusal> {
        let (usage, loads) = (self.seen.hard.usage(), &mut self.bytes);
        let added = growth(partitions);
        let load = |id: &BrokerId| usage.of(Measure::Load(*id)) + loads.get(id).unwrap_or(&0);
        if let Some((broker, _)) =
            added.iter().find(|(id, (more, max))| load(id) + more > max + extra)
        {
            let message = format!("Broker {broker} has as many replicas as one broker may have.");
            return Err(Refusal::new(Why::LimitReached, message));
        }
        added.into_iter().for_each(|(broker, (more, _))| *loads.entry(broker).or_default() += more);
        Ok(())
    }
}

/// The bytes by which these changes raise the load of brokers, and the limit for each.
fn growth<'r>(
    partitions: impl Iterator<Item = (&'r [BrokerId], &'r [BrokerId])>,
) -> BTreeMap<BrokerId, (usize, usize)> {
    let mut added = BTreeMap::new();
    for (before, after) in partitions {
        for broker in after {
            let had = if before.contains(broker) { load_of(before.len()) } else { 0 };
            if load_of(after.len()) > had {
                let (bytes, max) = added.entry(*broker).or_insert((0, MOVING_BYTES_MAX));
                *bytes += load_of(after.len()) - had;
                *max = if had == 0 { LOAD_BYTES_MAX } else { *max };
            }
        }
    }
    added
}
