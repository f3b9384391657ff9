//! A store's side of its device's [`IoScheduler`]: it times the store's writes and flushes, and has the present route.
//!
//! An append only adds to the store's own counters. Those reach the scheduler with the next operation that ends.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::backlog::Backlog;
use crate::env::Env;
use crate::iosched::{Appends, Begun, Completion, Io, IoScheduler, Route};
use crate::time::Instant;

/// How a store chooses between its journal and its segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routing {
    /// By what it measures on the device.
    #[default]
    Measured,
    /// All logs change their route at random, about once in this time. It is for tests of durability.
    Random(Duration),
}

pub(crate) struct Meter<E: Env> {
    env: E,
    scheduler: Arc<IoScheduler>,
    backlog: Rc<Backlog>,
    routing: Routing,
    route: Cell<Route>,
    /// With [`Routing::Random`]: the time of the next change.
    changes_at: Cell<Instant>,
    appends: Cell<Appends>,
    reported_at: Cell<Instant>,
}

/// An operation in flight. It ends when this is dropped.
pub(crate) struct Metered<'m, E: Env> {
    meter: &'m Meter<E>,
    begun: Begun,
    completion: Completion,
}

impl<E: Env> Meter<E> {
    pub(crate) fn new(
        env: &E,
        scheduler: Arc<IoScheduler>,
        backlog: Rc<Backlog>,
        routing: Routing,
    ) -> Self {
        let (route, changes_at, appends, reported_at) = Default::default();
        let env = env.clone();
        Meter { env, scheduler, backlog, routing, route, changes_at, appends, reported_at }
    }

    /// The route of the next batches.
    pub(crate) fn route(&self) -> Route {
        if let Routing::Random(mean) = self.routing
            && self.env.now() >= self.changes_at.get()
        {
            let nanos = self.env.random() % (2 * mean.as_nanos() as u64 + 1);
            self.changes_at.set(self.env.now().after(Duration::from_nanos(nanos)));
            let all_thick = Route::Segments { thick_bytes: 0 };
            self.route.set([Route::Journal, all_thick][self.env.random() as usize % 2]);
        }
        self.route.get()
    }

    /// Adds to the counts of appended bytes.
    pub(crate) fn count(&self, add: impl FnOnce(&mut Appends)) {
        let mut appends = self.appends.get();
        add(&mut appends);
        self.appends.set(appends);
    }

    /// Begins an operation that writes the bytes of `completion`.
    pub(crate) fn begin(&self, io: Io, completion: Completion) -> Metered<'_, E> {
        Metered { meter: self, begun: self.scheduler.begin(io, self.env.now()), completion }
    }
}

impl<E: Env> Drop for Metered<'_, E> {
    fn drop(&mut self) {
        let (meter, now) = (self.meter, self.meter.env.now());
        // Before this operation the store may have been idle.
        let since = meter.reported_at.replace(now).max(self.begun.at());
        let waited = meter.backlog.pending_bytes() as f64 * now.since(since).as_secs_f64();
        let completion = Completion { appends: meter.appends.take(), waited, ..self.completion };
        let route = meter.scheduler.end(self.begun, completion, now);
        if meter.routing == Routing::Measured {
            meter.route.set(route);
        }
    }
}
