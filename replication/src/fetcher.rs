//! A follower's side of a fetch stream, pure: all partitions of one shard that follow one leader
//! broker, as one pipelined sequence of requests.
//!
//! The leader keeps a cursor for each partition, so a request carries only changes: a position
//! (where to put the cursor), a promise (more has become durable), or a partition that left. At least one
//! request always waits at the leader. The follower sends another as soon as it has a change, and
//! the leader keeps a few for the next batches. Responses come in request order. After a lost
//! connection the follower sends its full state in a new session.
//!
//! A link with a long round trip needs many bytes in flight. So while responses are large, all requests but one are
//! under way, and a partition may take more of each ([`Fetcher::on_transfer`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::time::Instant;

use crate::config::ReplicationConfig;
use crate::messages::{AnswerPart, FetchAsk, FetchPart};

/// A partition may take `replica.fetch.max.bytes` of a response for each such part of the round trip. With the
/// defaults that is up to 750 MiB/s.
const ROUND_TRIP_UNIT: Duration = Duration::from_millis(4);

/// The stream to one leader.
#[derive(Debug, Clone)]
pub struct Fetcher {
    config: ReplicationConfig,
    parts: BTreeMap<TopicPartition, Part>,
    /// Partitions with a change to send, except those that back off.
    eager: BTreeSet<TopicPartition>,
    /// Partitions that back off, ordered by the end of their back-off.
    resting: BTreeSet<(Instant, TopicPartition)>,
    /// Partitions removed since the last request of this session.
    forgotten: BTreeSet<TopicPartition>,
    session: u64,
    next_seq: u64,
    in_flight: VecDeque<u64>,
    /// After a lost connection, no request is sent before this time.
    pause_until: Option<Instant>,
    /// Connections lost in a row without a response.
    failures: u32,
    /// The shortest time from a request to its response on this connection.
    round_trip: Option<Duration>,
    /// The last response was large, so the leader probably has more.
    is_behind: bool,
}

#[derive(Debug, Clone)]
struct Part {
    /// The partition's current state. The position is sent only when needed.
    standing: FetchPart,
    /// The request of this session that carried the position; `None`: it must still be sent.
    placed: Option<u64>,
    /// The last promise sent.
    told: Offset,
    /// The end of the back-off, if any.
    rests_until: Option<Instant>,
}

/// One partition's share of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery<B> {
    /// The leader epoch of the request. A partition in another epoch ignores the delivery.
    pub leader_epoch: LeaderEpoch,
    /// The leader's response.
    pub answer: AnswerPart<B>,
}

/// A response arrived out of order: the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the fetch stream got the response to request {got}, but expected {due:?}")]
pub struct OutOfOrder {
    /// The request that the response belongs to.
    pub got: u64,
    /// The request whose response was expected.
    pub due: Option<u64>,
}

impl Fetcher {
    /// A stream without partitions. `session`: any number that differs from those of earlier
    /// streams of this broker to the same leader.
    pub fn new(session: u64, config: ReplicationConfig) -> Fetcher {
        assert!(config.in_flight_max >= 2, "one request waits while the next says something");
        Fetcher {
            config,
            parts: BTreeMap::new(),
            eager: BTreeSet::new(),
            resting: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            session,
            next_seq: 0,
            in_flight: VecDeque::new(),
            pause_until: None,
            failures: 0,
            round_trip: None,
            is_behind: false,
        }
    }

    /// How many partitions it fetches.
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    /// Whether it fetches none.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Whether it fetches this one.
    pub fn contains(&self, id: TopicPartition) -> bool {
        self.parts.contains_key(&id)
    }

    /// The session of the next request.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Requests in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Adds a partition, or resets its cursor after a new leader epoch, a truncation or a response
    /// that did not fit. Responses to earlier requests are ignored for this partition.
    pub fn place(&mut self, standing: FetchPart) {
        assert!(standing.position.is_some(), "a cursor is put somewhere");
        let id = standing.id;
        self.wake(id);
        let told = standing.durable_end;
        let part = Part { standing, placed: None, told, rests_until: None };
        self.parts.insert(id, part);
        self.forgotten.remove(&id);
        self.eager.insert(id);
    }

    /// The same after a pause.
    pub fn place_at(&mut self, standing: FetchPart, at: Instant) {
        self.place(standing);
        let part = self.parts.get_mut(&standing.id).expect("just put");
        part.rests_until = Some(at);
        self.eager.remove(&standing.id);
        self.resting.insert((at, standing.id));
    }

    /// Notes that the log has grown or more of it is durable, so there is a promise to send.
    /// Ignored if the partition is not in this stream, or has another leader epoch there.
    pub fn on_progress(&mut self, standing: FetchPart) {
        let Some(part) = self.parts.get_mut(&standing.id) else { return };
        if part.standing.leader_epoch != standing.leader_epoch {
            return;
        }
        let has_deleted = standing.log_start > part.standing.log_start;
        part.standing = standing;
        let news = part.placed.is_none() || has_deleted || standing.durable_end > part.told;
        if news && part.rests_until.is_none() {
            self.eager.insert(standing.id);
        }
    }

    /// Takes a partition out.
    pub fn remove(&mut self, id: TopicPartition) {
        self.wake(id);
        self.eager.remove(&id);
        if self.parts.remove(&id).is_some() && self.next_seq > 0 {
            self.forgotten.insert(id);
        }
    }

    fn wake(&mut self, id: TopicPartition) {
        if let Some(at) = self.parts.get_mut(&id).and_then(|part| part.rests_until.take()) {
            self.resting.remove(&(at, id));
        }
    }

    /// The next request, if one is due. Send them in this order on one connection.
    pub fn next(&mut self, now: Instant) -> Option<FetchAsk> {
        if self.pause_until.is_some_and(|until| now < until) {
            return None;
        }
        self.pause_until = None;
        while let Some(&(at, id)) = self.resting.first()
            && at <= now
        {
            self.wake(id);
            self.eager.insert(id);
        }
        let news = !self.eager.is_empty() || !self.forgotten.is_empty();
        let heartbeat = self.lacks_requests() && !self.parts.is_empty() && self.next_seq > 0;
        if self.in_flight.len() >= self.config.in_flight_max || !(news || heartbeat) {
            return None;
        }
        let seq = self.next_seq;
        self.next_seq += 1;
        self.in_flight.push_back(seq);
        let parts = std::mem::take(&mut self.eager).into_iter().map(|id| {
            let part = self.parts.get_mut(&id).expect("only partitions of the stream are eager");
            part.told = part.standing.durable_end;
            let position = part.standing.position.filter(|_| part.placed.is_none());
            part.placed.get_or_insert(seq);
            FetchPart { position, ..part.standing }
        });
        Some(FetchAsk {
            session: self.session,
            seq,
            parts: parts.collect(),
            forgotten: std::mem::take(&mut self.forgotten).into_iter().collect(),
            bytes_max: self.config.fetch_bytes_max,
            partition_bytes_max: self.partition_bytes_max(),
            wait_max: self.config.fetch_wait_max,
        })
    }

    /// Notes that a response of so many `bytes` has come, so long after its request.
    pub fn on_transfer(&mut self, bytes: usize, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |known| known.min(took)));
        self.is_behind =
            bytes > self.config.partition_bytes_max.min(self.config.fetch_bytes_max) / 2;
    }

    /// Whether a request is due although it has nothing to say. One always stays free for a promise.
    fn lacks_requests(&self) -> bool {
        self.in_flight.len() < if self.is_behind { self.config.in_flight_max - 1 } else { 1 }
    }

    fn partition_bytes_max(&self) -> usize {
        let ReplicationConfig { partition_bytes_max, fetch_bytes_max, .. } = self.config;
        let units = self.round_trip.unwrap_or_default().div_duration_f64(ROUND_TRIP_UNIT);
        partition_bytes_max
            .saturating_mul(units as usize)
            .min(fetch_bytes_max)
            .max(partition_bytes_max)
    }

    /// Whether a request is in flight, and no further one is due at any time before the next event.
    pub fn is_idle(&self) -> bool {
        !self.lacks_requests()
            && self.eager.is_empty()
            && self.forgotten.is_empty()
            && self.resting.is_empty()
    }

    /// When [`Fetcher::next`] may return a request without any further event.
    pub fn deadline(&self) -> Option<Instant> {
        let rested = self.resting.first().map(|&(at, _)| at);
        match self.pause_until {
            Some(until) if !self.eager.is_empty() => Some(until),
            Some(until) => rested.map(|at| at.max(until)),
            None => rested,
        }
    }

    /// Handles the response to request `seq` of `session`. An ended session yields nothing.
    pub fn on_answer<B>(
        &mut self,
        session: u64,
        seq: u64,
        answers: Vec<AnswerPart<B>>,
    ) -> Result<Vec<Delivery<B>>, OutOfOrder> {
        if session != self.session {
            return Ok(Vec::new());
        }
        let due = self.in_flight.front().copied();
        if due != Some(seq) {
            return Err(OutOfOrder { got: seq, due });
        }
        self.in_flight.pop_front();
        self.failures = 0;
        let deliveries = answers.into_iter().filter_map(|answer| {
            let part = self.parts.get(&answer.id)?;
            let meant = part.rests_until.is_none() && part.placed.is_some_and(|at| at <= seq);
            let leader_epoch = part.standing.leader_epoch;
            meant.then_some(Delivery { leader_epoch, answer })
        });
        Ok(deliveries.collect())
    }

    /// Starts a new session: the connection was lost or timed out, or the leader does not know the
    /// session.
    pub fn on_lost(&mut self, now: Instant) {
        self.failures += 1;
        (self.round_trip, self.is_behind) = (None, false);
        self.session += 1;
        self.next_seq = 0;
        self.in_flight.clear();
        self.forgotten.clear();
        self.pause_until = Some(now.after(self.config.back_off(self.failures)));
        for (id, part) in &mut self.parts {
            part.placed = None;
            if part.rests_until.is_none() {
                self.eager.insert(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests;
