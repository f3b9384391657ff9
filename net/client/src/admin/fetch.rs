//! Reads records from leaders, and decodes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::batch::{self, Marker};
use serde::Serialize;
use wire::Records;
use wire::fetch::{FetchRequest, RequestPartition, RequestTopic, ResponsePartition};

use super::{Admin, Each, Error, Result, TopicPartition, check, check_leader, nest};

/// Most bytes of one decompressed batch, and of the decoded records of one call.
pub const DECODED_BYTES_MAX: usize = 64 << 20;

/// The manner of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchOptions {
    /// Most stored bytes from each leader, but one batch at least. The default is 1 MiB.
    pub bytes_max: i32,
    /// Most records of each partition. By default only bytes count.
    pub records_max: usize,
    /// How long each leader in turn waits for a record. By default it does not wait.
    pub wait: Duration,
    /// Whether aborted and open transactions are left out, as they are by default.
    pub read_committed: bool,
}

impl Default for FetchOptions {
    fn default() -> FetchOptions {
        FetchOptions {
            bytes_max: 1 << 20,
            records_max: usize::MAX,
            wait: Duration::ZERO,
            read_committed: true,
        }
    }
}

/// A record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Record {
    /// Its offset.
    pub offset: i64,
    /// Its time, in milliseconds since 1970; -1: none.
    pub timestamp: i64,
    /// Its key; `None` is null.
    pub key: Option<Vec<u8>>,
    /// Its value; `None` is null.
    pub value: Option<Vec<u8>>,
    /// Its headers, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

/// A piece of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fetched {
    /// Its records. There may be none although `next` is below `end`.
    pub records: Vec<Record>,
    /// The offset of the next fetch.
    pub next: i64,
    /// The offset up to which this isolation level can read now.
    pub end: i64,
}

impl Admin {
    /// Reads partitions from these offsets on, with one request per leader.
    pub fn fetch(
        &mut self,
        from: &BTreeMap<TopicPartition, i64>,
        options: FetchOptions,
    ) -> Result<Each<TopicPartition, Fetched>> {
        let share = |partitions| (options.bytes_max / partitions as i32).max(options.bytes_max / 8);
        self.fetch_limited(from, options, share)
    }

    /// Like [`Admin::fetch`]. `partition_bytes` gives the limit of each partition, from their number in the request.
    pub(super) fn fetch_limited(
        &mut self,
        from: &BTreeMap<TopicPartition, i64>,
        options: FetchOptions,
        partition_bytes: impl Fn(usize) -> i32,
    ) -> Result<Each<TopicPartition, Fetched>> {
        let mut room = DECODED_BYTES_MAX;
        self.scatter(from.keys().cloned(), Admin::leaders_of, |admin, to, share| {
            let partition_max_bytes = partition_bytes(share.len());
            let partitions = share.iter().map(|id| {
                (
                    id,
                    RequestPartition {
                        partition: id.partition,
                        fetch_offset: from[id],
                        partition_max_bytes,
                        ..Default::default()
                    },
                )
            });
            let request = FetchRequest {
                max_wait_ms: options.wait.as_millis().min(admin.timeout_ms() as u128) as i32,
                min_bytes: 1,
                max_bytes: options.bytes_max,
                isolation_level: options.read_committed.into(),
                topics: nest(partitions, |topic, partitions| RequestTopic {
                    topic,
                    partitions,
                    ..Default::default()
                }),
                ..Default::default()
            };
            admin.call_once(to, &request, |response| {
                check(response.error_code, None)?;
                // A throttled response names no partition.
                let nothing =
                    |id| Ok(Fetched { records: Vec::new(), next: from[id], end: i64::MAX });
                let mut each = Each::from_iter(share.iter().map(|id| (id.clone(), nothing(id))));
                for topic in &response.topics {
                    for it in &topic.partitions {
                        let id = TopicPartition::new(&topic.topic, it.partition_index);
                        let Some(&next) = from.get(&id) else { continue };
                        each.insert(id, decode(&it, next, options, &mut room));
                    }
                }
                Ok(each)
            })
        })
    }
}

/// Damage is an error only for the fetch that begins at it: the records before it are delivered.
pub(super) fn decode(
    partition: &ResponsePartition<'_>,
    from: i64,
    options: FetchOptions,
    room: &mut usize,
) -> Result<Fetched> {
    let unreadable =
        "the broker cannot read these records from its disk, or from the bucket of a tiered topic";
    let is_unreadable = partition.error_code == wire::ErrorCode::KafkaStorageError;
    check_leader(partition.outcome(), is_unreadable.then_some(unreadable))?;
    let end = if options.read_committed {
        partition.last_stable_offset
    } else {
        partition.high_watermark
    };
    let mut fetched = Fetched { records: Vec::new(), next: from, end };
    match gather(partition, options, room, &mut fetched) {
        Err(why) if fetched.next == from => {
            Err(Error::Invalid(format!("offset {from} cannot be read: {why}")))
        }
        _ => Ok(fetched),
    }
}

fn gather(
    partition: &ResponsePartition<'_>,
    options: FetchOptions,
    room: &mut usize,
    fetched: &mut Fetched,
) -> Result<(), Box<dyn std::error::Error>> {
    let Some(Records::Here(bytes)) = partition.records else { return Ok(()) };
    let aborted =
        partition.aborted_transactions.iter().flatten().filter(|_| options.read_committed);
    let mut aborted = BTreeSet::from_iter(aborted.map(|it| (it.first_offset, it.producer_id)));
    let (mut aborting, mut scratch) = (BTreeSet::new(), Vec::new());
    for batch in batch::batches(bytes) {
        let batch = match batch {
            // A response may end within a batch.
            Err(batch::ShapeError::Short { .. }) => break,
            _ if *room == 0 => break,
            batch => batch?,
        };
        let (attributes, after) = (batch.attributes(), batch.next_offset().to_wire());
        if !batch.verify_crc() {
            return Err(format!("the checksum is wrong; the next batch begins at {after}").into());
        }
        while aborted.first().is_some_and(|(first, _)| *first < after) {
            aborting.extend(aborted.pop_first().map(|(_, producer)| producer));
        }
        let producer = batch.producer().map_or(-1, |producer| producer.id.0);
        if attributes.is_control() {
            if batch.end_marker().is_some_and(|end| end.marker == Marker::Abort) {
                aborting.remove(&producer);
            }
        } else if !(attributes.is_transactional() && aborting.contains(&producer)) {
            for record in batch.records(&mut scratch, DECODED_BYTES_MAX as u64)? {
                let batch::Record { offset, timestamp, key, value, headers } = record?;
                if offset.to_wire() < fetched.next {
                    continue;
                }
                let len =
                    |bytes: Option<&[u8]>| size_of::<Record>() / 2 + bytes.map_or(0, <[u8]>::len);
                // Each byte of a header's name that is not UTF-8 may become three.
                let name = |bytes: &[u8]| str::from_utf8(bytes).map_or(3 * bytes.len(), str::len);
                let cost =
                    len(key) + len(value) + headers.map(|it| name(it.0) + len(it.1)).sum::<usize>();
                if cost >= DECODED_BYTES_MAX {
                    return Err(format!("the record takes {cost} bytes of memory").into());
                } else if fetched.records.len() >= options.records_max {
                    return Ok(());
                }
                *room = room.saturating_sub(cost);
                if *room == 0 {
                    return Ok(());
                }
                fetched.next = offset.to_wire().saturating_add(1);
                fetched.records.push(Record {
                    offset: offset.to_wire(),
                    timestamp: timestamp.0,
                    key: key.map(Vec::from),
                    value: value.map(Vec::from),
                    headers: headers
                        .map(|it| (String::from_utf8_lossy(it.0).into(), it.1.map(Vec::from)))
                        .collect(),
                });
            }
        }
        fetched.next = fetched.next.max(after);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_stops_at_its_room_at_a_cut_and_at_damage() {
        let mut batch = batch::BatchBuilder::new(1 << 20).codec(batch::Codec::Zstd);
        let record = batch::NewRecord { value: Some(&[0; 1000]), ..Default::default() };
        (0..5).for_each(|_| batch.push(&record).unwrap());
        let sound = batch.build().unwrap();
        let read = |rest: &[u8], from, mut room| {
            let bytes = [&sound, rest].concat();
            let partition =
                ResponsePartition { records: Some(Records::Here(&bytes)), ..Default::default() };
            decode(&partition, from, FetchOptions::default(), &mut room)
                .ok()
                .map(|it| (it.records.len(), it.next))
        };
        assert_eq!(read(&[], 1, 2500), Some((2, 3)));
        assert_eq!(read(&sound[..70], 5, 9999), Some((0, 5)));
        let mut damaged = sound.clone();
        damaged[30] ^= 1;
        assert_eq!([0, 5].map(|from| read(&damaged, from, 9999)), [Some((5, 5)), None]);
    }
}
