//! The future of an append, and its terms.

use std::fmt;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use crate::answer::Answer;
use crate::error::{Error, ErrorKind, Result};
use crate::link::Link;
use crate::record::{Batch, Record, encode};
use crate::shard::{Durability, Upcoming};

/// An append that has yet to be made. Set its terms, and then await it or [wait](Append::wait) for it, like a [`Call`](crate::Call).
///
/// The appends of all tasks, threads and logs share their syncs. Those of one log get their offsets in the order of their
/// first polls, so one task can have many in flight. While 64 MiB wait for the disk, further appends wait for their turn.
///
/// An append that is dropped after its first poll is in the log either wholly or not at all. A later
/// [`Log::offsets`](crate::Log::offsets) or [`Append::if_end`] tells which.
#[must_use = "an append does nothing until it is awaited or waited for"]
pub struct Append<T> {
    link: Link,
    /// The records until the first poll, or why they cannot be appended.
    batch: Option<Result<Option<Batch>, String>>,
    expected_end: Option<u64>,
    durability: Durability,
    answer: Option<Answer<Range<u64>>>,
    output: fn(Range<u64>) -> T,
}

impl<T> Append<T> {
    pub(crate) fn new<'a>(
        link: Link,
        records: impl IntoIterator<Item = Record<'a>>,
        output: fn(Range<u64>) -> T,
    ) -> Append<T> {
        let (batch, durability) = (Some(encode(records)), Durability::default());
        Append { link, batch, expected_end: None, durability, answer: None, output }
    }

    /// Returns as soon as the records are so durable, in place of synced.
    pub fn durability(self, durability: Durability) -> Append<T> {
        Append { durability, ..self }
    }

    /// Appends only if the first record gets this offset. Otherwise it fails with [`ErrorKind::Conflict`].
    pub fn if_end(self, offset: u64) -> Append<T> {
        Append { expected_end: Some(offset), ..self }
    }

    /// Blocks the calling thread until the append has ended.
    pub fn wait(self) -> Result<T> {
        futures_lite::future::block_on(self)
    }
}

impl<T> Future for Append<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let Append { link, batch, expected_end, durability, answer, output } = &mut *self;
        if let Some(batch) = batch.take() {
            let batch = batch.map_err(|why| Error::new(ErrorKind::Invalid, &link.id.dir, why))?;
            let (id, expected_end, durability) = (link.id.clone(), *expected_end, *durability);
            let upcoming = batch.as_ref().map(|it| Upcoming::new(&id, it.batch().bytes()));
            *answer =
                Some(link.threads.queue(link.shard, upcoming, move |shard, reply| async move {
                    let append =
                        async { shard.log(&id)?.append(batch, expected_end, durability).await };
                    shard.answer_append(reply, pin!(append)).await;
                }));
        }
        let answer = answer.as_mut().expect("an append is not polled after its end");
        Poll::Ready(link.threads.result(ready!(Pin::new(answer).poll(cx))).map(*output))
    }
}

impl<T> fmt::Debug for Append<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Append").field("log", &self.link.id.name).finish_non_exhaustive()
    }
}
