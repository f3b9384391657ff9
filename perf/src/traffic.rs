//! The records of a user's workload: their keys and values, and the partitions that they go to.
//!
//! A request is built when it is due, as a real producer builds it, so keys and values are exactly the workload's. Its
//! [`Mark`] is a header of its first record. Each request has the same number of records, in one batch for each partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::admin::partition_of_key;
use engine::batch::{BatchBuilder, NewRecord};
use serde::{Deserialize, Serialize};

use crate::schedule::split_mix;
use crate::template::{MARK_HEADER, Mark, now, random_bytes};
use crate::units;

/// The number of different keys, as in the OpenMessaging Benchmark.
const KEY_COUNT: usize = 10_000;
/// The random bytes of a key, which make ten characters.
const KEY_RANDOM_BYTES: usize = 7;

/// The part of a workload that the options of a load cannot express.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// The topics that are written at once.
    pub topics: usize,
    /// The keys of the records.
    pub keys: Keys,
    /// Their values.
    pub values: Values,
    /// How often each record is consumed.
    pub subscriptions: usize,
    /// The consumers that share a topic's partitions in each subscription.
    pub consumers: usize,
}

/// The order of the keys, under the names of a workload file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Keys {
    /// Records have no key, and each request goes to the next partition.
    #[default]
    #[serde(rename = "NO_KEY")]
    None,
    /// One key follows the other.
    #[serde(rename = "KEY_ROUND_ROBIN")]
    RoundRobin,
    /// Each key is drawn at random.
    #[serde(rename = "RANDOM_NANO")]
    Random,
}

/// The values of the records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Values {
    /// Each record has these bytes.
    Fixed(Vec<u8>),
    /// Each record has one of a pool of values, which begin with random bytes and end with zeros.
    Pool {
        /// The number of values.
        count: usize,
        /// The random bytes of each.
        random_bytes: usize,
    },
}

impl Traffic {
    /// Its keys and values in words. Two runs that wrote other records differ in these.
    pub fn describe_records(&self) -> String {
        let keys = match self.keys {
            Keys::None => "no keys".into(),
            Keys::RoundRobin => format!("{} keys in turn", units::count(KEY_COUNT as f64)),
            Keys::Random => format!("{} keys at random", units::count(KEY_COUNT as f64)),
        };
        match &self.values {
            Values::Fixed(bytes) => {
                format!(
                    "{keys}; each value is the payload file, whose CRC-32C is {:08x}",
                    crc32c::crc32c(bytes)
                )
            }
            Values::Pool { count, random_bytes } => {
                format!(
                    "{keys}; {} different values, each with {random_bytes} random bytes",
                    units::count(*count as f64)
                )
            }
        }
    }
}

/// The keys and values that all producers of a turn share.
pub struct Source {
    order: Keys,
    /// Each key with its partition.
    keys: Vec<(String, i32)>,
    values: Vec<Vec<u8>>,
}

impl Source {
    /// The records of `traffic`, with values of `size` bytes, for topics of so many `partitions`.
    pub fn new(traffic: &Traffic, size: usize, partitions: usize) -> Arc<Source> {
        let mut random = 1;
        let key = |_| {
            let mut bytes = [0; KEY_RANDOM_BYTES];
            random_bytes(&mut bytes, &mut random);
            let key = URL_SAFE_NO_PAD.encode(bytes);
            let partition = partition_of_key(key.as_bytes(), partitions);
            (key, partition)
        };
        let keys = (0..if traffic.keys == Keys::None { 0 } else { KEY_COUNT }).map(key).collect();
        let values = match traffic.values {
            Values::Fixed(ref bytes) => vec![bytes.clone()],
            Values::Pool { count, random_bytes: filled } => {
                let value = |_| {
                    let mut value = vec![0; size];
                    random_bytes(&mut value[..filled], &mut random);
                    value
                };
                (0..count).map(value).collect()
            }
        };
        Arc::new(Source { order: traffic.keys, keys, values })
    }
}

/// Makes the batches of one producer for the partitions of one leader.
pub struct Batcher {
    source: Arc<Source>,
    partitions: Vec<i32>,
    /// The indexes of the keys that belong to those partitions.
    keys: Vec<u16>,
    /// The position in `keys`, or without keys in `partitions`.
    position: usize,
    random: u64,
}

impl Batcher {
    /// A batcher for `partitions`, which ascend; `None` if the records have keys and none belongs to them.
    pub fn new(source: &Arc<Source>, partitions: &[i32], mut seed: u64) -> Option<Batcher> {
        let is_own = |at: &u16| partitions.binary_search(&source.keys[usize::from(*at)].1).is_ok();
        let keys = Vec::from_iter((0..source.keys.len() as u16).filter(is_own));
        let (position, random) = (split_mix(&mut seed) as u16 as usize, split_mix(&mut seed));
        (source.order == Keys::None || !keys.is_empty()).then(|| Batcher {
            source: source.clone(),
            partitions: partitions.to_vec(),
            keys,
            position,
            random,
        })
    }

    /// The batches of the next request by partition, with so many `records` in all.
    pub fn next(&mut self, records: usize, mark: Mark) -> Vec<(i32, Vec<u8>)> {
        let (source, timestamp, mark) = (&*self.source, now(), mark.to_header());
        let marked = [(MARK_HEADER, Some(&mark[..]))];
        let mut builders = BTreeMap::new();
        for number in 0..records {
            self.position = match source.order {
                Keys::None if number > 0 => self.position,
                Keys::None | Keys::RoundRobin => self.position + 1,
                Keys::Random => split_mix(&mut self.random) as usize,
            };
            let (key, partition) = match source.order {
                Keys::None => (None, self.partitions[self.position % self.partitions.len()]),
                _ => {
                    let (key, partition) =
                        &source.keys[usize::from(self.keys[self.position % self.keys.len()])];
                    (Some(key.as_bytes()), *partition)
                }
            };
            let value = Some(
                &source.values[split_mix(&mut self.random) as usize % source.values.len()][..],
            );
            let record = NewRecord {
                timestamp,
                key,
                value,
                headers: if number == 0 { &marked } else { &[] },
            };
            let builder = builders.entry(partition).or_insert_with(|| BatchBuilder::new(u32::MAX));
            builder.push(&record).expect("far below 2 GiB");
        }
        let build = |(partition, builder): (i32, BatchBuilder)| {
            (partition, builder.build().expect("nothing is compressed"))
        };
        builders.into_iter().map(build).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use engine::batch::Batch;

    use super::*;
    use crate::template::marks;

    const MARK: Mark = Mark { due: 7, sequence: 8, connection: 9 };

    /// The partition, key and value of each record of 100 requests of 200 records, to all of four partitions.
    fn records(keys: Keys, values: Values) -> Vec<(i32, Option<Vec<u8>>, Vec<u8>)> {
        let traffic = Traffic { topics: 1, keys, values, subscriptions: 1, consumers: 1 };
        let mut batcher =
            Batcher::new(&Source::new(&traffic, 16, 4), &[0, 1, 2, 3], 1).expect("it has keys");
        let (mut all, mut scratch) = (Vec::new(), Vec::new());
        for _ in 0..100 {
            let mut found = Vec::new();
            for (partition, bytes) in batcher.next(200, MARK) {
                found.extend(marks(&bytes, &mut scratch).filter_map(|(_, mark)| mark));
                for record in Batch::first(&bytes).unwrap().records(&mut scratch, u64::MAX).unwrap()
                {
                    let record = record.unwrap();
                    all.push((
                        partition,
                        record.key.map(Vec::from),
                        record.value.unwrap().to_vec(),
                    ));
                }
            }
            assert_eq!(found, [MARK], "a request has one mark");
        }
        all
    }

    fn uses_of_keys(keys: Keys) -> BTreeSet<usize> {
        let mut uses = BTreeMap::<Vec<u8>, usize>::new();
        for (partition, key, _) in records(keys, Values::Fixed(vec![1])) {
            let key = key.expect("a key");
            assert_eq!((partition, key.len()), (partition_of_key(&key, 4), 10));
            *uses.entry(key).or_default() += 1;
        }
        uses.into_values().collect()
    }

    #[test]
    fn keys_come_in_turn_or_at_random_and_go_to_their_partitions() {
        assert_eq!(uses_of_keys(Keys::RoundRobin), [2].into());
        assert!(uses_of_keys(Keys::Random).is_superset(&[1, 2, 3, 4].into()));
    }

    #[test]
    fn records_without_keys_fill_the_partitions_evenly_with_the_very_payload() {
        let all = records(Keys::None, Values::Fixed(b"tiny".into()));
        assert!(all.iter().all(|(_, key, value)| key.is_none() && value == b"tiny"));
        assert_eq!([0, 1, 2, 3].map(|p| all.iter().filter(|it| it.0 == p).count()), [5_000; 4]);
    }

    #[test]
    fn a_pool_has_its_number_of_values_with_their_share_of_zeros() {
        let all = records(Keys::None, Values::Pool { count: 30, random_bytes: 6 });
        let values = BTreeSet::from_iter(all.into_iter().map(|(.., value)| value));
        assert_eq!(values.len(), 30);
        assert!(
            values.iter().all(|value| value[6..] == [0; 10])
                && values.iter().any(|value| value[5] != 0)
        );
    }
}
