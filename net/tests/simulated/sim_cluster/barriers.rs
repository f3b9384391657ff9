//! Networks as installations have them: firewalls that refuse, proxies that close, and slow name servers. Nodes restart
//! between these faults.

use std::time::Duration;

use engine::env::sim::End;
use engine::ids::BrokerId;
use net::env::sim::Barrier;
use wire::ErrorCode;

use super::consumer::read_whole;
use super::machine::Machine;
use super::oracle::{Invariant, Kept, broken};
use super::producer::{Producing, receive_with_leader};
use super::world::World;

/// The number and the random stream of the client that looks whether writes succeed.
const PROBE: u32 = 6_100;
/// Within so long a broker has seen that its connections are closed.
const SEEN_MAX: Duration = Duration::from_millis(5);

impl World {
    pub async fn meet_networks(&self) -> Kept {
        let member = self.member_on(&self.sim.node(), PROBE, "plain-probe");
        let probe = &mut Producing::new(member, PROBE);
        for round in 0..1 + self.random.below(2) {
            if round > 0 {
                self.restart_some().await;
                self.in_sync().await?;
            }
            self.writes_resume(probe).await?;
            let barrier = [Barrier::Firewall, Barrier::Proxy, Barrier::DeadProxy];
            let barrier = barrier[self.random.below(3) as usize];
            match self.random.below(6) {
                0..3 => self.interrupt(probe, barrier).await?,
                3 => self.cut_off_by(probe, barrier).await?,
                _ => self.slow_names(probe).await?,
            }
            self.heal();
        }
        Ok(())
    }

    async fn restart_some(&self) {
        let machine = self.some(|_| true);
        self.event(&machine.name(), format_args!("is killed and started again"));
        machine.end(End::Kill);
        self.pause(0, 500).await;
        self.begin_one(machine);
    }

    /// Puts a barrier between a machine and all other nodes. A firewall may let the machine's own packets out.
    pub fn surround(&self, machine: &Machine, barrier: Barrier) {
        let is_inward = barrier == Barrier::Firewall && self.random.chance(2, 3);
        self.event(&machine.name(), format_args!("behind a {barrier:?}; only inward: {is_inward}"));
        for other in self.machines.iter().filter(|it| it.id != machine.id) {
            self.net.obstruct(&other.node, &machine.node, barrier);
            if !is_inward {
                self.net.obstruct(&machine.node, &other.node, barrier);
            }
        }
    }

    /// A barrier stands for less than half a session. Dropped packets would cost no record then.
    async fn interrupt(&self, probe: &mut Producing, barrier: Barrier) -> Kept {
        let (place, machine) = self.some_leader();
        let until = self.sim.now().after(machine.numbers.session * 2 / 5);
        self.surround(machine, barrier);
        self.sim.sleep(SEEN_MAX).await;
        let mut acknowledged = Vec::new();
        while self.sim.now() < until {
            let write = probe.once_at(machine.id, place, 1);
            match probe_until(self, until, write).await {
                Some(Ok(())) => acknowledged.push(probe.last_tag()),
                Some(Err(stop)) => _ = probe.member.client.ended(&stop),
                None => probe.member.lose(machine.id),
            }
            // Nothing tells a dead proxy from a dead process.
            let is_fenced = self.image().broker(BrokerId(machine.id)).is_none_or(|it| it.fenced);
            if is_fenced && barrier != Barrier::DeadProxy {
                return broken(
                    Invariant::BarriersActLikeSilence,
                    format!("{} is fenced", machine.name()),
                );
            }
            self.pause(10, 40).await;
        }
        self.heal();
        self.in_sync().await?;
        self.writes_resume(probe).await?;
        let member = &self.member_on(&self.sim.node(), PROBE + 1, "reader");
        let read = async || {
            member.refresh().await?;
            read_whole(member, place).await
        };
        let log = member.insist(read).await?;
        match acknowledged.iter().find(|tag| !log.records.contains(tag)) {
            Some(tag) => broken(Invariant::BarriersActLikeSilence, format!("{tag:?} is lost")),
            None => Ok(()),
        }
    }

    /// A barrier stays, and clients still reach the leader. A write waits there for the followers.
    async fn cut_off_by(&self, probe: &mut Producing, barrier: Barrier) -> Kept {
        let (place, machine) = self.some_leader();
        self.surround(machine, barrier);
        self.sim.sleep(SEEN_MAX).await;
        let line = match probe.send_patiently(machine.id, place).await {
            Ok(line) => line,
            Err(stop) => return self.ended(probe, &stop),
        };
        self.sim.sleep(machine.numbers.session * 5 / 2 + Duration::from_secs(1)).await;
        let answer = receive_with_leader(&line, place).await;
        if answer
            .as_ref()
            .is_ok_and(|it| (it.0, it.2) == (ErrorCode::NotLeaderOrFollower, machine.id))
        {
            return broken(
                Invariant::CutOffLeaderResigns,
                format!("{place:?} sends its client to itself"),
            );
        }
        probe.member.lose(machine.id);
        match probe.once_at(machine.id, place, 1).await {
            Ok(()) => {
                return broken(Invariant::CutOffLeaderResigns, format!("{place:?} takes acks=1"));
            }
            Err(stop) => self.ended(probe, &stop)?,
        }
        if !answer.is_ok_and(|(code, ..)| code != ErrorCode::None) {
            return broken(
                Invariant::CutOffLeaderResigns,
                format!("a write still waits at {place:?}"),
            );
        }
        self.writes_resume(probe).await
    }

    fn ended(&self, probe: &Producing, stop: &super::line::Stop) -> Kept {
        probe.member.client.ended(stop);
        self.oracle.verdict()
    }

    /// Each lookup takes longer than a connection may. A node restarts meanwhile, and has to look all names up.
    async fn slow_names(&self, probe: &mut Producing) -> Kept {
        let (restarted, fail) = (self.some(|_| true), self.random.chance(1, 3));
        let time = Duration::from_millis(self.random.between(1_100, 3_000));
        self.event(
            "world",
            format_args!("lookups take {time:?}; those of the others fail: {fail}"),
        );
        for machine in &self.machines {
            self.net.slow_lookups(&machine.node, time, fail && machine.id != restarted.id);
        }
        self.event(&restarted.name(), format_args!("is killed and started again"));
        restarted.end(End::Kill);
        self.begin_one(restarted);
        self.writes_resume(probe).await?;
        // A name that another node has never looked up stays unknown to it.
        if fail { Ok(()) } else { self.in_sync().await }
    }
}

async fn probe_until<T>(
    world: &World,
    until: engine::time::Instant,
    work: impl Future<Output = T>,
) -> Option<T> {
    let late = async {
        world.sim.sleep(until.since(world.sim.now())).await;
        None
    };
    futures_lite::future::or(async { Some(work.await) }, late).await
}
