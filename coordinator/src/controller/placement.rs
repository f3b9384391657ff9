//! Which brokers keep a new partition: striped over racks, then over the brokers of each rack.
//!
//! As Kafka's `StripedReplicaPlacer`: a random start, one step further with each partition, so
//! that leaders and replicas spread evenly whatever the number of partitions. Brokers that are down
//! or cordoned get replicas only where the others, or their racks, are too few, and never lead.

use std::collections::BTreeMap;

use engine::ids::BrokerId;
use engine::mutants::armed;

use super::random::Random;
use super::{Mutant, Refusal, Rules, Why};
use crate::cluster::{Cluster, Partition, Replicas};

/// Creates `partitions` partitions, each on `replication_factor` distinct brokers.
pub(super) fn place(
    cluster: &Cluster,
    partitions: usize,
    replication_factor: i16,
    random: &mut Random,
) -> Result<Vec<Partition>, Refusal> {
    let brokers = cluster.broker_count();
    let replicas = usize::try_from(replication_factor).unwrap_or(0);
    let refuse = |reason: &str| {
        let message =
            format!("Unable to replicate the partition {replication_factor} time(s): {reason}");
        Err(Refusal::new(Why::ReplicationFactorInvalid, message))
    };
    if !cluster.brokers().any(|broker| broker.is_active()) {
        return refuse("All brokers are currently fenced.");
    }
    if replicas == 0 || replicas > brokers {
        return refuse(&format!(
            "The target replication factor of {replication_factor} cannot be reached because only \
             {brokers} broker(s) are registered."
        ));
    }
    let mut racks = racks(cluster, random);
    let able = racks.iter().filter(|rack| !rack.up.brokers.is_empty()).count();
    let start = random.below(able);
    let mut placed: Vec<Partition> = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        let next = stripe(&mut racks, able, start + partition, replicas);
        // Equal neighbours share one allocation: with one broker, all of them do.
        match placed.last() {
            Some(last) if *last.replicas == next[..] => placed.push(last.clone()),
            _ => placed.push(begin(cluster, next.into()).expect("the first is up")),
        }
    }
    Ok(placed)
}

/// A new partition on these brokers, of which those that are active are in sync. `None`: none is.
pub(super) fn begin(cluster: &Cluster, replicas: Replicas) -> Option<Partition> {
    let active = |id: &BrokerId| cluster.broker(*id).is_some_and(|broker| broker.is_active());
    let isr: Vec<BrokerId> = replicas.iter().copied().filter(active).collect();
    if isr.is_empty() {
        return None;
    }
    let isr = if isr == *replicas { replicas.clone() } else { isr.into() };
    Some(Partition::with_isr(replicas, isr))
}

/// Makes the absent replicas of new partitions eligible where the ISR is below its minimum. Nothing is
/// committed then, so they lack nothing, and can take over if the first leader loses its disk.
pub(super) fn add_eligible(placed: &mut [Partition], rules: &Rules, mutant: Option<Mutant>) {
    if armed(mutant) == Some(Mutant::AbsentIneligible) {
        return;
    }
    for new in placed.iter_mut().filter(|it| it.isr.len() < it.min_isr(rules.min_insync_replicas)) {
        new.elr = new.replicas.iter().copied().filter(|one| !new.isr.contains(one)).collect();
    }
}

/// Brokers that take turns.
#[derive(Default)]
struct Turns {
    brokers: Vec<BrokerId>,
    /// The first replica of the present partition.
    next: usize,
    /// How many the present partition has taken.
    taken: usize,
}

impl Turns {
    fn begin(&mut self, random: &mut Random) {
        if !self.brokers.is_empty() {
            self.next = random.below(self.brokers.len());
        }
    }

    fn take(&mut self) -> Option<BrokerId> {
        if self.taken == self.brokers.len() {
            return None;
        }
        self.taken += 1;
        Some(self.brokers[(self.next + self.taken - 1) % self.brokers.len()])
    }

    /// The next partition begins.
    fn go_on(&mut self) {
        if std::mem::take(&mut self.taken) > 0 {
            self.next = (self.next + 1) % self.brokers.len();
        }
    }
}

/// The brokers of one rack.
#[derive(Default)]
struct Rack {
    up: Turns,
    down: Turns,
}

/// The racks, those in which a broker is up first.
fn racks(cluster: &Cluster, random: &mut Random) -> Vec<Rack> {
    let mut racks: BTreeMap<Option<&str>, Rack> = BTreeMap::new();
    let is_open = |id| !cluster.is_cordoned(id);
    let has_choice = cluster.brokers().any(|broker| broker.is_active() && is_open(broker.id));
    for broker in cluster.brokers() {
        let is_up = broker.is_active() && (is_open(broker.id) || !has_choice);
        let rack = racks.entry(broker.rack.as_deref()).or_default();
        let turns = if is_up { &mut rack.up } else { &mut rack.down };
        turns.brokers.push(broker.id);
    }
    let mut racks: Vec<Rack> = racks.into_values().collect();
    for rack in &mut racks {
        rack.up.begin(random);
        rack.down.begin(random);
    }
    racks.sort_by_key(|rack| rack.up.brokers.is_empty());
    racks
}

/// One partition's brokers: from rack after rack, each rack going round its own brokers; a rack
/// all of whose brokers are taken is passed over. It begins in one of the first `able` racks, where
/// a broker is up.
fn stripe(racks: &mut [Rack], able: usize, start: usize, replicas: usize) -> Vec<BrokerId> {
    let order = (0..able).map(|at| (start + at) % able).chain(able..racks.len());
    let mut chosen: Vec<BrokerId> = Vec::with_capacity(replicas);
    for at in order.cycle() {
        if chosen.len() == replicas {
            break;
        }
        let rack = &mut racks[at];
        chosen.extend(rack.up.take().or_else(|| rack.down.take()));
    }
    for rack in racks {
        rack.up.go_on();
        rack.down.go_on();
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Broker, BrokerChange, DirectoryId, Endpoint, Incarnation};
    use crate::records::Record;
    use engine::ids::{BrokerEpoch, Offset};
    use std::sync::Arc;

    fn cluster(racks: &[Option<&str>]) -> Cluster {
        let mut cluster = Cluster::default();
        for (id, rack) in (0..).zip(racks) {
            let endpoint = Endpoint { listener: "A".into(), host: "h".into(), port: 1 };
            let broker = Broker {
                id: BrokerId(id),
                epoch: BrokerEpoch(i64::from(id) + 1),
                incarnation: Incarnation::UNKNOWN,
                directory: DirectoryId::UNKNOWN,
                endpoints: vec![endpoint],
                rack: rack.map(str::to_string),
                features: BTreeMap::new(),
                fenced: false,
                registered: Offset::ZERO,
                stopping: None,
            };
            cluster.apply(Offset::ZERO, &Record::BrokerRegistered(Arc::new(broker)));
        }
        cluster
    }

    #[test]
    fn replicas_spread_over_racks_and_brokers() {
        let racks = [Some("a"), Some("a"), Some("b"), Some("b"), Some("c"), Some("c")];
        let cluster = cluster(&racks);
        for seed in 0..50 {
            let placed = place(&cluster, 60, 3, &mut Random::new([seed, 1])).unwrap();
            let mut leads = [0; 6];
            let mut keeps = [0; 6];
            for Partition { replicas, .. } in &placed {
                let mut used: Vec<_> = replicas.iter().map(|b| racks[b.0 as usize]).collect();
                used.sort();
                assert_eq!(used, [Some("a"), Some("b"), Some("c")], "one in each rack");
                leads[replicas[0].0 as usize] += 1;
                replicas.iter().for_each(|b| keeps[b.0 as usize] += 1);
            }
            assert!(leads.iter().all(|&n| (5..=15).contains(&n)), "{leads:?}");
            assert!(keeps.iter().all(|&n| n == 30), "{keeps:?}");
        }
    }

    #[test]
    fn a_cordoned_broker_gets_only_what_the_others_cannot_take() {
        use crate::cluster::{CORDONED, broker_settings};
        let (mut cluster, id) = (cluster(&[None; 3]), BrokerId(1));
        let (group, changes) =
            (broker_settings(Some(id)), vec![(CORDONED.into(), Some("*".into()))]);
        cluster.apply(Offset::ZERO, &Record::GroupOverridesChanged { group, changes });
        let placed = |replicas| place(&cluster, 9, replicas, &mut Random::new([1, 1])).unwrap();
        assert!(placed(2).iter().all(|partition| !partition.replicas.contains(&id)));
        assert!(placed(3).iter().all(|partition| partition.replicas[2] == id));
    }

    #[test]
    fn unequal_racks_still_give_distinct_brokers() {
        let cluster = cluster(&[Some("a"), Some("a"), Some("a"), Some("b"), None]);
        for seed in 0..50 {
            for replication_factor in 1..=5 {
                let mut random = Random::new([seed, 2]);
                for partition in place(&cluster, 7, replication_factor, &mut random).unwrap() {
                    let mut distinct = partition.replicas.to_vec();
                    distinct.sort_unstable();
                    distinct.dedup();
                    assert_eq!(distinct.len(), replication_factor as usize);
                }
            }
        }
        let refused = place(&cluster, 1, 6, &mut Random::new([0, 0])).unwrap_err();
        assert_eq!(refused.why, Why::ReplicationFactorInvalid);
    }

    #[test]
    fn brokers_that_are_down_come_last() {
        let mut cluster = cluster(&[Some("a"), Some("a"), Some("b"), Some("c")]);
        for (id, change) in [(0, BrokerChange::Fenced), (3, BrokerChange::Stopping)] {
            let (broker, epoch) = (BrokerId(id), BrokerEpoch(i64::from(id) + 1));
            cluster.apply(Offset::ZERO, &Record::BrokerChanged { broker, epoch, change });
        }
        let chosen = |seed, replication_factor| {
            let random = &mut Random::new([seed, 3]);
            let placed = place(&cluster, 5, replication_factor, random).unwrap();
            placed.into_iter().map(|partition| {
                let mut all: Vec<i32> = partition.replicas.iter().map(|id| id.0).collect();
                assert!([1, 2].contains(&all[0]), "the first is up");
                assert_eq!(partition.leader, Some(partition.replicas[0]));
                let in_sync = partition.isr.iter().all(|id| [1, 2].contains(&id.0));
                assert!(in_sync && partition.isr.len() == all.len().min(2));
                all.sort_unstable();
                all
            })
        };
        for seed in 0..20 {
            assert!(chosen(seed, 2).all(|all| all == [1, 2]));
            assert!(chosen(seed, 3).all(|all| all == [1, 2, 3]), "one in each rack");
            assert!(chosen(seed, 4).all(|all| all == [0, 1, 2, 3]));
        }
        let refused = place(&cluster, 1, 5, &mut Random::new([0, 0])).unwrap_err();
        assert_eq!(refused.why, Why::ReplicationFactorInvalid);
        assert!(refused.message.ends_with("only 4 broker(s) are registered."));
    }

    #[test]
    fn nobody_can_keep_anything_where_there_is_no_broker() {
        let refused = place(&cluster(&[]), 1, 1, &mut Random::new([0, 0])).unwrap_err();
        assert_eq!(refused.why, Why::ReplicationFactorInvalid);
    }
}
