//! Surroundings that loopback lacks: proxies that accept connections for dead nodes, and copies of the whole cluster
//! that are started on other machines.

use std::rc::Rc;
use std::time::Duration;

use engine::env::sim::End;
use engine::ids::{BrokerId, PartitionIndex, TopicPartition};
use futures_lite::future;
use wire::list_offsets;

use super::client::ClusterClient;
use super::identities::NODE;
use super::keeper::batch;
use super::machine::{CLIENT_PORT, CONTROL_PORT, Machine, Role};
use super::oracle::{Invariant, Kept, Place, broken};
use super::rot::{bytes_of, stored};
use super::world::{HEALTHY_MAX, TOPICS, World};

const STREAM: u32 = 6_000;
const PLACE: Place = Place { topic: 1, partition: 0 };

/// A story that comes before the usual faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Surroundings {
    Proxies,
    Copy,
    /// See [`super::barriers`].
    Networks,
}

impl World {
    pub async fn meet(&self, surroundings: Surroundings) -> Kept {
        self.in_sync().await?;
        match surroundings {
            Surroundings::Proxies => self.rot_behind_proxies().await?,
            Surroundings::Networks => Box::pin(self.meet_networks()).await?,
            Surroundings::Copy => {
                match self.machines.iter().find(|it| it.role == Role::Coordinator) {
                    Some(original) if self.random.chance(1, 3) => self.start_twin(original).await?,
                    _ => self.rehearse_restore().await?,
                }
            }
        }
        self.in_sync().await
    }

    /// The other replicas die unnoticed, and then the leader finds a flipped bit. It has the only copy of the rest.
    async fn rot_behind_proxies(&self) -> Kept {
        self.machines.iter().for_each(|machine| self.net.add_proxy(&machine.node));
        let topic = self.image().topic(TOPICS[PLACE.topic].name).expect("it was created").id;
        let id = TopicPartition { topic, partition: PartitionIndex(PLACE.partition) };
        let leader = self.image().partition(topic, id.partition).and_then(|it| it.leader);
        let brokers = self.machines.iter().filter(|it| it.role.serves());
        let (last, others): (Vec<_>, Vec<_>) =
            brokers.partition(|it| Some(BrokerId(it.id)) == leader);
        let Some(last) = last.first() else { return Ok(()) };
        let all = stored(last, id);
        // The others have all but the newest batches.
        let [batch, intact, _, ..] = &all[self.random.below(all.len() as u64 / 2 + 1) as usize..]
        else {
            return Ok(());
        };
        let before = [batch, intact].map(|it| bytes_of(last, it));
        self.event(
            &last.name(),
            format_args!("is left alone, and {id} rots at offset {}", batch.offset),
        );
        others.iter().for_each(|machine| machine.end(End::Kill));
        assert!(last.node.disk().rot(&batch.path, 8 * batch.bytes.end - 1));
        self.pause(5_000, 6_000).await;
        if bytes_of(last, intact) != before[1] {
            return broken(Invariant::LastCopyStays, format!("{}: {id}", last.name()));
        }
        self.begin();
        let until = self.sim.now().after(HEALTHY_MAX);
        while bytes_of(last, batch) != before[0] {
            if self.sim.now() > until {
                return broken(Invariant::DamageIsRepaired, format!("{}: {id}", last.name()));
            }
            self.pause(50, 50).await;
        }
        Ok(())
    }

    /// A snapshot of one controller runs beside it, with settings that still name the other originals.
    async fn start_twin(&self, original: &Machine) -> Kept {
        self.event(&original.name(), format_args!("a snapshot of it starts elsewhere"));
        let mut twin = original.copy_to(self.sim.node(), End::PowerCut, false);
        let voters = self.machines.iter().filter(|it| it.role.votes());
        let place = |it: &Machine| if it.id == twin.id { &twin } else { it }.address(CONTROL_PORT);
        twin.meet(voters.map(|it| (BrokerId(it.id), place(it).to_string())).collect());
        twin.begin(&self.net);
        self.pause(1_000, 3_000).await;
        twin.end(End::Kill);
        self.pause(100, 200).await;
        original.end(End::Kill);
        self.begin_one(original);
        let lives = original.lives.get();
        self.pause(1_500, 1_500).await;
        match original.lives.get() == lives {
            true => Ok(()),
            false => {
                broken(Invariant::CopiesAreHarmless, format!("{} is refused", original.name()))
            }
        }
    }

    /// A cold backup or a snapshot of all nodes starts on other machines, in any order with the originals. The copy
    /// serves what was acknowledged, and touches neither the originals nor their bucket.
    async fn rehearse_restore(&self) -> Kept {
        let (is_cold, knows) = (self.random.chance(1, 2), self.random.chance(1, 2));
        self.event("world", format_args!("is copied; cold: {is_cold}, the copies know: {knows}"));
        let acknowledged = self.oracle.synced_end(PLACE) as i64;
        self.machines.iter().filter(|_| is_cold).for_each(|it| it.end(End::Kill));
        let end = if is_cold { End::Kill } else { End::PowerCut };
        let mut copies =
            Vec::from_iter(self.machines.iter().map(|it| it.copy_to(self.sim.node(), end, knows)));
        let voters = copies.iter().filter(|it| it.role.votes());
        let voters = Vec::from_iter(
            voters.map(|it| (BrokerId(it.id), it.address(CONTROL_PORT).to_string())),
        );
        copies.iter_mut().for_each(|it| it.meet(voters.clone()));
        let has_latecomer = is_cold && self.random.chance(1, 2);
        if has_latecomer {
            // As with the defaults, the inherited sessions outlast a broker's wait for the cluster's time.
            copies.iter_mut().for_each(|it| it.numbers.session += Duration::from_secs(9));
        }
        let mut waiting = Vec::from_iter(copies.iter().chain(&self.machines));
        let latecomer = has_latecomer.then(|| waiting.swap_remove(copies.len() - 1));
        while !waiting.is_empty() {
            waiting.swap_remove(self.random.below(waiting.len() as u64) as usize).begin(&self.net);
            self.pause(0, 600).await;
        }
        if let Some(latecomer) = latecomer {
            self.pause(6_000, 7_000).await;
            latecomer.begin(&self.net);
        }
        let late = async {
            self.sim.sleep(HEALTHY_MAX).await;
            broken(Invariant::ClustersCanMove, "the copy takes no writes")
        };
        let served = future::or(self.use_copy(&copies, acknowledged), late).await;
        self.pause(500, 1_500).await;
        copies.iter().for_each(|it| it.end(End::Kill));
        for (copy, original) in
            copies.iter().flat_map(|it| self.machines.iter().map(move |of| (it, of)))
        {
            if self.net.has_sent(&copy.node, &original.node)
                || self.net.has_sent(&original.node, &copy.node)
            {
                let how =
                    format!("the copy of {} is in touch with {}", copy.name(), original.name());
                return broken(Invariant::CopiesAreHarmless, how);
            }
        }
        match self.tiers.as_ref().and_then(|it| it.store.changed_by_copy.take()) {
            Some(key) => {
                broken(Invariant::CopiesAreHarmless, format!("the copy has changed {key}"))
            }
            None => served,
        }
    }

    async fn use_copy(&self, copies: &[Machine], acknowledged: i64) -> Kept {
        let brokers = copies.iter().filter(|it| it.role.serves()).map(|it| it.address(CLIENT_PORT));
        let ClusterClient { client, registry, .. } =
            self.member_on(&self.sim.node(), STREAM, &format!("{NODE}-rehearsal"));
        let copy = ClusterClient::new(client, registry, Rc::default(), brokers.collect());
        let topic = TOPICS[PLACE.topic].name;
        let latest =
            async || copy.to_leader(topic).await?.offset_at(topic, list_offsets::LATEST).await;
        while copy.insist(latest).await? < acknowledged {
            self.pause(50, 50).await;
        }
        let write = async || copy.to_leader(topic).await?.write(topic, &batch(0, None)).await;
        match copy.insist(write).await? {
            offset if offset >= acknowledged => Ok(()),
            offset => {
                broken(Invariant::ClustersCanMove, format!("the copy reuses offset {offset}"))
            }
        }
    }
}
