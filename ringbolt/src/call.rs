//! The future that each call returns.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::error::Result;

/// A call that has yet to be made. Await it on any runtime, or [wait](Call::wait) for it on a plain thread.
///
/// It borrows nothing, and does nothing until it is polled. Changes of one log take effect in the order of their first polls.
/// One that is dropped after that takes effect either wholly or not at all.
#[must_use = "a call does nothing until it is awaited or waited for"]
pub struct Call<T>(Pin<Box<dyn Future<Output = Result<T>> + Send>>);

impl<T> Call<T> {
    pub(crate) fn new(call: impl Future<Output = Result<T>> + Send + 'static) -> Call<T> {
        Call(Box::pin(call))
    }

    /// Blocks the calling thread until the call has ended.
    pub fn wait(self) -> Result<T> {
        futures_lite::future::block_on(self)
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}
