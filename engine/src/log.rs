//! One partition log on one device: [`Log`].
//!
//! ```text
//!  start                       synced end                 written end        end
//!    │ … segments …                │                           │              │
//!    ├─────────────────────────────┼───────────────────────────┼──────────────┤
//!    │ survives power loss: in the │ survives the process: in  │ in memory:   │
//!    │ segments or in the journal  │ segments or the journal   │ the cache    │
//! ```
//! All ends are exclusive. Appending is synchronous: when `append` returns, the batch has its offsets
//! and can be read. [`Log::written`] tells when it survives the process, and [`Log::synced`] when it survives power loss:
//! a log that asks for that has the journal do it ([`crate::journal`]), any other is flushed when its
//! settings say so. The rooms: `writer` (putting batches into segments, rolling, the ways in which a
//! device says no), `write_behind` (the same by way of the `cache`, with `writeback` and `segment_writer`),
//! `routing` (the journal or the segment), `rounds` (flushes that share a commit),
//! `syncs` (what is put becomes synced), `replicated` (what a leader wrote
//! elsewhere), `truncation` (taking back the end), `cut_copy` (keeping that end), `exact_cut` (within a batch),
//! `read`, `time` and `pauses` (lookups by timestamp), `own_files` (small files beside the segments),
//! `transactions`, `cursor` and `walk` (checking stored batches), `scrub` and [`repair`] (finding and mending damage),
//! `files` (which stay open), [`recovery`] (open after a crash),
//! [`retention`], `checkpoints` (tiny facts that survive), `start_marker` (a new start without one),
//! `compact` (of each key the newest),
//! `swap` (a new segment for old ones), `holes` (offsets that are missing rightly),
//! `aside` (long work on other threads), `permits` (few logs flush at once), `observer` (calls to the
//! log's owner), `prefetch` (the memory of the hot paths), `transfer` (to another shard),
//! `outline` and `prefix` (for an owner with a second tier).

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use derive_where::derive_where;

use crate::batch::{Checked, Stamp, TimestampType};
use crate::config::LogConfig;
use crate::disk::SpaceReservation;
use crate::env::{Env, Queue};
use crate::epochs::{Epochs, TooManyEpochs};
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::journal::{Journal, Registration};
use crate::producers::{ProducerError, Producers, SequenceCheck, Written};
use crate::progress::Progress;
use crate::readers::Readers;
use crate::segment::{SEGMENT_BYTES_MAX, Segment};
use crate::time::Timestamp;
use crate::wait::{Closed, FairSemaphore, Gate, Semaphore, Watch};

pub(crate) mod compact;
pub mod moving;
pub(crate) mod read;
pub mod recovery;
pub mod repair;
pub(crate) mod replicated;
mod reserved;
pub mod retention;
pub(crate) mod scrub;
pub(crate) mod span;
mod start_marker;
pub(crate) mod time;
pub(crate) mod transactions;
pub(crate) mod truncation;

mod ages;
mod aside;
mod checkpoints;
mod cursor;
mod cut_copy;
mod damage;
mod exact_cut;
mod files;
mod holes;
mod index_file;
mod journaled;
mod observer;
mod outline;
mod own_files;
mod pauses;
mod permits;
mod prefetch;
mod prefix;
mod rounds;
mod routing;
mod segment_writer;
mod swap;
mod syncs;
mod transfer;
mod walk;
mod watches;
mod write_behind;
mod writeback;
mod writer;

pub use crate::disk::{Disk, Volume};
pub use crate::mutants::log::Mutant;
pub use crate::readers::ReaderId;
pub use aside::BlockingQueue;
pub use compact::{Cleaner, CompactError, Compacted};
pub use cut_copy::CutName;
pub use observer::Observer;
pub use outline::Outline;
pub use prefix::Prefix;
pub use read::{Chunk, Limit, ReadError};
pub use recovery::{OpenError, Recovered};
pub use replicated::ReplicateError;
pub use span::Span;
pub use time::Timed;
pub use transactions::Aborted;
pub use transfer::{DetachedLog, TransferMutant};
pub use truncation::TruncateError;
pub use write_behind::WriteBehind;

pub(crate) use write_behind::WritePath;
pub(crate) use writeback::Writeback;

use checkpoints::CheckpointState;
use files::{Claim, OpenFiles};
use holes::Holes;
use watches::Watches;

/// How durable an appended batch is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Durability {
    /// With the kernel: survives the process (`kill -9`), not the power.
    Written,
    /// Flushed: survives power loss.
    Synced,
}

/// Numbers of one log that bound its recovery.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Bytes appended after which a checkpoint is due, bounding what recovery scans.
    pub checkpoint_bytes: u64,
    /// Bytes that a log without the journal's help may have unflushed before a flush begins, so that
    /// the system never makes a shard wait for its limits.
    pub unflushed_bytes_max: u64,
    /// Fewest bytes of a [`Span`]. Fewer cost less to copy than to send from the page cache.
    pub span_bytes_min: u64,
    /// Fewest bytes of a read that bypasses the page cache while the device does not sync. Shorter ones need its read-ahead.
    pub direct_read_bytes_min: u64,
    /// A segment is written through the page cache while it is shorter than this. Its file then needs no padding, and its readers
    /// no device.
    pub direct_segment_bytes_min: u64,
    /// Most bytes of a segment that compaction writes, unless it has a single batch; up to [`SEGMENT_BYTES_MAX`].
    pub rewritten_bytes_max: u64,
    /// Most files that all logs of a shard keep open only for readers.
    pub old_files_max: usize,
    /// Most logs of a shard that keep a file open because they are written to; at least 1.
    pub written_files_max: usize,
    /// Closed segments below 1 MiB from which on logs make few more. Each takes a block, an inode and 370 bytes of memory.
    pub small_segments_max: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            checkpoint_bytes: 64 << 20,
            unflushed_bytes_max: 64 << 20,
            span_bytes_min: 48 << 10,
            direct_read_bytes_min: 256 << 10,
            direct_segment_bytes_min: 16 << 10,
            rewritten_bytes_max: SEGMENT_BYTES_MAX,
            old_files_max: 512,
            written_files_max: usize::MAX,
            small_segments_max: 16_384,
        }
    }
}

/// The state that all logs of one [`Store`](crate::Store) share.
#[derive(Clone)]
pub struct Shared<E: Env> {
    /// The device: whether it has failed.
    pub disk: Disk,
    /// Present once the store has started.
    write_path: Rc<OnceCell<WritePath<E>>>,
    /// Work on other threads, by [`BlockingQueue`].
    aside: [FairSemaphore<u64>; 5],
    files: Rc<OpenFiles<E>>,
    scans: Rc<index_file::Scans>,
    rounds: Rc<rounds::Rounds>,
    /// By [`permits::Work`].
    permits: [FairSemaphore<u64>; 4],
    /// Each small closed segment has a clone of the inner one.
    #[expect(clippy::redundant_allocation, reason = "clones of `Shared` must not count")]
    small: Rc<Rc<()>>,
    /// The last process has closed its journal, so none of its writes has failed.
    pub(crate) follows_clean_stop: Rc<Cell<bool>>,
    /// Rises when a log finds damage.
    damage_found: Watch,
    /// See [`Shared::take_changed`].
    changed: Rc<recovery::Changed<E>>,
    /// Limits.
    pub bounds: Bounds,
}

impl<E: Env> Shared<E> {
    pub(crate) fn new(disk: Disk, bounds: Bounds) -> Shared<E> {
        let (write_path, files, scans, small) = Default::default();
        Shared {
            disk,
            write_path,
            aside: aside::threads(),
            files,
            scans,
            rounds: Rc::default(),
            permits: permits::semaphores(),
            small,
            follows_clean_stop: Rc::default(),
            damage_found: Watch::new(0),
            changed: Rc::default(),
            bounds,
        }
    }

    fn on_closed(&self, segment: &Segment<E>) {
        segment
            .small
            .set((segment.size.get() < SMALL_SEGMENT_BYTES).then(|| self.small.as_ref().clone()));
    }

    /// Whether a log's active segment has to stay open whatever its `segment.ms`, because it would be the third small one
    /// in a row on a shard that has too many. A client chooses that setting, and could make a file of each batch.
    fn is_crowded_by(&self, state: &State<E>, now: Timestamp) -> bool {
        let small =
            state.segments.iter().rev().take(3).filter(|it| it.size.get() < SMALL_SEGMENT_BYTES);
        Rc::strong_count(&*self.small) > self.bounds.small_segments_max
            && small.count() == 3
            && state
                .active()
                .begun
                .get()
                .is_some_and(|at| now.millis_since(at) < CROWDED_SEGMENT_MS)
    }

    /// The store's journal, once it has started.
    pub fn journal(&self) -> Option<&Journal<E>> {
        self.write_path().map(|it| &it.journal)
    }

    /// Lets logs be opened from now on. A store calls it once.
    pub(crate) fn attach(&self, write_path: WritePath<E>) {
        assert!(self.write_path.set(write_path).is_ok(), "a store starts once");
    }

    pub(crate) fn write_path(&self) -> Option<&WritePath<E>> {
        self.write_path.get()
    }
}

/// A partition log. Cloning shares it; it lives on one shard.
#[derive_where(Clone)]
pub struct Log<E: Env>(pub(crate) Rc<Inner<E>>);

pub(crate) struct Inner<E: Env> {
    pub env: E,
    pub dir: PathBuf,
    pub identity: TopicPartition,
    pub shared: Shared<E>,
    /// The log's identity in the journal.
    pub registration: Rc<Registration>,
    pub write_path: WritePath<E>,
    pub state: RefCell<State<E>>,
    /// The state at the last checkpoint.
    pub checkpoint: Cell<CheckpointState>,
    /// The room for the next checkpoint in both slots.
    pub promise: SpaceReservation,
    /// One task at a time writes a checkpoint, or removes or replaces segments.
    pub checkpoint_turns: Semaphore,
    /// Rises while the task that has that turn waits for room, or the writer for a repair.
    pub waits_for_room: Watch,
    /// [`Shared::take_changed`] is going to name it.
    pub has_changed: Cell<bool>,
    /// See [`Log::committed`].
    pub committed: Cell<Offset>,
    /// Present while it may keep its active segment open for writes.
    pub claim: RefCell<Option<Claim<E>>>,
    /// Counts it among the logs of its store.
    pub _counted: Rc<()>,
    /// The slabs of the cache that hold its batches have clones.
    pub readers: Rc<RefCell<Readers>>,
    /// Tracks the tasks that work for this log.
    pub gate: Gate,
    pub observer: RefCell<Option<Weak<dyn Observer>>>,
    /// A handle for those tasks.
    pub me: Weak<Inner<E>>,
}

pub(crate) struct State<E: Env> {
    pub config: Rc<LogConfig>,
    pub status: Status,
    pub start: Offset,
    /// Its end, and how durable its batches are.
    pub progress: Progress,
    pub watches: Watches,
    /// Never empty; the last one is active.
    pub segments: VecDeque<Rc<Segment<E>>>,
    pub epochs: Epochs,
    pub producers: Producers,
    /// Where offsets may be missing.
    pub holes: Holes,
    pub compaction: compact::state::Compaction,
    pub queue: write_behind::WriteQueue<E>,
    /// One write at a time goes to the checkpoint's slots.
    pub slot_turns: Semaphore,
    /// Present while the log's flush runs or waits. Raised to 1 to take it out of its owner's line.
    pub syncing: Option<Watch>,
    /// The timer for `flush.ms`, if one runs. Closing the watch makes it ring.
    pub flush_timer: Option<Watch>,
    /// A task waits for its turn to write a checkpoint.
    pub checkpoint_waits: bool,
    /// A truncation is running, so appends are refused.
    pub truncating: bool,
    /// See [`Log::ending_transaction`].
    pub ends_transaction: bool,
    pub ages: ages::Ages,
    pub pauses: pauses::Pauses,
    pub damage: damage::Damage,
    pub counters: Counters,
}

/// In a log of so many segments, timestamps alone do not end a small one: a client chooses them, and
/// could make a file of each record. It must also be old by the broker's clock, in milliseconds.
const SMALL_SEGMENTS_MAX: usize = 64;
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
const SMALL_SEGMENT_MS_MAX: u64 = 3_600_000;
/// The same age on a shard beyond [`Bounds::small_segments_max`]: a week, the default of `segment.ms`.
const CROWDED_SEGMENT_MS: u64 = 7 * 24 * SMALL_SEGMENT_MS_MAX;

/// Whether a log works.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Status {
    Open,
    /// No new batches are accepted; accepted ones are being synced.
    Closing,
    /// Its device failed; nothing is accepted any more.
    Failed,
    /// Not wanted any more; nothing is accepted, nothing is finished.
    Retired,
    Closed,
}

impl Status {
    /// Whether accepted batches are still being synced.
    fn is_at_work(self) -> bool {
        matches!(self, Status::Open | Status::Closing)
    }
}

/// A log's activity since it was opened.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Flushes of its segments.
    pub syncs: u64,
    /// Batches appended (duplicates not counted).
    pub batches: u64,
    /// Bytes of those batches.
    pub batch_bytes: u64,
}

/// Where a batch was put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of its first record.
    pub base: Offset,
    /// Exclusive end: durable when the log's written or synced end has reached it.
    pub end: Offset,
    /// It had been appended before (idempotent retry); nothing was added.
    pub duplicate: bool,
    /// The time that was stamped, where the topic says LogAppendTime; otherwise
    /// [`Timestamp::NONE`].
    pub log_append_time: Timestamp,
}

/// Why a batch was not appended. Nothing of it is in the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The log's device failed earlier, for good.
    #[error("the log directory failed; it takes no writes until it is replaced")]
    DiskFailed,
    /// The device is full. Later attempts may succeed; what is stored stays readable.
    #[error("no space left on the device")]
    NoSpace,
    /// The process has no file descriptor or no memory to give. Later attempts may succeed.
    #[error("no file descriptor is left")]
    NoDescriptor,
    /// The log is being closed.
    #[error("the log is closed")]
    Closed,
    /// The log is being truncated, and its new end is not known yet.
    #[error("the log is being truncated")]
    Truncating,
    /// The partition is at its limit of idempotent producers, and none of them has expired.
    #[error("the partition has reached its limit of idempotent producers")]
    TooManyProducers,
    /// Idempotence refuses it.
    #[error(transparent)]
    Producer(#[from] ProducerError),
    /// The partition has had more leaders than can be remembered.
    #[error(transparent)]
    Epochs(#[from] TooManyEpochs),
}

/// The decision about a batch that is to be appended.
enum Admission {
    /// The batch gets the next offsets.
    New,
    /// The batch is already in the log.
    Known(Written),
    /// The batch would change nothing.
    Nothing,
}

impl<E: Env> Log<E> {
    /// Appends a checked batch as leader of `epoch`: gives it the next offsets and puts it into its
    /// segment. It can be read when this returns. A writer bounds the memory by waiting for [`Log::congested_journal`].
    pub fn append(&self, batch: &Checked<'_>, epoch: LeaderEpoch) -> Result<Appended, AppendError> {
        self.append_if(batch, epoch, |producers| {
            Ok(match producers.check(batch)? {
                SequenceCheck::Append => Admission::New,
                SequenceCheck::Duplicate(written) => Admission::Known(written),
            })
        })
    }

    /// Appends a batch unless `admit` refuses it or finds it in the log.
    fn append_if(
        &self,
        batch: &Checked<'_>,
        epoch: LeaderEpoch,
        admit: impl FnOnce(&Producers) -> Result<Admission, ProducerError>,
    ) -> Result<Appended, AppendError> {
        let mut guard = self.0.state.borrow_mut();
        let state = &mut *guard;
        state.ready(&self.0.shared.disk)?;
        let stamped = state.config.timestamp_type == TimestampType::LogAppendTime;
        let known = match admit(&state.producers)? {
            Admission::New => None,
            Admission::Known(written) => {
                let time = if stamped { written.timestamp } else { Timestamp::NONE };
                Some((written.base_offset, written.last_offset().plus(1), time))
            }
            Admission::Nothing => Some((state.end(), state.end(), Timestamp::NONE)),
        };
        if let Some((base, end, log_append_time)) = known {
            return Ok(Appended { base, end, duplicate: true, log_append_time });
        }
        if let Some(producer) = batch.producer()
            && !batch.attributes().is_control()
            && !state.producers.knows(producer.id)
            && !state.producers.has_room_for(producer.id, self.0.env.wall())
        {
            return Err(AppendError::TooManyProducers);
        }
        let base = state.end();
        let put = self.0.put(state, &[(batch, Stamp { base_offset: base, leader_epoch: epoch })]);
        let end = state.end();
        drop(guard);
        self.0.on_put(put)?;
        let log_append_time = if stamped { batch.max_timestamp() } else { Timestamp::NONE };
        Ok(Appended { base, end, duplicate: false, log_append_time })
    }

    /// First readable offset.
    pub fn start(&self) -> Offset {
        self.0.state.borrow().start
    }

    /// The start that the log would have after a crash.
    pub fn stored_start(&self) -> Offset {
        self.0.stored_start()
    }

    /// Log end offset: the offset of the next record.
    pub fn end(&self) -> Offset {
        self.0.state.borrow().end()
    }

    /// A watch on the log end. Closed on truncation, and when the log accepts no more appends.
    pub fn appended(&self) -> Watch {
        self.0.state.borrow().watches.end.clone()
    }

    /// A watch on the written end, likewise: records below it survive the process.
    pub fn written(&self) -> Watch {
        self.0.state.borrow().watches.written.clone()
    }

    /// Closes the present watch on the written end. Its waiters no longer depend on the device, which may be stalled.
    pub fn abandon_written(&self) {
        let old = self.written();
        if !old.is_closed() {
            self.0.state.borrow_mut().watches.written = Watch::new(old.value());
            old.close();
        }
    }

    /// A watch on the synced end, likewise: records below it survive power loss.
    pub fn synced(&self) -> Watch {
        self.0.state.borrow().watches.synced.clone()
    }

    /// The durability that this log's configuration requires before a batch counts as committed:
    /// `Synced` where `flush.messages` is 1 (the default), `Written` where it is raised.
    pub fn required(&self) -> Durability {
        self.0.state.borrow().required()
    }

    /// The watch of [`Log::required`].
    pub fn durable(&self) -> Watch {
        let state = self.0.state.borrow();
        match state.required() {
            Durability::Synced => state.watches.synced.clone(),
            _ => state.watches.written.clone(),
        }
    }

    /// Its value.
    pub fn durable_end(&self) -> Offset {
        let state = self.0.state.borrow();
        match state.required() {
            Durability::Synced => state.progress.synced(),
            Durability::Written => state.progress.written(),
        }
    }

    /// The configuration in force.
    pub fn config(&self) -> Rc<LogConfig> {
        self.0.state.borrow().config.clone()
    }

    /// Puts a new configuration in force from the next append on.
    pub fn configure(&self, config: Rc<LogConfig>) {
        let was = {
            let mut state = self.0.state.borrow_mut();
            let was = state.required();
            state.producers.set_limits(config.producer_limits());
            if config.flush_ms != state.config.flush_ms {
                state.flush_timer.iter().for_each(Watch::close);
            }
            state.config = config;
            was
        };
        // If `flush.messages` was lowered, unsynced batches must be synced.
        self.0.maybe_sync();
        if self.required() == Durability::Written {
            self.write_soon();
        }
        // A log that never had a record has nothing to recover, and the disk keeps no room for its checkpoints.
        if self.required() != was && self.end() > Offset::ZERO {
            // Journaled batches may stand between unjournaled ones, and no later batch will ask for a flush.
            if self.0.state.borrow().progress.is_unjournaled() {
                self.0.start_sync();
            }
            // After a crash, recovery then scans only batches of the new class.
            self.0.checkpoint_soon();
        }
    }

    /// Its journal, if a writer of this log has to wait for [`Journal::room`].
    pub fn congested_journal(&self) -> Option<&Journal<E>> {
        Some(self.0.journal()).filter(|it| it.is_congested())
    }

    /// Whether its files have all its batches.
    pub fn is_written_out(&self) -> bool {
        let progress = &self.0.state.borrow().progress;
        progress.stored() >= progress.appended()
    }

    /// Whether it still takes batches.
    pub fn is_open(&self) -> bool {
        self.0.state.borrow().status == Status::Open
    }

    /// The log's counters.
    pub fn counters(&self) -> Counters {
        self.0.state.borrow().counters
    }

    /// Which partition it is.
    pub fn identity(&self) -> TopicPartition {
        self.0.identity
    }

    /// Its directory.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Bytes of batches that it holds.
    pub fn size(&self) -> u64 {
        self.0.state.borrow().segments.iter().map(|segment| segment.size.get()).sum()
    }

    /// Looks at the leader epochs.
    pub fn with_epochs<T>(&self, look: impl FnOnce(&Epochs) -> T) -> T {
        look(&self.0.state.borrow().epochs)
    }

    /// Looks at the producers.
    pub fn with_producers<T>(&self, look: impl FnOnce(&Producers) -> T) -> T {
        look(&self.0.state.borrow().producers)
    }

    /// The high watermark as the log was last told, or as its checkpoint has it; the log start at the least.
    /// A leader with too few replicas in sync cannot find it anew (Kafka's `replication-offset-checkpoint`).
    pub fn committed(&self) -> Offset {
        self.0.committed.get().max(self.start())
    }

    /// Tells the high watermark, for the next checkpoint.
    pub fn set_committed(&self, high_watermark: Offset) {
        self.0.committed.set(high_watermark);
    }

    /// The bytes of its volume that it may still take, as of a recent write to any log there.
    pub fn free_bytes(&self) -> Option<u64> {
        self.0.shared.disk.free_bytes(self.0.state.borrow().config.reserve_percent)
    }

    /// Runs an `append` of a coordinator's decision to end a transaction. Like its markers, that may use
    /// more of the volume's reserve: compaction cannot make room before the transaction has ended.
    pub fn ending_transaction<T>(&self, append: impl FnOnce() -> T) -> T {
        self.0.state.borrow_mut().ends_transaction = true;
        let appended = append();
        self.0.state.borrow_mut().ends_transaction = false;
        appended
    }

    /// Stops the journal from lingering: a caller waits for the appended batches to be synced.
    pub fn hurry(&self) {
        self.0.journal().hurry();
    }

    /// Requests a sync of everything appended so far, and waits for it.
    pub async fn flush(&self) -> Result<(), Closed> {
        let (end, synced, unjournaled) = {
            let state = self.0.state.borrow();
            (state.end().value(), state.watches.synced.clone(), state.progress.is_unjournaled())
        };
        if unjournaled {
            self.0.start_sync();
        }
        self.hurry();
        synced.reach(end).await
    }

    /// Stops accepting batches and wakes all waiters, because the partition is no longer wanted.
    /// Afterwards [`Log::close`] waits for the log's tasks to finish.
    pub fn retire(&self) {
        if self.is_open() {
            self.0.stop(Status::Retired);
            // Its removal may be far away, and nobody needs a flush any more.
            self.0.state.borrow().segments.iter().for_each(|segment| segment.let_go());
            self.0.claim.take();
        }
    }

    /// Whether it was [retired](Log::retire).
    pub fn is_retired(&self) -> bool {
        self.0.state.borrow().status == Status::Retired
    }

    /// Closes the log cleanly: stops accepting batches, flushes all segments, and writes a
    /// checkpoint that makes the next start instant. When this returns the log's tasks have
    /// finished, so its directory can be opened again or removed. An error means that the device
    /// failed or that the checkpoint was not written: then the next start has to scan.
    pub async fn close(&self) -> io::Result<()> {
        let status = self.0.state.borrow().status;
        let stored = match status {
            Status::Open => {
                self.0.state.borrow_mut().status = Status::Closing;
                let stored = self.settle().await;
                self.0.stop(Status::Closed);
                stored
            }
            Status::Closing => {
                // Only the end is waited for; the watch may be replaced on the way.
                while self.0.state.borrow().status == Status::Closing {
                    let synced = self.synced();
                    let _ = synced.reach(u64::MAX).await;
                }
                Ok(())
            }
            Status::Failed => Err(io::Error::other(AppendError::DiskFailed)),
            Status::Retired | Status::Closed => Ok(()),
        };
        self.0.gate.close().await;
        stored
    }

    async fn settle(&self) -> io::Result<()> {
        self.0.trim_active(&mut self.0.state.borrow_mut(), 0);
        self.0.flush_files().await?;
        // The trim may have opened the file without a claim, and a drain closes more logs than there are descriptors.
        self.0.state.borrow().active().close_output();
        self.0.registration.is_settled.set(true);
        let stored = self.0.checkpoint.get();
        if stored.marked_start > Offset::ZERO {
            return self.0.write_both(&self.0.turn_unless_full().await?).await;
        }
        let knows_committed = stored.committed.max(stored.start) >= self.committed();
        if (stored.start, stored.end) == (self.start(), self.end()) && knows_committed {
            return Ok(());
        }
        self.0.write_checkpoint_next().await
    }
}

impl<E: Env> State<E> {
    /// The state of a newly opened log that ends at `end` and is entirely on the device.
    fn opened(
        config: Rc<LogConfig>,
        (start, end): (Offset, Offset),
        segments: VecDeque<Rc<Segment<E>>>,
        (epochs, producers): (Epochs, Producers),
        (holes, cleaned): (Holes, Offset),
    ) -> State<E> {
        let active = segments.back().expect("a log has an active segment").base;
        let progress = Progress::new(end, active, crate::mutants::active::<Mutant>().is_some());
        State {
            config,
            status: Status::Open,
            start,
            watches: Watches::new(&progress),
            progress,
            segments,
            epochs,
            producers,
            holes,
            compaction: compact::state::Compaction::new(cleaned, holes.below.min(end)),
            queue: Default::default(),
            slot_turns: Semaphore::default(),
            syncing: None,
            flush_timer: None,
            checkpoint_waits: false,
            truncating: false,
            ends_transaction: false,
            ages: ages::Ages::default(),
            pauses: pauses::Pauses::default(),
            damage: damage::Damage::default(),
            counters: Counters::default(),
        }
    }

    /// Checks that the log can accept batches now.
    fn ready(&self, disk: &Disk) -> Result<(), AppendError> {
        match self.status {
            Status::Failed => Err(AppendError::DiskFailed),
            Status::Closing | Status::Retired | Status::Closed => Err(AppendError::Closed),
            Status::Open if disk.has_failed() => Err(AppendError::DiskFailed),
            Status::Open if self.truncating => Err(AppendError::Truncating),
            Status::Open => self.queue.refusal.clone().map_or(Ok(()), Err),
        }
    }

    /// Records that a sync or a truncation has finished.
    fn on_rest(&self) {
        self.watches.rests.raise(self.watches.rests.value() + 1);
    }

    /// The offset of the next record.
    pub(crate) fn end(&self) -> Offset {
        self.progress.end()
    }

    /// The segment that is appended to.
    pub(crate) fn active(&self) -> &Rc<Segment<E>> {
        self.segments.back().expect("a log has an active segment")
    }

    pub(crate) fn required(&self) -> Durability {
        match self.config.flush_messages {
            1 => Durability::Synced,
            _ => Durability::Written,
        }
    }

    /// Whether the batch needs a new segment instead of going to `pos` in the active one (Kafka's
    /// `LogSegment.shouldRoll`). Its age counts only if it `ages`.
    fn must_roll(
        &self,
        pos: u64,
        batch: &Checked<'_>,
        base: Offset,
        (now, ages): (Timestamp, bool),
    ) -> bool {
        if pos == 0 {
            return false;
        }
        let active = self.active();
        let full = pos + batch.size() as u64 > self.config.segment_bytes.min(SEGMENT_BYTES_MAX)
            || active.index.borrow().as_ref().is_some_and(|index| index.is_full());
        let last = base.plus(u64::from(batch.last_offset_delta()));
        let far = last.since(active.base) > i32::MAX as u64;
        let latest = if batch.max_timestamp().0 >= 0 { batch.max_timestamp() } else { now };
        // One roll at a time: a client whose timestamps roll the log with each batch must not use
        // up a descriptor per batch.
        let old = ages
            && !self.progress.has_rolled()
            && active.first_timestamp.get().is_some_and(|first| {
                latest.millis_since(first) > self.config.segment_ms_of(active.base, first)
            });
        let is_young = active.begun.get().is_some_and(|begun| {
            now.millis_since(begun) < self.config.segment_ms.min(SMALL_SEGMENT_MS_MAX)
        });
        let is_spared =
            is_young && pos < SMALL_SEGMENT_BYTES && self.segments.len() >= SMALL_SEGMENTS_MAX;
        full || far || old && !is_spared
    }
}

impl<E: Env> Inner<E> {
    pub(crate) fn strong(&self) -> Rc<Inner<E>> {
        self.me.upgrade().expect("a log is reached through its Rc")
    }

    /// Works in a task of its own, so that a caller that stops waiting leaves nothing half done.
    /// `None` if the log is closed.
    pub(crate) async fn complete<T: 'static>(
        &self,
        queue: Queue,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        if self.gate.is_closed() {
            return None;
        }
        let (outcome, ended) = (Rc::new(Cell::new(None)), Watch::new(0));
        let (told, outcome_of) = (ended.clone(), outcome.clone());
        self.start(queue, async move {
            outcome_of.set(Some(work.await));
            told.raise(1);
        });
        ended.reach(1).await.ok()?;
        outcome.take()
    }

    /// Starts a task for this log. Closing the log waits for it.
    pub(crate) fn start(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        if let Some(pass) = self.gate.enter() {
            self.env.spawn(queue, async move {
                task.await;
                drop(pass);
            });
        }
    }
}
