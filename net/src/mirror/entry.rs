//! One mirror partition that this shard leads: its leader at the source, its troubles and its progress.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::links::{Link, Mirror};
use engine::ids::{LeaderEpoch, TopicId, TopicPartition};
use engine::time::{Instant, Timestamp};
use replication::Acks;
use replication::mirror::{Failure, Fetched, Rules};
use replication::partition::Mirroring;

use crate::env::NetEnv;
use crate::metrics::links::Progress;

/// The pause after the first error. It doubles with each further one …
const RETRY_MIN: Duration = Duration::from_millis(50);
/// … up to this.
const RETRY_MAX: Duration = Duration::from_secs(3);
/// The gain is measured over at least so long, once the entry is that old, and at most twice that.
const GAIN_WINDOW: Duration = Duration::from_secs(10);

/// A partition's leader at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub broker: i32,
    pub epoch: LeaderEpoch,
}

pub(super) struct Entry<E: NetEnv> {
    pub id: TopicPartition,
    pub topic: Arc<str>,
    /// The id of the source's topic.
    pub source: TopicId,
    pub mirroring: Mirroring<E>,
    /// Set by `locate`. From then on the entry belongs to that broker's fetcher, until it releases it.
    leader: Cell<Option<Leader>>,
    /// The number of the last response that had batches for it. Those that have waited longest come first in a Fetch.
    pub served: Cell<u64>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// [`Mirror::version`].
    version: i32,
    /// Whether the states of the link and the mirror let it copy.
    is_enabled: bool,
    failure: Option<String>,
    epoch_to_pass: Option<LeaderEpoch>,
    /// Errors in a row.
    errors: u32,
    retry_at: Option<Instant>,
    /// Two earlier lags, the older first.
    lags: Option<[(Instant, i64); 2]>,
    progress: Progress,
}

impl<E: NetEnv> Entry<E> {
    /// `progress` is that which it has made on another shard.
    pub(super) fn new(
        id: TopicPartition,
        topic: Arc<str>,
        source: TopicId,
        mirroring: Mirroring<E>,
        progress: Progress,
    ) -> Self {
        let (leader, served) = Default::default();
        let state = RefCell::new(State { progress, ..State::default() });
        Entry { id, topic, source, mirroring, leader, served, state }
    }

    pub(super) fn configure(&self, link: &Link, mirror: &Mirror) {
        let accepts_gaps = link.accepts_gaps || mirror.accepts_gaps;
        let rules = Rules { keeps_deleted: link.keeps_deleted, accepts_gaps };
        let mut state = self.state.borrow_mut();
        self.mirroring.configure(rules, Timestamp(mirror.synced_ms.max(state.progress.synced_ms)));
        self.mirroring.set_first_copy(mirror.is_in_first_copy());
        if std::mem::replace(&mut state.version, mirror.version) != mirror.version {
            (state.failure, state.errors, state.retry_at) = (None, 0, None);
        }
        state.is_enabled = mirror.state.is_copying() && !link.paused;
        if !state.is_enabled {
            (state.lags, state.progress.gain, state.progress.problem) = (None, 0, None);
        }
    }

    pub(super) fn stop(&self) {
        self.state.borrow_mut().is_enabled = false;
    }

    /// Whether it may ask the source, and use the answers.
    pub(super) fn is_active(&self) -> bool {
        let state = self.state.borrow();
        let is_held = state.failure.is_some() || state.epoch_to_pass.is_some();
        state.is_enabled && !is_held && self.mirroring.is_current()
    }

    pub(super) fn leader(&self) -> Option<Leader> {
        self.leader.get()
    }

    /// The time from which its leader is to be looked up, if it needs one.
    pub(super) fn wants_leader_at(&self) -> Option<Instant> {
        let wants = self.leader.get().is_none() && self.is_active();
        wants.then(|| self.state.borrow().retry_at.unwrap_or(Instant::ZERO))
    }

    pub(super) fn on_leader(&self, leader: Leader) {
        self.mirroring.on_leader(leader.epoch);
        self.leader.set(Some(leader));
    }

    pub(super) fn release(&self) {
        self.leader.set(None);
    }

    /// An error that may pass. The entry begins again with a new leader, after a pause.
    pub(super) fn back_off(&self, problem: Arc<str>, now: Instant) {
        self.release();
        let mut state = self.state.borrow_mut();
        let pause = RETRY_MIN.saturating_mul(1 << state.errors.min(16)).min(RETRY_MAX);
        state.errors = state.errors.saturating_add(1);
        state.retry_at = Some(now.after(pause));
        (state.lags, state.progress.gain, state.progress.problem) = (None, 0, Some(problem));
    }

    pub(super) fn on_failure(&self, failure: &Failure) {
        self.fail(format!("partition {}: {failure}", self.id.partition));
    }

    /// An error that only an operator can end.
    pub(super) fn fail(&self, reason: String) {
        self.release();
        tracing::error!(topic = %self.topic, "a mirror has failed: {reason}");
        self.state.borrow_mut().failure = Some(reason);
    }

    /// The version of the mirror that has failed, and the reason.
    pub(super) fn failure(&self) -> Option<(i32, String)> {
        let state = self.state.borrow();
        Some((state.version, state.failure.clone()?))
    }

    /// The entry waits for its successor, in a later generation than that of `epoch`.
    pub(super) fn raise_above(&self, epoch: LeaderEpoch) {
        self.release();
        self.state.borrow_mut().epoch_to_pass = Some(epoch);
    }

    pub(super) fn epoch_to_pass(&self) -> Option<LeaderEpoch> {
        self.state.borrow().epoch_to_pass
    }

    pub(super) fn on_fetched(&self, fetched: &Fetched<'_>, now: Instant) {
        let mut state = self.state.borrow_mut();
        (state.errors, state.retry_at) = (0, None);
        let progress = Progress {
            end: self.mirroring.partition().high_watermark().to_wire(),
            source: Some((fetched.start.to_wire(), fetched.end.to_wire())),
            heard_ms: fetched.asked_at.0,
            ..Progress::default()
        };
        let sample = (now, progress.lag().unwrap_or(0));
        let [older, newer] = state.lags.unwrap_or([sample; 2]);
        let lags = if now.since(newer.0) >= GAIN_WINDOW { [newer, sample] } else { [older, newer] };
        let seconds = now.since(lags[0].0).as_secs_f64().max(0.1);
        let gain = ((lags[0].1 - sample.1) as f64 / seconds) as i64;
        (state.lags, state.progress) = (Some(lags), Progress { gain, ..progress });
    }

    /// Whether the source has told of records that the log lacks.
    pub(super) fn is_behind(&self) -> bool {
        let end = self.mirroring.partition().log().end().to_wire();
        self.state.borrow().progress.source.is_some_and(|(_, source_end)| end < source_end)
    }

    pub(super) fn progress(&self) -> Progress {
        let (partition, state) = (self.mirroring.partition(), self.state.borrow());
        let open = partition.log().with_producers(|all| all.open_transactions().count());
        let refusal = || partition.admits(Acks::All).err().map(|it| it.to_string().into());
        Progress {
            end: partition.high_watermark().to_wire(),
            synced_ms: self.mirroring.synced().0,
            open_transactions: open as i32,
            problem: state.progress.problem.clone().or_else(refusal),
            ..state.progress.clone()
        }
    }
}
