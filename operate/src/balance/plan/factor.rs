//! Plans another replication factor for a topic. Replicas are only added or only removed, and
//! every leader stays.

use std::collections::BTreeMap;

use super::Plan;
use crate::balance::layout::{Partition, Replica};

/// The replicas on one broker. Those of the topic weigh first, so that the topic itself is spread.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    of_topic: usize,
    of_others: usize,
}

type Loads = BTreeMap<i32, Load>;

impl Plan {
    /// Gives each partition of `topic` `factor` replicas, over as many racks as possible. Fails if
    /// one of them cannot get there now.
    pub(crate) fn set_replication_factor(
        &mut self,
        topic: &str,
        factor: usize,
    ) -> Result<(), String> {
        let mut loads = Loads::new();
        for it in &self.after.partitions {
            for replica in &it.replicas {
                let load = loads.entry(replica.broker).or_default();
                match it.topic == topic {
                    true => load.of_topic += 1,
                    false => load.of_others += 1,
                }
            }
        }
        for at in 0..self.after.partitions.len() {
            let it = &self.after.partitions[at];
            let count = it.replicas.len();
            if it.topic != topic {
                continue;
            } else if it.is_moving {
                return Err(format!("{it} is being moved; wait, or cancel that move"));
            } else if it.leader.is_none() && count != factor {
                return Err(format!("{it} has no leader"));
            }
            for _ in count..factor {
                self.add_replica(at, &mut loads)?;
            }
            for _ in factor..count {
                self.remove_replica(at, &mut loads)?;
            }
        }
        Ok(())
    }

    fn replicas_in_rack_of(&self, it: &Partition, broker: i32) -> usize {
        let rack = |id| self.after.brokers.get(&id).map(|broker| &broker.rack);
        it.replicas.iter().filter(|one| rack(one.broker) == rack(broker)).count()
    }

    fn add_replica(&mut self, at: usize, loads: &mut Loads) -> Result<(), String> {
        let it = &self.after.partitions[at];
        let open = self.after.open();
        let free = Vec::from_iter(open.iter().copied().filter(|id| it.on(*id).is_none()));
        if free.is_empty() {
            return Err(format!("only the brokers {open:?} are up and not drained"));
        }
        // Among equals, the successor of the last replica: as in Kafka's round-robin placement.
        let last = it.replicas.last().map(|one| one.broker);
        let best = free.iter().filter_map(|id| self.place(at, *id)).min_by_key(|to| {
            let load = loads.get(&to.broker).copied().unwrap_or_default();
            (self.replicas_in_rack_of(it, to.broker), load, Some(to.broker) < last)
        });
        let max = self.before.fill_max;
        let to =
            best.ok_or_else(|| format!("{it} would fill the brokers {free:?} beyond {max}"))?;
        let slot = it.replicas.len();
        self.after.partitions[at].replicas.push(Replica { disk: None, ..to });
        self.after.partitions[at].isr.push(to.broker);
        self.put(at, slot, to);
        loads.entry(to.broker).or_default().of_topic += 1;
        Ok(())
    }

    fn remove_replica(&mut self, at: usize, loads: &mut Loads) -> Result<(), String> {
        let it = &self.after.partitions[at];
        let followers = it.brokers().into_iter().enumerate().filter(|one| Some(one.1) != it.leader);
        let worst = followers.max_by_key(|&(slot, id)| {
            let is_behind = !it.isr.contains(&id);
            let is_closed = !self.after.is_open(id);
            let is_preferred = slot == 0;
            (is_behind, is_closed, self.replicas_in_rack_of(it, id), !is_preferred, loads[&id])
        });
        let (slot, broker) = worst.ok_or("a partition needs one replica")?;
        self.put(at, slot, Replica { broker, disk: None });
        self.after.partitions[at].replicas.remove(slot);
        self.after.partitions[at].isr.retain(|id| *id != broker);
        loads.entry(broker).or_default().of_topic -= 1;
        Ok(())
    }
}
