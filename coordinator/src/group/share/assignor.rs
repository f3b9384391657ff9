//! Assigns partitions to the members of a share group. With more members than partitions, several share each.
//!
//! Topics with the same subscribers form a pool. Every partition of a pool gets the same number of members, every
//! member about the same number of partitions, and members keep what they have as far as that allows.

use std::collections::{BTreeMap, BTreeSet};

use engine::ids::{PartitionIndex, TopicId};

use crate::group::assignor::Partitions;

/// Kafka's name of its assignor for share groups.
pub const NAME: &str = "simple";

/// One member, as the assignor sees it.
pub struct Subscriber<'a> {
    /// The topics that it wants.
    pub topics: &'a BTreeSet<String>,
    /// The partitions that it has.
    pub current: &'a Partitions,
}

/// The partitions of each member. `topics` has the id and the partition count of those that exist.
pub fn assign(
    members: &[Subscriber<'_>],
    topics: &BTreeMap<String, (TopicId, i32)>,
) -> Vec<Partitions> {
    let mut pools: BTreeMap<Vec<usize>, Vec<(TopicId, PartitionIndex)>> = BTreeMap::new();
    for (name, &(id, count)) in topics {
        let subscribers = (0..members.len()).filter(|&at| members[at].topics.contains(name));
        let partitions = (0..count).map(|index| (id, PartitionIndex(index)));
        pools.entry(subscribers.collect()).or_default().extend(partitions);
    }
    let mut assigned = vec![Partitions::new(); members.len()];
    for (subscribers, mut partitions) in pools {
        if subscribers.is_empty() || partitions.is_empty() {
            continue;
        }
        partitions.sort_unstable();
        let holders = assign_pool(members, &subscribers, &partitions);
        for ((topic, index), holders) in partitions.into_iter().zip(holders) {
            for member in holders {
                assigned[member].entry(topic).or_default().insert(index);
            }
        }
    }
    assigned
}

/// The members of each of these sorted partitions.
fn assign_pool(
    members: &[Subscriber<'_>],
    subscribers: &[usize],
    partitions: &[(TopicId, PartitionIndex)],
) -> Vec<Vec<usize>> {
    let sharing = subscribers.len().div_ceil(partitions.len());
    let slots = sharing * partitions.len();
    let (quota, mut above_quota) = (slots / subscribers.len(), slots % subscribers.len());
    let mut holders = vec![Vec::new(); partitions.len()];
    let mut by_load = BTreeSet::new();
    for &member in subscribers {
        let current = members[member].current.iter();
        let current = current.flat_map(|(topic, all)| all.iter().map(|index| (*topic, *index)));
        let mut load = 0;
        for at in current.filter_map(|partition| partitions.binary_search(&partition).ok()) {
            if holders[at].len() < sharing && (load < quota || load == quota && above_quota > 0) {
                above_quota -= usize::from(load == quota);
                holders[at].push(member);
                load += 1;
            }
        }
        by_load.insert((load, member));
    }
    for holders in &mut holders {
        while holders.len() < sharing {
            let least = by_load.iter().copied().find(|(_, member)| !holders.contains(member));
            let (load, member) = least.expect("a partition has no more slots than subscribers");
            by_load.remove(&(load, member));
            by_load.insert((load + 1, member));
            holders.push(member);
        }
    }
    holders
}

#[test]
fn every_member_and_partition_is_served_evenly_and_a_stable_group_keeps_its_assignment() {
    let names = BTreeSet::from(["t".to_owned()]);
    for count in 1..=9 {
        let topics = BTreeMap::from([("t".to_owned(), (TopicId::random(1, 1), count))]);
        let again = |current: &[Partitions]| {
            let members = current.iter().map(|current| Subscriber { topics: &names, current });
            assign(&members.collect::<Vec<_>>(), &topics)
        };
        let mut current = Vec::new();
        for size in (1..=20).chain((1..20).rev()) {
            current.resize(size, Partitions::new());
            current = again(&current);
            let loads = current.iter().map(|one| one.values().flatten().count());
            let (least, most) = (loads.clone().min().unwrap(), loads.max().unwrap());
            assert!(least >= 1 && most - least <= 1, "{size} members, {count}: {current:?}");
            let served: BTreeSet<_> =
                current.iter().flat_map(|one| one.values().flatten()).collect();
            assert_eq!(served.len(), count as usize);
            assert_eq!(again(&current), current);
        }
    }
}
