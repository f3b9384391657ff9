//! The moves between log directories that have not ended.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use engine::ids::TopicPartition;
use engine::log::moving::Progress;
use engine::wait::Semaphore;

/// The moves of one shard.
#[derive(Default)]
pub(crate) struct Moves {
    /// Under way, or waiting for their turn: one for each partition, however often it is asked for.
    pub(super) all: RefCell<BTreeMap<TopicPartition, Move>>,
    /// A task carries them out.
    pub(super) is_at_work: Cell<bool>,
    /// Held while a move is noted on its disk, so that the last note is the true one.
    pub(super) noting: Semaphore,
}

/// A partition that goes to another directory.
#[derive(Clone)]
pub(crate) struct Move {
    /// Its place in [`crate::broker::storage::log_dirs::LogDirs::all`].
    pub to: usize,
    /// How far the copy is.
    pub progress: Rc<Progress>,
}

impl Moves {
    /// Where a partition goes, if it does.
    pub(crate) fn of(&self, id: TopicPartition) -> Option<Move> {
        self.all.borrow().get(&id).cloned()
    }

    /// Cancels a partition's move, and returns whether it had one. A move in its last step still arrives.
    pub(crate) fn cancel(&self, id: TopicPartition) -> bool {
        let under_way = self.all.borrow_mut().remove(&id);
        under_way.inspect(|it| it.progress.is_cancelled.set(true)).is_some()
    }
}
