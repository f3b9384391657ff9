//! Reads the cluster's metadata and administers its topics.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use client::admin::{Admin, Election, Partition, To, TopicPartition, all, only};
use wire::ErrorCode;
use wire::create_topics::{Assignment, CreateTopicsRequest, RequestTopic};

use super::nodes::{BROKERS, Nodes};
use crate::connection::Client;
use crate::error::{PerfError, accepted};
use crate::topic::{self, Topic};

/// How long a committed change may need to take effect.
const PATIENCE: Duration = Duration::from_secs(120);
/// Milliseconds that a request may wait for the controller.
const TIMEOUT_MS: i32 = 60_000;

/// Which brokers keep each partition of a new topic, the preferred leader first: as many as there
/// are brokers, led by each in turn.
pub fn spread(partitions: usize) -> Vec<Vec<i32>> {
    let one = |index: usize| {
        let mut brokers = BROKERS;
        brokers.rotate_left(index % BROKERS.len());
        brokers.to_vec()
    };
    (0..partitions).map(one).collect()
}

/// Requests a topic whose partitions are `placed` on brokers. Returns the broker's response.
pub fn ask_for(
    client: &mut Client,
    name: &str,
    placed: &[Vec<i32>],
    timeout_ms: i32,
) -> Result<ErrorCode, PerfError> {
    let assignment = |(index, brokers): (usize, &Vec<i32>)| Assignment {
        partition_index: index as i32,
        broker_ids: brokers.clone().into(),
    };
    let topic = RequestTopic {
        name,
        num_partitions: -1,
        replication_factor: -1,
        assignments: placed.iter().enumerate().map(assignment).collect(),
        ..Default::default()
    };
    let topics = vec![topic].into();
    let request = CreateTopicsRequest { topics, timeout_ms, ..Default::default() };
    let response = client.call(&request)?;
    let told = response.topics.first().map(|topic| topic.error_code);
    told.ok_or_else(|| PerfError::Wrong("an answer without the topic".into()))
}

/// Creates such a topic, and waits until every broker knows the leader of each partition.
pub fn create(nodes: &Nodes, name: &str, placed: &[Vec<i32>]) -> Result<Topic, PerfError> {
    let error = ask_for(&mut nodes.connect(BROKERS[0])?, name, placed, TIMEOUT_MS)?;
    accepted(format!("creating topic {name}"), error)?;
    let mut found = None;
    for broker in BROKERS {
        let mut client = nodes.connect(broker)?;
        found = Some(until(&format!("the leaders of {name}"), || {
            let topic = topic::find(&mut client, name)?;
            Ok(topic.filter(|topic| topic.leaders.len() == placed.len()))
        })?);
    }
    Ok(found.expect("there are brokers"))
}

/// Asks again and again until there is a response.
pub fn until<T>(
    what: &str,
    mut ask: impl FnMut() -> Result<Option<T>, PerfError>,
) -> Result<T, PerfError> {
    let begun = Instant::now();
    loop {
        if let Some(found) = ask()? {
            return Ok(found);
        }
        if begun.elapsed() > PATIENCE {
            return Err(PerfError::Broker(format!("{what}: not after {PATIENCE:?}")));
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// The partitions of a topic, by number, as the first broker of `admin` knows them now.
pub fn partitions(admin: &mut Admin, name: &str) -> Result<Vec<Partition>, PerfError> {
    Ok(only(admin.metadata(Some(&[name]))?).map_err(|error| error.of(name))?.partitions)
}

/// Waits until the broker `ask` has all brokers in sync for each partition of a topic.
pub fn until_in_sync(nodes: &Nodes, topic: &Topic, ask: i32) -> Result<(), PerfError> {
    let mut admin = nodes.admin(ask);
    until("all replicas in sync", || {
        let seen = partitions(&mut admin, &topic.name)?;
        Ok(seen.iter().all(|one| one.isr.len() == BROKERS.len()).then_some(()))
    })
}

/// Puts the replicas of partitions in another order, or on other brokers. `placed` begins with partition 0.
pub fn reassign(admin: &mut Admin, name: &str, placed: &[Vec<i32>]) -> Result<(), PerfError> {
    let moves = (0..).zip(placed).map(|(at, to)| (TopicPartition::new(name, at), Some(to.clone())));
    all(admin.reassign(&Vec::from_iter(moves))?)?;
    Ok(())
}

/// Has the first replica of each of these partitions lead it.
pub fn prefer(admin: &mut Admin, name: &str, partitions: Range<i32>) -> Result<(), PerfError> {
    let ids = Vec::from_iter(partitions.map(|at| TopicPartition::new(name, at)));
    all(admin.elect(Election::Preferred, &ids)?)?;
    Ok(())
}

/// The active controller.
pub fn leading_coordinator(admin: &mut Admin) -> Result<i32, PerfError> {
    admin.quorum_at(To::Any)?.leader.ok_or_else(|| PerfError::Broker("no coordinator leads".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_led_by_all_in_turn() {
        assert_eq!(spread(4), [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]]);
    }
}
