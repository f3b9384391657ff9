//! Loads the memory of several partitions side by side: see [`engine::prefetch`].

use std::rc::Rc;

use engine::env::Env;
use engine::log::Log;
use engine::prefetch::{counted, value};

use super::{Inner, Partition};

impl<E: Env> Partition<E> {
    /// Begins to load the memory that an append of so many bytes touches in each partition. For 0 bytes, that of a
    /// read at its end. Pass at most [`engine::prefetch::ROUND_ITEMS_MAX`].
    pub fn prefetch<'p>(all: impl Iterator<Item = (&'p Partition<E>, usize)> + Clone) {
        all.clone().for_each(|(partition, _)| counted(Rc::as_ptr(&partition.0)));
        for depth in 0..Log::<E>::PREFETCH_DEPTHS {
            for (Partition(partition), append_bytes) in all.clone() {
                if depth == 0 {
                    partition.prefetch_watches();
                }
                if depth == 0 && append_bytes == 0 {
                    partition.deletions.prefetch();
                }
                partition.log.prefetch(depth, append_bytes);
            }
        }
    }

    /// Begins to load the few lines that tell its role and its high watermark.
    #[inline]
    pub fn prefetch_role(&self) {
        counted(Rc::as_ptr(&self.0).cast::<()>());
        value(&self.0.replica);
        value(&self.0.awaits_durable);
    }
}

impl<E: Env> Inner<E> {
    /// Those of its tickets and consumers.
    #[inline]
    pub(super) fn prefetch_watches(&self) {
        self.high_watermark.borrow().prefetch();
        self.stable.borrow().prefetch();
        counted(Rc::as_ptr(&self.ended.borrow()));
        counted(Rc::as_ptr(&self.latest.borrow()));
    }
}
