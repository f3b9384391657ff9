//! Lets a parked shard sleep through a series of changes of the metadata.
//!
//! A parked shard without connections answers an image with a *mailbox*. Shard 0 leaves further images there, and
//! wakes nobody. Work reaches such a shard only by a call or by a new connection, and it empties its mailbox before
//! either. It also does so after a second, so that it keeps no old image alive.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::image::Image;
use engine::env::Queue;
use engine::ids::TopicId;
use engine::log::TransferMutant;
use engine::mutants::is_active;
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The longest life of a mailbox.
const OPEN_MAX: Duration = Duration::from_secs(1);

/// The changes that a shard has missed.
#[derive(Default)]
pub(super) struct Mail {
    pub image: Option<Arc<Image>>,
    /// The deleted topics whose remains were removed.
    pub purged: Vec<TopicId>,
}

/// Holds `None` once its shard has emptied it.
#[derive(Clone)]
pub(super) struct Mailbox(Arc<Mutex<Option<Mail>>>);

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Option<Mail>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The mailboxes that a shard knows.
#[derive(Default)]
pub(super) struct Mailboxes {
    own: RefCell<Option<Mailbox>>,
    /// A task will empty that one.
    is_timed: Cell<bool>,
    /// On shard 0: the last one of each other shard.
    others: RefCell<BTreeMap<usize, Mailbox>>,
}

impl Mailboxes {
    pub(super) fn keep(&self, of: usize, mailbox: Mailbox) {
        self.others.borrow_mut().insert(of, mailbox);
    }

    /// Adds to the mail of a shard. Returns false if it has no mailbox, and needs a call.
    pub(super) fn leave(&self, to: usize, write: impl FnOnce(&mut Mail)) -> bool {
        self.others.borrow().get(&to).is_some_and(|it| it.lock().as_mut().map(write).is_some())
    }
}

impl<E: NetEnv> Shard<E> {
    /// A new mailbox, if nothing on this shard depends on the image.
    pub(super) fn open_mailbox(&self) -> Option<Mailbox> {
        let is_unused = self.is_parked()
            && self.phase.prepared.value() > 0
            && self.phase.gate.inside() == 0
            && !self.stores.is_storing_extents();
        let mailbox = is_unused.then(|| Mailbox(Arc::new(Some(Mail::default()).into())))?;
        let earlier = self.0.mailboxes.own.replace(Some(mailbox.clone()));
        assert!(earlier.is_none(), "the call has emptied it");
        if !self.0.mailboxes.is_timed.replace(true) {
            let shard = self.clone();
            self.env().spawn(Queue::Request, async move {
                let over = shard.env().sleep_until(shard.env().now().after(OPEN_MAX));
                future::or(over, async { _ = shard.phase.stopping.reach(1).await }).await;
                shard.0.mailboxes.is_timed.set(false);
                shard.catch_up();
            });
        }
        Some(mailbox)
    }

    /// The same as [`Shard::catch_up`], before the limits of a new connection are checked.
    pub(crate) fn catch_up_for_connection(&self) {
        if !is_active(TransferMutant::AcceptsWithOldImage) {
            self.catch_up();
        }
    }

    /// Closes its mailbox, and applies the mail.
    #[inline]
    pub(super) fn catch_up(&self) {
        let Some(mailbox) = self.0.mailboxes.own.take() else { return };
        let Mail { image, purged } = mailbox.lock().take().expect("only this shard closes it");
        // These come first: the image may have a restored topic with the same id.
        for topic in purged {
            self.stores.forget(topic);
            self.routes.forget(topic);
        }
        image.into_iter().for_each(|image| self.take_image(image));
    }
}
