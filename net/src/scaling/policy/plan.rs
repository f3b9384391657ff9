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

pub(super) struct Plan {
    /// By shard: its load, and that of its heaviest partition.
    shards: Vec<(f64, f64)>,
    /// Each heavy partition's present shard, and its planned one.
    places: BTreeMap<TopicPartition, (usize, usize)>,
    /// The demand on each shard that is active now.
    demands: Vec<f64>,
}

impl Plan {
    /// If it `guesses`, a saturated shard counts for more than its load.
    pub fn new(width: usize, present: &[ShardLoad], guesses: bool) -> Plan {
        let (mut heavy, mut light, mut demands) = (Vec::new(), Vec::new(), Vec::new());
        for (at, shard) in present.iter().enumerate() {
            let factor = if guesses && shard.load >= SATURATED { HIDDEN_DEMAND } else { 1.0 };
            let own = shard.heavy.iter().map(|&(id, load)| (id, at, (factor * load).min(1.0)));
            let rest = shard.load - shard.heavy.iter().map(|(_, load)| load).sum::<f64>();
            light.push(factor * rest.max(0.0));
            demands.push(light[at] + own.clone().map(|it| it.2).sum::<f64>());
            heavy.extend(own);
        }
        if width != present.len() {
            light = vec![light.iter().sum::<f64>() / width as f64; width];
        }
        let shards = light.into_iter().map(|load| (load, 0.0)).collect();
        let mut plan = Plan { shards, places: BTreeMap::new(), demands };
        heavy.sort_by(|one, other| other.2.total_cmp(&one.2).then(one.0.cmp(&other.0)));
        // The heaviest of each shard stays. The others follow by falling load, each to the coolest shard.
        heavy.retain(|&(id, at, load)| {
            let stays = at < width && plan.shards[at].1 == 0.0;
            if stays {
                plan.place(id, (at, at), load);
            }
            !stays
        });
        for (id, at, load) in heavy {
            let load_of = |at: usize| plan.shards[at].0;
            let coolest = (0..width).min_by(|one, other| load_of(*one).total_cmp(&load_of(*other)));
            let coolest = coolest.expect("there is a shard");
            let stays = at < width && load_of(at) <= load_of(coolest) + SLACK;
            plan.place(id, (at, if stays { at } else { coolest }), load);
        }
        plan
    }

    fn place(&mut self, id: TopicPartition, (from, to): (usize, usize), load: f64) {
        let (all, heaviest) = &mut self.shards[to];
        (*all, *heaviest) = (*all + load, heaviest.max(load));
        self.places.insert(id, (from, to));
    }

    /// Whether each shard stays within `limit`, or within `slack` of its heaviest partition. Nothing divides that.
    pub fn fits(&self, limit: f64, slack: f64) -> bool {
        self.shards
            .iter()
            .all(|(all, heaviest)| *all <= limit || slack > 0.0 && *all <= heaviest + slack)
    }

    /// The most that any of the `hot` shards is relieved by, without making another one hotter than it was.
    pub fn relief(&self, hot: &[usize]) -> f64 {
        let relief = |&at: &usize| {
            let takers = self.places.values().filter(|(from, _)| *from == at).map(|(_, to)| *to);
            let worst = takers.chain([at]).map(|to| self.shards[to].0).fold(0.0, f64::max);
            self.demands[at] - worst
        };
        hot.iter().map(relief).fold(0.0, f64::max)
    }

    pub fn into_layout(self) -> Layout {
        let apart = self.places.into_iter().map(|(id, (_, to))| (id, to));
        Layout {
            width: self.shards.len(),
            apart: apart.filter(|_| self.shards.len() > 1).collect(),
        }
    }
}
