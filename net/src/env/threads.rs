//! Environments in which a process can run its shards.

use std::future::Future;

use engine::env::epoll::{self, EpollEnv};
use engine::env::uring::{self, UringEnv};
use engine::env::{ShardOptions, Shards, StartError};

use super::NetEnv;
use super::port::Binding;

/// An environment of a real machine.
pub trait Threads: NetEnv<Binding = Binding> {
    /// Starts one shard for each of `ends`.
    fn start<S, F, Fut, T>(
        options: &ShardOptions,
        ends: Vec<S>,
        body: F,
    ) -> Result<Shards<T>, StartError>
    where
        S: Send + 'static,
        F: Fn(Self, S) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static;
    /// Which shard this is, and of how many.
    fn position(&self) -> (usize, usize);
}

impl Threads for UringEnv {
    fn start<S, F, Fut, T>(
        options: &ShardOptions,
        ends: Vec<S>,
        body: F,
    ) -> Result<Shards<T>, StartError>
    where
        S: Send + 'static,
        F: Fn(Self, S) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        uring::start_shards(options, ends, body)
    }

    fn position(&self) -> (usize, usize) {
        (self.shard(), self.shards())
    }
}

impl Threads for EpollEnv {
    fn start<S, F, Fut, T>(
        options: &ShardOptions,
        ends: Vec<S>,
        body: F,
    ) -> Result<Shards<T>, StartError>
    where
        S: Send + 'static,
        F: Fn(Self, S) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        epoll::start_shards(options, ends, body)
    }

    fn position(&self) -> (usize, usize) {
        (self.shard(), self.shards())
    }
}
