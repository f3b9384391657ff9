//! The leader's side of a fetch stream, pure: one follower's session on one connection.
//!
//! For each partition the stream keeps a cursor (the next offset to send) and the head last sent. A
//! request takes three steps. First [`Stream::on_request`] accepts it, its promises go to the
//! partitions at once, and their verdicts return through [`Stream::on_verdict`]. Then it waits
//! until [`Stream::reads`] find something or [`Stream::is_superseded`]. Last, [`Stream::on_read`]
//! records each read and the response is sent. The cursor advances on the read, not on delivery: a
//! lost response means a lost connection, which ends the session.
//!
//! Waiting requests are credits ([`Stream::holding`]). The request that promises one batch stays to carry a
//! later one, so a batch costs one exchange, and the next can leave while the follower still syncs.
//!
//! When a limit cuts a response short, the partitions that got nothing come first in the next one.
//! A response has only a part of a wide topic, because the follower applies all of it before the next.
//!
//! Only cursors that may have data are read: new ones, and those that had batches. A cursor that
//! found nothing is *calm*. The stream's driver watches its partition and reports changes
//! ([`Stream::stir`]). So the cost of a response depends on its content, not on the number of
//! partitions in the stream.

use std::collections::{BTreeMap, BTreeSet};

use engine::epochs::EpochEnd;
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

use crate::leader::LogMatch;
use crate::messages::{FetchAsk, FetchFault, FetchPart, Outcome, ReplicaFetch};

/// A response may always read this many partitions of one topic.
const TOPIC_READS_MIN: usize = 128;
/// It may read more, so that no topic needs more responses than this.
const RESPONSES_PER_TOPIC_MAX: usize = 16;

/// One follower's session.
#[derive(Debug, Clone)]
pub struct Stream {
    follower: BrokerId,
    broker_epoch: BrokerEpoch,
    session: Option<u64>,
    /// Number that the next request must have.
    next_seq: u64,
    /// How many requests may wait for news.
    held_max: u64,
    /// The last request that put a cursor. No earlier one can carry that partition.
    last_placed: u64,
    cursors: BTreeMap<TopicPartition, Cursor>,
    /// The cursors that are not calm, in serving order. One that returned data moves to the end.
    turns: BTreeMap<u64, TopicPartition>,
    next_turn: u64,
    /// The cursors that were stopped, and perhaps repositioned since.
    troubled: BTreeSet<TopicPartition>,
}

#[derive(Debug, Clone)]
struct Cursor {
    leader_epoch: LeaderEpoch,
    /// Next offset to send; `None`: stopped until the follower sends its position.
    next: Option<Offset>,
    /// The last request that carried the position.
    placed: u64,
    told: Option<Head>,
    trouble: Option<Trouble>,
    /// `None`: it is calm.
    turn: Option<u64>,
}

/// The offsets that a follower receives along with a partition's batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Head {
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The leader's first readable offset.
    pub log_start: Offset,
    /// Every replica has compacted everything below.
    pub cleaned: Offset,
    /// The leader's log is not compacted, and never was.
    pub is_uncompacted: bool,
    /// The leader's [`engine::log::Log::aged`].
    pub aged: Offset,
}

/// Why a cursor was stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The logs diverge.
    Diverging(EpochEnd),
    /// The leader does not serve it.
    Failed(FetchFault),
}

impl<B> From<Trouble> for Outcome<B> {
    fn from(trouble: Trouble) -> Outcome<B> {
        match trouble {
            Trouble::Diverging(end) => Outcome::Diverging(end),
            Trouble::Failed(fault) => Outcome::Failed(fault),
        }
    }
}

/// A partition to read for the response, in the order in which the byte limit is spent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read {
    /// The partition.
    pub id: TopicPartition,
    /// The follower's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The first offset to read.
    pub from: Offset,
    /// The head last sent to the follower. A different one must be sent.
    pub told: Option<Head>,
    /// The request that positioned the cursor. During the read, a newer request may position it at
    /// the same offset. The follower then ignores the response that this read is for.
    pub placed: u64,
}

/// The request does not belong to this session: the follower must begin a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("request {seq} of session {session} is not the next one of the fetch stream")]
pub struct NotNext {
    /// Its session.
    pub session: u64,
    /// Its number.
    pub seq: u64,
}

impl Stream {
    /// A stream for one follower in one broker epoch.
    pub fn new(follower: BrokerId, broker_epoch: BrokerEpoch) -> Stream {
        Stream {
            follower,
            broker_epoch,
            session: None,
            next_seq: 0,
            held_max: 1,
            last_placed: 0,
            cursors: BTreeMap::new(),
            turns: BTreeMap::new(),
            next_turn: 0,
            troubled: BTreeSet::new(),
        }
    }

    /// Lets several requests wait, if the follower may have `in_flight_max`. One stays free for its next promise.
    pub fn holding(self, in_flight_max: usize) -> Stream {
        Stream { held_max: in_flight_max.max(2) as u64 - 1, ..self }
    }

    /// Accepts a request. Pass the returned fetches to the partitions in order, before anything
    /// else from this stream.
    pub fn on_request(&mut self, ask: &FetchAsk) -> Result<Vec<ReplicaFetch>, NotNext> {
        if ask.seq == 0 && self.session.is_none_or(|known| known != ask.session) {
            self.session = Some(ask.session);
            self.next_seq = 0;
            self.last_placed = 0;
            self.cursors.clear();
            self.turns.clear();
            self.troubled.clear();
        }
        if self.session != Some(ask.session) || self.next_seq != ask.seq {
            return Err(NotNext { session: ask.session, seq: ask.seq });
        }
        self.next_seq += 1;
        for id in &ask.forgotten {
            if let Some(turn) = self.cursors.remove(id).and_then(|cursor| cursor.turn) {
                self.turns.remove(&turn);
            }
        }
        let fetch = |part: &FetchPart| ReplicaFetch {
            replica: self.follower,
            broker_epoch: self.broker_epoch,
            part: *part,
        };
        let fetches = ask.parts.iter().map(fetch).collect();
        ask.parts.iter().for_each(|part| self.on_part(ask.seq, part));
        Ok(fetches)
    }

    fn on_part(&mut self, seq: u64, part: &FetchPart) {
        let known = self.cursors.get(&part.id);
        if known.is_some() && part.position.is_none() {
            return;
        }
        let turn = known.and_then(|cursor| cursor.turn).unwrap_or_else(|| self.take_turn(part.id));
        let leader_epoch = part.leader_epoch;
        // Without a position it is stopped: the partition's verdict will say so.
        let (next, told, trouble, turn) = (None, None, None, Some(turn));
        let cursor = Cursor { leader_epoch, next, placed: seq, told, trouble, turn };
        self.cursors.insert(part.id, cursor);
        self.last_placed = seq;
    }

    /// The last place in the order.
    fn take_turn(&mut self, id: TopicPartition) -> u64 {
        self.next_turn += 1;
        self.turns.insert(self.next_turn, id);
        self.next_turn
    }

    /// A partition may have news: batches behind the cursor, or another head.
    pub fn stir(&mut self, id: TopicPartition) {
        let calm = |cursor: &&Cursor| cursor.turn.is_none() && cursor.next.is_some();
        if self.cursors.get(&id).filter(calm).is_some() {
            let turn = self.take_turn(id);
            self.cursors.entry(id).and_modify(|cursor| cursor.turn = Some(turn));
        }
    }

    /// Makes a cursor calm although its read had batches: the caller watches the partition from their end.
    pub fn on_watched(&mut self, id: TopicPartition) {
        if let Some(turn) = self.cursors.get_mut(&id).and_then(|cursor| cursor.turn.take()) {
            self.turns.remove(&turn);
        }
    }

    /// How many partitions it has.
    pub fn partitions(&self) -> usize {
        self.cursors.len()
    }

    /// Its partitions.
    pub fn ids(&self) -> impl Iterator<Item = TopicPartition> {
        self.cursors.keys().copied()
    }

    /// Any partition may have news.
    pub fn stir_all(&mut self) {
        let ids: Vec<TopicPartition> = self.cursors.keys().copied().collect();
        ids.into_iter().for_each(|id| self.stir(id));
    }

    /// Whether too many newer requests have come, or one with a position: then this one
    /// is answered at once, with what there is.
    pub fn is_superseded(&self, seq: u64) -> bool {
        self.next_seq > seq + self.held_max || self.last_placed > seq
    }

    /// Records the partition's verdict on its part of request `seq`.
    pub fn on_verdict(
        &mut self,
        seq: u64,
        part: &FetchPart,
        verdict: Result<LogMatch, FetchFault>,
    ) {
        let Some(cursor) = self.cursors.get_mut(&part.id) else { return };
        if seq < cursor.placed {
            return;
        }
        match (verdict, part.position) {
            (Ok(LogMatch::Fits), Some(position)) => cursor.next = Some(position.offset),
            (Ok(LogMatch::Fits), None) => {}
            (Ok(LogMatch::Diverging(end)), _) => self.stop(part.id, Trouble::Diverging(end)),
            (Err(fault), _) => self.stop(part.id, Trouble::Failed(fault)),
        }
    }

    /// Whether there is something to answer to request `seq` before anything is read.
    pub fn has_trouble(&self, seq: u64) -> bool {
        self.troubled
            .iter()
            .filter_map(|id| self.cursors.get(id))
            .any(|cursor| cursor.placed <= seq && cursor.trouble.is_some())
    }

    /// The faults of stopped cursors for the response to `seq`. Each is returned once.
    pub fn take_troubles(&mut self, seq: u64) -> Vec<(TopicPartition, Trouble)> {
        let (mut told, cursors) = (Vec::new(), &mut self.cursors);
        self.troubled.retain(|id| {
            let Some(cursor) = cursors.get_mut(id) else { return false };
            if cursor.placed <= seq {
                told.extend(cursor.trouble.take().map(|trouble| (*id, trouble)));
            }
            cursor.trouble.is_some()
        });
        told
    }

    /// The reads for the response to `seq`: the cursors that are not calm, up to the share of each topic.
    /// Skips cursors that a newer request positioned, since the follower waits for the newer response.
    pub fn reads(&self, seq: u64) -> Vec<Read> {
        let share = TOPIC_READS_MIN.max(self.cursors.len() / RESPONSES_PER_TOPIC_MAX);
        if self.turns.len() <= share {
            return self.turns.values().filter_map(|id| self.read(*id, seq)).collect();
        }
        let (mut reads, mut topics) = (Vec::new(), BTreeMap::new());
        for id in self.turns.values() {
            let of_topic = topics.entry(id.topic).or_insert(0);
            if *of_topic < share
                && let Some(read) = self.read(*id, seq)
            {
                *of_topic += 1;
                reads.push(read);
            }
        }
        reads
    }

    /// Whether [`Stream::reads`] has any.
    pub fn has_reads(&self, seq: u64) -> bool {
        self.turns.values().any(|id| self.read(*id, seq).is_some())
    }

    fn read(&self, id: TopicPartition, seq: u64) -> Option<Read> {
        let Cursor { leader_epoch, told, placed, next, .. } = self.cursors[&id];
        (placed <= seq).then_some(Read { id, leader_epoch, from: next?, told, placed })
    }

    /// Records that a partition was read from `from` up to `next`. Returns whether it belongs in
    /// the response: it has batches or a new head, and its cursor has not moved meanwhile. Without
    /// batches the cursor becomes calm, and the caller must watch the partition.
    pub fn on_read(&mut self, read: &Read, next: Offset, head: Head) -> bool {
        let Some(cursor) = self.cursors.get_mut(&read.id) else { return false };
        if !cursor.is_of(read) {
            return false;
        }
        let found = next > read.from;
        let news = found || cursor.told != Some(head);
        cursor.next = Some(next);
        cursor.told = Some(head);
        if let Some(turn) = cursor.turn.take() {
            self.turns.remove(&turn);
        }
        if found {
            self.stir(read.id);
        }
        news
    }

    /// A partition could not be read.
    pub fn on_unreadable(&mut self, read: &Read, fault: FetchFault) {
        if self.cursors.get(&read.id).is_some_and(|cursor| cursor.is_of(read)) {
            self.stop(read.id, Trouble::Failed(fault));
        }
    }

    /// Stops reading a partition until the follower sends its position.
    fn stop(&mut self, id: TopicPartition, trouble: Trouble) {
        let Some(cursor) = self.cursors.get_mut(&id) else { return };
        (cursor.next, cursor.told, cursor.trouble) = (None, None, Some(trouble));
        if let Some(turn) = cursor.turn.take() {
            self.turns.remove(&turn);
        }
        self.troubled.insert(id);
    }
}

impl Cursor {
    /// Whether the cursor is still where a read began.
    fn is_of(&self, read: &Read) -> bool {
        self.next == Some(read.from) && self.placed == read.placed
    }
}

#[cfg(test)]
mod tests;
