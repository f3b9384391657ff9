//! A member of a share group that consumes one topic. It has no thread: its heartbeats go out between its fetches.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use engine::ids::TopicId;
use wire::share_fetch::{
    AcknowledgementBatch, CLOSE_EPOCH, FetchedPartition, ForgottenTopic, OPEN_EPOCH, RECORD_LIMIT,
    RequestPartition, RequestTopic, ShareAcknowledgeRequest, ShareFetchRequest,
};
use wire::share_group_heartbeat::ShareGroupHeartbeatRequest;
use wire::{ErrorCode, fetch};

use super::fetch::{DECODED_BYTES_MAX, FetchOptions, decode};
use super::{Admin, Error, Record, Result, To, TopicPartition, check, check_leader, only};

/// Kafka's acknowledge types.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const RENEW: i8 = 4;
/// The shortest lock that brokers allow by default.
const LOCK_MIN: Duration = Duration::from_secs(15);
/// Most stored bytes of one fetch.
const FETCH_BYTES_MAX: i32 = 4 << 20;

/// The member.
pub struct ShareMember {
    group: String,
    id: String,
    topic: String,
    topic_id: TopicId,
    epoch: i32,
    heartbeat_due: Instant,
    assignment: Vec<TopicPartition>,
    /// By leader: the next epoch of the share session, and its partitions.
    sessions: BTreeMap<To, (i32, BTreeSet<i32>)>,
    /// Counts the fetches, which go to the leaders in turn.
    fetches: usize,
    lock_duration: Duration,
}

/// Records of one partition that the member holds.
pub struct Delivery {
    /// The partition.
    pub id: TopicPartition,
    /// The records.
    pub records: Vec<Record>,
    leader: To,
    /// The acquired ranges, first and last offset.
    ranges: Vec<(i64, i64)>,
    /// Acquired offsets below this one have no record unless it is in `records`.
    decoded_end: i64,
    is_repeated: bool,
}

impl Delivery {
    fn read(
        id: TopicPartition,
        leader: To,
        partition: &FetchedPartition<'_>,
        room: &mut usize,
    ) -> Result<Delivery> {
        let ranges = Vec::from_iter(
            partition.acquired_records.iter().map(|it| (it.first_offset, it.last_offset)),
        );
        let batches = fetch::ResponsePartition { records: partition.records, ..Default::default() };
        let from = ranges.first().map_or(0, |(first, _)| *first);
        let mut fetched =
            decode(&batches, from, FetchOptions::default(), room).map_err(|it| it.of(&id))?;
        fetched
            .records
            .retain(|it| ranges.iter().any(|(first, last)| (*first..=*last).contains(&it.offset)));
        let is_repeated = partition.acquired_records.iter().any(|it| it.delivery_count > 1);
        let (records, decoded_end) = (fetched.records, fetched.next);
        Ok(Delivery { id, records, leader, ranges, decoded_end, is_repeated })
    }

    /// Whether one of its records has been delivered before.
    pub fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// Takes its first `count` records out, as a delivery of their own. It must have more than those.
    pub fn split_front(&mut self, count: usize) -> Delivery {
        let cut = self.records[count].offset;
        let front = self.ranges.iter().filter(|(first, _)| *first < cut);
        let ranges = front.map(|&(first, last)| (first, last.min(cut - 1))).collect();
        self.ranges.retain(|(_, last)| *last >= cut);
        self.ranges.iter_mut().for_each(|(first, _)| *first = cut.max(*first));
        let records = self.records.drain(..count).collect();
        Delivery { id: self.id.clone(), records, ranges, ..*self }
    }

    /// The answer for an offset that accepts the first `count` records and releases the others.
    fn answer(&self, offset: i64, count: usize) -> i8 {
        match self.records.binary_search_by_key(&offset, |it| it.offset) {
            Ok(at) if at < count => ACCEPT,
            Err(_) if offset < self.decoded_end => GAP,
            _ => RELEASE,
        }
    }

    /// The answers for all its offsets.
    fn answers(&self, kind: impl Fn(i64) -> i8) -> RequestPartition<'static> {
        let batches = self.ranges.iter().map(|&(first_offset, last_offset)| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: (first_offset..=last_offset).map(&kind).collect(),
        });
        RequestPartition {
            partition_index: self.id.partition,
            acknowledgement_batches: batches.collect(),
        }
    }
}

impl ShareMember {
    /// Joins a group, and creates it if it is missing.
    pub fn join(admin: &mut Admin, group: &str, topic: &str) -> Result<ShareMember> {
        let topic_id = TopicId::parse(&admin.topic(topic)?.id);
        let random = RandomState::new();
        let mut member = ShareMember {
            group: group.into(),
            id: TopicId::random(random.hash_one(0), random.hash_one(1)).to_string(),
            topic: topic.into(),
            topic_id: topic_id.ok_or_else(|| Error::Invalid(format!("{topic} has no id")))?,
            epoch: 0,
            heartbeat_due: Instant::now(),
            assignment: Vec::new(),
            sessions: BTreeMap::new(),
            fetches: 0,
            lock_duration: LOCK_MIN,
        };
        admin.retry(|admin| member.heartbeat(admin)).map_err(|it| it.of(group))?;
        Ok(member)
    }

    fn heartbeat(&mut self, admin: &mut Admin) -> Result<()> {
        let request = ShareGroupHeartbeatRequest {
            group_id: &self.group,
            member_id: &self.id,
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec![&*self.topic].into()),
        };
        let to = only(admin.coordinators_of(std::slice::from_ref(&self.group))?)?;
        admin.call_once(to, &request, |response| {
            if matches!(
                response.error_code,
                ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch
            ) {
                self.epoch = self.epoch.min(0);
                return Ok(());
            }
            check(response.error_code, response.error_message.as_deref())?;
            self.epoch = response.member_epoch;
            self.heartbeat_due = Instant::now()
                + Duration::from_millis(response.heartbeat_interval_ms.max(0) as u64);
            if let Some(assignment) = response.assignment {
                self.assignment.clear();
                for topic in &assignment.topic_partitions {
                    self.assignment.extend(
                        topic.partitions.iter().map(|it| TopicPartition::new(&self.topic, it)),
                    );
                }
            }
            Ok(())
        })
    }

    /// Sends a heartbeat if one is due. A fetch does that too.
    pub fn heartbeat_if_due(&mut self, admin: &mut Admin) -> Result<()> {
        if Instant::now() < self.heartbeat_due {
            return Ok(());
        }
        admin.retry(|admin| self.heartbeat(admin))
    }

    /// How long it may hold a record without a renewal.
    pub fn lock_duration(&self) -> Duration {
        self.lock_duration
    }

    /// How many leaders it has fetched from. So many fetches in a row have asked each of them.
    pub fn leaders(&self) -> usize {
        self.sessions.len()
    }

    /// Whether it has partitions.
    pub fn is_assigned(&self) -> bool {
        !self.assignment.is_empty()
    }

    /// Acquires up to `records_max` records from the next leader, and waits for them at most so long. An older
    /// broker may give more.
    pub fn fetch(
        &mut self,
        admin: &mut Admin,
        records_max: usize,
        wait: Duration,
    ) -> Result<Vec<Delivery>> {
        admin.retry(|admin| {
            if Instant::now() >= self.heartbeat_due {
                self.heartbeat(admin)?;
            }
            let mut by_leader: BTreeMap<To, BTreeSet<i32>> = BTreeMap::new();
            for (id, leader) in admin.leaders_of(&self.assignment)? {
                by_leader.entry(leader?).or_default().insert(id.partition);
            }
            self.fetches += 1;
            let next = self.fetches % by_leader.len().max(1);
            match by_leader.into_iter().nth(next) {
                Some((leader, partitions)) => {
                    self.fetch_from(admin, leader, partitions, records_max, wait)
                }
                None => {
                    std::thread::sleep(wait);
                    Ok(Vec::new())
                }
            }
        })
    }

    /// After an error the next fetch opens a new session.
    fn fetch_from(
        &mut self,
        admin: &mut Admin,
        leader: To,
        partitions: BTreeSet<i32>,
        records_max: usize,
        wait: Duration,
    ) -> Result<Vec<Delivery>> {
        let (epoch, known) = self.sessions.remove(&leader).unwrap_or((OPEN_EPOCH, BTreeSet::new()));
        let added = partitions.difference(&known);
        let added = added
            .map(|&partition_index| RequestPartition { partition_index, ..Default::default() });
        let forgotten = known.difference(&partitions).copied().collect();
        let max_records = i32::try_from(records_max).unwrap_or(i32::MAX);
        let request = ShareFetchRequest {
            group_id: Some(&self.group),
            member_id: Some(&self.id),
            share_session_epoch: epoch,
            max_wait_ms: wait.as_millis() as i32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT,
            is_renew_ack: false,
            topics: vec![RequestTopic { topic_id: self.topic_id, partitions: added.collect() }]
                .into(),
            forgotten_topics: vec![ForgottenTopic {
                topic_id: self.topic_id,
                partitions: forgotten,
            }]
            .into(),
        };
        let deliveries = admin.call_once(leader, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            if let Ok(millis @ 1..) = u64::try_from(response.acquisition_lock_timeout_ms) {
                self.lock_duration = Duration::from_millis(millis);
            }
            let (mut deliveries, mut failure, mut room) = (Vec::new(), Ok(()), DECODED_BYTES_MAX);
            for topic in &response.responses {
                for it in &topic.partitions {
                    let id = TopicPartition::new(&self.topic, it.partition_index);
                    failure = failure
                        .and(check_leader(it.error_code, None).map_err(|error| error.of(&id)));
                    if !it.acquired_records.is_empty() {
                        deliveries.push(Delivery::read(id, leader, &it, &mut room)?);
                    }
                }
            }
            if deliveries.is_empty() { failure.map(|()| deliveries) } else { Ok(deliveries) }
        })?;
        self.sessions.insert(leader, (epoch.checked_add(1).unwrap_or(1), partitions));
        Ok(deliveries)
    }

    /// Accepts the first `count` records of a delivery and releases the others. After an error they may be delivered again.
    pub fn acknowledge(
        &mut self,
        admin: &mut Admin,
        delivery: &Delivery,
        count: usize,
    ) -> Result<()> {
        let answers = delivery.answers(|offset| delivery.answer(offset, count));
        self.send_answers(admin, delivery, answers, false)
    }

    /// Keeps the records of a delivery for another lock duration (KIP-1222).
    pub fn renew(&mut self, admin: &mut Admin, delivery: &Delivery) -> Result<()> {
        self.send_answers(admin, delivery, delivery.answers(|_| RENEW), true)
    }

    fn send_answers(
        &mut self,
        admin: &mut Admin,
        delivery: &Delivery,
        answers: RequestPartition<'static>,
        is_renew_ack: bool,
    ) -> Result<()> {
        let (epoch, _) =
            self.sessions.get_mut(&delivery.leader).ok_or(ErrorCode::ShareSessionNotFound)?;
        let partitions = vec![answers].into();
        let request = ShareAcknowledgeRequest {
            group_id: Some(&self.group),
            member_id: Some(&self.id),
            share_session_epoch: std::mem::replace(epoch, epoch.checked_add(1).unwrap_or(1)),
            is_renew_ack,
            topics: vec![RequestTopic { topic_id: self.topic_id, partitions }].into(),
        };
        admin.call_once(delivery.leader, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            response.responses.iter().try_for_each(|topic| {
                topic
                    .partitions
                    .iter()
                    .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
            })
        })
    }

    /// Closes its sessions and leaves the group. Whatever fails here ends with a timeout of the broker's.
    pub fn leave(mut self, admin: &mut Admin) {
        let request = ShareAcknowledgeRequest {
            group_id: Some(&self.group),
            member_id: Some(&self.id),
            share_session_epoch: CLOSE_EPOCH,
            ..Default::default()
        };
        for leader in self.sessions.keys() {
            _ = admin.call_once(*leader, &request, |_| Ok(()));
        }
        self.epoch = -1;
        _ = self.heartbeat(admin);
    }
}
