//! Lets a machine go on in another runtime of the same leadership, without a load. So it keeps its volatile state: sessions,
//! timers, and rebalances that are under way.

use engine::env::{Env, Queue};
use engine::ids::{LeaderEpoch, Offset};

use super::{RequestError, Runtime, load};
use crate::machine::Machine;

/// The state of a machine between two runtimes.
pub struct Suspended<M: Machine> {
    epoch: LeaderEpoch,
    applied: Offset,
    replicated: M::Replicated,
    volatile: M::Volatile,
    next_token: u64,
}

impl<E: Env, M: Machine> Runtime<E, M> {
    /// Whether it serves, and no request waits for other clients.
    pub fn may_suspend(&self) -> bool {
        let inner = &self.0;
        !self.is_loading() && !inner.is_stale() && inner.driver.is_steady()
    }

    /// Whether it has no request and no effect under way either.
    pub fn is_at_rest(&self) -> bool {
        self.may_suspend() && self.0.driver.is_at_rest()
    }

    /// Ends a runtime that is [at rest](Runtime::is_at_rest), and takes its state.
    pub fn suspend(&self) -> Suspended<M> {
        assert!(self.is_at_rest(), "the caller has checked it in this turn");
        let inner = &self.0;
        let (replicated, (volatile, next_token)) =
            (inner.replicated.take(), inner.driver.take_volatile());
        inner.end(RequestError::NotCoordinator);
        Suspended {
            epoch: self.epoch(),
            applied: inner.applied.get(),
            replicated,
            volatile,
            next_token,
        }
    }

    /// Gives that state to a new runtime of a resumed journal. It loads as usual if the
    /// log has gone on meanwhile.
    pub fn resume(&self, state: Suspended<M>) {
        let inner = &self.0;
        assert!(inner.journal.is_resumed && inner.replays.value() == 0, "it has not begun");
        if (state.epoch, state.applied) != (self.epoch(), inner.journal.end())
            || inner.driver.has_ended()
        {
            return inner.env.spawn(Queue::Request, load(inner.clone()));
        }
        inner.replicated.replace(state.replicated);
        inner.applied.set(state.applied);
        inner.driver.put_volatile(state.volatile, state.next_token);
        inner.replaying.set(false);
        inner.replays.raise(1);
        inner.driver.wake();
    }
}
