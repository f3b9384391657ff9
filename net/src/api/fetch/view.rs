//! A consumer's view of its partitions, which its connection keeps from one Fetch to the next.
//!
//! Each partition has a *slot*, with its place in the image and the offsets of its last read. That read arms the
//! view's [`ReadySet`]. Until the set names the partition, a Fetch at its end needs no read and no call to its shard.
//! A request of a session touches only the slots that it names or that have changed. Without a session, which
//! librdkafka does not use, each slot costs a comparison.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use engine::log::ReaderId;
use engine::time::Instant;
use replication::Isolation;
use wire::ErrorCode;

use super::route::Reach;
use crate::broker::admission::fetch_session::{Key, TopicKey, Want};
use crate::broker::errors;
use crate::broker::partitions::Unavailable;
use crate::broker::partitions::read::{ReadPart, ReadSpec, Ready, Route, SlotRead};
use crate::broker::shard::Shard;
use crate::broker::shard::ready_set::{RESCAN_EVERY, ReadySet, Urgency};
use crate::env::NetEnv;
use crate::limits::Tenant;

/// About the memory of a slot, in bytes, and that of its watches and their wakers.
pub(super) const SLOT_BYTES: usize = size_of::<Slot>() + 32;
const WATCH_BYTES: usize = 384;
/// Most slots that a shard's connections keep between two requests: 16 MiB. The others begin each
/// Fetch with a read of all their partitions.
const KEPT_MAX: usize = (16 << 20) / (SLOT_BYTES + WATCH_BYTES);
/// Clients leave partitions out while they have records of them. A view keeps as many such slots as wanted ones,
/// and so many more.
const UNWANTED_MIN: usize = 256;

/// The parts of a request that hold for all its partitions. A view serves only requests with equal terms.
#[derive(Clone, PartialEq)]
pub(super) struct Terms {
    pub tenant: Tenant,
    pub isolation: Isolation,
    pub reach: Reach,
    pub names_ids: bool,
    /// The console searches or tails, which is not counted as traffic to consumers.
    pub is_console: bool,
    pub reader: ReaderId,
}

pub(super) struct View<E: NetEnv> {
    shard: Shard<E>,
    pub ready_set: ReadySet<E>,
    pub terms: Terms,
    image: Offset,
    expires_at: Instant,
    /// The session whose partitions it has, and the epoch of the request that may continue it.
    pub session: Option<(i32, i32)>,
    topics: Vec<Topic>,
    topic_numbers: BTreeMap<TopicKey, u32>,
    /// Another shard shares them while it runs a relayed read.
    slots: Arc<Slots>,
    /// So many slots have been looked up in the image, and so many of those were found.
    resolved: usize,
    readable: usize,
    wanted: usize,
    /// The slots that the response may name.
    listed: Vec<u32>,
    /// The slots that the next round reads.
    due: Vec<u32>,
    next_rank: u64,
    /// A wanted partition cannot be read.
    has_failed: bool,
    /// The client lacks the right to a topic.
    pub has_denial: bool,
}

struct Topic {
    key: TopicKey,
    /// `None` until it is resolved.
    id: Option<Result<TopicId, ErrorCode>>,
    slots: BTreeMap<i32, u32>,
}

#[derive(Clone)]
pub(super) struct Slots {
    all: Vec<Slot>,
    /// Rises with each request that names all its partitions.
    generation: u64,
    isolation: Isolation,
    reader: ReaderId,
}

#[derive(Clone)]
pub(super) struct Slot {
    /// The number of its topic in the view.
    pub topic: u32,
    pub index: i32,
    want: Want,
    target: Result<(TopicId, Route), ErrorCode>,
    pub seen: Seen,
    /// See [`SlotRead::rank`].
    rank: u64,
    /// It is wanted while this is the view's.
    generation: u64,
    is_listed: bool,
    is_due: bool,
    /// This request has added it to the session.
    is_added: bool,
}

/// A partition at its last read.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub high_watermark: Offset,
    pub last_stable: Offset,
    pub log_start: Offset,
    /// The client's epoch, which the partition has checked.
    leader_epoch: Option<LeaderEpoch>,
    /// A read from here would find nothing. `None`: the partition has changed since, or has failed.
    end: Option<Offset>,
}

impl Slot {
    /// Why it cannot be read.
    pub(super) fn error(&self) -> Option<ErrorCode> {
        self.target.err().or((self.want.offset < 0).then_some(ErrorCode::OffsetOutOfRange))
    }

    fn is_idle(&self) -> bool {
        self.seen.end.is_some_and(|end| end.to_wire() == self.want.offset)
            && self.seen.leader_epoch == self.want.leader_epoch
            && self.want.last_fetched_epoch.is_none()
    }
}

impl Slots {
    /// The read of a slot, if it is wanted and has no error.
    pub(super) fn read(&self, at: u32) -> Option<SlotRead> {
        let slot = Some(&self.all[at as usize]).filter(|it| it.generation == self.generation)?;
        let (topic, route) = slot.target.ok()?;
        let spec = ReadSpec {
            id: TopicPartition { topic, partition: PartitionIndex(slot.index) },
            from: Offset::from_wire(slot.want.offset)?,
            bytes_max: usize::try_from(slot.want.bytes_max).unwrap_or(0),
            leader_epoch: slot.want.leader_epoch,
            last_fetched_epoch: slot.want.last_fetched_epoch,
            isolation: self.isolation,
            route,
            reader: self.reader,
        };
        Some(SlotRead::new(at, slot.rank, spec))
    }

    /// Puts a wanted slot on both lists, unless it is there.
    fn set_due(&mut self, at: u32, listed: &mut Vec<u32>, due: &mut Vec<u32>) {
        let slot = &mut self.all[at as usize];
        if slot.generation == self.generation {
            listed.extend((!std::mem::replace(&mut slot.is_listed, true)).then_some(at));
            due.extend((!std::mem::replace(&mut slot.is_due, true)).then_some(at));
        }
    }
}

impl<E: NetEnv> View<E> {
    pub(super) fn new(shard: &Shard<E>, terms: Terms) -> View<E> {
        View {
            shard: shard.clone(),
            ready_set: ReadySet::new(shard),
            slots: Arc::new(Slots {
                all: Vec::new(),
                generation: 1,
                isolation: terms.isolation,
                reader: terms.reader,
            }),
            terms,
            image: shard.metadata.image.borrow().offset(),
            expires_at: shard.env().now().after(RESCAN_EVERY),
            session: None,
            topics: Vec::new(),
            topic_numbers: BTreeMap::new(),
            resolved: 0,
            readable: 0,
            wanted: 0,
            listed: Vec::new(),
            due: Vec::new(),
            next_rank: 0,
            has_failed: false,
            has_denial: false,
        }
    }

    /// Whether its reads still count. A new image may change leaders and rights.
    pub(super) fn is_current(&self, now: Instant) -> bool {
        now < self.expires_at
            && self.image == self.shard.metadata.image.borrow().offset()
            && self.slots.all.len() <= 2 * self.wanted + UNWANTED_MIN
    }

    /// Forgets all but the wanted partitions and their order.
    pub(super) fn renew(&mut self) {
        let generation = self.slots.generation;
        let mut slots =
            Vec::from_iter(self.slots.all.iter().filter(|it| it.generation == generation));
        slots.sort_unstable_by_key(|slot| slot.rank);
        let want = |slot: &&Slot| ((self.key_of(slot.topic).clone(), slot.index), slot.want);
        let wants = Vec::from_iter(slots.iter().map(want));
        *self = View { session: self.session, ..View::new(&self.shard, self.terms.clone()) };
        self.want_only(&wants);
    }

    /// About the memory that it takes, in bytes.
    pub(super) fn size(&self) -> usize {
        self.slots.all.len() * SLOT_BYTES + self.readable * WATCH_BYTES
    }

    /// Begins a request that names all its partitions. One that is named twice has its first place and its last want.
    pub(super) fn want_only(&mut self, wants: &[(Key, Want)]) {
        let slots = Arc::make_mut(&mut self.slots);
        (slots.generation, self.wanted) = (slots.generation + 1, 0);
        self.listed.drain(..).for_each(|at| slots.all[at as usize].is_listed = false);
        self.update(wants, &[]);
    }

    /// Begins a request that names only changes.
    pub(super) fn update(&mut self, wants: &[(Key, Want)], forgotten: &[Key]) {
        let View { topics, topic_numbers, listed, due, wanted, next_rank, .. } = self;
        let Slots { all, generation, .. } = Arc::make_mut(&mut self.slots);
        for (key, index) in forgotten {
            let at = topic_numbers.get(key).and_then(|&at| topics[at as usize].slots.get(index));
            if let Some(slot) = at.map(|&at| &mut all[at as usize]) {
                *wanted -= usize::from(std::mem::take(&mut slot.generation) == *generation);
            }
        }
        for wants in wants.chunk_by(|(one, _), (next, _)| one.0 == next.0) {
            let key = &wants[0].0.0;
            let topic = topic_numbers.get(key).copied().unwrap_or_else(|| {
                topic_numbers.insert(key.clone(), topics.len() as u32);
                topics.push(Topic { key: key.clone(), id: None, slots: BTreeMap::new() });
                topics.len() as u32 - 1
            });
            let mut next = 0;
            for &((_, index), want) in wants {
                // A client without a session names its partitions in the same order each time.
                let is_next =
                    all.get(next as usize).is_some_and(|it| (it.topic, it.index) == (topic, index));
                let at = match is_next {
                    true => next,
                    false => *topics[topic as usize].slots.entry(index).or_insert(all.len() as u32),
                };
                if at as usize == all.len() {
                    all.push(new_slot(topic, index, want));
                }
                let slot = &mut all[at as usize];
                if std::mem::replace(&mut slot.generation, *generation) != *generation {
                    (slot.is_added, slot.rank) = (true, *next_rank);
                    (*wanted, *next_rank) = (*wanted + 1, *next_rank + 1);
                }
                listed.extend((!std::mem::replace(&mut slot.is_listed, true)).then_some(at));
                (slot.want, next) = (want, at + 1);
            }
        }
        // The slots of the last response stay listed for as long as they have records or an error.
        assert!(due.is_empty(), "a request ends with a read");
        listed.retain(|&at| {
            let slot = &mut all[at as usize];
            slot.is_due = slot.generation == *generation && !slot.is_idle();
            slot.is_listed = std::mem::take(&mut slot.is_added) || slot.is_due;
            due.extend(slot.is_due.then_some(at));
            slot.is_listed
        });
        self.has_failed = false;
    }

    /// Finds the new slots in the image, for a client of `listener`. `authorize` gets the name of each new topic.
    pub(super) fn resolve(
        &mut self,
        listener: &str,
        authorize: impl Fn(&str) -> Result<(), ErrorCode>,
    ) {
        if self.resolved == self.slots.all.len() {
            return;
        }
        let (image, slots) = (self.shard.image(), &mut Arc::make_mut(&mut self.slots).all);
        let mut find = |key: &TopicKey| {
            let (name, found) = match key {
                TopicKey::Name(name) => (Some(name), image.topic(name)),
                TopicKey::Id(id) => (None, image.topic_by_id(*id)),
            };
            let name = name.or(found.map(|it| &it.name)).ok_or(ErrorCode::UnknownTopicId)?;
            authorize(name).inspect_err(|_| self.has_denial = true)?;
            found.map(|it| it.id).ok_or(ErrorCode::UnknownTopicOrPartition)
        };
        for slot in &mut slots[self.resolved..] {
            let Topic { key, id, .. } = &mut self.topics[slot.topic as usize];
            let index = PartitionIndex(slot.index);
            slot.target = id.get_or_insert_with(|| find(key)).and_then(|topic| {
                let known =
                    image.partition(topic, index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
                let route =
                    self.terms.reach.route(&image, self.shard.options(), listener, index, known);
                Ok((topic, route.ok_or_else(|| errors::of_unavailable(&Unavailable::NotLeader))?))
            });
            self.readable += usize::from(slot.target.is_ok());
        }
        self.resolved = slots.len();
    }

    /// Whether a wait would be of no use: it has no partition, or one with an error.
    pub(super) fn is_hopeless(&self) -> bool {
        self.has_failed || self.wanted == 0
    }

    /// The slots, for a relayed read.
    pub(super) fn slots(&self) -> Arc<Slots> {
        self.slots.clone()
    }

    /// Has these slots read by the next round.
    pub(super) fn set_due(&mut self, all: impl Iterator<Item = u32>) {
        let slots = Arc::make_mut(&mut self.slots);
        all.for_each(|at| slots.set_due(at, &mut self.listed, &mut self.due));
    }

    /// The same for partitions that have left the ready set.
    pub(super) fn on_changed(&mut self, ready: &[Ready]) {
        let slots = Arc::make_mut(&mut self.slots);
        ready.iter().for_each(|it| slots.all[it.slot as usize].seen.end = None);
        self.set_due(ready.iter().map(|it| it.slot));
    }

    /// Whether the next round reads a slot even without an event.
    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The reads of the slots that are due or ready, by rank.
    pub(super) fn next_reads(&mut self) -> Vec<SlotRead> {
        let slots = Arc::make_mut(&mut self.slots);
        self.ready_set.take(Urgency::Lazy, |Ready { slot, .. }| {
            slots.all[slot as usize].seen.end = None;
            slots.set_due(slot, &mut self.listed, &mut self.due);
        });
        self.due.sort_unstable_by_key(|&at| slots.all[at as usize].rank);
        let mut reads = Vec::with_capacity(self.due.len());
        reads.extend(self.due.iter().filter_map(|&at| slots.read(at)));
        self.has_failed |= reads.len() < self.due.len();
        reads
    }

    /// Records the offsets that a round has found.
    pub(super) fn on_read(&mut self, reads: &[SlotRead]) {
        let slots = &mut Arc::make_mut(&mut self.slots).all;
        self.due.drain(..).for_each(|at| slots[at as usize].is_due = false);
        for SlotRead { slot, spec, part, .. } in reads {
            let ReadPart { high_watermark, last_stable, log_start, .. } = *part;
            let is_served =
                part.read.as_ref().is_ok_and(|it| it.preferred.is_none() && !it.is_unsettled);
            let end = Some(part.end(spec.isolation)).filter(|end| is_served && *end >= log_start);
            let leader_epoch = spec.leader_epoch;
            slots[*slot as usize].seen =
                Seen { high_watermark, last_stable, log_start, leader_epoch, end };
        }
    }

    /// Ends a request with the reads of its last round. Partitions that have batches go to the end of the order.
    /// Afterwards [`View::listed`] has the order that the request had.
    pub(super) fn on_answered(&mut self, reads: &[SlotRead]) {
        let slots = &mut Arc::make_mut(&mut self.slots).all;
        self.listed.sort_unstable_by_key(|&at| slots[at as usize].rank);
        for read in reads.iter().filter(|read| read.part.bytes() > 0) {
            slots[read.slot as usize].rank = self.next_rank;
            self.next_rank += 1;
        }
    }

    /// The slots that the response may name, with their numbers.
    pub(super) fn listed(&self) -> impl ExactSizeIterator<Item = (u32, &Slot)> {
        self.listed.iter().map(|&at| (at, &self.slots.all[at as usize]))
    }

    /// A topic as the client names it.
    pub(super) fn key_of(&self, topic: u32) -> &TopicKey {
        &self.topics[topic as usize].key
    }

    /// The id of a slot's partition, if the client may know it.
    pub(super) fn id_of(&self, slot: &Slot) -> Option<TopicPartition> {
        let topic = self.topics[slot.topic as usize].id?.ok()?;
        Some(TopicPartition { topic, partition: PartitionIndex(slot.index) })
    }
}

fn new_slot(topic: u32, index: i32, want: Want) -> Slot {
    Slot {
        topic,
        index,
        want,
        target: Err(ErrorCode::UnknownTopicOrPartition),
        seen: Seen::default(),
        rank: 0,
        generation: 0,
        is_listed: false,
        is_due: false,
        is_added: false,
    }
}

/// A connection's [`View`] between two requests.
pub(crate) struct KeptView<E: NetEnv>(Cell<Option<Box<View<E>>>>);

impl<E: NetEnv> Default for KeptView<E> {
    fn default() -> KeptView<E> {
        KeptView(Cell::new(None))
    }
}

impl<E: NetEnv> KeptView<E> {
    pub(super) fn take(&self) -> Option<Box<View<E>>> {
        let view = self.0.take()?;
        view.shard.0.kept_slots.update(|count| count - view.slots.all.len());
        Some(view)
    }

    /// Keeps it for the next request, within [`KEPT_MAX`].
    pub(super) fn put(&self, view: Box<View<E>>) {
        let (kept, count) = (&view.shard.0.kept_slots, view.slots.all.len());
        // The audit trail gets a denial of each request.
        if kept.get() + count <= KEPT_MAX && !view.has_denial {
            kept.update(|kept| kept + count);
            let earlier = self.0.replace(Some(view));
            assert!(earlier.is_none(), "a connection finishes one Fetch at a time");
        }
    }
}

impl<E: NetEnv> Drop for KeptView<E> {
    fn drop(&mut self) {
        self.take();
    }
}
