//! Lets a parked shard sleep through a series of changes of the metadata.
//!
//! A parked shard without connections answers an image with a *mailbox*. Shard 0 leaves further images there, and
//! wakes nobody. Work reaches such a shard only by a call or by a new connection, and it empties its mailbox before
//! either. It also does so after a second, so that it keeps no old image alive.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coordinator::image::Image;
use engine::ids::TopicId;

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
    pub is_timed: Cell<bool>,
    /// On shard 0: the last one of each other shard.
    others: RefCell<BTreeMap<usize, Mailbox>>,
}

impl Mailboxes {
    /// Gives this shard a mailbox.
    pub(super) fn open(&self) -> Mailbox {
        let mailbox = Mailbox(Arc::new(Some(Mail::default()).into()));
        let earlier = self.own.replace(Some(mailbox.clone()));
        assert!(earlier.is_none(), "the call has emptied it");
        mailbox
    }

    /// Closes this shard's mailbox, if it has one.
    #[inline]
    pub(super) fn close(&self) -> Option<Mail> {
        self.own.take()?.lock().take()
    }

    pub(super) fn keep(&self, of: usize, mailbox: Mailbox) {
        self.others.borrow_mut().insert(of, mailbox);
    }

    /// Adds to the mail of a shard. Returns false if it has no mailbox, and needs a call.
    pub(super) fn leave(&self, to: usize, write: impl FnOnce(&mut Mail)) -> bool {
        self.others.borrow().get(&to).is_some_and(|it| it.lock().as_mut().map(write).is_some())
    }
}
