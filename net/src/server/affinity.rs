//! A connection moves to the shard that owns most of the partitions that it uses. Its requests then wake
//! one thread instead of two, and shards that own nothing busy sleep.
//!
//! A connection moves between two requests, when all earlier ones are answered, so order is kept.
//! The bytes that have arrived move with it. A follower moves before its first request, because its
//! stream cannot move. If its partitions do, the stream is closed, and the follower begins another.
//!
//! A parked shard passes each connection on at its next request. When the width changes, connections without such a
//! shard are dealt anew, and a hot shard may send some away.

use std::cell::Cell;

use engine::env::Queue;
use engine::ids::{PartitionIndex, TopicPartition};
use wire::fetch::FetchRequest;
use wire::produce::ProduceRequest;
use wire::share_fetch::ShareFetchRequest;
use wire::{Message, Reader, RequestHeader};

use super::authentication::Authentication;
use super::{Arrival, Connection, serve};
use crate::broker::shard::Shard;
use crate::broker::topic_of;
use crate::env::{NetEnv, Stream};
use crate::scaling::sample::Meter;

/// Number of requests in a sample. Their partitions decide which shard serves the connection.
const SAMPLE_REQUESTS: u32 = 8;
/// Requests between two samples.
const REST_REQUESTS: u32 = 1_000;
/// Largest request that a connection takes along, in bytes.
const CARRIED_BYTES_MAX: usize = 2 << 20;

/// Why a connection has come from another shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// That shard is parked, and this one was next.
    Parked,
    /// Its sample has chosen this one.
    Sample,
    /// That shard is hot.
    Shed,
}

/// Counts the partitions that a connection uses, by owning shard.
#[derive(Default)]
pub(super) struct Affinity {
    /// Requests until the next sample begins.
    rest: u32,
    sampled: u32,
    /// Partitions of the sample, by shard.
    counts: Vec<usize>,
    /// The sample has a Fetch.
    reads: bool,
    /// The version of the routes at the start of the sample.
    routed: u64,
    /// The width for which it was last dealt.
    width: usize,
    /// It reads, or has no shard that owns most of its partitions. So it costs little more on any other.
    is_movable: bool,
    /// It does not return to its partitions while several shards are active.
    is_shed: bool,
    /// For the shard's [`Meter`].
    metered: u64,
}

/// The next shard for a connection that may go to any.
#[derive(Default)]
struct Dealer(Cell<usize>);

/// The shard that has more than two thirds of the counts.
fn majority(counts: &[usize]) -> Option<usize> {
    let all: usize = counts.iter().sum();
    counts.iter().position(|count| 3 * count > 2 * all)
}

impl Affinity {
    /// The state of a connection that is new to a shard.
    pub(super) fn new<E: NetEnv>(shard: &Shard<E>, reason: Option<Reason>) -> Affinity {
        Affinity {
            rest: if reason == Some(Reason::Sample) { REST_REQUESTS } else { 0 },
            routed: shard.routes.version(),
            width: shard.routes.width(),
            is_shed: reason == Some(Reason::Shed),
            ..Affinity::default()
        }
    }

    /// The shard that should serve the connection, from this request on.
    fn on_request<E: NetEnv>(&mut self, shard: &Shard<E>, frame: &[u8]) -> Option<(usize, Reason)> {
        let (width, version) = (shard.routes.width(), shard.routes.version());
        if std::mem::replace(&mut self.routed, version) != version {
            (self.rest, self.sampled) = (0, 0);
            self.counts.clear();
        }
        if shard.index >= width {
            self.count(shard, frame);
            let owner = majority(&std::mem::take(&mut self.counts)).filter(|owner| *owner < width);
            return Some((owner.unwrap_or(shard.index % width), Reason::Parked));
        }
        if self.is_movable
            && !shard.routes.is_fixed()
            && let Some(to) = shard.state::<Meter>().on_request(&mut self.metered)
        {
            return Some((to, Reason::Shed));
        }
        if self.rest > 0 {
            self.rest -= 1;
            return None;
        }
        self.count(shard, frame);
        if self.sampled < SAMPLE_REQUESTS {
            return None;
        }
        (self.rest, self.sampled) = (REST_REQUESTS, 0);
        let owner = majority(&std::mem::take(&mut self.counts)).filter(|owner| *owner < width);
        self.is_movable = std::mem::take(&mut self.reads) || owner.is_none();
        self.is_shed &= width > 1;
        let is_dealt = std::mem::replace(&mut self.width, width) < width;
        let deal = || {
            let Dealer(next) = shard.state();
            (shard.index + next.replace(next.get() + 1)) % width
        };
        let to = owner.or_else(|| is_dealt.then(deal)).filter(|_| !self.is_shed);
        to.map(|to| (to, Reason::Sample))
    }

    /// Adds a request to the sample.
    fn count<E: NetEnv>(&mut self, shard: &Shard<E>, frame: &[u8]) -> Option<()> {
        self.counts.resize(shard.count, 0);
        let image = shard.image();
        let mut count = |name: &str, id, index| {
            if let Some(topic) = topic_of(&image, name, id) {
                let id = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
                self.counts[shard.owner(id)] += 1;
            }
        };
        let mut reader = Reader::of_request(frame);
        let header = RequestHeader::decode(&mut reader).ok()?;
        self.sampled += match header.api.key {
            ProduceRequest::KEY => {
                for topic in ProduceRequest::decode(&mut reader, header.version).ok()?.topics.iter()
                {
                    topic
                        .partitions
                        .iter()
                        .for_each(|of| count(topic.name, topic.topic_id, of.index));
                }
                1
            }
            FetchRequest::KEY => {
                let request = FetchRequest::decode(&mut reader, header.version).ok()?;
                for topic in request.topics.iter() {
                    topic
                        .partitions
                        .iter()
                        .for_each(|of| count(topic.topic, topic.topic_id, of.partition));
                }
                self.reads = true;
                if request.stream_seq < 0 { 1 } else { SAMPLE_REQUESTS }
            }
            ShareFetchRequest::KEY => {
                let request = ShareFetchRequest::decode(&mut reader, header.version).ok()?;
                for topic in request.topics.iter() {
                    topic
                        .partitions
                        .iter()
                        .for_each(|of| count("", topic.topic_id, of.partition_index));
                }
                1
            }
            _ => 0,
        };
        Some(())
    }
}

impl<E: NetEnv> Connection<E> {
    /// The shard that should serve this request and the following ones, if that is another one.
    pub(super) fn better_shard(
        &self,
        affinity: &mut Affinity,
        frame: &[u8],
    ) -> Option<(usize, Reason)> {
        let shard = &self.shard;
        if shard.count == 1 || self.follower.borrow().is_some() || frame.len() > CARRIED_BYTES_MAX {
            return None;
        }
        affinity.on_request(shard, frame).filter(|(to, _)| *to != shard.index)
    }

    /// Whether it has a follower's stream that another shard should serve, since partitions have moved.
    pub(super) fn is_stream_misplaced(&self, affinity: &mut Affinity) -> bool {
        let (shard, version) = (&self.shard, self.shard.routes.version());
        let follower = self.follower.borrow();
        let Some(stream) = follower.as_ref().filter(|_| affinity.routed != version) else {
            return false;
        };
        affinity.routed = version;
        let mut counts = vec![0; shard.count];
        stream.for_each(|id| counts[shard.owner(id)] += 1);
        let owner = majority(&counts).filter(|owner| *owner < shard.routes.width());
        shard.index >= shard.routes.width() || owner.is_some_and(|owner| owner != shard.index)
    }

    /// Duplicates the socket for shard `to`, once all started requests are answered. `None`: the connection has to stay.
    pub(super) async fn detach_for(&self, to: usize) -> Option<<E::Stream as Stream>::Detached> {
        let has_room = |shard: &Shard<E>| {
            shard.0.budget.left() > shard.0.budget.bytes_max() / 2
                && shard.phase.stopping.value() == 0
        };
        debug_assert_eq!(self.answered.value(), self.started.value());
        self.flush().await.ok()?;
        let has_refusals = !self.refusals.borrow().is_empty();
        if has_refusals || !self.shard.call_now(to, has_room).answer().await {
            return None;
        }
        self.channel.socket.detach().ok()
    }

    /// Hands the connection to shard `to`, with the bytes that are read and `unhandled`.
    pub(super) fn move_to(
        &self,
        (to, reason): (usize, Reason),
        detached: <E::Stream as Stream>::Detached,
        authentication: Authentication,
        unhandled: Vec<u8>,
    ) {
        self.has_moved.set(true);
        self.shard.connections().leave(self);
        let (counted, tls) = (self.counted.take(), self.channel.set_tls(None));
        let (software, moved) = (self.timing.software.take(), Some((reason, unhandled)));
        let arrival = Arrival { authentication, counted, tls, software, moved };
        self.shard.call_now(to, move |shard| take_over(shard, detached, arrival));
    }
}

fn take_over<E: NetEnv>(
    shard: &Shard<E>,
    detached: <E::Stream as Stream>::Detached,
    arrival: Arrival,
) {
    let Some(pass) = shard.phase.gate.enter() else { return };
    match shard.env().attach(detached) {
        Ok(stream) => {
            tracing::debug!(peer = %stream.peer(), shard = shard.index, "a connection has moved");
            let serving = serve(shard.clone(), stream, arrival, pass);
            shard.env().spawn(Queue::Request, serving);
        }
        Err(error) => tracing::debug!(%error, "a connection was lost while it moved"),
    }
}
