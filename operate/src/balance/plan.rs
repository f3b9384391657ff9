//! The planner: pure functions from one [`Layout`] to a better one.
//!
//! No plan counts on space that one of its moves frees. So its moves are safe in any order, and so is
//! any part of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::layout::{Disk, Layout, Partition, Replica};
use super::scales::Scales;

mod factor;
mod successors;

/// Sizes matter less where the average broker holds fewer bytes than this.
const BYTES_FLOOR: f64 = (64 << 20) as f64;
/// Loads matter less where the average broker leads fewer records per second than this.
const LOAD_FLOOR: f64 = 100.0;
/// The kind of each pass over all partitions: direct moves come first, since they copy least.
const PASSES: [(bool, usize); 2] = [(true, 8), (false, 24)];

/// A layout, and the one that is to follow it. Both list the same brokers and partitions.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The cluster as it is.
    pub before: Layout,
    /// The cluster as it will be.
    pub after: Layout,
    /// Bytes that move onto each disk, by broker and position.
    arriving: BTreeMap<(i32, usize), u64>,
}

/// The change of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move<'p> {
    /// The partition as it is.
    pub from: &'p Partition,
    /// The partition as it will be.
    pub to: &'p Partition,
}

impl Move<'_> {
    /// The replicas that have to be copied: to another broker or to another disk.
    pub(crate) fn copies(&self) -> impl Iterator<Item = Replica> {
        self.to.replicas.iter().copied().filter(|it| !self.from.replicas.contains(it))
    }

    /// Bytes to copy.
    pub(crate) fn bytes(&self) -> u64 {
        self.to.bytes.saturating_mul(self.copies().count() as u64)
    }
}

impl Plan {
    /// A plan that changes nothing yet.
    pub(crate) fn new(layout: Layout) -> Plan {
        Plan { after: layout.clone(), before: layout, arriving: BTreeMap::new() }
    }

    /// Spreads replicas, then disks, leaders and their successors of a healthy cluster. A broker or disk within
    /// `threshold_percent` of the mean causes no move. Drained brokers keep their replicas.
    pub(crate) fn balance(layout: Layout, threshold_percent: u32) -> Plan {
        let (mut plan, threshold) = (Plan::new(layout), f64::from(threshold_percent) / 100.0);
        let open = plan.before.open();
        plan.spread_replicas(threshold, |id| open.contains(&id));
        open.iter().for_each(|id| plan.spread_disks(*id, threshold));
        plan.spread_leaders(threshold, |_| true);
        plan.spread_successors(threshold);
        plan
    }

    /// The partitions that change.
    pub(crate) fn moves(&self) -> Vec<Move<'_>> {
        let pairs = self.before.partitions.iter().zip(&self.after.partitions);
        let changed = pairs.filter(|(a, b)| a.replicas != b.replicas || a.leader != b.leader);
        changed.map(|(from, to)| Move { from, to }).collect()
    }

    /// Visits the partitions until `visit` changes none. The order is scrambled, so that the moves
    /// are spread over the topics.
    fn passes(&mut self, mut visit: impl FnMut(&mut Plan, usize, bool) -> bool) {
        let mut order = Vec::from_iter(0..self.after.partitions.len());
        order.retain(|at| !self.after.partitions[*at].is_moving);
        order.sort_by_key(|at| (*at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        for (direct, count) in PASSES {
            for _ in 0..count {
                if order.iter().filter(|at| visit(self, **at, direct)).count() == 0 {
                    break;
                }
            }
        }
    }

    /// Moves replicas of the brokers that `gives` names. A broker that is not open gives all it can.
    pub(crate) fn spread_replicas(&mut self, threshold: f64, gives: impl Fn(i32) -> bool) {
        let all = self.after.partitions.iter();
        let all = all.flat_map(|it| it.replicas.iter().map(|one| (one.broker, it.bytes as f64)));
        let mut scales = Scales::new(&self.after.open(), all, BYTES_FLOOR, threshold);
        self.passes(|plan, at, direct| {
            (0..plan.after.partitions[at].replicas.len()).any(|slot| {
                let it = &plan.after.partitions[at];
                let from = it.replicas[slot].broker;
                if !gives(from) || it.leader.is_none() {
                    return false;
                }
                let to = scales.shift((from, it.bytes as f64), direct, |to| {
                    it.on(to).is_none()
                        && plan.keeps_racks(it, from, to)
                        && plan.place(at, to).is_some()
                });
                to.and_then(|to| plan.place(at, to)).map(|to| plan.put(at, slot, to)).is_some()
            })
        });
    }

    /// Evens out the fill of one broker's disks, largest replica first.
    fn spread_disks(&mut self, id: i32, threshold: f64) {
        // Its directories may share a volume. Only a measurement tells their fill after other moves.
        if self.before.brokers[&id] != self.after.brokers[&id] {
            return;
        }
        let disks = &self.after.brokers[&id].disks;
        let mean = disks.iter().map(Disk::fill).sum::<f64>() / disks.len().max(1) as f64;
        if disks.iter().all(|disk| (disk.fill() - mean).abs() <= threshold) {
            return;
        }
        let mut order = Vec::from_iter(0..self.after.partitions.len());
        order.sort_by_key(|at| Reverse(self.after.partitions[*at].bytes));
        for at in order {
            let it = &self.after.partitions[at];
            let Some(slot) = it.replicas.iter().position(|one| one.broker == id) else { continue };
            let Some(to) = self.emptiest(id, it.bytes) else { continue };
            let ends = self.after.disk(it.replicas[slot]).zip(self.after.disk(to));
            let part = |disk: &Disk| it.bytes as f64 / disk.total.max(1) as f64;
            let gains = |(a, b): (&Disk, &Disk)| {
                part(a) > 1e-6 && a.fill() - b.fill() > (part(a) + part(b) + threshold) / 2.0
            };
            if ends.is_some_and(gains) {
                self.put(at, slot, to);
            }
        }
    }

    /// Chooses the leaders of the partitions that `concerns` names, among open brokers in sync. The
    /// leader becomes the preferred one, and drained brokers go last: so it stays that way.
    pub(crate) fn spread_leaders(&mut self, threshold: f64, concerns: impl Fn(&Partition) -> bool) {
        let open = self.after.open();
        let can_lead = |it: &Partition, id| it.isr.contains(&id) && open.contains(&id);
        let is_free = |it: &Partition| concerns(it) && !it.is_moving && it.leader.is_some();
        let free: Vec<bool> = self.after.partitions.iter().map(is_free).collect();
        // The controller would return to the preferred leaders by itself.
        for (it, _) in self.after.partitions.iter_mut().zip(&free).filter(|(_, free)| **free) {
            let preferred = it.replicas.first().map(|one| one.broker);
            it.leader = preferred.filter(|id| can_lead(it, *id)).or(it.leader);
        }
        let all = self.after.partitions.iter().filter_map(|it| Some((it.leader?, it.load)));
        let mut scales = Scales::new(&open, all, LOAD_FLOOR, threshold);
        self.passes(|plan, at, direct| {
            let it = &mut plan.after.partitions[at];
            let Some(from) = it.leader.filter(|_| free[at]) else { return false };
            let to = scales.shift((from, it.load), direct, |to| can_lead(it, to));
            let leader = *it.leader.insert(to.unwrap_or(from));
            it.replicas.sort_by_key(|one| (one.broker != leader, !open.contains(&one.broker)));
            to.is_some()
        });
    }

    /// Puts the partition at `at` on `brokers`, the leader first, as an operator asks. This may change
    /// its replication factor and its racks. Fails if a new broker cannot take it.
    pub(crate) fn assign(&mut self, at: usize, brokers: &[i32]) -> Result<(), String> {
        let mut replicas = Vec::new();
        for (slot, &id) in brokers.iter().enumerate() {
            let is_new = self.before.partitions[at].on(id).is_none();
            if brokers[..slot].contains(&id) {
                return Err(format!("broker {id} is named twice"));
            } else if (is_new || slot == 0) && !self.before.is_open(id) {
                let open = self.before.open();
                return Err(format!(
                    "broker {id} is unknown, down or drained; choose from {open:?}"
                ));
            }
            let full = || format!("it would fill broker {id} beyond {}", self.before.fill_max);
            replicas.push(self.place(at, id).ok_or_else(full)?);
        }
        let it = &mut self.after.partitions[at];
        (it.replicas, it.leader) = (replicas, brokers.first().copied());
        Ok(())
    }

    /// Puts the copy that `broker` has of the partition at `at` into the directory `path`. Fails if
    /// there is no such copy or directory, or no room.
    pub(crate) fn assign_dir(&mut self, at: usize, broker: i32, path: &str) -> Result<(), String> {
        let it = &self.before.partitions[at];
        let slot = it.replicas.iter().position(|one| one.broker == broker);
        let slot = slot.ok_or_else(|| format!("its brokers are {:?}", it.brokers()))?;
        let found = self.before.brokers.get(&broker);
        let disks = &found.ok_or_else(|| format!("broker {broker} is down"))?.disks;
        let paths = Vec::from_iter(disks.iter().map(|disk| &*disk.path));
        let disk = paths.iter().position(|one| *one == path.trim_end_matches('/'));
        let disk =
            disk.ok_or_else(|| format!("broker {broker} works with {}", paths.join(", ")))?;
        let max = self.before.fill_max;
        if it.replicas[slot].disk != Some(disk) && disks[disk].room(max) <= it.bytes {
            return Err(format!("it would fill {path} beyond {max}"));
        }
        self.put(at, slot, Replica { broker, disk: Some(disk) });
        Ok(())
    }

    /// Whether a move stays in its rack, or goes to one with fewer of the partition's replicas. The
    /// rack of a broker that is down is unknown: its replica goes to a rack that has the fewest.
    fn keeps_racks(&self, it: &Partition, from: i32, to: i32) -> bool {
        let rack = |id| self.after.brokers.get(&id).map(|broker| &broker.rack);
        let count = |id| it.replicas.iter().filter(|one| rack(one.broker) == rack(id)).count();
        match rack(from) {
            Some(_) => rack(from) == rack(to) || count(to) < count(from),
            None => {
                self.after.open().iter().all(|&id| it.on(id).is_some() || count(to) <= count(id))
            }
        }
    }

    /// The place on `broker` for the partition at `at`: where it lies today, or a disk with room.
    fn place(&self, at: usize, broker: i32) -> Option<Replica> {
        let it = &self.before.partitions[at];
        it.on(broker).or_else(|| self.emptiest(broker, it.bytes))
    }

    fn emptiest(&self, broker: i32, bytes: u64) -> Option<Replica> {
        let (now, then) = (self.before.brokers.get(&broker)?, self.after.brokers.get(&broker)?);
        let needs = |disk| self.arriving.get(&(broker, disk)).unwrap_or(&0).saturating_add(bytes);
        let room = |disk: usize| now.disks[disk].room(self.before.fill_max);
        let fit = (0..now.disks.len()).filter(|&disk| needs(disk) < room(disk));
        let disk = fit.min_by(|a, b| then.disks[*a].fill().total_cmp(&then.disks[*b].fill()))?;
        Some(Replica { broker, disk: Some(disk) })
    }

    fn put(&mut self, at: usize, slot: usize, to: Replica) {
        let it = &mut self.after.partitions[at];
        let from = std::mem::replace(&mut it.replicas[slot], to);
        if from.broker != to.broker {
            it.isr.retain(|id| *id != from.broker);
            it.isr.push(to.broker);
            it.leader = it.leader.map(|id| if id == from.broker { to.broker } else { id });
        }
        let bytes = i64::try_from(it.bytes).unwrap_or(i64::MAX);
        for (replica, change) in [(from, -bytes), (to, bytes)] {
            let broker = self.after.brokers.get_mut(&replica.broker);
            let Some((broker, disk)) = broker.zip(replica.disk) else { continue };
            broker.disks[disk].used = broker.disks[disk].used.saturating_add_signed(change);
            if !self.before.partitions[at].replicas.contains(&replica) {
                let arriving = self.arriving.entry((replica.broker, disk)).or_default();
                *arriving = arriving.saturating_add_signed(change);
            }
        }
    }
}
