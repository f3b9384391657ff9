//! Predicts the shards' loads at some width, and places the heavy partitions there.

use std::collections::BTreeMap;

use engine::ids::TopicPartition;

use super::ShardLoad;
use crate::scaling::layout::Layout;

/// A shard with this load may have any demand behind it. That is taken to be so many times as high.
const SATURATED: f64 = 0.9;
const HIDDEN_DEMAND: f64 = 2.0;
/// A shard that one partition keeps busy may have so much other load. A partition stays where it is for as much, too.
pub(super) const SLACK: f64 = 0.1;

/// The work of the active shards.
pub(super) struct Demand {
    /// The heavy partitions by falling load, each with its shard.
    heavy: Vec<(TopicPartition, usize, f64)>,
    /// All other work, by shard.
    light: Vec<f64>,
    /// The present [`Layout::spread`].
    spread: usize,
}

pub(super) struct Plan {
    /// By shard: its load, and that of its heaviest partition.
    shards: Vec<(f64, f64)>,
    spread: usize,
    /// Each heavy partition's present shard, and its planned one.
    places: BTreeMap<TopicPartition, (usize, usize)>,
}

impl Demand {
    /// If it `guesses`, a saturated shard counts for more than its load.
    pub(super) fn new(shards: &[ShardLoad], spread: usize, guesses: bool) -> Demand {
        let (mut heavy, mut light) = (Vec::new(), Vec::new());
        for (at, shard) in shards.iter().enumerate() {
            let factor = if guesses && shard.load >= SATURATED { HIDDEN_DEMAND } else { 1.0 };
            heavy.extend(shard.heavy.iter().map(|&(id, load)| (id, at, (factor * load).min(1.0))));
            let rest = shard.load - shard.heavy.iter().map(|(_, load)| load).sum::<f64>();
            light.push(factor * rest.max(0.0));
        }
        heavy.sort_by(|one, other| other.2.total_cmp(&one.2).then(one.0.cmp(&other.0)));
        Demand { heavy, light, spread }
    }

    /// A plan that [fits](Plan::fits), or else the coolest. The heaviest partitions may get shards of their own, so
    /// that light work need not be spread thin to make room for them.
    pub(super) fn plan(&self, width: usize, limit: f64, slack: f64) -> Plan {
        let alone = self.heavy.iter().filter(|(.., load)| *load >= limit / 2.0).count();
        let usual = if width == self.light.len() { self.spread } else { width };
        let mut best = self.spread_over(usual, width);
        for spread in [width, width.saturating_sub(alone)] {
            if spread > 0 && spread != usual && !best.fits(limit, slack) {
                let plan = self.spread_over(spread, width);
                if plan.fits(limit, slack) || plan.peak() < best.peak() {
                    best = plan;
                }
            }
        }
        best
    }

    fn spread_over(&self, spread: usize, width: usize) -> Plan {
        let (is_same, sum) =
            ((spread, width) == (self.spread, self.light.len()), self.light.iter().sum::<f64>());
        let light = |at: usize| match at < spread {
            _ if is_same => self.light[at],
            true => sum / spread as f64,
            false => 0.0,
        };
        let shards = (0..width).map(|at| (light(at), 0.0)).collect();
        let mut plan = Plan { shards, spread, places: BTreeMap::new() };
        // The heaviest of each shard stays, if it is on its side of the spread. The others go to the coolest shard.
        let mut others = Vec::new();
        for (rank, &(id, at, load)) in self.heavy.iter().enumerate() {
            if at < width && plan.shards[at].1 == 0.0 && (rank < width - spread) == (at >= spread) {
                plan.place(id, (at, at), load);
            } else {
                others.push((id, at, load));
            }
        }
        for (id, at, load) in others {
            let load_of = |at: usize| plan.shards[at].0;
            let coolest = (0..width).min_by(|one, other| load_of(*one).total_cmp(&load_of(*other)));
            let coolest = coolest.expect("there is a shard");
            let is_alone = coolest >= spread && plan.shards[coolest].1 == 0.0;
            let stays = at < width && !is_alone && load_of(at) <= load_of(coolest) + SLACK;
            plan.place(id, (at, if stays { at } else { coolest }), load);
        }
        plan
    }

    /// The most that a plan relieves any of the `hot` shards by, without making another one hotter than that was.
    pub(super) fn relief(&self, plan: &Plan, hot: &[usize]) -> f64 {
        let relief = |&at: &usize| {
            let takers = plan.places.values().filter(|(from, _)| *from == at).map(|(_, to)| *to);
            let worst = takers.chain([at]).map(|to| plan.shards[to].0).fold(0.0, f64::max);
            let heavy = self.heavy.iter().filter(|it| it.1 == at).map(|it| it.2).sum::<f64>();
            self.light[at] + heavy - worst
        };
        hot.iter().map(relief).fold(0.0, f64::max)
    }
}

impl Plan {
    fn place(&mut self, id: TopicPartition, (from, to): (usize, usize), load: f64) {
        let (all, heaviest) = &mut self.shards[to];
        (*all, *heaviest) = (*all + load, heaviest.max(load));
        self.places.insert(id, (from, to));
    }

    /// Whether each shard stays within `limit`, or within `slack` of its heaviest partition. Nothing divides that.
    pub(super) fn fits(&self, limit: f64, slack: f64) -> bool {
        self.shards
            .iter()
            .all(|(all, heaviest)| *all <= limit || slack > 0.0 && *all <= heaviest + slack)
    }

    fn peak(&self) -> f64 {
        self.shards.iter().map(|(all, _)| *all).fold(0.0, f64::max)
    }

    pub(super) fn into_layout(self) -> Layout {
        let apart = self.places.into_iter().map(|(id, (_, to))| (id, to));
        Layout {
            width: self.shards.len(),
            spread: self.spread,
            apart: apart.filter(|_| self.shards.len() > 1).collect(),
        }
    }
}
