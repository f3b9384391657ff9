//! The invariants of the cluster and of its deltas.

use super::*;

/// The history of each topic id over the whole run.
#[derive(Default)]
pub struct History {
    dead: BTreeSet<TopicId>,
    leader_epochs: BTreeMap<TopicId, Vec<LeaderEpoch>>,
    next_producer_id: i64,
}

impl History {
    pub fn check(&mut self, cluster: &Cluster, config: &Config) {
        let mut unified = BTreeSet::new();
        let mut partitions = 0;
        let mut alive = BTreeSet::new();
        for topic in cluster.topics() {
            assert!(unified.insert(topic.name.replace('.', "_")), "{} collides", topic.name);
            assert_eq!(cluster.topic_by_id(topic.id), Some(topic));
            assert!(!self.dead.contains(&topic.id), "{} lives again", topic.id);
            alive.insert(topic.id);
            partitions += topic.partitions.len();
            assert!(!topic.partitions.is_empty());
            let epochs = self.leader_epochs.entry(topic.id).or_default();
            for (at, partition) in topic.partitions.iter().enumerate() {
                let distinct: BTreeSet<_> = partition.replicas.iter().collect();
                assert_eq!(distinct.len(), topic.replication_factor());
                assert!(distinct.iter().all(|id| cluster.broker(**id).is_some()));
                assert!(partition.leader.is_none_or(|leader| partition.isr.contains(&leader)));
                match epochs.get_mut(at) {
                    Some(before) => {
                        assert!(partition.leader_epoch >= *before);
                        *before = partition.leader_epoch;
                    }
                    None => epochs.push(partition.leader_epoch),
                }
            }
        }
        let was_alive: Vec<_> = self.leader_epochs.keys().copied().collect();
        self.dead.extend(was_alive.into_iter().filter(|id| !alive.contains(id)));
        assert_eq!(cluster.partition_count(), partitions);
        assert_eq!(cluster.topic_count(), alive.len());
        assert!(partitions <= config.partitions_max && alive.len() <= config.topics_max);
        assert!(cluster.deleted_topic_count() <= config.deleted_topics_max);
        assert!(cluster.next_producer_id().0 >= self.next_producer_id);
        self.next_producer_id = cluster.next_producer_id().0;
    }
}

/// A shard that opens and closes partitions by deltas alone.
#[derive(Default)]
pub struct Shard {
    open: BTreeMap<(TopicId, i32), LeaderEpoch>,
    overrides: BTreeMap<TopicId, BTreeMap<String, String>>,
    to_purge: BTreeSet<TopicId>,
}

impl Shard {
    pub fn follow(&mut self, delta: &Delta) {
        for topic in &delta.deleted {
            self.open.retain(|(id, _), _| *id != topic.id);
            self.overrides.remove(&topic.id).unwrap();
        }
        for topic in &delta.created {
            for (index, partition) in topic.partitions() {
                assert_eq!(self.open.insert((topic.id, index.0), partition.leader_epoch), None);
            }
            self.overrides.insert(topic.id, topic.overrides.clone());
        }
        for change in &delta.changed {
            let id = change.after.id;
            for (index, partition) in change.partitions_added() {
                assert_eq!(self.open.insert((id, index.0), partition.leader_epoch), None);
            }
            for (index, partition) in change.partitions_changed() {
                *self.open.get_mut(&(id, index.0)).unwrap() = partition.leader_epoch;
            }
            if change.overrides_changed() {
                self.overrides.insert(id, change.after.overrides.clone());
            }
        }
        for (id, deleted) in &delta.purges {
            match deleted {
                Some(_) => self.to_purge.insert(*id),
                None => self.to_purge.remove(id),
            };
        }
    }

    pub fn check(&self, image: &Image) {
        let mut other = Shard::default();
        other.follow(&Delta::between(&Image::empty(), image));
        assert_eq!(self.open, other.open);
        assert_eq!(self.overrides, other.overrides);
        assert_eq!(self.to_purge, other.to_purge);
        let open: usize = image.topics().map(|topic| topic.partitions.len()).sum();
        assert_eq!(self.open.len(), open);
    }
}
