//! The partition changes of one decision. They are collected, so that a later step sees an earlier
//! one, and written as one record per topic.

use std::collections::BTreeMap;

use engine::ids::{BrokerId, PartitionIndex, TopicId, TopicPartition};

use super::change::{Candidates, Election, Remedy, Target};
use super::sweeps::Cursor;
use super::{Controller, Loss, Rules, durability};
use crate::cluster::usage::Measure;
use crate::cluster::{Partition, Record, Topic};
use crate::machine::Observed;

/// A step of a sweep looks at so many partitions for each that it may change. A change costs far more than that.
const LOOKS_PER_CHANGE: usize = 32;

/// A broker that begins another session.
pub(super) struct Returning {
    pub broker: BrokerId,
    /// The loss with which its last one has ended.
    pub lost: Loss,
    /// That loss is only possible.
    pub is_doubted: bool,
    /// The brokers that count as alive, but have sent this controller no heartbeat.
    pub unheard: Vec<BrokerId>,
}

/// Partitions as they will be.
pub(super) struct Changes<'a> {
    seen: Observed<'a, Controller>,
    changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, Partition>>,
    count: usize,
}

impl<'a> Changes<'a> {
    pub(super) fn new(seen: Observed<'a, Controller>) -> Changes<'a> {
        Changes { seen, changed: BTreeMap::new(), count: 0 }
    }

    /// A partition as it will be.
    pub(super) fn partition(&self, id: TopicPartition) -> Option<&Partition> {
        let changed = self.changed.get(&id.topic).and_then(|topic| topic.get(&id.partition));
        changed.or_else(|| self.seen.replicated.topic_by_id(id.topic)?.partition(id.partition))
    }

    /// Sets the new state of a partition.
    pub(super) fn put(&mut self, id: TopicPartition, after: Partition) {
        let topic = self.changed.entry(id.topic).or_default();
        self.count += usize::from(topic.insert(id.partition, after).is_none());
    }

    /// How many partitions change.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// All that change, as they will be.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TopicPartition, &Partition)> {
        self.changed.iter().flat_map(|(topic, partitions)| {
            let id = |index: &PartitionIndex| TopicPartition { topic: *topic, partition: *index };
            partitions.iter().map(move |(index, partition)| (id(index), partition))
        })
    }

    /// Turns the changes into records.
    pub(super) fn record(self, records: &mut Vec<Record>) {
        for (topic, partitions) in self.changed {
            let partitions = partitions.into_iter().collect();
            records.push(Record::PartitionsChanged { topic, partitions });
        }
    }

    /// Takes one step of a [sweep](super::sweeps): settles the partitions that it `concerns`, and for which there is a
    /// `target`. Returns the cursor for the next step, if one is needed.
    #[must_use]
    pub(super) fn sweep(
        &mut self,
        from: &Cursor,
        candidates: &Candidates<'_>,
        concerns: impl Fn(&Partition) -> bool,
        target: impl Fn(&Topic, TopicPartition, &Partition, &Rules) -> Option<Target>,
    ) -> Option<Cursor> {
        let Observed { replicated, config, .. } = self.seen;
        let most = config.elections_max.max(1);
        let (mut looks_left, mut tries_left) = (most.saturating_mul(LOOKS_PER_CHANGE), most);
        for topic in replicated.topics_from(&from.topic) {
            let (first, mut rules) =
                (if topic.name == from.topic { from.partition } else { 0 }, None);
            for at in first..topic.partitions.len() {
                let before = &topic.partitions[at];
                let is_concerned = concerns(before);
                if looks_left == 0 || is_concerned && tries_left == 0 {
                    return Some(Cursor { topic: topic.name.clone(), partition: at });
                }
                looks_left -= 1;
                if !is_concerned {
                    continue;
                }
                tries_left -= 1;
                let rules = rules.get_or_insert_with(|| Rules::of(topic, replicated, config));
                let id = TopicPartition { topic: topic.id, partition: PartitionIndex(at as i32) };
                let settled = target(topic, id, before, rules)
                    .and_then(|target| target.settle(before, rules, candidates));
                if let Some(after) = settled {
                    self.put(id, after);
                }
            }
        }
        None
    }

    /// Removes a broker from every ISR that has other members, and from all leaderships. A broker
    /// that is only stopping keeps the partitions that no other broker can lead.
    #[must_use]
    pub(super) fn leave(&mut self, from: &Cursor, broker: BrokerId, stops: bool) -> Option<Cursor> {
        let except = Some(broker);
        let candidates =
            Candidates { except, except_keeps: stops, ..Candidates::of(self.seen.replicated) };
        let concerns = |it: &Partition| it.isr.contains(&broker) || it.leader == except;
        self.sweep(from, &candidates, concerns, |_, _, before, rules| {
            Some(Target { leaves: except, ..Target::of(before, Election::by(rules)) })
        })
    }

    /// A broker begins another session.
    #[must_use]
    pub(super) fn return_with(&mut self, from: &Cursor, returning: &Returning) -> Option<Cursor> {
        let &Returning { broker, lost, is_doubted, ref unheard } = returning;
        let seen = self.seen;
        if seen.replicated.usage().of(Measure::Load(broker)) == 0 {
            return None;
        }
        let leaves = Some(broker);
        let candidates = Candidates { except: leaves, ..Candidates::of(seen.replicated) };
        let usual = seen.replicated.broker_overrides(None);
        let has_synced = |topic: &Topic| {
            durability::syncs(seen, broker, durability::flush_messages(&topic.overrides, usual))
        };
        let concerns = |it: &Partition| it.replicas.contains(&broker);
        self.sweep(from, &candidates, concerns, |topic, _, before, rules| {
            let lost = match lost {
                Loss::Unsynced if has_synced(topic) => Loss::Nothing,
                lost => lost,
            };
            let remedy = match lost {
                Loss::Nothing | Loss::Unsynced => Remedy::Usual,
                _ if is_doubted => Remedy::OwnLog,
                _ => Remedy::after_loss(seen.replicated, broker, before, rules),
            };
            let mut target = Target::of(before, Election::by(rules));
            // No replica stays eligible here, so the last in sync should be one that is known to run.
            let is_back_or_unheard = |one: &BrokerId| *one == broker || unheard.contains(one);
            if lost == Loss::Nothing
                && rules.keeps_second_copy(before)
                && before.isr.len() == 2
                && before.isr.contains(&broker)
                && before.isr.iter().all(is_back_or_unheard)
            {
                target.isr = vec![broker];
            }
            Some(Target { leaves, remedy, lost, ..target })
        })
    }

    /// Elects leaders where there is none, or a stopping one. With a `broker`, only for its partitions; it may be
    /// about to be `unfenced`.
    #[must_use]
    pub(super) fn welcome(
        &mut self,
        from: &Cursor,
        broker: Option<BrokerId>,
        unfenced: bool,
    ) -> Option<Cursor> {
        let replicated = self.seen.replicated;
        let candidates =
            Candidates { also: broker.filter(|_| unfenced), ..Candidates::of(replicated) };
        let stops = |leader| replicated.broker(leader).is_none_or(|leader| !leader.is_active());
        let concerns = |it: &Partition| {
            broker.is_none_or(|one| it.replicas.contains(&one)) && it.leader.is_none_or(stops)
        };
        self.sweep(from, &candidates, concerns, |_, _, before, rules| {
            Some(Target::of(before, Election::by(rules)))
        })
    }

    /// A broker is unregistered. It stays in partitions whose committed records no other replica
    /// has.
    #[must_use]
    pub(super) fn forget(&mut self, from: &Cursor, broker: BrokerId) -> Option<Cursor> {
        let leaves = Some(broker);
        let candidates = Candidates { except: leaves, ..Candidates::of(self.seen.replicated) };
        let concerns = |it: &Partition| {
            it.isr.contains(&broker) || it.elr.contains(&broker) || it.leader == leaves
        };
        self.sweep(from, &candidates, concerns, |_, _, before, rules| {
            Some(Target { leaves, forgotten: true, ..Target::of(before, Election::by(rules)) })
        })
    }

    /// The settings of a topic have become `rules`.
    pub(super) fn rule(&mut self, topic: &Topic, rules: &Rules) {
        let candidates = Candidates::of(self.seen.replicated);
        for (partition, before) in topic.partitions() {
            let target = Target::of(before, Election::by(rules));
            if let Some(after) = target.settle(before, rules, &candidates) {
                self.put(TopicPartition { topic: topic.id, partition }, after);
            }
        }
    }
}
