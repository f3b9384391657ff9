//! Bounds the files that the logs of a shard keep open. A shard may have more logs than the process
//! has descriptors.
//!
//! A file that was only read can be closed at once. Readers also borrow the descriptors of the logs that are not being written, or are flushed.
//! A file that was written must be flushed first: the system may forget a failed write-back when the last descriptor is closed. So a log that is
//! written to holds a *claim*, and [`Bounds::written_files_max`] limits the claims. A writer that finds
//! none free takes that of a quiet log, and waits for that log's flush ([`Log::claim_file`]).
//!
//! [`Bounds::written_files_max`]: super::Bounds::written_files_max

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::{Rc, Weak};

use super::{Inner, Log, Shared};
use crate::env::{Env, File, Queue};
use crate::segment::Segment;
use crate::wait::Semaphore;

/// Most logs that are flushed at a time to give up their claims.
const CLOSING_MAX: u64 = 8;
/// Most files of readers that are closed to make room for one.
const CLOSED_AT_ONCE_MAX: usize = 64;
/// So many flushes may always run before segments cease to end for their age.
const ROLLING_MIN: usize = 4;
/// Most logs that one search for a quiet log passes over.
const SPARED_MAX: usize = 64;

/// The open files of the logs that share a device.
pub(super) struct OpenFiles<E: Env> {
    /// The segments that readers have opened, each once.
    read: RefCell<Vec<Weak<Segment<E>>>>,
    /// Each log holds a clone.
    pub logs: Rc<()>,
    /// The logs with a claim, by its number: oldest first.
    claims: RefCell<BTreeMap<u64, Weak<Inner<E>>>>,
    next_claim: Cell<u64>,
    /// See [`Shared::limit_written_files`].
    claims_max: Cell<Option<usize>>,
    /// See [`Shared::lend_to_readers`].
    lent: Cell<usize>,
    /// The most files that are read and that are written, if they are fewer than the bounds say.
    pub share: Cell<Option<(usize, usize)>>,
    closing: Semaphore,
    /// Each running flush holds a clone.
    pub flushes: Rc<()>,
}

impl<E: Env> Default for OpenFiles<E> {
    fn default() -> OpenFiles<E> {
        let (read, logs, claims, next_claim, claims_max, flushes) = Default::default();
        OpenFiles {
            read,
            logs,
            claims,
            next_claim,
            claims_max,
            flushes,
            lent: Cell::new(0),
            share: Cell::new(None),
            closing: Semaphore::new(CLOSING_MAX),
        }
    }
}

/// A log's right to keep its active segment open. Dropping gives it back.
pub(crate) struct Claim<E: Env> {
    of: Rc<OpenFiles<E>>,
    number: u64,
    /// Writes since the claim was made or spared, up to 255.
    writes: u8,
}

impl<E: Env> Drop for Claim<E> {
    fn drop(&mut self) {
        self.of.claims.borrow_mut().remove(&self.number);
    }
}

impl<E: Env> Shared<E> {
    /// Lowers [`Bounds::written_files_max`](super::Bounds::written_files_max) while others need the descriptors.
    pub fn limit_written_files(&self, env: &E, count: usize) {
        self.files.claims_max.set(Some(count.clamp(1, self.bounds.written_files_max.max(1))));
        self.close_surplus(env, 0);
    }

    /// Lets readers keep so many further files open, while nothing else needs the descriptors. A lower number closes files at once.
    pub fn lend_to_readers(&self, env: &E, count: usize) {
        self.files.lent.set(count);
        self.close_surplus(env, 0);
    }

    fn written_files_max(&self) -> usize {
        let share = self.files.share.get().map_or(usize::MAX, |(_, written)| written);
        self.files.claims_max.get().unwrap_or(self.bounds.written_files_max).min(share)
    }

    fn old_files_max(&self) -> usize {
        let own = self.files.share.get().map_or(self.bounds.old_files_max, |(old, _)| old);
        let of_writers = match self.written_files_max() {
            usize::MAX => 0,
            most => most.min(Rc::strong_count(&self.files.logs) - 1),
        };
        own + self.files.lent.get() + of_writers.saturating_sub(self.files.claims.borrow().len())
    }

    /// Closes files of readers until `room` more fit. They are drawn by chance: an order by age would close each
    /// file just before a consumer of many partitions comes back to it.
    fn close_surplus(&self, env: &E, room: usize) {
        let (mut read, most) = (self.files.read.borrow_mut(), self.old_files_max());
        if read.len() + room <= most {
            return;
        }
        // Several at once, because another thread has to wake up for that.
        let kept = most.saturating_sub(room + (most / 16).min(CLOSED_AT_ONCE_MAX));
        while read.len() > kept {
            let at = env.random() % read.len() as u64;
            if let Some(segment) = read.swap_remove(at as usize).upgrade() {
                segment.is_listed.set(false);
                segment.close();
            }
        }
    }

    /// Takes the descriptors of logs that have flushed all their batches, if a reader would have to give one up otherwise.
    fn close_flushed(&self) {
        if self.files.read.borrow().len() < self.old_files_max() {
            return;
        }
        let oldest = Vec::from_iter(
            self.files.claims.borrow().values().take(CLOSED_AT_ONCE_MAX).filter_map(Weak::upgrade),
        );
        for log in oldest {
            let active = log.state.borrow().active().clone();
            if !active.dirty.get() && !active.has_work() {
                match active.is_listed.get() {
                    true => active.close_flushed_output(),
                    false => active.close(),
                }
                log.release_unused_claim();
            }
        }
    }

    /// Lowers the limits of open files, because more stores divide them now.
    pub(crate) fn share_files(&self, old_files_max: usize, written_files_max: usize) {
        self.files.share.set(Some((old_files_max, written_files_max)));
    }
}

impl<E: Env> Log<E> {
    /// Whether an append stays within the shard's limit of open files. If not, call
    /// [`Log::claim_file`] first.
    pub fn may_keep_file(&self) -> bool {
        let shared = &self.0.shared;
        self.0.claim.borrow().is_some()
            || shared.files.claims.borrow().len() < shared.written_files_max()
    }

    /// Waits until an append stays within the shard's limit of open files: about one flush of another
    /// log. An append without this call succeeds, too, and the next caller pays for it.
    pub async fn claim_file(&self) {
        if !self.may_keep_file() {
            // Boxed: every append would carry its memory otherwise.
            Box::pin(self.0.take_claim()).await;
        }
    }
}

impl<E: Env> Inner<E> {
    /// Whether a segment may end for its age now. It keeps its file until it is flushed, beside the new
    /// one, and a client's timestamps could end one in each log at once.
    pub(super) fn may_roll_for_age(&self) -> bool {
        let flushes = Rc::strong_count(&self.shared.files.flushes) - 1;
        flushes < (self.shared.written_files_max() / 16).max(ROLLING_MIN)
    }

    async fn take_claim(&self) {
        let turn = Rc::new(self.shared.files.closing.take().await);
        if self.claim.borrow().is_none() {
            self.renew_claim();
        }
        // Not until all fit: other writers may add claims as fast as this one takes them.
        for _ in 0..2 {
            let Some(quiet) = self.surplus() else { return };
            quiet.claim.take();
            let (log, turn) = (quiet.clone(), turn.clone());
            let close = async move {
                // A flush that fails has failed the log already.
                let _ = log.flush_files().await;
                if log.claim.borrow().is_none() {
                    log.state.borrow().active().close();
                }
                drop(turn);
            };
            quiet.complete(Queue::Storage, close).await;
        }
    }

    /// The log that should give up its claim, if there are too many. One that was written to again
    /// gets a second chance.
    fn surplus(&self) -> Option<Rc<Inner<E>>> {
        let claims = &self.shared.files.claims;
        if claims.borrow().len() <= self.shared.written_files_max() {
            return None;
        }
        let oldest = || claims.borrow().values().next().and_then(Weak::upgrade);
        for _ in 0..SPARED_MAX {
            let log = oldest()?;
            let is_busy = log.claim.borrow().as_ref().is_some_and(|claim| claim.writes > 1);
            if !is_busy && !std::ptr::eq(&*log, self) {
                return Some(log);
            }
            log.renew_claim();
        }
        oldest()
    }

    /// Makes this log's claim the newest.
    fn renew_claim(&self) {
        let of = self.shared.files.clone();
        let number = of.next_claim.replace(of.next_claim.get() + 1);
        of.claims.borrow_mut().insert(number, self.me.clone());
        self.claim.replace(Some(Claim { of, number, writes: 0 }));
        self.shared.close_surplus(&self.env, 0);
    }

    /// Gives up the claim, unless the active segment is open for more than readers, or has to be.
    pub(super) fn release_unused_claim(&self) {
        let active = self.state.borrow().active().clone();
        let is_only_read = !active.is_open() || active.is_listed.get() && !active.dirty.get();
        if is_only_read && active.output().is_none() && !active.has_work() {
            self.claim.take();
        }
    }

    /// Counts a write, and takes a claim if the log has none.
    pub(super) fn use_claim(&self) {
        if self.claim.borrow().is_none() {
            self.renew_claim();
        }
        if let Some(claim) = &mut *self.claim.borrow_mut() {
            claim.writes = claim.writes.saturating_add(1);
        }
    }

    /// A segment's file, for a read. It may close others, whose readers keep their files.
    pub(super) async fn file_to_read(&self, segment: &Rc<Segment<E>>) -> io::Result<Rc<E::File>> {
        let is_new = !segment.is_open();
        if is_new && !segment.is_listed.get() {
            self.shared.close_flushed();
            self.shared.close_surplus(&self.env, 1);
            self.shared.files.read.borrow_mut().push(Rc::downgrade(segment));
            segment.is_listed.set(true);
        }
        let file = segment.file(&self.env, &self.dir).await?;
        if is_new && self.writeback().is_direct && !segment.finished.get() {
            // The kernel would cache the zeros behind the batches.
            file.disable_read_ahead();
        }
        Ok(file)
    }
}
