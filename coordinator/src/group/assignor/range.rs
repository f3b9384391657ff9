//! The range assignor.

use std::collections::BTreeMap;

use engine::ids::{PartitionIndex, TopicId};

use super::{Consumer, Partitions, Subscribed};

/// Deals each topic in ranges to its subscribers, in one order for all topics: static members by
/// instance id, so that one that comes back has the same ranges, then the others by id.
pub(super) fn assign(
    members: &[Consumer<'_>],
    subscribed: &[Subscribed],
    topics: &BTreeMap<TopicId, i32>,
) -> Vec<Partitions> {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_unstable_by_key(|at| {
        let member = &members[*at];
        (member.instance.is_none(), member.instance, member.id)
    });
    let mut assigned = vec![Partitions::new(); members.len()];
    let mut deal = |topic: TopicId, subscribers: &[usize]| {
        let len = i32::try_from(subscribers.len()).expect("a group is smaller");
        let (least, odd) = (topics[&topic] / len, topics[&topic] % len);
        let mut next = 0;
        // Subscribers beyond the number of partitions get none.
        for (rank, at) in (0..topics[&topic]).zip(subscribers) {
            let end = next + least + i32::from(rank < odd);
            assigned[*at].insert(topic, (next..end).map(PartitionIndex).collect());
            next = end;
        }
    };
    // No limit holds for members × topics if all subscribe alike, so nothing may cost that much.
    if subscribed.windows(2).all(|pair| pair[0] == pair[1]) {
        subscribed.iter().take(1).flat_map(|all| all.iter()).for_each(|topic| deal(*topic, &order));
        return assigned;
    }
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for at in order {
        for topic in subscribed[at].iter() {
            subscribers.entry(*topic).or_default().push(at);
        }
    }
    subscribers.iter().for_each(|(topic, subscribers)| deal(*topic, subscribers));
    assigned
}
