//! Space that logs have reserved ahead of their writes gives way to records. When any shard finds the volume tight, each
//! store cuts the files of its logs to their batches.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::{Inner, Status};
use crate::disk::{BLOCK_BYTES, Disk};
use crate::env::{Env, Queue};

/// How often a store with such logs looks whether another shard has found the volume tight.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// After so many looks it forgets the logs that have used their space.
const LOOKS_PER_PRUNING: u32 = 50;

/// The logs of a store that may have reserved space. While there are any, a task watches them.
pub(super) type Reserving<E> = RefCell<Vec<Weak<Inner<E>>>>;

impl<E: Env> Inner<E> {
    /// Lists this log if it has reserved space.
    pub(super) fn list_reserved(&self) {
        if !self.has_reserved()
            || std::mem::replace(&mut self.state.borrow_mut().queue.is_reserving, true)
        {
            return;
        }
        let watched = self.writeback().reserving.borrow().upgrade();
        let list = watched.clone().unwrap_or_default();
        list.borrow_mut().push(self.me.clone());
        if watched.is_none() {
            self.writeback().reserving.replace(Rc::downgrade(&list));
            let watch = watch(self.env.clone(), self.shared.disk.clone(), list);
            self.env.spawn(Queue::Storage, watch);
        }
    }

    fn has_reserved(&self) -> bool {
        let state = self.state.borrow();
        let active = state.active();
        state.status == Status::Open && active.allocated.get() > active.size.get() + BLOCK_BYTES
    }

    async fn give_back_reserved(&self) {
        self.state.borrow_mut().queue.is_reserving = false;
        let is_due = self.has_reserved() && !self.state.borrow().truncating;
        let Some(_pass) = self.gate.enter().filter(|_| is_due) else { return };
        self.trim_active(&mut self.state.borrow_mut(), BLOCK_BYTES);
        // A write or a flush that fails has failed the log already.
        let _ = self.write_out_unless_full().await;
        if self.claim.borrow().is_none() {
            // Its file was opened only for this.
            let _ = self.unless_full(self.flush_files()).await;
            self.state.borrow().active().close();
        }
        self.shared.disk.look_again();
    }
}

async fn watch<E: Env>(env: E, disk: Disk, list: Rc<Reserving<E>>) {
    for look in (1..=LOOKS_PER_PRUNING).cycle() {
        env.sleep_until(env.now().after(LOOK_EVERY)).await;
        if disk.is_tight() {
            // One at a time, because each takes a descriptor.
            for log in list.take().iter().filter_map(Weak::upgrade) {
                log.give_back_reserved().await;
            }
        } else if look == LOOKS_PER_PRUNING {
            list.borrow_mut().retain(|log| {
                let Some(log) = log.upgrade() else { return false };
                let stays = log.has_reserved();
                log.state.borrow_mut().queue.is_reserving = stays;
                stays
            });
        }
        if list.borrow().is_empty() {
            return;
        }
    }
}
