//! The memory that a log's hot paths touch, by its [depth](crate::prefetch) behind the log.

use std::rc::{Rc, Weak};

use super::{Inner, Log};
use crate::env::Env;
use crate::prefetch::{COPIED_BYTES_MAX, bytes, counted, value};

/// The hot part of an observer, whose size is not known here.
const OBSERVER_BYTES: usize = 512;

impl<E: Env> Log<E> {
    /// The depths of [`Log::prefetch`].
    pub const PREFETCH_DEPTHS: usize = 5;

    /// Begins to load one depth of the memory that an append of so many bytes touches. For 0 bytes, that of a
    /// read at the end. Call it for the depths in their order, with other work in between.
    #[inline]
    pub fn prefetch(&self, depth: usize, append_bytes: usize) {
        if depth == 0 {
            return counted(Rc::as_ptr(&self.0));
        }
        let (log, appends) = (&*self.0, append_bytes > 0);
        let state = log.state.borrow();
        match depth {
            1 => {
                value(state.active());
                if appends {
                    state.watches.end.prefetch();
                    state.epochs.entries().last().into_iter().for_each(value);
                    counted(Rc::as_ptr(&log.registration));
                    state.producers.prefetch(false);
                } else {
                    counted(Rc::as_ptr(&log.readers));
                }
            }
            2 => {
                counted(Rc::as_ptr(state.active()));
                if appends {
                    value(&*log.registration.name);
                    state.producers.prefetch(true);
                }
            }
            3 => {
                state.active().tail.borrow().prefetch(false, 0);
                if appends {
                    state.active().index.borrow().iter().for_each(|index| index.prefetch());
                }
            }
            _ => state.active().tail.borrow().prefetch(true, append_bytes.min(COPIED_BYTES_MAX)),
        }
    }
}

impl<E: Env> Inner<E> {
    /// The same for the news that a journal has written its batches, at depth 0 or 1.
    #[inline]
    pub(super) fn prefetch_for_journal(&self, depth: usize) {
        let (state, observer) = (self.state.borrow(), self.observer.borrow());
        if depth == 0 {
            value(state.active());
            state.watches.written.prefetch();
            state.watches.synced.prefetch();
            observer.iter().for_each(|it| bytes(it.as_ptr().cast(), OBSERVER_BYTES));
        } else {
            value(&state.active().base);
            observer.as_ref().and_then(Weak::upgrade).inspect(|it| it.prefetch());
        }
    }
}
