//! Decides whether a move makes the brokers more even, in two measures at once: a count and an amount.
//!
//! A move must lower the sum of the squared distances from the mean, so no sequence of moves returns
//! to its start. It must do so by a margin, so noise in the measures does not reverse it.

use std::collections::BTreeMap;

/// The weight on each open broker, as count and amount. An average broker has 1 in both.
pub(super) struct Scales {
    /// With each weight: whether it has been beyond the threshold. Such a broker is brought close to
    /// the mean, because at the threshold's edge the next round would find it beyond again.
    pans: BTreeMap<i32, ([f64; 2], bool)>,
    unit: [f64; 2],
    mean: [f64; 2],
    threshold: f64,
}

impl Scales {
    /// Weighs `items`, each a broker and an amount. Amounts count for less where their mean per broker
    /// is below `floor`. `threshold` is a fraction of the mean.
    pub(super) fn new(
        open: &[i32],
        items: impl Iterator<Item = (i32, f64)>,
        floor: f64,
        threshold: f64,
    ) -> Scales {
        let mut pans: BTreeMap<_, _> = open.iter().map(|id| (*id, ([0.0; 2], false))).collect();
        for (broker, amount) in items {
            pans.entry(broker).and_modify(|(sum, _)| *sum = [sum[0] + 1.0, sum[1] + amount]);
        }
        let count = open.len().max(1) as f64;
        let mean = [0, 1].map(|at| pans.values().map(|pan| pan.0[at]).sum::<f64>() / count);
        let unit = [mean[0].max(1.0), mean[1].max(floor)];
        let scaled = |sum: [f64; 2]| [0, 1].map(|at| sum[at] / unit[at]);
        pans.values_mut().for_each(|pan| pan.0 = scaled(pan.0));
        let mut scales = Scales { pans, unit, mean: scaled(mean), threshold };
        open.iter().for_each(|id| scales.add(*id, [0.0; 2]));
        scales
    }

    fn weight(&self, amount: f64) -> [f64; 2] {
        [1.0 / self.unit[0], amount / self.unit[1]]
    }

    fn add(&mut self, broker: i32, weight: [f64; 2]) {
        let Some((sum, is_beyond)) = self.pans.get_mut(&broker) else { return };
        *sum = [0, 1].map(|at| sum[at] + weight[at]);
        *is_beyond |= (0..2).any(|at| (sum[at] - self.mean[at]).abs() > self.threshold + 1e-9);
    }

    /// Books a move that has another purpose, if it takes neither open broker further than half the threshold from the mean.
    pub(super) fn shift_if_even(&mut self, from: i32, to: i32, amount: f64) -> bool {
        let weight = self.weight(amount);
        let stays = |broker, sign: f64| {
            self.pans.get(&broker).is_some_and(|(sum, _)| {
                let beyond = |at: usize| sign * (sum[at] - self.mean[at]) + weight[at];
                (0..2).all(|at| weight[at] == 0.0 || beyond(at) <= self.threshold / 2.0)
            })
        };
        let is_even = stays(from, -1.0) && stays(to, 1.0);
        if is_even {
            self.add(to, weight);
            self.add(from, weight.map(|part| -part));
        }
        is_even
    }

    /// Finds the best broker for an item among those `allowed`, and books the move. An item on a broker
    /// that is not open always moves, any other only for a gain. A `direct` move goes from above the
    /// mean to below it.
    pub(super) fn shift(
        &mut self,
        (from, amount): (i32, f64),
        direct: bool,
        allowed: impl Fn(i32) -> bool,
    ) -> Option<i32> {
        let weight = self.weight(amount);
        let along = |sum: [f64; 2]| sum[0] * weight[0] + sum[1] * weight[1];
        let (mut limit, mut is_due) = (f64::INFINITY, true);
        if let Some((sum, is_beyond)) = self.pans.get(&from) {
            let gap = weight.map(|part| part + f64::max(self.threshold / 2.0, part / 4.0) + 1e-9);
            (limit, is_due) = (along(*sum) - along(gap), *is_beyond);
            if direct && along(*sum) <= along(self.mean) {
                return None;
            } else if direct {
                limit = limit.min(along(self.mean));
            }
        }
        let mut best = None;
        for (id, (sum, is_beyond)) in &self.pans {
            if (is_due || *is_beyond) && along(*sum) < limit && allowed(*id) {
                (best, limit) = (Some(*id), along(*sum));
            }
        }
        self.add(best?, weight);
        self.add(from, weight.map(|part| -part));
        best
    }
}
