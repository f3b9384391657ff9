//! The way of a result from a shard to its caller.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use futures_lite::future::or;

use crate::error::Result;

/// The fate of work whose caller has stopped waiting.
#[derive(Clone, Copy)]
pub(crate) enum OnDrop {
    /// It ends at its next wait. It must leave nothing half done there.
    Cancel,
    Finish,
}

enum Message<T> {
    Done(Result<T>),
    /// The result follows by this answer, probably before this time.
    Soon(Answer<T>, Instant),
}

/// The shard's end.
pub(crate) struct Reply<T>(oneshot::Sender<Message<T>>);

/// The caller's end. It yields nothing if the shard has ended first.
pub(crate) struct Answer<T>(oneshot::Receiver<Message<T>>);

pub(crate) fn channel<T>() -> (Reply<T>, Answer<T>) {
    let (reply, answer) = oneshot::channel();
    (Reply(reply), Answer(answer))
}

impl<T> Reply<T> {
    pub(crate) fn send(self, result: Result<T>) {
        // The caller may have stopped waiting.
        let _ = self.0.send(Message::Done(result));
    }

    /// Does the work, and sends its result.
    pub(crate) async fn after(mut self, on_drop: OnDrop, work: impl Future<Output = Result<T>>) {
        let cancelled = async {
            match on_drop {
                OnDrop::Cancel => self.0.cancellation().await,
                OnDrop::Finish => std::future::pending().await,
            }
            None
        };
        if let Some(result) = or(cancelled, async { Some(work.await) }).await {
            self.send(result);
        }
    }

    /// Wakes the caller ahead of the result, and has it poll for that for at most `limit`.
    pub(crate) fn announce(self, limit: Duration) -> Reply<T> {
        let (reply, answer) = channel();
        let _ = self.0.send(Message::Soon(answer, Instant::now() + limit));
        reply
    }
}

impl<T> Future for Answer<T> {
    type Output = Option<Result<T>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        let mut polls_until = None;
        loop {
            // Without a waker, so that the shard has nobody to wake.
            let message = match polls_until.is_some_and(|until| Instant::now() < until) {
                true => self.0.try_recv(),
                false => ready!(Pin::new(&mut self.0).poll(cx)).map(Some),
            };
            match message {
                Ok(Some(Message::Done(result))) => return Poll::Ready(Some(result)),
                Ok(Some(Message::Soon(next, until))) => (*self, polls_until) = (next, Some(until)),
                Ok(None) => std::thread::yield_now(),
                Err(oneshot::Canceled) => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const LONG: Duration = Duration::from_hours(1);

    #[test]
    fn an_announced_result_arrives_within_its_time_or_after_it() {
        let (reply, answer) = channel();
        let reply = reply.announce(LONG);
        std::thread::spawn(|| reply.send(Ok(1)));
        assert!(matches!(block_on(poll_once(answer)), Some(Some(Ok(1)))));

        let (reply, mut answer) = channel();
        let reply = reply.announce(Duration::from_micros(1));
        assert!(block_on(poll_once(&mut answer)).is_none());
        reply.send(Ok(2));
        assert!(matches!(block_on(answer), Some(Ok(2))));
    }

    #[test]
    fn each_end_notices_that_the_other_has_gone_after_an_announcement() {
        let (reply, answer) = channel::<()>();
        drop(reply.announce(LONG));
        assert!(block_on(answer).is_none());

        let (reply, answer) = channel::<()>();
        let reply = reply.announce(LONG);
        drop(answer);
        block_on(reply.after(OnDrop::Cancel, std::future::pending()));
    }
}
