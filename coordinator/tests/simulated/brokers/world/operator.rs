//! Operator actions on brokers, backups included, and the handling of damaged replicas.

use std::collections::BTreeMap;

use coordinator::cluster::DirectoryId;
use coordinator::cluster::features::METADATA_VERSION;
use coordinator::controller::{
    Change, ConfigChange, Edit, ElectionKind, FeatureUpdate, Incarnations, Loss, Reassignment,
    Reply, Request, UpgradeKind,
};
use engine::ids::{BrokerId, LeaderEpoch, TopicPartition};

use super::{BROKERS, World, stood};
use crate::brokers::oracle::{standing, tracing};
use crate::kit::{self, Draw};

/// A copy of a broker's directory.
#[derive(Clone)]
pub(super) struct Copied {
    directory: DirectoryId,
    past: Incarnations,
    /// The loss from the last shutdown before the copy, which the next start detects.
    ended: Loss,
    has: BTreeMap<TopicPartition, u64>,
}

impl World {
    /// An operator copies a broker's directory.
    pub(super) fn copy(&mut self, at: usize) {
        let is_clean = self.random.one_in(2);
        if is_clean {
            self.crash(at, Loss::Nothing);
        }
        let node = &mut self.nodes[at];
        let (directory, mut past, has) = (node.directory, node.past.clone(), node.has.clone());
        let ended = node.ended;
        if !is_clean {
            // The directory shows that it is a copy of one that was in use.
            past.runs.clear();
        }
        node.copy = Some(Copied { directory, past, ended, has });
    }

    /// Replaces a broker's directory with an earlier copy.
    pub(super) fn restore(&mut self, at: usize) {
        kit::note(format!("old copy of broker {}", self.nodes[at].id));
        let Some(copy) = self.nodes[at].copy.clone() else { return };
        self.crash(at, Loss::Nothing);
        if tracing() {
            println!("{} gets its copy of {:?}", self.nodes[at].id, copy.has);
        }
        let node = &mut self.nodes[at];
        node.has = copy.has;
        (node.directory, node.past) = (copy.directory, copy.past);
        (node.lost, node.ended) = (Loss::Everything, copy.ended);
    }

    /// A broker finds its copy of a partition damaged. It removes it where the controller says that
    /// others have everything. One time in three, no file of the copy is left.
    pub(super) fn damage(&mut self, at: usize, id: TopicPartition) {
        kit::note(format!("damage to {id} on broker {}", self.nodes[at].id));
        let node = &self.nodes[at];
        let (Some(epoch), true) = (node.epoch, node.is_member()) else { return };
        let broker = node.id;
        let counts = usize::from(stood(&self.replicated, id, broker));
        self.oracle.truths.entry(id).or_default().losses += counts;
        let are_gone = self.random.one_in(3);
        let reply =
            self.ask(Request::LostReplicas { broker, epoch, partitions: vec![id], are_gone });
        let Reply::LostReplicas(replaced) = reply else { panic!("{reply:?}") };
        if replaced.is_ok_and(|replaced| are_gone || replaced.contains(&id)) {
            let now =
                self.replicated.topic_by_id(id.topic).unwrap().partition(id.partition).unwrap();
            let is_kept = standing(now).any(|one| one != broker);
            assert!(
                !standing(now).any(|one| one == broker),
                "{id}: {broker} still counts: {now:?}"
            );
            assert!(
                is_kept || are_gone,
                "LastReplicaStanding: {id}: {broker} gave up the last copy: {now:?}"
            );
            // The reply comes with the metadata image that shows the change.
            self.look(at, true);
            self.nodes[at].has.remove(&id);
        } else {
            self.oracle.truths.entry(id).or_default().losses -= counts;
        }
    }

    /// An operator does something.
    pub(super) fn operate(&mut self, at: usize, id: TopicPartition) {
        let topic = self.replicated.topic_by_id(id.topic).unwrap().name.to_string();
        let partition = id.partition;
        let request = match self.random.index(15) {
            0..5 => {
                let mut all: Vec<BrokerId> = (1..=BROKERS).map(BrokerId).collect();
                let by = self.random.index(all.len());
                all.rotate_left(by);
                let unregistered = |one: &BrokerId| self.replicated.broker(*one).is_none();
                if all.iter().any(unregistered) {
                    return;
                }
                all.truncate(1 + self.random.index(3));
                Request::AlterReassignments {
                    partitions: vec![Reassignment { topic, partition, replicas: Some(all) }],
                    keep_factor: false,
                }
            }
            5 | 6 => Request::AlterReassignments {
                partitions: vec![Reassignment { topic, partition, replicas: None }],
                keep_factor: false,
            },
            7 => Request::ElectLeaders { kind: ElectionKind::Preferred, partitions: None },
            8 => {
                self.oracle.unclean_asked = true;
                let partitions = Some(vec![(topic, partition)]);
                Request::ElectLeaders { kind: ElectionKind::Unclean, partitions }
            }
            9 | 10 => {
                let minimum = (1 + self.random.index(3)).to_string();
                let edit = ("min.insync.replicas".to_string(), Edit::Set(Some(minimum)));
                let topics = vec![ConfigChange { name: topic, change: Change::Edit(vec![edit]) }];
                Request::AlterConfigs { topics, validate_only: false, by: None }
            }
            11 => {
                // A leader's device was full, in this leader epoch or the previous one.
                let now =
                    self.replicated.topic_by_id(id.topic).unwrap().partition(partition).unwrap();
                let Some(broker) = now.leader else { return };
                let epoch =
                    self.replicated.broker(broker).map(|known| known.epoch).unwrap_or_default();
                let leadership = LeaderEpoch(now.leader_epoch.0 - self.random.index(2) as i32);
                Request::BumpLeaderEpoch { broker, epoch, partitions: vec![(id, leadership)] }
            }
            12 => {
                let level = 25 + self.random.index(2) as i16;
                let name = METADATA_VERSION.to_string();
                let updates = vec![FeatureUpdate { name, level, kind: UpgradeKind::Upgrade }];
                Request::UpdateFeatures { updates, validate_only: false }
            }
            13 => {
                let millis = (45_000 + self.random.index(9)).to_string();
                let edit = ("consumer.session.timeout.ms".to_string(), Edit::Set(Some(millis)));
                let groups =
                    vec![ConfigChange { name: "g".into(), change: Change::Edit(vec![edit]) }];
                Request::AlterGroupConfigs { groups, validate_only: false, by: None }
            }
            _ => {
                // A broker that is unregistered counts as lost.
                let broker = self.nodes[at].id;
                for (id, truth) in &mut self.oracle.truths {
                    truth.losses += usize::from(stood(&self.replicated, *id, broker));
                }
                Request::UnregisterBroker { broker: self.nodes[at].id }
            }
        };
        self.ask(request);
        self.oracle.unclean_asked = false;
    }
}
