//! The uniform assignor where all members subscribe to the same topics.

use std::collections::BTreeMap;

use engine::ids::TopicId;

use super::{Consumer, Partitions, Subscribed, by_id, count, give, take, unassigned};

/// Completes and balances `owned`, the partitions that members keep. Kafka gives the remainder to
/// the first members. Here it goes to members that already have one extra, so no partition moves
/// only because of the order.
pub(super) fn assign(
    members: &[Consumer<'_>],
    subscribed: &[Subscribed],
    topics: &BTreeMap<TopicId, i32>,
    owned: &mut [Partitions],
) {
    let Some(wanted) = subscribed.first() else { return };
    let total =
        wanted.iter().map(|topic| usize::try_from(topics[topic]).unwrap_or(0)).sum::<usize>();
    let (least, mut odd) = (total / members.len(), total % members.len());

    let order = by_id(members);
    let mut quota = vec![least; members.len()];
    for at in &order {
        if odd > 0 && count(&owned[*at]) > least {
            quota[*at] += 1;
            odd -= 1;
        }
    }
    for at in &order {
        if odd > 0 && quota[*at] == least {
            quota[*at] += 1;
            odd -= 1;
        }
    }

    for at in &order {
        let surplus = count(&owned[*at]).saturating_sub(quota[*at]);
        let all = owned[*at].iter().flat_map(|(topic, p)| p.iter().map(|p| (*topic, *p)));
        let last: Vec<_> = all.rev().take(surplus).collect();
        for (topic, partition) in last {
            take(&mut owned[*at], topic, partition);
        }
    }

    let free = unassigned(wanted.iter().copied(), topics, owned);
    let mut free = free.into_iter().flat_map(|(t, all)| all.into_iter().map(move |p| (t, p)));
    for at in &order {
        let missing = quota[*at].saturating_sub(count(&owned[*at]));
        for (topic, partition) in free.by_ref().take(missing) {
            give(&mut owned[*at], topic, partition);
        }
    }
    assert!(free.next().is_none(), "quotas add up to all partitions");
}
