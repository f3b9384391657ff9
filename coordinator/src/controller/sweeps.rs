//! Decisions that concern more partitions than one entry should hold are made in steps.
//!
//! A step changes at most [`Config::elections_max`](crate::config::Config::elections_max) partitions, and heartbeats and
//! other requests are decided between two steps. Each step leaves a valid state, so a new controller needs none of this
//! volatile state.
//!
//! | the broker | the first step | the last step | after a failover in between |
//! |---|---|---|---|
//! | is fenced | marks it as stopping | fences it | its session ends again |
//! | stops | marks it as stopping | | its fencing moves the rest |
//! | registers or is unregistered | marks it as stopping, unless it is fenced | does that, and replies | the request is sent again |
//! | is unfenced | unfences it | | the new controller elects where it can |
//!
//! A stopping or fenced broker joins no ISR and is never elected. So the partitions behind a cursor need no second look.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::ids::BrokerId;

use super::{Registration, Reply};
use crate::machine::Token;

/// The next partition of a sweep. Topics are in the order of their names. The default is the very first.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    pub topic: Arc<str>,
    pub partition: usize,
}

/// The purpose of a sweep.
#[derive(Debug)]
pub(super) enum Task {
    Fence(BrokerId),
    Stop(BrokerId),
    Register(Token, Box<Registration>),
    Unregister(Token, BrokerId),
    /// Elects leaders for the partitions of one broker that have none, or for all such partitions.
    Welcome(Option<BrokerId>),
    StepAside(BrokerId),
    Rebalance,
}

impl Task {
    /// Whether it ends the registration of this broker.
    pub(super) fn replaces(&self, broker: BrokerId) -> bool {
        match self {
            Task::Register(_, registration) => registration.id == broker,
            Task::Unregister(_, one) => *one == broker,
            _ => false,
        }
    }

    /// Whether it fences or stops this broker.
    pub(super) fn removes(&self, broker: BrokerId) -> bool {
        matches!(self, Task::Fence(one) | Task::Stop(one) if *one == broker)
    }
}

/// The sweeps that are not finished. They take their steps in turns.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    all: VecDeque<(Task, Cursor)>,
    /// Replies that wait until no [`Task::Welcome`] is left.
    held: Vec<(Token, Reply)>,
}

impl Sweeps {
    /// Queues the `rest` of a task, if there is one. Returns whether the task is finished.
    pub(super) fn resume_later(&mut self, task: Task, rest: Option<Cursor>) -> bool {
        rest.map(|cursor| self.all.push_back((task, cursor))).is_none()
    }

    pub(super) fn next(&mut self) -> Option<(Task, Cursor)> {
        self.all.pop_front()
    }

    pub(super) fn has(&self, is: impl Fn(&Task) -> bool) -> bool {
        self.all.iter().any(|(task, _)| is(task))
    }

    pub(super) fn cancel(&mut self, is: impl Fn(&Task) -> bool) {
        self.all.retain(|(task, _)| !is(task));
    }

    /// A broker's registration has ended. The steps so far were about that one.
    pub(super) fn on_replaced(&mut self, broker: BrokerId) {
        self.cancel(|task| task.removes(broker));
        let others = self.all.iter_mut().filter(|(task, _)| task.replaces(broker));
        others.for_each(|(_, cursor)| *cursor = Cursor::default());
    }

    /// Keeps a reply for [`Sweeps::release`].
    pub(super) fn hold(&mut self, to: Token, reply: Reply) {
        self.held.push((to, reply));
    }

    /// The held replies, once all partitions that can have a leader have one.
    pub(super) fn release(&mut self) -> Vec<(Token, Reply)> {
        match self.has(|task| matches!(task, Task::Welcome(_))) {
            true => Vec::new(),
            false => std::mem::take(&mut self.held),
        }
    }
}
