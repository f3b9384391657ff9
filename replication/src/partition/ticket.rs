//! The promise to a producer: its batch becomes as durable as its acks require, or the producer
//! learns that the outcome is unknown.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use engine::ids::Offset;
use engine::log::Appended;
use engine::wait::Watch;

/// An appended batch on its way to the durability that its producer asked for.
#[must_use]
pub struct Ticket {
    /// Where it was put.
    pub appended: Appended,
    /// First readable offset of the log at that moment.
    pub log_start: Offset,
    pub(super) reach: Option<Reach>,
}

/// The watermark that must reach the batch's end.
pub(super) struct Reach {
    pub commit: Commit,
    pub latest: Latest,
    /// Whether it must be committed, or only written.
    pub all: bool,
}

/// Tracks whether the records appended so far become committed. Take it in the same turn as the
/// append in question.
#[derive(Clone)]
pub struct Commit {
    /// The watch on the written end at that time. It closes if batches are given up, since other
    /// batches may then get their offsets.
    pub(super) written: Watch,
    /// The high watermark of this leader epoch, closed with it.
    pub(super) high_watermark: Watch,
    /// Set if this leader epoch has ended, or too few replicas are left in it.
    pub(super) ended: Rc<Cell<Option<Lost>>>,
}

/// The watches of the latest epoch of an unbroken leadership, if that has had several. The log stays as it
/// is between them. A ticket may be held for minutes, and must not keep all epochs since.
pub(super) type Latest = Rc<RefCell<Option<Commit>>>;

/// The batch is not known to become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    /// It will not: the device failed, or the log was closed.
    #[error("the batch was given up before it was durable")]
    GivenUp,
    /// This broker stopped leading. The next leader may have the batch or not.
    #[error("the leadership ended before the batch was durable; it may become so yet")]
    NotLeader,
    /// Too few replicas were left in sync. The batch stays in the leader's log.
    #[error("too few replicas were left in sync before the batch was committed")]
    NotEnoughReplicas,
}

impl Commit {
    /// Whether everything below `end`, which was appended before this was taken, is committed.
    pub fn is_reached(&self, end: Offset) -> bool {
        self.is_written(end) && self.high_watermark.value() >= end.value()
    }

    /// Waits until everything below `end`, which was appended before this was taken, is committed.
    pub async fn reach(&self, end: Offset) -> Result<(), Lost> {
        // The high watermark is this batch's.
        self.reach_written(end).await?;
        self.high_watermark.reach(end.value()).await.map_err(|_| self.lost())
    }

    fn is_written(&self, end: Offset) -> bool {
        self.written.value() >= end.value()
    }

    async fn reach_written(&self, end: Offset) -> Result<(), Lost> {
        self.written.reach(end.value()).await.map_err(|_| self.lost())
    }

    fn lost(&self) -> Lost {
        self.ended.get().unwrap_or(Lost::GivenUp)
    }
}

impl Ticket {
    /// Whether the batch is already as durable as its acks require.
    #[inline]
    pub fn is_done(&self) -> bool {
        let end = self.appended.end;
        self.reach.as_ref().is_none_or(|reach| match reach.all {
            true => reach.commit.is_reached(end),
            false => reach.commit.is_written(end),
        })
    }

    /// Waits until this broker has written the batch, or has given it up. [`Ticket::done`] then waits only for its commit.
    pub async fn written(&self) {
        if let Some(reach) = &self.reach {
            let _ = reach.commit.reach_written(self.appended.end).await;
        }
    }

    /// Waits until the batch is as durable as its acks ask.
    pub async fn done(&self) -> Result<(), Lost> {
        match &self.reach {
            None => Ok(()),
            Some(Reach { commit, latest, all: true }) => {
                let mut commit = commit.clone();
                loop {
                    let reached = commit.reach(self.appended.end).await;
                    let next = latest.borrow().clone();
                    let next = next.filter(|next| !Rc::ptr_eq(&next.ended, &commit.ended));
                    let (Err(Lost::NotLeader), Some(next)) = (reached, next) else {
                        return reached;
                    };
                    // Only the watch from the time of the append shows whether the batch was rolled
                    // back.
                    commit = Commit { written: commit.written, ..next };
                }
            }
            Some(Reach { commit, all: false, .. }) => commit.reach_written(self.appended.end).await,
        }
    }
}
