//! Decides when a shard has a [mailbox](super::mailbox), and applies the changes that it has missed.

use std::time::Duration;

use engine::env::Queue;
use engine::log::TransferMutant;
use engine::mutants::is_active;
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::broker::shard::mailbox::{Mail, Mailbox};
use crate::env::NetEnv;

/// The longest life of a mailbox.
const OPEN_MAX: Duration = Duration::from_secs(1);

impl<E: NetEnv> Shard<E> {
    /// A new mailbox, if nothing on this shard depends on the image.
    pub(super) fn open_mailbox(&self) -> Option<Mailbox> {
        let is_unused = self.is_parked()
            && self.phase.prepared.value() > 0
            && self.phase.gate.inside() == 0
            && !self.stores.is_storing_extents();
        let mailbox = is_unused.then(|| self.0.mailboxes.open())?;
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
        let Some(Mail { image, purged }) = self.0.mailboxes.close() else { return };
        // These come first: the image may have a restored topic with the same id.
        for topic in purged {
            self.stores.forget(topic);
            self.routes.forget(topic);
        }
        image.into_iter().for_each(|image| self.take_image(image));
    }
}
