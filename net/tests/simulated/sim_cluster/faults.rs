//! Fault injection.

use std::path::Path;
use std::time::Duration;

use coordinator::cluster::Partition;
use engine::env::sim::{End, Fault, Node, OpKind};
use engine::ids::TopicId;

use super::machine::{Machine, Role};
use super::world::{CONSUMERS, PRODUCERS, World};

impl World {
    /// Injects one fault after another into a cluster of several nodes.
    pub async fn inject_faults(&self) {
        for _ in 0..self.random.between(3, 7) {
            self.pause(20, 600).await;
            if self.has_setbacks {
                self.set_back().await;
                continue;
            }
            if self.random.chance(1, 6) {
                self.wrong_clock();
            }
            match self.random.below(25) {
                0..3 => self.restart(self.some(Role::serves), End::Kill).await,
                3..6 => self.restart(self.some(Role::serves), End::PowerCut).await,
                6 => self.restart(self.some(Role::votes), End::Kill).await,
                7 => self.restart(self.some(Role::votes), End::PowerCut).await,
                8 => self.cut_all().await,
                9 => self.empty().await,
                10..12 => self.isolate(true).await,
                12 => self.isolate(false).await,
                13 => self.part_two().await,
                14 => self.cut_connections(),
                15 => self.slow_links(),
                16 => self.fail_disk().await,
                17 => self.fill_disk().await,
                18 => self.hang_disk().await,
                19 => self.rot(),
                20 | 21 => self.copy_back().await,
                22 | 23 => self.take_log_away().await,
                _ => self.leave().await,
            }
        }
    }

    /// The same for a single broker: it has no peers, and no replica repairs its directory.
    pub async fn inject_single_faults(&self) {
        for _ in 0..self.random.between(4, 12) {
            self.pause(20, 500).await;
            match self.random.below(14) {
                0..2 => self.cut_client(),
                2 => self.block_client(self.random.below(3)).await,
                3 => self.slow_client(),
                4..6 => self.restart(&self.machines[0], End::Kill).await,
                6..9 => self.restart(&self.machines[0], End::PowerCut).await,
                9 => self.fail_disk().await,
                10 => self.fill_disk().await,
                11 => self.slow_disk().await,
                12 => self.hang_disk().await,
                _ => self.skew_clock(),
            }
        }
    }

    /// Ends a process. A power cut takes the unsynced records of a single broker for good.
    pub fn end(&self, machine: &Machine, end: End) {
        machine.end(end);
        if self.is_single() && end == End::PowerCut {
            self.oracle.on_loss();
        }
    }

    pub async fn pause(&self, low: u64, high: u64) {
        self.sim.sleep(Duration::from_millis(self.random.between(low, high))).await;
    }

    pub fn some(&self, is: impl Fn(Role) -> bool) -> &Machine {
        let of: Vec<&Machine> = self.machines.iter().filter(|machine| is(machine.role)).collect();
        of[self.random.below(of.len() as u64) as usize]
    }

    async fn restart(&self, machine: &Machine, end: End) {
        self.event(&machine.name(), format_args!("ended by {end:?}"));
        self.end(machine, end);
        if self.random.chance(2, 3) {
            self.pause(1, if self.is_single() { 400 } else { 1_500 }).await;
        }
        self.begin_one(machine);
    }

    async fn cut_all(&self) {
        self.event("world", format_args!("the power goes for all"));
        self.machines.iter().for_each(|machine| machine.end(End::PowerCut));
        self.pause(1, 500).await;
        self.begin();
    }

    /// Empties a broker's directory. The others keep the data, as long as this hits only one
    /// broker.
    async fn empty(&self) {
        let machine = self.machines.last().expect("there are some");
        if machine.role != Role::Broker || machine.lives.get() > 100 {
            return;
        }
        self.event(&machine.name(), format_args!("ended, its directory emptied"));
        machine.end(End::PowerCut);
        machine.empty();
        self.pause(1, 1_000).await;
        self.begin_one(machine);
    }

    /// One machine does not hear the others, is not heard by them, or both.
    async fn isolate(&self, both: bool) {
        let one = self.some(|_| true);
        let outwards = self.random.chance(1, 2);
        self.event(&one.name(), format_args!("isolated, both {both}, outwards {outwards}"));
        let others = || self.machines.iter().filter(|other| other.id != one.id);
        for other in others() {
            if both || outwards {
                self.net.block(&one.node, &other.node);
            }
            if both || !outwards {
                self.net.block(&other.node, &one.node);
            }
        }
        self.pause(100, 2_500).await;
        for other in others() {
            self.net.unblock(&one.node, &other.node);
            self.net.unblock(&other.node, &one.node);
        }
        self.event(&one.name(), format_args!("reachable again"));
    }

    async fn part_two(&self) {
        let (one, other) = (self.some(|_| true), self.some(|_| true));
        self.event(&one.name(), format_args!("apart from {}", other.name()));
        self.net.partition(&[&one.node], &[&other.node]);
        self.pause(100, 2_500).await;
        self.net.unblock(&one.node, &other.node);
        self.net.unblock(&other.node, &one.node);
    }

    fn cut_connections(&self) {
        let (one, other) = (self.some(|_| true), self.some(|_| true));
        let count = self.net.reset(&one.node, &other.node);
        self.event(&one.name(), format_args!("{count} connections to {} cut", other.name()));
    }

    fn slow_links(&self) {
        let (one, other) = (self.some(|_| true), self.some(|_| true));
        let low = Duration::from_millis(self.random.between(1, 30));
        self.event(&one.name(), format_args!("{low:?} from {}", other.name()));
        self.net.set_latency(&one.node, &other.node, low, low * 3);
        self.net.set_latency(&other.node, &one.node, low, low * 3);
    }

    async fn fail_disk(&self) {
        let machine = self.some(Role::serves);
        let kinds = [OpKind::Put, OpKind::Write, OpKind::Sync, OpKind::SyncVolume];
        let kind = kinds[self.random.below(4) as usize];
        let skip = self.random.below(20);
        self.event(&machine.name(), format_args!("EIO: {kind:?} after {skip}"));
        // A single broker would go on without its second log directory, and without those records.
        let under = if self.is_single() { machine.data() } else { "/".to_owned() };
        machine.node.disk().fail(Fault::eio(kind).under(&under).skip(skip).times(1));
        self.pause(50, 800).await;
        machine.node.disk().heal();
    }

    /// One disk has setbacks, often while its node takes over from another, or starts.
    async fn set_back(&self) {
        let (machine, one_in) = (self.some(|_| true), 2 << self.random.below(5));
        self.event(&machine.name(), format_args!("setbacks for one operation in {one_in}"));
        machine.node.disk().set_back(one_in);
        match self.random.below(4) {
            0 => self.restart(self.some(|_| true), End::Kill).await,
            1 => self.restart(self.some(|_| true), End::PowerCut).await,
            2 => self.isolate(true).await,
            _ => {}
        }
        self.pause(100, 2_000).await;
        machine.node.disk().heal();
    }

    async fn fill_disk(&self) {
        let machine = self.some(Role::serves);
        let disk = machine.node.disk();
        let left = self.random.below(8) * 4_096;
        self.event(&machine.name(), format_args!("disk full but for {left} bytes"));
        disk.set_capacity(Some(disk.used() + left));
        self.pause(100, 1_000).await;
        disk.set_capacity(None);
    }

    async fn hang_disk(&self) {
        let machine = self.some(|_| true);
        self.event(&machine.name(), format_args!("disk hangs"));
        machine.node.disk().set_hang(true);
        self.pause(10, 1_500).await;
        machine.node.disk().set_hang(false);
    }

    /// Copies a broker's directory, or restores the copy. Hits only the broker that also gets
    /// emptied.
    async fn copy_back(&self) {
        let machine = self.machines.last().expect("there are some");
        if machine.role != Role::Broker {
            return;
        }
        machine.end(End::Kill);
        if machine.restore() {
            self.event(&machine.name(), format_args!("an older copy of its directory is back"));
        } else {
            machine.copy();
            self.event(&machine.name(), format_args!("its directory is copied"));
        }
        self.begin_one(machine);
    }

    /// One machine's clock jumps by days, further than anything is kept. Others are right again.
    fn wrong_clock(&self) {
        self.right_clocks();
        let machine = self.some(|_| true);
        let days = self.random.between(8, 400) as i64;
        let days = if self.random.chance(2, 3) { days } else { -days };
        self.event(&machine.name(), format_args!("its clock jumps by {days} days"));
        // Two wrong clocks that agree would outvote the right one.
        machine.node.set_wall_skew(days * 86_400_000 + i64::from(machine.id % 10) * 7_200_000);
    }

    fn right_clocks(&self) {
        self.machines.iter().for_each(|machine| machine.node.set_wall_skew(0));
    }

    /// Flips a bit of a log where the next start reads it. Hits only the broker that also gets
    /// emptied, so the other replicas stay intact.
    fn rot(&self) {
        let Some((machine, log)) = self.some_log() else { return };
        machine.end(End::Kill);
        let path = Path::new(&log);
        let is_flipped = machine.node.disk().rot(path, self.random.below(8 * 400));
        self.event(&machine.name(), format_args!("{} rots: {is_flipped}", path.display()));
        // Without its checkpoint all of the log is read. Nothing is awaited here: an operation on the disk
        // never completes if another fault ends the machine meanwhile.
        for slot in ["checkpoint.a", "checkpoint.b"] {
            machine.node.disk().orphan(&path.with_file_name(slot));
        }
        machine.end(End::Kill);
        self.begin_one(machine);
    }

    /// All brokers end, and one loses the directory of a partition or topic. That broker starts first.
    /// Hits only the broker that also gets emptied.
    async fn take_log_away(&self) {
        let Some((machine, log)) = self.some_log() else { return };
        // A topic that was created while the others were down has no other complete replica yet, and
        // would rightly wait for an operator.
        let (image, topic) = (self.image(), log.rsplit('/').nth(2).and_then(TopicId::parse));
        let is_safe = |(_, it): (_, &Partition)| it.isr.len() + it.elr.len() > 1;
        if !topic
            .and_then(|id| image.topic_by_id(id))
            .is_some_and(|it| it.partitions().all(is_safe))
        {
            return;
        }
        self.machines.iter().filter(|it| it.role.serves()).for_each(|it| it.end(End::Kill));
        let disk = machine.node.disk();
        let dir = Path::new(&log).ancestors().nth(self.random.between(1, 2) as usize);
        let dir = dir.expect("it is in a data directory");
        self.event(&machine.name(), format_args!("all brokers end; {} is gone", dir.display()));
        disk.orphan(dir);
        self.pause(1, 1_500).await;
        self.begin_one(machine);
        self.pause(1, 1_500).await;
        self.begin();
    }

    /// The last machine and one of its segments, if it is only a broker and has one.
    fn some_log(&self) -> Option<(&Machine, String)> {
        let machine = self.machines.last().filter(|it| it.role == Role::Broker)?;
        let (mut logs, data) = (machine.node.disk().files(), machine.data());
        logs.retain(|it| it.starts_with(&data) && it.ends_with(".log") && !it.contains("metadata"));
        let count = logs.len() as u64;
        (count > 0).then(|| (machine, logs.swap_remove(self.random.below(count) as usize)))
    }

    async fn leave(&self) {
        let machine = self.some(Role::serves);
        self.event(&machine.name(), format_args!("told to stop"));
        machine.stop();
        self.pause(10, 500).await;
    }

    fn some_client(&self) -> &Node {
        &self.clients[self.random.below(u64::from(PRODUCERS + CONSUMERS)) as usize]
    }

    fn cut_client(&self) {
        let client = self.some_client();
        let count = self.net.reset(client, &self.machines[0].node);
        self.event("net", format_args!("{count} connections of node {} cut", client.number()));
    }

    /// Blocks the way to the broker, from it, or both.
    async fn block_client(&self, ways: u64) {
        let client = self.some_client();
        let name = ["to the broker", "from the broker", "both ways"][ways as usize];
        self.event("net", format_args!("node {} is blocked, {name}", client.number()));
        if ways != 1 {
            self.net.block(client, &self.machines[0].node);
        }
        if ways != 0 {
            self.net.block(&self.machines[0].node, client);
        }
        self.pause(50, 2_500).await;
        self.net.heal();
        self.event("net", format_args!("node {} is reachable again", client.number()));
    }

    fn slow_client(&self) {
        let client = self.some_client();
        let low = Duration::from_millis(self.random.between(1, 30));
        let rate = self.random.between(20_000, 2_000_000);
        self.event("net", format_args!("node {}: {low:?}, {rate} B/s", client.number()));
        for (from, to) in [(client, &self.machines[0].node), (&self.machines[0].node, client)] {
            self.net.set_latency(from, to, low, low * 3);
            self.net.set_rate(from, to, rate);
        }
    }

    async fn slow_disk(&self) {
        let factor = self.random.between(2, 100) as u32;
        self.event("disk", format_args!("{factor} times slower"));
        self.machines[0].node.disk().set_slow(factor);
        self.pause(50, 1_000).await;
        self.machines[0].node.disk().set_slow(1);
    }

    fn skew_clock(&self) {
        let millis = self.random.below(20_000) as i64 - 10_000;
        self.event("clock", format_args!("{millis} ms off"));
        self.machines[0].node.set_wall_skew(millis);
    }

    /// Nothing is wrong any more.
    pub fn heal(&self) {
        self.event("world", format_args!("all is well again"));
        self.net.heal();
        self.right_clocks();
        let (low, high) = (Duration::from_micros(60), Duration::from_micros(600));
        for one in &self.machines {
            for other in self.machines.iter().filter(|other| other.id != one.id) {
                self.net.set_latency(&one.node, &other.node, low, high);
            }
            for client in self.clients.iter().filter(|_| self.is_single()) {
                for (from, to) in [(client, &one.node), (&one.node, client)] {
                    self.net.set_latency(from, to, low, high);
                    self.net.set_rate(from, to, 1_250_000_000);
                }
            }
            let disk = one.node.disk();
            disk.heal();
            disk.set_capacity(None);
            disk.set_hang(false);
        }
        self.begin();
    }
}
