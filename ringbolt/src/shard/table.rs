//! The open logs of a shard: by name, and by the slot that their handles carry.

use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use engine::prefetch::{self, COPIED_BYTES_MAX};
use slab::Slab;

use super::open_log::{LogId, OpenLog};

#[derive(Default)]
pub(super) struct Table {
    logs: Slab<Rc<OpenLog>>,
    slots: HashMap<Arc<str>, usize>,
}

/// An append that is about to begin.
#[derive(Clone, Copy)]
pub(crate) struct Upcoming {
    slot: usize,
    /// The address and the length of its batch, which another processor has just written.
    start: usize,
    bytes: usize,
}

impl Upcoming {
    pub(crate) fn new(log: &LogId, batch: &[u8]) -> Upcoming {
        Upcoming { slot: log.slot, start: batch.as_ptr().addr(), bytes: batch.len() }
    }
}

impl Table {
    /// Adds the log that `open` makes for its new identity.
    pub(super) fn insert(
        &mut self,
        name: &str,
        dir: PathBuf,
        open: impl FnOnce(Arc<LogId>) -> OpenLog,
    ) -> Arc<LogId> {
        let id = Arc::new(LogId { name: name.into(), dir, slot: self.logs.vacant_key() });
        let known = self.slots.insert(id.name.clone(), self.logs.insert(open(id.clone()).into()));
        assert!(known.is_none(), "a log is open once");
        id
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Rc<OpenLog>> {
        Some(self.logs.remove(self.slots.remove(name)?))
    }

    pub(super) fn id_of(&self, name: &str) -> Option<Arc<LogId>> {
        Some(self.logs[*self.slots.get(name)?].id.clone())
    }

    /// `None` if the log has been deleted. Its slot may be another log's then.
    pub(super) fn log(&self, id: &Arc<LogId>) -> Option<Rc<OpenLog>> {
        self.logs.get(id.slot).filter(|log| Arc::ptr_eq(&log.id, id)).cloned()
    }

    pub(super) fn all(&self) -> Vec<Rc<OpenLog>> {
        self.logs.iter().map(|(_, log)| log.clone()).collect()
    }

    /// Begins to [load](prefetch) the memory that these appends touch.
    pub(super) fn prefetch(&self, appends: impl Iterator<Item = Upcoming> + Clone) {
        for Upcoming { start, bytes, .. } in appends.clone() {
            prefetch::bytes(std::ptr::without_provenance(start), bytes.min(COPIED_BYTES_MAX));
        }
        let logs = appends.filter_map(|it| Some((self.logs.get(it.slot)?, it.bytes)));
        logs.clone().for_each(|(log, _)| prefetch::counted(Rc::as_ptr(log)));
        for depth in 0..OpenLog::PREFETCH_DEPTHS {
            logs.clone().for_each(|(log, bytes)| log.prefetch(depth, bytes));
        }
    }
}
