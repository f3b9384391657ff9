//! Gathers the flushes of the logs that bypass the journal into *rounds*.
//!
//! A flush of new blocks waits for a commit of the file system's journal. If each log flushed as soon as it had written, the
//! first would take a commit for itself, and all others would wait for that one and the next. So a log that has written
//! waits until the others have, too, and the last round has ended. It waits no longer than a flush takes, so a device with
//! writes in its queue all the time gets its flushes beside those.

use std::cell::Cell;
use std::time::Duration;

use futures_lite::future::or;

use super::Inner;
use crate::env::Env;
use crate::progress::Mark;
use crate::wait::{Closed, Watch};

/// The time of a flush follows about so many of the last ones.
const MEAN_FLUSHES: u32 = 16;

/// A log gathers batches for this part of a flush's time before it writes. Producers answer a round with their next
/// batches, and those that missed the write would wait for a whole further round.
const GATHERING_PART: u32 = 4;

/// The rounds of one store.
#[derive(Default)]
pub(super) struct Rounds {
    /// The logs that write for the next round, or flush in the last one.
    working: Cell<usize>,
    /// Rises when a round begins its flushes.
    begun: Watch,
    flush_time: Cell<Duration>,
}

/// A log that the next round waits for.
pub(super) struct Working<'r>(&'r Rounds);

impl Rounds {
    pub(super) fn work(&self) -> Working<'_> {
        self.working.update(|count| count + 1);
        Working(self)
    }

    /// Notes the time of a flush.
    pub(super) fn on_flushed(&self, took: Duration) {
        let mean = self.flush_time.get();
        // A stall of the device must not make the next rounds wait as long.
        let took = if mean.is_zero() { took } else { took.min(2 * mean) };
        self.flush_time.set((mean * (MEAN_FLUSHES - 1) + took) / MEAN_FLUSHES);
    }

    fn begin(&self) {
        self.begun.raise(self.begun.value() + 1);
    }
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        self.0.working.update(|count| count - 1);
        if self.0.working.get() == 0 {
            self.0.begin();
        }
    }
}

impl<E: Env> Inner<E> {
    /// Has the log's batches written, and waits until their round begins its flushes. Returns the mark of those batches.
    /// The log has been `working` since its last flush, or since now.
    pub(super) async fn write_for_round(&self, working: Working<'_>) -> Result<Mark, Closed> {
        let (rounds, env) = (&self.shared.rounds, &self.env);
        let flush_time = rounds.flush_time.get();
        env.sleep_until(env.now().after(flush_time / GATHERING_PART)).await;
        let mark = self.mark();
        self.write_out().await?;
        let round = rounds.begun.value() + 1;
        drop(working);
        let overdue = async {
            env.sleep_until(env.now().after(flush_time)).await;
            rounds.begin();
        };
        or(async { _ = rounds.begun.reach(round).await }, overdue).await;
        Ok(mark)
    }
}
