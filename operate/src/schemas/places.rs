//! Bounds the decoders that a node runs at a time, and the memory of each.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

/// The least and the most memory of one worker. It needs the least for an ordinary schema.
const WORKER_BYTES_MIN: usize = 64 << 20;
const WORKER_BYTES_MAX: usize = 512 << 20;
/// Most decoders of a node.
const PLACES_MAX: usize = 4;

/// The places for decoders.
pub(crate) struct Places {
    pub(crate) worker_bytes: usize,
    free: Mutex<usize>,
    freed: Condvar,
}

/// A decoder counts until this is dropped.
pub(super) struct Place(Arc<Places>);

impl Places {
    /// The one place of a command.
    pub(crate) fn of_command() -> Arc<Places> {
        Places::new(WORKER_BYTES_MAX, 1)
    }

    /// Those of a node's console. The built-in registry has one more worker of their size, so they leave it half.
    pub(crate) fn of_node(config: &config::BrokerConfig) -> Arc<Places> {
        let parts = if config.registry.listener.is_some() { 2 } else { 1 };
        Places::within(config.limits.memory_bytes / parts)
    }

    /// Their workers get an eighth of this memory.
    fn within(memory_bytes: usize) -> Arc<Places> {
        let worker_bytes = (memory_bytes / 8).clamp(WORKER_BYTES_MIN, WORKER_BYTES_MAX);
        Places::new(worker_bytes, (memory_bytes / 8 / worker_bytes).clamp(1, PLACES_MAX))
    }

    fn new(worker_bytes: usize, count: usize) -> Arc<Places> {
        Arc::new(Places { worker_bytes, free: count.into(), freed: Condvar::new() })
    }

    /// Waits for a place, at most until the deadline.
    pub(super) fn take(self: &Arc<Places>, deadline: Option<Instant>) -> Option<Place> {
        let wait = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.freed.wait_timeout_while(free, wait.unwrap_or_default(), |it| *it == 0);
        let (mut free, _) = waited.unwrap_or_else(PoisonError::into_inner);
        *free = free.checked_sub(1)?;
        Some(Place(self.clone()))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        *self.0.free.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.0.freed.notify_one();
    }
}

#[test]
fn the_workers_of_a_node_get_an_eighth_of_its_memory() {
    for (memory, count) in [(512 << 20, 1), (1 << 30, 1), (8 << 30, 2), (256 << 30, 4)] {
        let places = Places::within(memory);
        let taken = Vec::from_iter(std::iter::from_fn(|| places.take(None)));
        assert_eq!(taken.len(), count);
        assert!(count * places.worker_bytes <= memory / 8);
        drop(taken);
        assert!(places.take(None).is_some());
    }
}
