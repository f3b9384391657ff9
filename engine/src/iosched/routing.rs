//! Decides whether the batches of a device take the journal, or are written once.
//!
//! The journal makes the batches of all logs durable with one write, but the device gets each byte twice. A flush of
//! each segment writes a byte once, but takes a write and a flush for each log, and a commit of the file system. The
//! better *route* depends on the device and on the load, and a device shows its limit only when it is reached. So the
//! [`Router`] measures both routes:
//!
//! 1. Batches take the journal until it *saturates* the device: that is nearly always busy, and its writes queue. The
//!    device's speed at that time is the *baseline*.
//! 2. Then *thick* logs, which have many bytes waiting, go to their segments. Thin ones stay in the journal.
//! 3. That lasts while it beats the baseline. The queue plays no part in this, because writing once empties it.
//! 4. If it loses, the next trial waits, and longer after each loss.
//! 5. A stall or another program may have lowered the baseline. So it expires, and the journal is measured again. That
//!    happens less often each time that it saturates the device again, and at once if the device turns out to be much faster.

use std::time::Duration;

use super::load::{LONG_WINDOW, WINDOW_MIN, Window};
use crate::time::Instant;

#[cfg(test)]
mod tests;

/// A log with fewer bytes waiting is thin on any device. Each write of a segment repeats a block, and the file system
/// writes its own.
const THICK_BYTES_MIN: u64 = 24 << 10;
/// A saturated device is busy for this part of the time …
const BUSY_MIN: f64 = 0.8;
/// … and its writes take so many times as long as on the idle one.
const QUEUEING_MIN: f64 = 2.0;
/// A trial is worthwhile if it can take this part of the appended bytes out of the journals.
const AVOIDABLE_MIN: f64 = 0.2;
/// It is futile if this part still takes the journal.
const FUTILE: f64 = 0.9;
/// So many saturated windows in a row make a baseline, and so does one long window.
const BASELINE_WINDOWS: u32 = 2;
/// A mean of windows follows about so many of the last ones.
const MEAN_WINDOWS: u32 = 8;
/// Speeds that differ by less than this factor count as the same.
const NOISE: f64 = 1.1;
/// A device that writes so many times as fast as in its baseline refutes that.
const REFUTES: f64 = 1.4;
/// The wait after a lost trial, and the life of a baseline. Both grow by [`GROWTH`] each time.
const BACKOFF: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(8)];
const TRUST: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(128)];
const GROWTH: u32 = 4;
/// A route that ends within this time has not lasted.
const BRIEF: Duration = Duration::from_secs(2);

/// The way in which batches become durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    /// By the journal, except for bulk.
    #[default]
    Journal,
    /// By their segments, for each thick log.
    Segments {
        /// A log is thick if so many of its bytes usually wait for the device.
        thick_bytes: u64,
    },
}

impl Route {
    /// That of a device on which all logs are thick that can be.
    pub(crate) const SEGMENTS: Route = Route::Segments { thick_bytes: THICK_BYTES_MIN };

    /// Whether a log with so many bytes waiting bypasses the journals.
    pub(crate) fn bypasses(self, waiting_bytes: u64) -> bool {
        matches!(self, Route::Segments { thick_bytes } if waiting_bytes >= thick_bytes)
    }
}

/// The means of some windows.
#[derive(Clone, Copy, Debug, Default)]
struct Speed {
    windows: u32,
    /// The bytes per second that the device writes.
    device: f64,
    /// The bytes of batches per second that it sustains: it has to write the journaled ones again.
    goodput: f64,
    /// The part of the appended bytes that the buffered journal takes. The kernel may write those to the device, unseen.
    buffered: f64,
    /// The bytes that wait for it.
    backlog: f64,
    /// The part of the time in which it is busy.
    busy: f64,
    /// The writes to segments per second.
    segment_writes: f64,
}

impl Speed {
    fn add(&mut self, window: &Window) {
        let seconds = window.elapsed.as_secs_f64();
        let device = window.bytes as f64 / seconds;
        let share = |bytes: u64| (bytes as f64 / window.appends.bytes.max(1) as f64).min(1.0);
        let in_flight = device * window.write_time.as_secs_f64() / f64::from(window.writes.max(1));
        self.windows += 1;
        let weight = 1.0 / f64::from(self.windows.min(MEAN_WINDOWS));
        for (mean, sample) in [
            (&mut self.device, device),
            (&mut self.goodput, device / (1.0 + share(window.appends.journaled))),
            (&mut self.buffered, share(window.appends.buffered)),
            (&mut self.backlog, (window.waited / seconds).max(in_flight)),
            (&mut self.busy, window.busy.as_secs_f64() / seconds),
            (&mut self.segment_writes, f64::from(window.segment_writes) / seconds),
        ] {
            *mean += (sample - *mean) * weight;
        }
    }

    /// The bytes per second that the device writes if the kernel writes all of the buffered journal, too.
    fn device_max(&self) -> f64 {
        self.device * (1.0 + self.buffered)
    }

    /// The goodput divided by the time that a batch waits, which is the backlog divided by the goodput.
    fn power(&self) -> f64 {
        self.goodput * self.goodput / self.backlog.max(1.0)
    }

    /// Whether writing once at this speed is better than the journal at its `baseline`. It is if it carries more, or as
    /// much without the buffered journal. It also is if batches wait less, unless the journal could carry this load with time to spare.
    fn beats(&self, baseline: &Speed) -> bool {
        let needs_it = self.goodput * NOISE >= baseline.device / 2.0;
        let saves_copies =
            baseline.buffered > AVOIDABLE_MIN && self.goodput * NOISE >= baseline.goodput;
        self.goodput >= baseline.goodput * NOISE
            || saves_copies
            || needs_it && self.power() >= baseline.power()
    }

    /// The bytes from which on a log is worth a write of its own. The device's time that carries no bytes goes to the
    /// requests themselves. Half of that counts, because a log's waiting bytes rise from zero in each round.
    fn thick_bytes(&self, baseline: &Speed) -> u64 {
        let unused = (baseline.device * self.busy - self.device).max(0.0);
        THICK_BYTES_MIN.max((unused / self.segment_writes.max(1.0) / 2.0) as u64)
    }
}

fn is_saturated(window: &Window) -> bool {
    window.busy >= window.elapsed.mul_f64(BUSY_MIN)
        && window.write_time >= window.latency.mul_f64(QUEUEING_MIN) * window.writes
}

/// The routes of one device.
#[derive(Debug)]
pub(super) struct Router {
    /// Present while thick logs go to their segments.
    trial: Option<Trial>,
    /// The saturated windows of the journal since the last calm one.
    saturated: Speed,
    /// When the route last changed.
    changed_at: Instant,
    /// The last lost trial: when the next one may begin, and its backlog.
    lost: Option<(Instant, f64)>,
    backoff: Duration,
    /// The speed of the device in the last trial, if its baseline has expired.
    expired: Option<f64>,
    trust: Duration,
}

#[derive(Debug)]
struct Trial {
    baseline: Speed,
    expires_at: Instant,
    /// `None` during the first window, in which the device still works for the journal.
    speed: Option<Speed>,
}

impl Default for Router {
    fn default() -> Router {
        let (trial, saturated, changed_at, lost, expired) = Default::default();
        Router { trial, saturated, changed_at, lost, expired, backoff: BACKOFF[0], trust: TRUST[0] }
    }
}

impl Router {
    pub(super) fn route(&self) -> Route {
        match &self.trial {
            None => Route::Journal,
            Some(Trial { speed: Some(speed), baseline, .. }) if speed.windows > 0 => {
                Route::Segments { thick_bytes: speed.thick_bytes(baseline) }
            }
            Some(_) => Route::SEGMENTS,
        }
    }

    pub(super) fn on_window(&mut self, window: &Window, now: Instant) {
        let had_trial = self.trial.is_some();
        self.trial = match self.trial.take() {
            None => self.watch_journal(window, now),
            Some(trial) => self.evaluate(trial, window, now),
        };
        if self.trial.is_some() != had_trial {
            (self.changed_at, self.saturated) = (now, Speed::default());
        }
    }

    /// Returns a trial if the journal saturates the device, and one is due.
    fn watch_journal(&mut self, window: &Window, now: Instant) -> Option<Trial> {
        if !is_saturated(window) {
            self.saturated = Speed::default();
            return None;
        }
        self.saturated.add(window);
        let mut baseline = self.saturated;
        let appends = &window.appends;
        let can_gain = appends.avoidable as f64 > appends.bytes as f64 * AVOIDABLE_MIN;
        // With twice the backlog each log has more to write, so the last loss says little.
        let is_due =
            self.lost.is_none_or(|(at, backlog)| now >= at || baseline.backlog > 2.0 * backlog);
        let is_known = baseline.windows >= BASELINE_WINDOWS || window.elapsed >= LONG_WINDOW;
        if !is_known || !can_gain || !is_due {
            return None;
        }
        let confirmed = self.expired.take().filter(|_| now.since(self.changed_at) < BRIEF);
        self.trust = confirmed.map_or(TRUST[0], |_| TRUST[1].min(self.trust * GROWTH));
        // The windows miss the time in which the kernel writes the buffered journal.
        baseline.device = baseline.device.max(confirmed.unwrap_or_default());
        baseline.goodput = baseline.goodput.max(baseline.device / 2.0);
        Some(Trial { baseline, expires_at: now.after(self.trust), speed: None })
    }

    /// Returns the trial if it goes on.
    fn evaluate(&mut self, mut trial: Trial, window: &Window, now: Instant) -> Option<Trial> {
        let Some(speed) = &mut trial.speed else {
            return Some(Trial { speed: Some(Speed::default()), ..trial });
        };
        speed.add(window);
        let is_brief = now.since(self.changed_at) < BRIEF;
        // Requests have turned out to be so costly that no log is thick any more.
        let is_futile = window.appends.avoidable as f64 > window.appends.bytes as f64 * FUTILE;
        if is_futile && speed.windows > 1 || !speed.beats(&trial.baseline) {
            let is_lost = (is_brief || speed.windows <= MEAN_WINDOWS) && speed.busy >= BUSY_MIN;
            // A trial costs some windows, and those are long on a slow device.
            let pause =
                self.backoff.mul_f64(window.elapsed.min(LONG_WINDOW).div_duration_f64(WINDOW_MIN));
            self.lost = is_lost.then(|| (now.after(pause), trial.baseline.backlog));
            self.backoff = if is_lost { BACKOFF[1].min(self.backoff * GROWTH) } else { BACKOFF[0] };
            return None;
        }
        let is_refuted = !is_brief && speed.device > trial.baseline.device_max() * REFUTES;
        if now >= trial.expires_at || is_refuted {
            (self.lost, self.backoff) = (None, BACKOFF[0]);
            self.expired = Some(speed.device);
            return None;
        }
        Some(trial)
    }
}
