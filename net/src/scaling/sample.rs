//! Measures the active shards. A shard's *load* is the part of a core that it and its helper threads have kept busy. A
//! pinned shard is also busy while it waits for its core, because another shard has another core. A slow device is no load.

use std::cell::Cell;
use std::time::Duration;

use engine::time::Instant;

use super::policy::{HEAVY, ShardLoad};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// A shard's counts since its last sample.
#[derive(Default)]
pub(crate) struct Meter {
    /// The time of that sample, and the processor time until then.
    last: Cell<(Instant, Duration)>,
    /// Its wait for its core until then, if it is pinned.
    waited: Cell<Option<Duration>>,
    number: Cell<u64>,
    /// The connections that have sent a request, and could be served by any shard.
    connections: Cell<usize>,
    /// Where some of those are to go, and how many.
    shed: Cell<Option<(usize, usize)>>,
    /// The count of the last sample.
    counted: Cell<usize>,
}

impl Meter {
    /// Counts such a connection, once between two samples. `seen` is its memory for that. Returns a shard if it is to go there.
    pub(crate) fn on_request(&self, seen: &mut u64) -> Option<usize> {
        if std::mem::replace(seen, self.number.get()) == self.number.get() {
            return None;
        }
        self.connections.update(|count| count + 1);
        let (to, left) = self.shed.take()?;
        self.shed.set((left > 1).then_some((to, left - 1)));
        Some(to)
    }
}

/// The loads of the active shards since the last call.
pub(super) async fn take<E: NetEnv>(shard: &Shard<E>) -> Vec<ShardLoad> {
    let calls = Vec::from_iter((1..shard.routes.width()).map(|to| shard.call_now(to, take_own)));
    let mut loads = vec![take_own(shard)];
    for call in calls {
        loads.push(call.answer().await);
    }
    loads
}

fn take_own<E: NetEnv>(shard: &Shard<E>) -> ShardLoad {
    let (meter, work) = (shard.state::<Meter>(), &shard.partitions().work);
    let (now, busy) = (shard.env().now(), E::processor_time() + work.aside.get());
    let (then, before) = meter.last.replace((now, busy));
    let waited = E::processor_wait();
    let wait = waited.zip(meter.waited.replace(waited)).map(|(now, then)| now.saturating_sub(then));
    let load = (busy - before + wait.unwrap_or_default())
        .div_duration_f64(now.since(then).max(Duration::from_millis(1)))
        .min(1.0);
    shard.options().metrics.scaling.set_load(shard.index, load);
    let parts = work.take_parts(HEAVY / load).into_iter();
    meter.number.update(|number| number + 1);
    meter.counted.set(meter.connections.take());
    ShardLoad {
        load,
        heavy: parts.map(|(id, part)| (id, part * load)).collect(),
        connections: meter.counted.get(),
    }
}

/// Has half of those connections go from one shard to another.
pub(super) fn shed<E: NetEnv>(shard: &Shard<E>, from: usize, to: usize) {
    let shed = move |shard: &Shard<E>| {
        let meter = shard.state::<Meter>();
        meter.shed.set(Some((to, meter.counted.get().max(2) / 2)));
    };
    if from == shard.index { shed(shard) } else { drop(shard.call_now(from, shed)) }
}
