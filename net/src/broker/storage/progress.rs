//! Tells whether a log directory makes progress.
//!
//! A *probe* is a small synced write, three times in a stall timeout. The directory is stalled when neither the probe nor
//! any journal has completed a write for that timeout, so an overloaded disk is not. All disks get the same probe, and
//! their times can be compared.
//!
//! When one directory counts as stalled, each other one that shares the stall has been silent for two thirds of the
//! timeout, and reports that it lags. The controller gives it nothing then.
//!
//! A device whose probes fail has failed, whether or not a log is being written.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;

use coordinator::controller::DirState;
use engine::env::{Env, ErrorClass, File, Open};
use engine::time::Instant;
use futures_lite::future;

use super::disk_use::Samples;
use crate::broker::storage::log_dirs::LogDir;

/// The probe's file in a log directory.
const PROBE_FILE: &str = ".probe";
const PROBE_BYTES: usize = 512;
/// The median is taken of so many probes.
const PROBES_KEPT: usize = 9;
/// A running probe is looked at so often in a stall timeout.
const LOOKS: u32 = 12;
/// A directory is recovering for so many stall timeouts. Each relapse doubles that, up to the second number.
const RECOVERY_TIMEOUTS: (u32, u32) = (10, 80);
/// So many probes in a row must fail before the device counts as failed.
const FAILURES_MIN: u32 = 3;

/// The recent past of one directory. Pure.
struct Progress {
    timeout: Duration,
    state: DirState,
    /// How long the running probe has waited without any write.
    silence: Duration,
    is_full: bool,
    lags_until: Instant,
    recovers_until: Option<Instant>,
    recovery: Duration,
    probes: VecDeque<Duration>,
}

impl Progress {
    fn new(timeout: Duration) -> Progress {
        Progress {
            timeout,
            state: DirState::Healthy,
            silence: Duration::ZERO,
            is_full: false,
            lags_until: Instant::ZERO,
            recovers_until: None,
            recovery: timeout * RECOVERY_TIMEOUTS.0,
            probes: VecDeque::new(),
        }
    }

    /// The probe has waited for one more look. A longer pause is one of the process, and says nothing about the disk.
    fn on_look(&mut self, has_written: bool, now: Instant) {
        self.silence =
            if has_written { Duration::ZERO } else { self.silence + self.timeout / LOOKS };
        self.update(now);
    }

    fn on_probed(&mut self, took: Duration, is_full: bool, now: Instant) {
        if self.probes.len() == PROBES_KEPT {
            self.probes.pop_front();
        }
        self.probes.push_back(took);
        (self.silence, self.is_full) = (Duration::ZERO, is_full);
        self.update(now);
    }

    fn update(&mut self, now: Instant) {
        let is_stalled = self.silence >= self.timeout / LOOKS * LOOKS;
        if self.silence >= self.timeout / LOOKS * (LOOKS / 2) {
            self.lags_until = now.after(self.timeout);
        }
        if is_stalled || self.is_full {
            if self.state < DirState::Full {
                let is_relapse =
                    self.recovers_until.is_some_and(|it| now < it.after(self.recovery));
                self.recovery = match is_relapse {
                    true => (2 * self.recovery).min(self.timeout * RECOVERY_TIMEOUTS.1),
                    false => self.timeout * RECOVERY_TIMEOUTS.0,
                };
            }
            self.recovers_until = Some(now.after(self.recovery));
        }
        self.state = match () {
            () if is_stalled => DirState::Stalled,
            () if self.is_full => DirState::Full,
            () if now < self.lags_until => DirState::Lagging,
            () if self.recovers_until.is_some_and(|until| now < until) => DirState::Recovering,
            () => DirState::Healthy,
        };
    }

    /// The median, once there are enough probes for one.
    fn probe_time(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.probes.clone());
        sorted.sort_unstable();
        (sorted.len() > PROBES_KEPT / 2).then(|| sorted[sorted.len() / 2])
    }
}

/// Probes a directory until it has failed, and returns the reason if the probes have shown that. `tell` gets its state
/// after each look. A node that is `alone` has no leaders to wait for, so its directories skip the recovery.
pub(crate) async fn watch<E: Env>(
    env: &E,
    dir: &LogDir,
    (timeout, alone): (Duration, bool),
    tell: impl Fn(DirState),
) -> Option<String> {
    let (mut progress, mut file) = (Progress::new(timeout), None);
    let (mut failures, mut why, mut samples) = (0, None, Samples::default());
    while !dir.has_failed() && why.is_none() {
        let (begun, mut writes) = (env.now(), dir.journal_writes());
        let mut probing = pin!(probe(env, dir, &mut file));
        let written = loop {
            let look = async {
                env.sleep_until(env.now().after(timeout / LOOKS)).await;
                None
            };
            let probed = future::or(async { Some(probing.as_mut().await) }, look).await;
            match &probed {
                Some(it) => progress.on_probed(it.took, it.is_full, env.now()),
                None => {
                    let before = std::mem::replace(&mut writes, dir.journal_writes());
                    progress.on_look(writes != before, env.now());
                }
            }
            if alone && progress.state < DirState::Full {
                progress.state = DirState::Healthy;
            }
            publish(dir, &progress);
            dir.health().disk_use = samples.add(env.now(), dir.disk_totals_at(env.now()));
            tell(progress.state);
            if let Some(probed) = probed {
                break probed.written;
            }
        };
        match written {
            // Another user's probe file says nothing about the device.
            Err(error)
                if ErrorClass::of(&error) == ErrorClass::Device
                    && error.kind() != io::ErrorKind::PermissionDenied =>
            {
                failures += 1;
                why = (failures == FAILURES_MIN).then(|| format!("writing {PROBE_FILE}: {error}"));
            }
            _ => failures = 0,
        }
        if why.is_none() {
            env.sleep_until(begun.after(timeout / 3)).await;
        }
    }
    let mut health = dir.health();
    (health.state, health.stalled_for, health.probe_time, health.disk_use) = Default::default();
    why
}

/// The outcome of a probe. An error is an answer, too.
struct Probed {
    took: Duration,
    is_full: bool,
    written: io::Result<()>,
}

/// The file stays open only while its writes succeed.
async fn probe<E: Env>(env: &E, dir: &LogDir, kept: &mut Option<E::File>) -> Probed {
    let is_full = env.space(&dir.path).await.is_ok_and(|space| dir.is_full(space));
    let path = || dir.path.join(PROBE_FILE);
    let file = match kept.take() {
        Some(file) => Ok(file),
        None => match env.open_file(&path(), Open::Write).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                env.open_file(&path(), Open::Create).await
            }
            opened => opened,
        },
    };
    let begun = env.now();
    let write = async {
        let file = file?;
        file.write_synced(vec![0; PROBE_BYTES], 0).await?;
        *kept = Some(file);
        Ok(())
    };
    let written: io::Result<()> = write.await;
    if let Err(error) = &written {
        tracing::debug!(dir = %dir.path.display(), %error, "a probe was not written");
    }
    Probed { took: env.now().since(begun), is_full, written }
}

fn publish(dir: &LogDir, progress: &Progress) {
    let before = {
        let mut health = dir.health();
        (health.stalled_for, health.probe_time) = (progress.silence, progress.probe_time());
        std::mem::replace(&mut health.state, progress.state)
    };
    let dir = dir.path.display();
    match (before == DirState::Stalled, progress.state == DirState::Stalled) {
        (false, true) => tracing::error!(%dir, timeout = ?progress.timeout,
            "a log directory completes no write; see `ringbolt help incidents stalled-disk`"),
        (true, false) => tracing::info!(%dir, "a stalled log directory writes again"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    fn after_looks(progress: &mut Progress, looks: u32, has_written: bool, now: u64) -> DirState {
        (0..looks).for_each(|_| progress.on_look(has_written, at(now)));
        progress.state
    }

    fn after_probe(progress: &mut Progress, now: u64) -> DirState {
        progress.on_probed(Duration::ZERO, false, at(now));
        progress.state
    }

    #[test]
    fn a_disk_whose_journal_writes_is_not_stalled_however_long_the_probe_waits() {
        assert_eq!(after_looks(&mut Progress::new(TIMEOUT), 100, true, 1), DirState::Healthy);
    }

    #[test]
    fn a_stall_is_announced_and_each_relapse_doubles_the_recovery() {
        let progress = &mut Progress::new(TIMEOUT);
        assert_eq!(after_looks(progress, LOOKS / 2 - 1, false, 1), DirState::Healthy);
        assert_eq!(after_looks(progress, LOOKS / 2, false, 2), DirState::Lagging);
        assert_eq!(after_looks(progress, 1, false, 3), DirState::Stalled);
        let states = [4, 7, 32, 33].map(|now| after_probe(progress, now));
        use DirState::{Healthy, Lagging, Recovering};
        assert_eq!(states, [Lagging, Recovering, Recovering, Healthy]);
        assert_eq!(after_looks(progress, LOOKS, false, 40), DirState::Stalled);
        assert_eq!([99, 100].map(|now| after_probe(progress, now)), [Recovering, Healthy]);
    }
}
