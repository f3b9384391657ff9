//! Divides the time of a request among its causes. Each *lap* gives the time since the last one to one cause.

use std::time::Duration;

use engine::env::STALL_MIN;
use engine::ids::{BrokerId, TopicPartition};
use engine::time::Instant;

/// A shard that is behind its events by less than this counts as prompt.
pub(crate) const LAG_MIN: Duration = Duration::from_millis(2);
/// A write is submitted, synced and answered. A follower is sent a batch, and heard.
const STEPS: u32 = 3;

/// The thing for which a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The rest of its bytes, or room for those of its response.
    Network,
    /// Its shard, which has other work.
    Queue,
    Quota,
    /// A partition on its way to another shard.
    Move,
    /// The log directory with this index.
    Disk(u16),
    /// The follower that is the last to have its batch.
    Follower(BrokerId),
    Bucket,
    Controller,
    /// Its own work, and whatever a handler other than those of Produce and Fetch waits for.
    Handler,
    /// Records or other members, as its client has asked. That is no slowness.
    Wish,
}

impl Cause {
    /// The number of kinds.
    pub(crate) const KINDS: usize = 10;
    /// The names of the kinds but the last, in their order.
    pub(crate) const NAMES: [&str; Cause::KINDS - 1] = [
        "network",
        "queue",
        "quota",
        "move",
        "disk",
        "follower",
        "bucket",
        "controller",
        "handler",
    ];

    /// The index of its kind.
    #[inline]
    pub(crate) const fn kind(self) -> usize {
        match self {
            Cause::Network => 0,
            Cause::Queue => 1,
            Cause::Quota => 2,
            Cause::Move => 3,
            Cause::Disk(_) => 4,
            Cause::Follower(_) => 5,
            Cause::Bucket => 6,
            Cause::Controller => 7,
            Cause::Handler => 8,
            Cause::Wish => 9,
        }
    }
}

const DISK: usize = Cause::Disk(0).kind();
const FOLLOWER: usize = Cause::Follower(BrokerId(0)).kind();

/// Microseconds by the kind of their cause. Of several disks or followers, it names the one with most of the time.
///
/// The sums wrap around, so the difference of two running totals is right for 71 minutes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spent {
    micros: [u32; Cause::KINDS],
    follower: i32,
    disk: u16,
}

impl Spent {
    #[inline]
    pub(crate) fn charge(&mut self, cause: Cause, micros: u32) {
        let before = self.micros[cause.kind()];
        match cause {
            Cause::Disk(disk) if micros >= before => self.disk = disk,
            Cause::Follower(id) if micros >= before => self.follower = id.0,
            _ => {}
        }
        self.micros[cause.kind()] = before.saturating_add(micros);
    }

    /// Adds the time of the same request's next stage.
    #[inline]
    pub(crate) fn add(&mut self, other: &Spent) {
        self.merge(
            other,
            other.micros[DISK] > self.micros[DISK],
            other.micros[FOLLOWER] > self.micros[FOLLOWER],
        );
    }

    /// Adds to a running total, which names the newest disk and follower.
    #[inline]
    pub(crate) fn accrue(&mut self, other: &Spent) {
        self.merge(other, other.micros[DISK] > 0, other.micros[FOLLOWER] > 0);
    }

    #[inline]
    fn merge(&mut self, other: &Spent, takes_disk: bool, takes_follower: bool) {
        self.disk = if takes_disk { other.disk } else { self.disk };
        self.follower = if takes_follower { other.follower } else { self.follower };
        self.micros = std::array::from_fn(|at| self.micros[at].wrapping_add(other.micros[at]));
    }

    /// The time that a running total has gained since it was `before`.
    #[inline]
    pub(crate) fn since(&self, before: &Spent) -> Spent {
        let micros = std::array::from_fn(|at| self.micros[at].wrapping_sub(before.micros[at]));
        Spent { micros, ..*self }
    }

    /// The microseconds by kind, without those that the client has asked for.
    #[inline]
    pub(crate) fn unwished(&self) -> &[u32; Cause::KINDS - 1] {
        self.micros.first_chunk().expect("that kind is the last")
    }

    /// Their sum: the latency that the broker answers for.
    #[inline]
    pub(crate) fn latency_micros(&self) -> u64 {
        self.unwished().iter().map(|it| u64::from(*it)).sum()
    }

    /// All its microseconds.
    #[inline]
    pub(crate) fn total_micros(&self) -> u64 {
        self.latency_micros() + u64::from(self.micros[Cause::Wish.kind()])
    }

    /// Counts all its time as the client's wish.
    pub(crate) fn forgive(&mut self) {
        let micros = u32::try_from(self.total_micros()).unwrap_or(u32::MAX);
        *self = Spent::default();
        self.charge(Cause::Wish, micros);
    }

    pub(crate) fn micros_of(&self, cause: Cause) -> u32 {
        self.micros[cause.kind()]
    }

    /// The kind with most of the latency.
    pub(crate) fn main_kind(&self) -> usize {
        (0..Cause::KINDS - 1).max_by_key(|at| self.micros[*at]).expect("there are kinds")
    }

    /// The disk or the follower that it names, for the index of that kind.
    pub(crate) fn cause_of(&self, kind: usize) -> Option<Cause> {
        let named = [Cause::Disk(self.disk), Cause::Follower(BrokerId(self.follower))];
        named.into_iter().find(|cause| cause.kind() == kind)
    }
}

/// A stopwatch for one stage of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trace {
    /// The end of the last lap.
    at: Instant,
    pub spent: Spent,
    /// The partition for which it has waited longest, and that wait.
    partition: Option<(TopicPartition, u32)>,
}

impl Trace {
    #[inline]
    pub(crate) fn new(at: Instant) -> Trace {
        Trace { at, ..Trace::default() }
    }

    pub(crate) fn at(&self) -> Instant {
        self.at
    }

    pub(crate) fn partition(&self) -> Option<TopicPartition> {
        self.partition.map(|(id, _)| id)
    }

    /// Moves on to `now`, unless that has passed. Returns the microseconds.
    #[inline]
    fn advance(&mut self, now: Instant) -> u32 {
        let micros = (now.nanos() / 1_000).saturating_sub(self.at.nanos() / 1_000);
        self.at = self.at.max(now);
        u32::try_from(micros).unwrap_or(u32::MAX)
    }

    /// Gives the time until `now` to a cause.
    #[inline]
    pub(crate) fn lap(&mut self, cause: Cause, now: Instant) {
        let micros = self.advance(now);
        self.spent.charge(cause, micros);
    }

    /// Like [`Trace::lap`], for a wait. If the shard has been busy since well before `now`, the wait may have ended unnoticed,
    /// and that part goes to its queue. Returns the end of the cause's part.
    #[inline]
    pub(crate) fn wait(&mut self, cause: Cause, busy_since: Instant, now: Instant) -> Instant {
        if now < busy_since.after(LAG_MIN) {
            self.lap(cause, now);
            return now;
        }
        self.lap(cause, busy_since);
        self.lap(Cause::Queue, now);
        busy_since
    }

    /// Like [`Trace::wait`], for a wait in which the shard has to act [`STEPS`] times. A busy shard has been late for each
    /// step. Its long turns in that time are known, and have taken `stalled` in sum.
    #[inline]
    pub(crate) fn wait_in_steps(
        &mut self,
        cause: Cause,
        stalled: Duration,
        busy_since: Instant,
        now: Instant,
    ) -> Instant {
        if stalled.is_zero() && now < busy_since.after(LAG_MIN) {
            return self.wait(cause, now, now);
        }
        let lag = now.since(busy_since);
        let late = if lag < STALL_MIN { stalled + lag * STEPS } else { stalled.max(lag) };
        self.wait(cause, super::earlier(now, late), now)
    }

    /// Divides the time until `now` in the proportions of other time, such as that of the requests ahead. Without any, it
    /// goes to the queue.
    #[inline]
    pub(crate) fn follow(&mut self, other: &Spent, now: Instant) {
        let micros = self.advance(now);
        if micros == 0 {
            return;
        }
        let Some(scale) = (u64::from(micros) << 32).checked_div(other.total_micros()) else {
            return self.spent.charge(Cause::Queue, micros);
        };
        let micros = other.micros.map(|part| ((u64::from(part) * scale + (1 << 31)) >> 32) as u32);
        self.spent.add(&Spent { micros, ..*other });
    }

    /// Names a partition as the request's, unless it has waited longer for another one.
    #[inline]
    pub(crate) fn name(&mut self, id: TopicPartition, waited: Duration) {
        self.prefer(Some((id, u32::try_from(waited.as_micros()).unwrap_or(u32::MAX))));
    }

    /// Takes the partition of a stage that has run beside this one, likewise.
    #[inline]
    pub(crate) fn name_after(&mut self, other: &Trace) {
        self.prefer(other.partition);
    }

    #[inline]
    fn prefer(&mut self, other: Option<(TopicPartition, u32)>) {
        if other.map(|(_, micros)| micros) > self.partition.map(|(_, micros)| micros) {
            self.partition = other;
        }
    }

    /// Goes on with the request's next stage.
    #[inline]
    pub(crate) fn append(&mut self, next: &Trace) {
        self.spent.add(&next.spent);
        self.at = self.at.max(next.at);
        self.name_after(next);
    }
}
