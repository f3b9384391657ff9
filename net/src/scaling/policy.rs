//! Chooses the number of active shards and the places of heavy partitions, pure. It knows loads as parts of a core, and
//! nothing of the machine or of the requests.
//!
//! | when | step |
//! |---|---|
//! | a shard is hot for two samples | the least width at which all are [`WARM`] at most, with heavy partitions apart |
//! | … and no layout would help | half of its connections go to the coolest shard, or to a new one |
//! | fewer shards would have stayed [`COOL`] for a while | the least such width |
//!
//! That while doubles each time the width has to grow again soon. And the policy is *alert* only for some time after the
//! load has changed. Afterwards its thresholds lie further out, so the noise of a steady load moves nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::TopicPartition;
use engine::time::Instant;

use super::layout::Layout;

mod plan;
#[cfg(test)]
mod tests;
mod trend;

use plan::{Demand, Plan};
use trend::Trend;

/// A partition with this load is placed by itself.
pub(super) const HEAVY: f64 = 0.08;
/// The load that a wider layout aims at.
const WARM: f64 = 0.6;
/// The load that a narrower one must stay below while the policy is alert.
const COOL: f64 = 0.45;
/// The first time for which a narrower layout must have sufficed, and the longest.
const HOLDS: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(480));
/// The policy stays alert for so much longer than that.
const ALERT_BEYOND_HOLD: Duration = Duration::from_secs(25);
/// To widen so soon after narrowing, or within two holds, shows that it was a mistake.
const MISTAKE_WITHIN: Duration = Duration::from_secs(60);
/// For so long after widening, one hot sample is enough: the demand behind a saturated shard is not known.
const FOLLOW_UP: Duration = Duration::from_secs(1);
/// Most replicas of a shard, however idle: its rounds visit each of them. It narrows to three quarters of that.
const REPLICAS_MAX: usize = 4_096;
/// Beyond so many exceptions, those of partitions that are no longer heavy are dropped.
const APART_LEN_MAX: usize = 256;

/// The sample of one active shard.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardLoad {
    pub load: f64,
    /// Its [heavy](HEAVY) partitions, each with its part of that load.
    pub heavy: Vec<(TopicPartition, f64)>,
    /// Its busy connections that any shard could serve.
    pub connections: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Arrange(Layout),
    Shed { from: usize, to: usize },
}

struct Thresholds {
    hot: f64,
    cool: f64,
    /// The least relief of a hot shard that is worth a move.
    gain: f64,
}

const ALERT: Thresholds = Thresholds { hot: 0.75, cool: COOL, gain: 0.15 };
const CALM: Thresholds = Thresholds { hot: 0.9, cool: 0.3, gain: 0.3 };

pub(super) struct Policy {
    /// The powers of two below the number of shards, and that number.
    widths: Vec<usize>,
    layout: Layout,
    /// Of each active shard's load, and last of their sum.
    trends: Vec<Trend>,
    alert_until: Instant,
    /// By active shard: whether its last sample was hot.
    were_hot: Vec<bool>,
    /// By narrower width: whether it was too narrow for the last sample, and when it last was so for two in a row.
    too_narrow: BTreeMap<usize, (bool, Instant)>,
    hold: Duration,
    narrowed_at: Option<Instant>,
    widened_at: Option<Instant>,
    /// Connections have left a shard that is still busy.
    has_shed: bool,
}

impl Policy {
    /// The policy of a broker that starts with `count` shards and so many `replicas`.
    pub(super) fn new(count: usize, replicas: usize, now: Instant) -> Policy {
        let powers = std::iter::successors(Some(1), |width| Some(2 * width));
        let widths = Vec::from_iter(powers.take_while(|width| *width < count).chain([count]));
        let mut policy = Policy {
            widths,
            layout: Layout::default(),
            trends: Vec::new(),
            alert_until: now.after(HOLDS.0 + ALERT_BEYOND_HOLD),
            were_hot: Vec::new(),
            too_narrow: BTreeMap::new(),
            hold: HOLDS.0,
            narrowed_at: None,
            widened_at: None,
            has_shed: false,
        };
        let width = policy.width_for(replicas, REPLICAS_MAX);
        policy.adopt(Layout::even(width), now);
        policy
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Takes the loads of the active shards since the last sample or step.
    pub(super) fn on_sample(
        &mut self,
        now: Instant,
        shards: &[ShardLoad],
        replicas: usize,
    ) -> Option<Step> {
        assert_eq!(shards.len(), self.layout.width, "each active shard has its sample");
        self.follow_trends(now, shards);
        let limits = if now < self.alert_until { ALERT } else { CALM };
        let follows_up = self.widened_at.is_some_and(|at| now.since(at) < FOLLOW_UP);
        let mut hot = Vec::new();
        for (at, (shard, was_hot)) in shards.iter().zip(&mut self.were_hot).enumerate() {
            let is_hot = shard.load >= limits.hot;
            hot.extend(
                ((std::mem::replace(was_hot, is_hot) || follows_up) && is_hot).then_some(at),
            );
        }
        self.has_shed &= shards.iter().any(|shard| shard.load > COOL);
        let least = self.width_for(replicas, REPLICAS_MAX);
        if least > self.layout.width {
            return Some(
                self.arrange(self.demand(shards, false).plan(least, WARM, plan::SLACK), now),
            );
        }
        let relief = (!hot.is_empty()).then(|| self.relieve(now, shards, &hot, &limits)).flatten();
        relief.or_else(|| self.narrow(now, shards, replicas, &limits))
    }

    fn width_for(&self, replicas: usize, each_max: usize) -> usize {
        let most = *self.widths.last().expect("there is a shard");
        self.widths.iter().copied().find(|width| replicas <= width * each_max).unwrap_or(most)
    }

    fn demand(&self, shards: &[ShardLoad], guesses: bool) -> Demand {
        Demand::new(shards, self.layout.spread, guesses)
    }

    fn follow_trends(&mut self, now: Instant, shards: &[ShardLoad]) {
        let is_alert = now < self.alert_until;
        let loads = shards.iter().map(|shard| (shard.load, trend::OF_SHARD));
        let all = loads.chain([(shards.iter().map(|shard| shard.load).sum(), trend::OF_BROKER)]);
        for (trend, (load, tolerance)) in self.trends.iter_mut().zip(all) {
            if trend.has_changed(load, tolerance, is_alert) {
                self.alert_until = now.after(self.hold + ALERT_BEYOND_HOLD);
            }
        }
    }

    /// The step for `hot` shards, if any helps.
    fn relieve(
        &mut self,
        now: Instant,
        shards: &[ShardLoad],
        hot: &[usize],
        limits: &Thresholds,
    ) -> Option<Step> {
        let (width, demand) = (self.layout.width, self.demand(shards, true));
        let widths = self.widths.iter().filter(|it| **it >= width);
        let mut plans = widths.map(|it| demand.plan(*it, WARM, plan::SLACK));
        let mut plan = plans.next().expect("the present width is among them");
        while !plan.fits(WARM, plan::SLACK)
            && let Some(wider) = plans.next()
        {
            plan = wider;
        }
        drop(plans);
        if demand.relief(&plan, hot) >= limits.gain {
            return Some(self.arrange(plan, now));
        }
        let by_load =
            |one: &usize, other: &usize| shards[*one].load.total_cmp(&shards[*other].load);
        let from = hot.iter().copied().filter(|at| shards[*at].connections > 1).max_by(by_load)?;
        let to = (0..width).min_by(by_load).expect("there is a shard");
        if shards[from].load - shards[to].load >= 2.0 * limits.gain {
            self.has_shed = true;
            self.forget_loads();
            return Some(Step::Shed { from, to });
        }
        let wider = self.widths.iter().copied().find(|it| *it > width)?;
        self.has_shed = true;
        Some(self.arrange(self.demand(shards, false).plan(wider, WARM, plan::SLACK), now))
    }

    fn narrow(
        &mut self,
        now: Instant,
        shards: &[ShardLoad],
        replicas: usize,
        limits: &Thresholds,
    ) -> Option<Step> {
        // A partition that fills a core needs no more than that core, unless its connections have had to leave it.
        let slack = if self.has_shed { 0.0 } else { plan::SLACK / 2.0 };
        let (least, mut chosen) = (self.width_for(replicas, REPLICAS_MAX / 4 * 3), None);
        let demand = self.demand(shards, false);
        for (&width, (was, last)) in self.too_narrow.range_mut(least..) {
            let plan = demand.plan(width, limits.cool, slack);
            let is_too_narrow = !plan.fits(limits.cool, slack);
            if std::mem::replace(was, is_too_narrow) && is_too_narrow {
                *last = now;
            }
            if chosen.is_none() && !is_too_narrow && now.since(*last) >= self.hold {
                chosen = Some(plan);
            }
        }
        Some(self.arrange(chosen?, now))
    }

    fn arrange(&mut self, plan: Plan, now: Instant) -> Step {
        let (before, mut layout) = (self.layout.width, plan.into_layout());
        if layout.width > before {
            let soon = MISTAKE_WITHIN.max(2 * self.hold);
            self.hold = match self.narrowed_at.take() {
                Some(at) if now.since(at) < soon => (2 * self.hold).min(HOLDS.1),
                Some(_) => (self.hold / 2).max(HOLDS.0),
                None => self.hold,
            };
            self.widened_at = Some(now);
            // It may have gone too far.
            self.alert_until = now.after(self.hold + ALERT_BEYOND_HOLD);
        } else if layout.width < before {
            self.narrowed_at = Some(now);
        } else if layout.spread == self.layout.spread && self.layout.apart.len() < APART_LEN_MAX {
            let heavy = std::mem::replace(&mut layout.apart, self.layout.apart.clone());
            layout.apart.extend(heavy);
        }
        self.adopt(layout.clone(), now);
        Step::Arrange(layout)
    }

    fn adopt(&mut self, layout: Layout, now: Instant) {
        let narrower = self.widths.iter().filter(|width| **width < layout.width);
        self.too_narrow = narrower.map(|width| (*width, (false, now))).collect();
        self.layout = layout;
        self.forget_loads();
    }

    fn forget_loads(&mut self) {
        self.trends = vec![Trend::default(); self.layout.width + 1];
        self.were_hot = vec![false; self.layout.width];
    }
}
