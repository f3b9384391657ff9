//! A partition with a [tier](crate::tier): its log start, eviction, and a new beginning at the tier's end.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;

use engine::env::Env;
use engine::epochs::EpochEnd;
use engine::ids::{LeaderEpoch, Offset};
use engine::log::Prefix;
use engine::log::retention::DeleteError;

use super::{Inner, Partition};
use crate::tier::TierExtent;

/// Gets the state of the log at a tier's frontier. That may take as long as a bucket does.
pub type LoadPrefix = Box<dyn Fn() -> Pin<Box<dyn Future<Output = Result<Prefix, String>>>>>;

pub(super) struct Known {
    pub extent: TierExtent,
    pub load: LoadPrefix,
}

#[derive(Default)]
pub(super) struct Tiered {
    known: RefCell<Option<Rc<Known>>>,
    /// The log start that the leader of this epoch has been asked for.
    pub wanted_start: Cell<(LeaderEpoch, Offset)>,
}

impl<E: Env> Partition<E> {
    /// Sets the tier, as the controller has recorded it. Call it before the role of the same image is assigned.
    pub fn set_tier(&self, tier: Option<(TierExtent, LoadPrefix)>) {
        let before = self.log_start();
        self.0.tiered.known.replace(tier.map(|(extent, load)| Rc::new(Known { extent, load })));
        self.0.tell_leader_of_tier();
        if self.log_start() > before {
            self.0.deletions.raise(self.0.deletions.value() + 1);
        }
    }

    /// The first offset that clients can read, from either tier.
    #[inline]
    pub fn log_start(&self) -> Offset {
        let local = self.0.log.start();
        self.0.tiered.known.borrow().as_ref().map_or(local, |it| it.extent.log_start(local))
    }

    /// The log start that the controller should record: see [`Partition::delete_before`].
    pub fn wanted_start(&self) -> Offset {
        let (epoch, start) = self.0.tiered.wanted_start.get();
        if epoch == self.epoch() { start } else { Offset::ZERO }
    }

    pub(super) fn want_start(&self, start: Offset) {
        self.0.tiered.wanted_start.set((self.epoch(), start.max(self.wanted_start())));
    }

    /// The leader epoch of the record at `offset`, in either tier.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0.epoch_at(offset)
    }

    /// Whether the log has to begin anew at its tier's frontier before it `leads` or follows.
    pub fn is_displaced(&self, leads: bool) -> bool {
        self.0.tier().is_some_and(|it| self.0.view(|_, view| it.extent.displaces(view, leads)))
    }

    /// Does that for a replica that stands by until it can lead. A follower does it by itself.
    pub async fn restart_at_tier(&self) -> Result<(), String> {
        let Some(tier) = self.0.tier() else { return Ok(()) };
        let prefix = (tier.load)().await?;
        let _turns = (self.0.notices.turn_to_prepare().await, self.0.turn.take().await);
        if self.is_leader() || self.followed().is_some() || !self.is_displaced(true) {
            return Ok(());
        }
        tracing::warn!(id = %self.log().identity(), end = %self.log().end(), to = %prefix.end(),
            "the next leader lacks uploaded records, and begins behind them");
        let restarted = self.log().restart_from(prefix).await;
        self.0.replica.borrow_mut().on_restarted();
        drop(self.0.newcomers());
        restarted.map_err(|error| error.to_string())
    }

    /// Removes the local records below `to`, as far as they are uploaded or deleted.
    pub async fn evict(&self, to: Offset) -> Result<(), DeleteError> {
        let _turns = (self.0.notices.turn_to_delete().await, self.0.turn.take().await);
        let Some(tier) = self.0.tier().filter(|_| !self.is_displaced(false)) else { return Ok(()) };
        let bound = self.high_watermark().min(tier.extent.frontier());
        self.0.is_moving_start.set(true);
        let deleted = self.log().delete_before(to.min(bound), bound).await;
        self.0.is_moving_start.set(false);
        // The leader sends consumers to a follower only for offsets that it has.
        self.0.notices.note(self.log().identity());
        deleted.map(drop)
    }
}

impl<E: Env> Inner<E> {
    pub(super) fn tier(&self) -> Option<Rc<Known>> {
        self.tiered.known.borrow().clone()
    }

    pub(super) fn tell_leader_of_tier(&self) {
        if let Some(tier) = self.tier()
            && let Some(leader) = self.replica.borrow_mut().leader_mut()
        {
            leader.on_tier(&tier.extent);
        }
    }

    pub(super) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        match self.tier().filter(|_| offset < self.log.start()) {
            Some(tier) => tier.extent.epochs.epoch_at(offset),
            None => self.log.with_epochs(|epochs| epochs.epoch_at(offset)),
        }
    }

    /// The end of an epoch whose records are all evicted.
    pub(super) fn end_in_tier(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let (tier, start) = (self.tier()?, self.log.start());
        let (epochs, earliest) = (&tier.extent.epochs, self.log.with_epochs(|it| it.earliest()));
        let last = epochs.latest()?.epoch;
        let is_evicted = earliest.map_or(epoch < last, |earliest| epoch < earliest.epoch);
        epochs.end_of(epoch.min(last), tier.extent.end.min(start)).filter(|_| is_evicted)
    }
}
