//! Lets the logs of one owner ([`LogConfig::owner`]) run only a few flushes and checkpoints at once.
//!
//! A shard flushes files in the order in which they ask. One short request can make thousands of logs ask, and
//! the logs of all other clients would wait behind them. Here those thousands wait in their owner's line instead.
//!
//! A flush leaves the line when a task of the broker waits for it ([`Inner::hurry_sync`]). Such tasks are few,
//! and other clients may wait for them: the journal, a checkpoint, a writer that needs a descriptor.
//!
//! [`LogConfig::owner`]: crate::config::LogConfig::owner

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_lite::future::or;

use super::Inner;
use crate::env::Env;
use crate::wait::{Turn, Turns};

/// The kinds of work. Each has its own lines, because a checkpoint waits for a flush.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Flush,
    Checkpoint,
}

impl Work {
    /// How many logs of one owner do it at once, on one shard and device.
    fn at_once_max(self) -> u64 {
        match self {
            Work::Flush => 4,
            Work::Checkpoint => 2,
        }
    }
}

/// Each line, and the number of its places. A line exists as long as it has a place.
pub(super) type Lines = RefCell<BTreeMap<(u64, Work), (Turns, usize)>>;

/// A place in a line. The next log proceeds when it is dropped.
pub(super) struct Place {
    of: Rc<Lines>,
    key: (u64, Work),
    _turn: Option<Turn>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lines = self.of.borrow_mut();
        let (_, places) = lines.get_mut(&self.key).expect("a line outlives its places");
        *places -= 1;
        if *places == 0 {
            lines.remove(&self.key);
        }
    }
}

impl<E: Env> Inner<E> {
    /// Waits behind the other logs of this owner. `None`: this log has ended, and its closing must not wait for them.
    pub(super) async fn line_up(&self, work: Work) -> Option<Place> {
        let (of, key) = (self.shared.lines.clone(), (self.state.borrow().config.owner, work));
        let turns = {
            let mut lines = of.borrow_mut();
            let new = || (Turns::private(work.at_once_max()), 0);
            let (turns, places) = lines.entry(key).or_insert_with(new);
            *places += 1;
            turns.clone()
        };
        let mut place = Place { of, key, _turn: None };
        let ended = async {
            let _ = self.flushed.reach(u64::MAX).await;
            None
        };
        place._turn = Some(or(async { Some(turns.take().await) }, ended).await?);
        Some(place)
    }
}
