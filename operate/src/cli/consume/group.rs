//! `ringbolt consume --group`: prints the partitions that a member of a consumer group gets, and commits what is taken.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin::{Admin, GroupMember, TopicPartition};

use super::membership::{self, Membership};
use super::sink::Sink;
use super::{Cursor, IDLE_WAIT, Line, Position};
use crate::cli::{Outcome, output};

/// The time between two commits.
const COMMIT_EVERY: Duration = Duration::from_millis(500);
/// How long the reader may take for the records of a partition that goes to another member. That one repeats the rest.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(3);

struct Consumer<'a> {
    line: &'a Line,
    group: &'a str,
    admin: &'a mut Admin,
    member: GroupMember,
    cursor: Cursor,
    sink: Sink<Position>,
    /// By partition, the offset behind the records that were taken since the last commit.
    uncommitted: BTreeMap<i32, i64>,
    committed_at: Instant,
}

pub(super) fn consume(line: &Line, admin: &mut Admin, group: &str) -> Outcome {
    let mut consumer = Consumer {
        line,
        group,
        admin,
        member: GroupMember::new(group, &line.topic),
        cursor: Cursor::new(line.count),
        sink: Sink::watched(),
        uncommitted: BTreeMap::new(),
        committed_at: Instant::now(),
    };
    let outcome = membership::run(&mut consumer);
    consumer.member.leave(consumer.admin);
    outcome
}

impl Consumer<'_> {
    fn collect_taken(&mut self) {
        let mut taken = self.sink.taken().peekable();
        while let Some(Position { partition, next }) = taken.next() {
            if taken.peek().is_none_or(|it| it.partition != partition) {
                self.uncommitted.insert(partition, next);
            }
        }
    }

    fn store(&mut self, offsets: &[(TopicPartition, i64)]) -> Outcome {
        if !offsets.is_empty() && !self.member.commit(self.admin, offsets)? {
            output::note(format!(
                "{} has gone on without this member: the last records may be delivered again.",
                self.group
            ));
        }
        Ok(())
    }
}

impl Membership for Consumer<'_> {
    type Tag = Position;

    fn sink(&mut self) -> &mut Sink<Position> {
        &mut self.sink
    }

    fn advance(&mut self) -> Outcome<bool> {
        let mut new = self.member.assignment();
        new.retain(|id| !self.cursor.next.contains_key(id));
        if !new.is_empty() {
            let (next, ends) = self.line.range(self.admin, &new)?;
            // The start of a new partition is committed too: the next run must not begin at a later end.
            self.store(&Vec::from_iter(next.clone()))?;
            self.cursor.next.extend(next);
            self.cursor.ends.extend(ends);
        } else if !self.cursor.open().is_empty() {
            self.line.fetch(self.admin, &mut self.cursor, &mut self.sink)?;
        } else if !self.line.follow
            && self.member.is_joined()
            // During a rebalance it may get more.
            && self.admin.group(self.group)?.state == "Stable"
        {
            return Ok(false);
        } else {
            std::thread::sleep(IDLE_WAIT);
        }
        if self.cursor.left == 0 {
            self.sink.complete();
        }
        Ok(self.cursor.left > 0)
    }

    fn keep_alive(&mut self) -> Outcome {
        self.collect_taken();
        self.member.heartbeat(self.admin)?;
        let assigned = self.member.assignment();
        // The assignment is sorted.
        let is_kept = |id: &TopicPartition| assigned.binary_search(id).is_ok();
        if !self.cursor.next.keys().all(is_kept) {
            self.sink.drain(HANDOVER_WAIT_MAX)?;
            self.commit()?;
            self.cursor.next.retain(|id, _| is_kept(id));
        } else if self.committed_at.elapsed() >= COMMIT_EVERY {
            self.commit()?;
        }
        Ok(())
    }

    fn on_unread(&self) -> Outcome {
        output::note(
            "The output was closed early, so its last records will be delivered again. \
             To take only some records, use -n.",
        );
        Ok(())
    }

    fn commit(&mut self) -> Outcome {
        self.collect_taken();
        let offsets = std::mem::take(&mut self.uncommitted)
            .into_iter()
            .map(|(partition, next)| (TopicPartition::new(&self.line.topic, partition), next));
        let owned = Vec::from_iter(offsets.filter(|(id, _)| self.cursor.next.contains_key(id)));
        self.committed_at = Instant::now();
        self.store(&owned)
    }
}
