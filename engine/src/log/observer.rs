//! The owner of a log learns of its durable end by a call, so it needs no task that waits for each batch.

use std::rc::Weak;

use super::{Inner, Log};
use crate::env::Env;

/// The owner of a log. It may read the log in these calls, and must not change it.
pub trait Observer {
    /// [`Log::durable`] has risen outside of an append, or has been closed.
    fn on_durable(&self);

    /// Begins to [load](crate::prefetch) the memory that the other call follows pointers to.
    fn prefetch(&self) {}
}

impl<E: Env> Log<E> {
    /// Calls `observer` from now on, in place of an earlier one.
    pub fn observe(&self, observer: Weak<dyn Observer>) {
        self.0.observer.replace(Some(observer));
    }
}

impl<E: Env> Inner<E> {
    /// Nothing of the log may be borrowed.
    pub(super) fn tell_observer(&self) {
        let observer = self.observer.borrow().as_ref().and_then(Weak::upgrade);
        observer.inspect(|it| it.on_durable());
    }
}
