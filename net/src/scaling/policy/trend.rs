//! Tells a change of a load from its noise.

/// A load has changed when it differs from its level by a part of that level, and by an amount.
#[derive(Clone, Copy)]
pub(super) struct Tolerance(f64, f64);

pub(super) const OF_SHARD: Tolerance = Tolerance(0.1, 0.08);
pub(super) const OF_BROKER: Tolerance = Tolerance(0.15, 0.02);

/// The samples that the recent load is the mean of, and those of the level.
const RECENT_SAMPLES: u32 = 4;
const LEVEL_SAMPLES: u32 = 64;

#[derive(Clone, Default)]
pub(super) struct Trend {
    recent: Mean,
    level: Mean,
}

/// The mean of the first samples, and a moving one later.
#[derive(Clone, Copy, Default)]
struct Mean {
    value: f64,
    samples: u32,
}

impl Mean {
    fn add(&mut self, sample: f64, samples_max: u32) {
        self.samples = samples_max.min(self.samples + 1);
        self.value += (sample - self.value) / f64::from(self.samples);
    }
}

impl Trend {
    /// Takes a sample. Once the level is known it `follows` only on demand, so that a slow drift counts as a change, too.
    pub(super) fn has_changed(
        &mut self,
        load: f64,
        Tolerance(part, amount): Tolerance,
        follows: bool,
    ) -> bool {
        self.recent.add(load, RECENT_SAMPLES);
        if follows || self.level.samples < LEVEL_SAMPLES {
            self.level.add(load, LEVEL_SAMPLES);
        }
        let has_changed =
            (self.recent.value - self.level.value).abs() > part * self.level.value + amount;
        if has_changed {
            *self = Trend::default();
        }
        has_changed
    }
}
