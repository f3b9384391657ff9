//! Which brokers keep a new partition.
//!
//! The brokers stand in one ring in which the racks alternate. Leaders go round that ring, so each broker leads every n-th
//! partition. Followers come from the racks that have the fewest replicas of the partition, and stand one place further
//! from their leader in each round. So the leaderships of a broker that stops go to all others.
//!
//! Brokers that are down or cordoned get replicas only where the others, or their racks, are too few, and never lead.

use std::collections::BTreeMap;

use engine::ids::BrokerId;
use engine::mutants::is_active;
use engine::splitmix::mix;

use super::{Mutant, Refusal, RefusalKind, Rules};
use crate::cluster::{Cluster, Partition, Replicas, Topic};

/// After so many rounds the rotation skips one shard. Topics that are created in pairs would else keep to half of them.
const ROUNDS_PER_SKIP: usize = 16;

/// Where a topic begins. Each continues where the last one has ended, so that small topics spread like one large topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// How often each broker has been given a leader.
    round: usize,
    /// The leaders of the present round so far.
    taken: usize,
    /// The place in the ring at which round 0 begins. Each round begins one place further.
    origin: usize,
}

impl Position {
    /// The first position of a controller.
    pub(super) fn new(cluster: &Cluster, random: u64) -> Position {
        let round = cluster.partition_count() / cluster.broker_count().max(1);
        Position { round, taken: 0, origin: usize::from(random as u16) }
    }

    /// The position that continues a topic.
    pub(super) fn behind(cluster: &Cluster, topic: &Topic) -> Position {
        let (ring, last) = (Ring::of(cluster), &topic.partitions[topic.partitions.len() - 1]);
        let (count, at) = (ring.up.max(1), ring.all.iter().position(|it| it.0 == last.replicas[0]));
        let round = topic.partitions.len() / count;
        Position { round, taken: 0, origin: at.unwrap_or(0) + 1 + count - round % count }
    }

    /// The [rotation](engine::ids::TopicId::rotation) of a topic that begins here.
    pub(super) fn rotation(self) -> u16 {
        (self.round + self.round / ROUNDS_PER_SKIP) as u16
    }

    /// Passes the partitions of a new topic.
    pub(super) fn advance(&mut self, cluster: &Cluster, partitions: usize) {
        let brokers = cluster.brokers().filter(|it| it.is_active()).count().max(1);
        let taken = self.taken + partitions;
        (self.round, self.taken) = (self.round + taken / brokers, taken % brokers);
    }
}

/// Creates `partitions` partitions, each on `replication_factor` distinct brokers.
pub(super) fn place(
    cluster: &Cluster,
    partitions: usize,
    replication_factor: i16,
    Position { round, taken, origin }: Position,
) -> Result<Vec<Partition>, Refusal> {
    let brokers = cluster.broker_count();
    let replicas = usize::try_from(replication_factor).unwrap_or(0);
    let refuse = |reason: &str| {
        let message =
            format!("Unable to replicate the partition {replication_factor} time(s): {reason}");
        Err(Refusal::new(RefusalKind::ReplicationFactorInvalid, message))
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
    let (ring, mut holds) = (Ring::of(cluster), vec![0; brokers]);
    let mut placed: Vec<Partition> = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        let leader = (origin + round + taken + partition) % ring.up;
        let next = ring.replicas(leader, round + partition / ring.up, replicas, &mut holds);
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
pub(super) fn add_eligible(placed: &mut [Partition], rules: &Rules) {
    if is_active(Mutant::AbsentIneligible) {
        return;
    }
    for new in placed.iter_mut().filter(|it| it.isr.len() < it.min_isr(rules.min_insync_replicas)) {
        new.elr = new.replicas.iter().copied().filter(|one| !new.isr.contains(one)).collect();
    }
}

/// All brokers, each with the number of its rack. The ring of those that are up comes first.
struct Ring {
    all: Vec<(BrokerId, usize)>,
    up: usize,
    racks: usize,
    /// All brokers are up and all racks are equally large, so each round is even by itself.
    is_regular: bool,
}

impl Ring {
    fn of(cluster: &Cluster) -> Ring {
        let is_open = |id| !cluster.is_cordoned(id);
        let has_choice = cluster.brokers().any(|broker| broker.is_active() && is_open(broker.id));
        let mut racks: BTreeMap<Option<&str>, [Vec<BrokerId>; 2]> = BTreeMap::new();
        for broker in cluster.brokers() {
            let is_up = broker.is_active() && (is_open(broker.id) || !has_choice);
            racks.entry(broker.rack.as_deref()).or_default()[usize::from(!is_up)].push(broker.id);
        }
        let mut all = Vec::new();
        for (rack, lists) in racks.values().enumerate() {
            for (is_down, brokers) in lists.iter().enumerate() {
                // Each rack is spread evenly over the ring, whatever its size.
                let place = |at: usize| ((2 * at + 1) << 20) / brokers.len();
                all.extend(
                    brokers.iter().enumerate().map(|(at, id)| (is_down, place(at), rack, *id)),
                );
            }
        }
        all.sort_unstable();
        let up = all.iter().filter(|it| it.0 == 0).count();
        let is_regular =
            racks.values().all(|[of_rack, _]| of_rack.len() * racks.len() == all.len());
        Ring {
            all: all.into_iter().map(|it| (it.3, it.2)).collect(),
            up,
            racks: racks.len(),
            is_regular,
        }
    }

    /// The replicas of a partition of this round, whose `leader` has that place in the ring. `holds` counts the topic's
    /// replicas by their place.
    fn replicas(
        &self,
        leader: usize,
        round: usize,
        count: usize,
        holds: &mut [usize],
    ) -> Vec<BrokerId> {
        let (mut next, mut chosen, mut in_rack) = (leader, Vec::new(), vec![0_usize; self.racks]);
        let mut free = Vec::new();
        loop {
            chosen.push(self.all[next].0);
            in_rack[self.all[next].1] += 1;
            holds[next] += 1;
            if chosen.len() == count {
                return chosen;
            }
            let is_successor = chosen.len() == 1;
            if is_successor {
                free.extend((leader + 1..self.up).chain(0..leader).chain(self.up..self.all.len()));
            }
            let cost = |at: &usize| (in_rack[self.all[*at].1], *at >= self.up);
            let least = free.iter().map(cost).min();
            let mut best =
                Vec::from_iter(free.iter().copied().filter(|at| Some(cost(at)) == least));
            // The leaders of one round shift alike, so they choose different brokers. Later replicas must not move in
            // step with the successor.
            let shift = if is_successor { round } else { mix(round as u64) as usize } % best.len();
            best.rotate_left(shift);
            let load = |at: &usize| {
                if (is_successor || self.is_regular) && *at < self.up { 0 } else { holds[*at] }
            };
            next = best.into_iter().min_by_key(load).expect("there are enough brokers");
            free.retain(|at| *at != next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Record;
    use crate::cluster::{Broker, BrokerChange, DirectoryId, Endpoint, Incarnation};
    use engine::ids::{BrokerEpoch, Offset};
    use std::collections::BTreeSet;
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

    fn from(seed: usize) -> Position {
        Position { round: seed * 7, taken: 0, origin: seed }
    }

    /// Checks partitions with three replicas on brokers whose rack is their id modulo `racks`.
    fn assert_even(placed: &[Partition], brokers: usize, racks: usize, slack: usize) {
        let what = format!("{brokers} brokers in {racks} racks");
        let (mut holds, mut heirs) = (vec![0; brokers], vec![vec![0; brokers]; brokers]);
        for Partition { replicas, .. } in placed {
            let ids = Vec::from_iter(replicas.iter().map(|it| it.0 as usize));
            let used = BTreeSet::from_iter(ids.iter().map(|id| id % racks)).len();
            assert_eq!((BTreeSet::from_iter(&ids).len(), used), (3, racks.min(3)), "{what}");
            ids.iter().for_each(|id| holds[*id] += 1);
            heirs[ids[0]][ids[1]] += 1;
        }
        let spread = |all: Vec<usize>| all.iter().max().unwrap() - all.iter().min().unwrap();
        assert!(spread(heirs.iter().map(|it| it.iter().sum()).collect()) <= 1, "leaders of {what}");
        for (leader, heirs) in heirs.iter().enumerate() {
            let able = (0..brokers)
                .filter(|it| *it != leader && (racks == 1 || it % racks != leader % racks));
            assert!(spread(able.map(|it| heirs[it]).collect()) <= 1, "successors of {what}");
        }
        // A rack with fewer brokers has to take more on each.
        let groups = if brokers.is_multiple_of(racks) { 1 } else { racks };
        for group in 0..groups {
            let holds = Vec::from_iter(holds.iter().copied().skip(group).step_by(groups));
            assert!(spread(holds.clone()) <= slack, "replicas of {what}: {holds:?}");
        }
    }

    #[test]
    fn leaders_replicas_and_successors_are_even_on_3_to_100_brokers_in_1_to_5_racks() {
        for (brokers, racks) in
            (3..=100).flat_map(|it| (1..=it.min(5)).map(move |racks| (it, racks)))
        {
            let names = ["a", "b", "c", "d", "e"];
            let cluster = cluster(&Vec::from_iter((0..brokers).map(|id| Some(names[id % racks]))));
            let mut position = from(brokers * racks);
            let wide = place(&cluster, 10 * brokers + brokers / 2, 3, position).unwrap();
            assert_even(&wide, brokers, racks, 5);
            if brokers <= 12 || brokers % 29 == 0 {
                let small = (0..60 * brokers).flat_map(|_| {
                    let one = place(&cluster, 1, 3, position).unwrap();
                    position.advance(&cluster, 1);
                    one
                });
                // Each has about 180 replicas. Unequal racks leave the third ones to chance.
                let slack = if brokers.is_multiple_of(racks) { 0 } else { 36 };
                assert_even(&Vec::from_iter(small), brokers, racks, slack);
            }
        }
    }

    #[test]
    fn added_partitions_continue_the_round() {
        let cluster = cluster(&[None; 5]);
        let first = place(&cluster, 7, 1, from(3)).unwrap();
        let (id, name) = (engine::ids::TopicId::ZERO, "t".into());
        let topic = Topic { id, name, partitions: first.into(), overrides: BTreeMap::new() };
        let more = place(&cluster, 3, 1, Position::behind(&cluster, &topic)).unwrap();
        let all = topic.partitions.iter().chain(&more);
        assert!(all.eq(&place(&cluster, 10, 1, from(3)).unwrap()));
    }

    #[test]
    fn replicas_spread_over_racks_and_brokers() {
        let racks = [Some("a"), Some("a"), Some("b"), Some("b"), Some("c"), Some("c")];
        let cluster = cluster(&racks);
        for seed in 0..50 {
            let placed = place(&cluster, 60, 3, from(seed)).unwrap();
            let mut leads = [0; 6];
            let mut keeps = [0; 6];
            for Partition { replicas, .. } in &placed {
                let mut used: Vec<_> = replicas.iter().map(|b| racks[b.0 as usize]).collect();
                used.sort();
                assert_eq!(used, [Some("a"), Some("b"), Some("c")], "one in each rack");
                leads[replicas[0].0 as usize] += 1;
                replicas.iter().for_each(|b| keeps[b.0 as usize] += 1);
            }
            assert!(leads.iter().all(|&n| n == 10), "{leads:?}");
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
        let placed = |replicas| place(&cluster, 9, replicas, from(1)).unwrap();
        assert!(placed(2).iter().all(|partition| !partition.replicas.contains(&id)));
        assert!(placed(3).iter().all(|partition| partition.replicas[2] == id));
    }

    #[test]
    fn unequal_racks_still_give_distinct_brokers() {
        let cluster = cluster(&[Some("a"), Some("a"), Some("a"), Some("b"), None]);
        for seed in 0..50 {
            for replication_factor in 1..=5 {
                for partition in place(&cluster, 7, replication_factor, from(seed)).unwrap() {
                    let mut distinct = partition.replicas.to_vec();
                    distinct.sort_unstable();
                    distinct.dedup();
                    assert_eq!(distinct.len(), replication_factor as usize);
                }
            }
        }
        let refused = place(&cluster, 1, 6, from(0)).unwrap_err();
        assert_eq!(refused.why, RefusalKind::ReplicationFactorInvalid);
    }

    #[test]
    fn brokers_that_are_down_come_last() {
        let mut cluster = cluster(&[Some("a"), Some("a"), Some("b"), Some("c")]);
        for (id, change) in [(0, BrokerChange::Fenced), (3, BrokerChange::Stopping)] {
            let (broker, epoch) = (BrokerId(id), BrokerEpoch(i64::from(id) + 1));
            cluster.apply(Offset::ZERO, &Record::BrokerChanged { broker, epoch, change });
        }
        let chosen = |seed, replication_factor| {
            let placed = place(&cluster, 5, replication_factor, from(seed)).unwrap();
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
        let refused = place(&cluster, 1, 5, from(0)).unwrap_err();
        assert_eq!(refused.why, RefusalKind::ReplicationFactorInvalid);
        assert!(refused.message.ends_with("only 4 broker(s) are registered."));
    }

    #[test]
    fn nobody_can_keep_anything_where_there_is_no_broker() {
        let refused = place(&cluster(&[]), 1, 1, from(0)).unwrap_err();
        assert_eq!(refused.why, RefusalKind::ReplicationFactorInvalid);
    }
}
