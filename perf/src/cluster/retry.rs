//! A client without back-off. It writes batch after batch to one partition with acks=all. If a
//! broker is not the leader, the client retries at once at the broker that the response names. So
//! it measures how long the partition accepts no writes, not how long a client backs off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use wire::ErrorCode;
use wire::produce::{ProduceRequest, ProduceResponse};

use super::nodes::{BROKERS, Nodes};
use crate::connection::{Client, connect_within};
use crate::error::PerfError;
use crate::produce::{Acks, produce_request};
use crate::template::batch_of;
use crate::topic::Topic;

/// How long a response may take before the connection is given up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The client at work.
pub struct Writing {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<Acked, PerfError>>,
}

/// The client's observations.
#[derive(Clone, Debug, Default)]
pub struct Acked {
    /// When each write was acknowledged.
    at: Vec<Instant>,
    /// Answers that said that another broker leads.
    pub refused: u64,
    /// Those responses that did not name the new leader.
    pub unnamed: u64,
}

impl Acked {
    /// The longest time without an acknowledgement that ended or went on between two points.
    pub fn longest(&self, from: Instant, to: Instant) -> Duration {
        let pairs = self.at.windows(2).filter(|pair| pair[1] > from && pair[0] < to);
        pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_else(|| to - from)
    }

    /// The same, and a pause that has not ended by `to` counts until then.
    pub fn longest_until(&self, from: Instant, to: Instant) -> Duration {
        let last = self.at.last().copied().unwrap_or(from);
        self.longest(from, to).max(to.saturating_duration_since(last))
    }

    /// All times between two acknowledgements before a point, in order of their length.
    pub fn usual(&self, to: Instant) -> Vec<Duration> {
        let before: Vec<Instant> = self.at.iter().copied().filter(|at| *at < to).collect();
        let mut all: Vec<Duration> = before.windows(2).map(|pair| pair[1] - pair[0]).collect();
        all.sort_unstable();
        all
    }
}

/// One client's view of who leads its partition.
pub struct Writer {
    topic: Topic,
    partition: i32,
    addresses: Vec<(i32, String)>,
    clients: Vec<Option<Client>>,
    /// The presumed leader, as an index into the addresses.
    leader: usize,
    batch: Vec<u8>,
}

/// The result of one attempt.
#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    Acked,
    /// Another broker leads; holds its id if known.
    NotLeader(Option<i32>),
    /// Try again, at the same or another broker.
    Later,
}

/// Begins to write to a partition, of which `leader` is believed to be the leader.
pub fn begin(nodes: &Nodes, topic: &Topic, partition: i32, leader: i32) -> Writing {
    Writer::new(nodes, topic, partition, leader).begin(Duration::ZERO)
}

impl Writing {
    /// Ends it.
    pub fn end(self) -> Result<Acked, PerfError> {
        self.stop.store(true, Ordering::Release);
        self.thread.join().expect("no writer panics")
    }
}

impl Writer {
    /// A client that writes to a partition, of which `leader` is believed to be the leader.
    pub fn new(nodes: &Nodes, topic: &Topic, partition: i32, leader: i32) -> Writer {
        let addresses = BROKERS.iter().map(|&id| (id, nodes.address(id))).collect();
        Writer::among(addresses, topic, partition, leader)
    }

    /// The same among the brokers with these ids and addresses.
    pub fn among(
        addresses: Vec<(i32, String)>,
        topic: &Topic,
        partition: i32,
        leader: i32,
    ) -> Writer {
        Writer {
            topic: topic.clone(),
            partition,
            clients: addresses.iter().map(|_| None).collect(),
            leader: addresses.iter().position(|(id, _)| *id == leader).unwrap_or(0),
            addresses,
            batch: batch_of(1_100).expect("there is one of 1,100 bytes"),
        }
    }

    /// Writes one batch, however often that has to be tried.
    pub fn write(&mut self) -> Result<(), PerfError> {
        let mut acked = Acked::default();
        while !self.step(&mut acked)? {}
        Ok(())
    }

    /// Begins to write, with a pause after each attempt.
    pub fn begin(self, pause: Duration) -> Writing {
        let stop = Arc::new(AtomicBool::new(false));
        let told = stop.clone();
        Writing { stop, thread: thread::spawn(move || self.run(&told, pause)) }
    }

    fn run(mut self, stop: &AtomicBool, pause: Duration) -> Result<Acked, PerfError> {
        let mut acked = Acked::default();
        while !stop.load(Ordering::Acquire) {
            self.step(&mut acked)?;
            thread::sleep(pause);
        }
        Ok(acked)
    }

    /// One attempt; returns whether it was acknowledged.
    fn step(&mut self, acked: &mut Acked) -> Result<bool, PerfError> {
        let told = self.attempt()?;
        match told {
            Attempt::Acked => acked.at.push(Instant::now()),
            Attempt::Later => {}
            Attempt::NotLeader(who) => {
                acked.refused += 1;
                acked.unnamed += u64::from(who.is_none());
                let named = self.addresses.iter().position(|(id, _)| Some(*id) == who);
                self.leader = named.unwrap_or((self.leader + 1) % self.addresses.len());
            }
        }
        Ok(told == Attempt::Acked)
    }

    fn attempt(&mut self) -> Result<Attempt, PerfError> {
        let (at, count) = (self.leader, self.addresses.len());
        if self.clients[at].is_none() {
            self.clients[at] = connect_within(&self.addresses[at].1, ANSWER_TIMEOUT).ok();
        }
        let Some(client) = &mut self.clients[at] else {
            // The broker is not running.
            self.leader = (at + 1) % count;
            return Ok(Attempt::Later);
        };
        let version = self.topic.version_of::<ProduceRequest<'_>>(client, 12)?;
        let request = produce_request(&self.topic, self.partition, Acks::All, &self.batch);
        let answered = client.call_in(&request, version).map(|response| told(&response));
        match answered {
            Ok(told) => told,
            Err(_) => {
                // The broker has stopped, or is about to.
                self.clients[at] = None;
                self.leader = (at + 1) % count;
                Ok(Attempt::Later)
            }
        }
    }
}

fn told(response: &ProduceResponse<'_>) -> Result<Attempt, PerfError> {
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let Some(partition) = partition else {
        return Err(PerfError::Wrong("an answer without the partition that was written".into()));
    };
    let named = partition.current_leader.leader_id;
    match partition.error_code {
        ErrorCode::None => Ok(Attempt::Acked),
        ErrorCode::NotLeaderOrFollower => Ok(Attempt::NotLeader((named >= 0).then_some(named))),
        error if error.is_retriable() => Ok(Attempt::Later),
        error => Err(PerfError::Refused { what: "writing".into(), error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_silence_is_the_one_around_the_event() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let acked = Acked { at: [0, 1, 50, 51, 80, 81].map(at).to_vec(), ..Acked::default() };
        assert_eq!(acked.longest(at(51), at(90)), Duration::from_millis(29));
        assert_eq!(acked.longest(at(20), at(30)), Duration::from_millis(49));
        assert_eq!(acked.longest(at(100), at(130)), Duration::from_millis(30), "none came");
        assert_eq!(acked.usual(at(51)), [1, 49].map(Duration::from_millis));
    }
}
