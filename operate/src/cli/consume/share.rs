//! `ringbolt consume --share-group`: prints the records that a member of a share group gets, and accepts those that are taken.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use client::admin::{Admin, Delivery, ShareMember};

use super::membership::{self, Membership, TICK};
use super::sink::Sink;
use super::{IDLE_WAIT, Line};
use crate::cli::{Outcome, output};

/// Most records of one fetch.
const RECORDS_MAX: usize = 500;
/// Without `--follow`, the member stops when its leaders have had nothing for this long.
const IDLE_MAX: Duration = Duration::from_secs(1);

struct Consumer<'a> {
    line: &'a Line,
    admin: &'a mut Admin,
    member: ShareMember,
    sink: Sink<()>,
    /// The records that it may still print.
    left: usize,
    /// The records that are neither accepted nor released, in the order of the output. The reader has the first `taken`.
    held: VecDeque<Delivery>,
    taken: usize,
    fetched_at: Instant,
    accepted_at: Instant,
    renewed_at: Instant,
    /// Since when, and for how many fetches, it has had partitions and no records.
    idle_since: Instant,
    idle_fetches: usize,
}

pub(super) fn consume(line: &Line, admin: &mut Admin, group: &str) -> Outcome {
    let (member, now) = (ShareMember::join(admin, group, &line.topic)?, Instant::now());
    let mut consumer = Consumer {
        line,
        admin,
        member,
        sink: Sink::watched(),
        left: line.count.unwrap_or(usize::MAX),
        held: VecDeque::new(),
        taken: 0,
        fetched_at: now,
        accepted_at: now,
        renewed_at: now,
        idle_since: now,
        idle_fetches: 0,
    };
    let outcome = membership::run(&mut consumer);
    // Leaving releases the records that it still holds.
    consumer.member.leave(consumer.admin);
    outcome
}

impl Consumer<'_> {
    /// Accepts the deliveries that the reader has taken whole.
    fn accept_whole(&mut self) {
        self.taken += self.sink.taken().count();
        while let Some(delivery) = self.held.pop_front_if(|it| it.records.len() <= self.taken) {
            self.accept(&delivery);
        }
    }

    fn accept(&mut self, delivery: &Delivery) {
        let count = delivery.records.len();
        self.taken -= count;
        self.accepted_at = Instant::now();
        if let Err(error) = self.member.acknowledge(self.admin, delivery, count) {
            warn_of_repeats(delivery, error);
        }
    }

    /// How long a leader may wait for records.
    fn fetch_wait(&self) -> Duration {
        if self.idle_fetches < self.member.leaders() {
            Duration::ZERO
        } else if self.held.is_empty() {
            IDLE_WAIT
        } else {
            // The held records may fill the group's window, which then opens only when this member accepts them.
            self.fetched_at.elapsed().min(IDLE_WAIT)
        }
    }
}

fn warn_of_repeats(delivery: &Delivery, error: client::admin::Error) {
    output::note(format!("{}: printed records may be delivered again: {error}.", delivery.id));
}

impl Membership for Consumer<'_> {
    type Tag = ();

    fn sink(&mut self) -> &mut Sink<()> {
        &mut self.sink
    }

    fn advance(&mut self) -> Outcome<bool> {
        if self.held.iter().any(Delivery::is_repeated) {
            // A reader that keeps failing must not use up the tries of records that it never gets to.
            self.sink.drain(TICK)?;
            return Ok(true);
        }
        let wait = self.fetch_wait();
        let deliveries = self.member.fetch(self.admin, self.left.min(RECORDS_MAX), wait)?;
        let is_idle = deliveries.is_empty() && self.member.is_assigned();
        self.idle_fetches = if is_idle { self.idle_fetches + 1 } else { 0 };
        if !is_idle || !self.held.is_empty() {
            self.idle_since = Instant::now();
        }
        for delivery in deliveries {
            self.fetched_at = Instant::now();
            self.held.push_back(delivery);
            let delivery = &self.held[self.held.len() - 1];
            for record in delivery.records.iter().take(self.left) {
                self.sink.push(|out| self.line.render(&delivery.id, record.clone(), out))?;
                self.sink.mark(());
                self.left -= 1;
            }
        }
        if self.left == 0 {
            self.sink.complete();
        }
        let is_exhausted =
            self.idle_fetches > 2 * self.member.leaders() && self.idle_since.elapsed() > IDLE_MAX;
        Ok(self.left > 0 && (self.line.follow || !is_exhausted))
    }

    fn keep_alive(&mut self) -> Outcome {
        self.member.heartbeat_if_due(self.admin)?;
        self.accept_whole();
        if self.accepted_at.elapsed() >= TICK {
            self.commit()?;
        }
        if self.renewed_at.elapsed() >= self.member.lock_duration() / 3 {
            self.renewed_at = Instant::now();
            for delivery in &self.held {
                if let Err(error) = self.member.renew(self.admin, delivery) {
                    warn_of_repeats(delivery, error);
                }
            }
        }
        Ok(())
    }

    fn on_unread(&self) -> Outcome {
        const COST: &str = "Each unread record has used one of its deliveries, and the group gives it up \
                            after share.delivery.count.limit of them";
        if self.held.iter().any(Delivery::is_repeated) {
            return Err(
                format!("the output was closed before repeated records were read. {COST}").into()
            );
        }
        output::note(format!(
            "The output was closed early. {COST}. To take only some records, use -n."
        ));
        Ok(())
    }

    fn commit(&mut self) -> Outcome {
        self.accept_whole();
        if let Some(first) = self.held.front_mut().filter(|_| self.taken > 0) {
            let taken = first.split_front(self.taken);
            self.accept(&taken);
        }
        Ok(())
    }
}
