//! Spreads each broker's successors: the second replicas, which lead its partitions while it is away.

use std::collections::BTreeMap;

use super::{BYTES_FLOOR, Plan};
use crate::balance::layout::{Layout, Partition};
use crate::balance::scales::Scales;

/// A replica is copied only to relieve a broker that would inherit so many times its share.
const SHARES_MAX: f64 = 2.0;

/// How many partitions each broker would inherit from each other one.
struct Heirs {
    counts: BTreeMap<(i32, i32), usize>,
    /// For each leader: the partitions that it leads, and an even share of them.
    shares: BTreeMap<i32, (f64, f64)>,
}

fn pair(it: &Partition) -> Option<(i32, i32)> {
    Some((it.replicas.first()?.broker, it.replicas.get(1)?.broker))
}

impl Heirs {
    fn of(layout: &Layout) -> Heirs {
        let (mut counts, mut led) = (BTreeMap::new(), BTreeMap::<i32, f64>::new());
        for pair in layout.partitions.iter().filter_map(pair) {
            *counts.entry(pair).or_default() += 1;
            *led.entry(pair.0).or_default() += 1.0;
        }
        let (open, rack) = (layout.open(), |id: &i32| layout.brokers.get(id).map(|it| &it.rack));
        let share = |(leader, led): (i32, f64)| {
            let heirs = match open.iter().filter(|id| rack(id) != rack(&leader)).count() {
                0 => open.len().saturating_sub(1).max(1),
                in_other_racks => in_other_racks,
            };
            (leader, (led, (led / heirs as f64).ceil()))
        };
        Heirs { counts, shares: led.into_iter().map(share).collect() }
    }

    fn count(&self, leader: i32, heir: i32) -> usize {
        self.counts.get(&(leader, heir)).copied().unwrap_or(0)
    }

    /// Whether an heir has more than so many `shares`, and more than the `threshold` of the leader's partitions.
    fn is_beyond(&self, (leader, heir): (i32, i32), shares: f64, threshold: f64) -> bool {
        let (led, share) = self.shares[&leader];
        self.count(leader, heir) as f64 > f64::max(share * shares, led * threshold)
    }

    fn shift(&mut self, (leader, from): (i32, i32), to: i32) {
        self.counts.entry((leader, from)).and_modify(|count| *count -= 1);
        *self.counts.entry((leader, to)).or_default() += 1;
    }
}

impl Plan {
    /// Changes the order of followers, which copies nothing. Where that is not enough, and the plan copies nothing else, it
    /// moves second replicas, as far as the brokers stay even.
    pub(super) fn spread_successors(&mut self, threshold: f64) {
        let (open, mut heirs) = (self.after.open(), Heirs::of(&self.after));
        self.passes(|plan, at, _| {
            let it = &mut plan.after.partitions[at];
            let is_due = |pair: &_| heirs.is_beyond(*pair, 1.0 + threshold, threshold);
            let Some((leader, from)) = pair(it).filter(is_due) else { return false };
            let count = |slot: &usize| heirs.count(leader, it.replicas[*slot].broker);
            let others =
                (2..it.replicas.len()).filter(|slot| open.contains(&it.replicas[*slot].broker));
            let best =
                others.min_by_key(count).filter(|slot| count(slot) + 1 < heirs.count(leader, from));
            let Some(slot) = best else { return false };
            heirs.shift((leader, from), it.replicas[slot].broker);
            it.replicas.swap(1, slot);
            true
        });
        if self.moves().iter().any(|step| step.copies().next().is_some()) {
            return;
        }
        let all = self.after.partitions.iter();
        let all = all.flat_map(|it| it.replicas.iter().map(|one| (one.broker, it.bytes as f64)));
        let mut scales = Scales::new(&open, all, BYTES_FLOOR, threshold);
        self.passes(|plan, at, _| {
            let it = &plan.after.partitions[at];
            let is_due = |pair: &_| heirs.is_beyond(*pair, SHARES_MAX, threshold);
            let Some((leader, from)) = pair(it).filter(is_due) else { return false };
            let mut fewer = open.clone();
            fewer.retain(|to| (heirs.count(leader, *to) as f64) < heirs.shares[&leader].1);
            fewer.sort_by_key(|to| heirs.count(leader, *to));
            let found = fewer.into_iter().find_map(|to| {
                let is_fit = it.on(to).is_none() && plan.keeps_racks(it, from, to);
                let place = plan.place(at, to).filter(|_| is_fit)?;
                scales.shift_if_even(from, to, it.bytes as f64).then_some(place)
            });
            let Some(to) = found else { return false };
            heirs.shift((leader, from), to.broker);
            plan.put(at, 1, to);
            true
        });
    }
}
