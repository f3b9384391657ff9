//! A connection moves to the shard that owns most of the partitions that it uses. Its requests then wake
//! one thread instead of two, and shards that own nothing busy sleep.
//!
//! A connection moves between two requests, when all earlier ones are answered, so order is kept.
//! The bytes that have arrived move with it. A follower moves before its first request, because its
//! stream cannot move.

use engine::env::Queue;
use engine::ids::{PartitionIndex, TopicPartition};

use super::authentication::Authentication;
use super::{Arrival, Connection, serve};
use crate::broker::shard::Shard;
use crate::broker::topic_of;
use crate::env::{NetEnv, Stream};
use crate::wire::fetch::FetchRequest;
use crate::wire::produce::ProduceRequest;
use crate::wire::share_fetch::ShareFetchRequest;
use crate::wire::{Message, Reader, RequestHeader};

/// Number of requests in a sample. Their partitions decide which shard serves the connection.
const SAMPLE_REQUESTS: u32 = 8;
/// Requests between two samples.
const REST_REQUESTS: u32 = 1_000;
/// Largest request that a connection takes along, in bytes.
const CARRIED_BYTES_MAX: usize = 2 << 20;

/// Counts the partitions that a connection uses, by owning shard.
#[derive(Default)]
pub(super) struct Affinity {
    /// Requests until the next sample begins.
    rest: u32,
    sampled: u32,
    /// Partitions of the sample, by shard.
    counts: Vec<usize>,
}

impl Affinity {
    /// The state of a connection that has just moved.
    pub fn settled() -> Affinity {
        Affinity { rest: REST_REQUESTS, ..Affinity::default() }
    }

    /// Samples the next request. At the end of a sample, returns the shard that owns more than two
    /// thirds of the partitions.
    fn on_request<E: NetEnv>(&mut self, shard: &Shard<E>, frame: &[u8]) -> Option<usize> {
        if self.rest > 0 {
            self.rest -= 1;
            return None;
        }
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
        if self.sampled < SAMPLE_REQUESTS {
            return None;
        }
        let counts = std::mem::replace(self, Affinity::settled()).counts;
        let all: usize = counts.iter().sum();
        counts.iter().position(|count| 3 * count > 2 * all)
    }
}

impl<E: NetEnv> Connection<E> {
    /// The shard that should serve this request and the following ones, if that is another one.
    pub(super) fn better_shard(&self, affinity: &mut Affinity, frame: &[u8]) -> Option<usize> {
        let shard = &self.shard;
        if shard.count == 1 || self.follower.borrow().is_some() || frame.len() > CARRIED_BYTES_MAX {
            return None;
        }
        affinity.on_request(shard, frame).filter(|&to| to != shard.index)
    }

    /// Waits until all started requests are answered, and duplicates the socket for shard `to`. `None`: the
    /// connection has to stay.
    pub(super) async fn detach_for(&self, to: usize) -> Option<<E::Stream as Stream>::Detached> {
        let has_room = |shard: &Shard<E>| {
            shard.0.budget.left() > shard.0.budget.bytes_max() / 2
                && shard.phase.stopping.value() == 0
        };
        self.answered.reach(self.started.value()).await.ok()?;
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
        to: usize,
        detached: <E::Stream as Stream>::Detached,
        authentication: Authentication,
        unhandled: Vec<u8>,
    ) {
        self.has_moved.set(true);
        self.shard.connections().leave(self);
        let (counted, tls) = (self.counted.take(), self.channel.set_tls(None));
        let arrival = Arrival { authentication, counted, tls, unhandled: Some(unhandled) };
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
