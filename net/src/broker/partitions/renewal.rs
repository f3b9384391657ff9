//! Rebuilds a damaged or incomplete copy as a whole, from another replica.
//!
//! A copy that cannot serve first steps aside, so that the controller elects another. One that serves stays until there is
//! a [proof](super::proof). Either way its files are set aside only after that proof, and [kept](super::kept) until the
//! new copy has their records.

use std::rc::Rc;
use std::time::Duration;

use coordinator::controller::{Reply, Request};
use engine::env::Queue;
use engine::ids::{BrokerEpoch, Offset, TopicPartition};

use super::lost::{self, Defect};
use super::proof::Progress;
use super::table::ReplicaState;
use super::{Partitions, is_short};
use crate::broker::storage::files::{Proven, set_aside};
use crate::env::NetEnv;

/// Pause before trying again to rebuild a damaged copy, when no other replica was complete.
const RENEW_PAUSE: Duration = Duration::from_secs(5);
/// The first pause after a failed proof. The replica that was just elected may still be opening its log.
const PROOF_PAUSE: Duration = Duration::from_millis(100);

impl<E: NetEnv> Partitions<E> {
    /// Whether the local copy is given up, to be rebuilt as a whole. It must not follow: a leader would take it for complete.
    pub(crate) fn is_damaged(&self, id: TopicPartition) -> bool {
        self.damaged.borrow().contains(&id)
    }

    /// Rebuilds a damaged copy in the background, as soon as another replica is complete. A cluster
    /// of one broker has no such replica.
    pub(crate) fn renew_soon(self: &Rc<Self>, id: TopicPartition) {
        self.begin_renewal(id, Defect::Damaged);
    }

    /// The copy of a partition with so many `replicas` was in a log directory that is missing or has failed.
    pub(super) fn on_missed(self: &Rc<Self>, id: TopicPartition, replicas: usize) {
        if replicas > 1 {
            // As a leader in name only, it would keep the other replicas from being elected.
            return self.begin_renewal(id, Defect::Gone);
        }
        // A failed directory has a finding of its own.
        if !self.cx.stores.dirs.all.iter().any(|dir| dir.has_failed()) {
            let why = "it is offline, because the log directory with its only copy is missing";
            self.cx.options().metrics.health.damaged().insert(id, why.into());
        }
        self.renew_soon(id);
    }

    pub(super) fn begin_renewal(self: &Rc<Self>, id: TopicPartition, defect: Defect) {
        if self.cx.options().quorum.is_none() || !self.damaged.borrow_mut().insert(id) {
            return;
        }
        let partitions = self.clone();
        self.cx.env().spawn(Queue::Background, async move {
            Box::pin(partitions.renew(id, defect)).await;
            partitions.damaged.borrow_mut().remove(&id);
            partitions.cx.options().metrics.health.damaged().remove(&id);
            // It has missed its roles meanwhile, if it is still open.
            partitions.apply_soon(id);
            if partitions.cx.phase.stopping.value() == 0 {
                let _ = partitions.get(id).await;
            }
        });
    }

    async fn renew(self: &Rc<Self>, id: TopicPartition, defect: Defect) {
        let (me, mut progress) = (self.cx.options().me, Progress::default());
        let (mut is_told, mut is_aside, mut pause) =
            (defect == Defect::Salvaged, false, PROOF_PAUSE);
        // Whether it leads or awaits an election, and whether the controller takes it for complete.
        let standing = || {
            let image = self.cx.image();
            let known =
                image.partition(id.topic, id.partition).filter(|it| it.replicas.contains(&me))?;
            // A salvaged copy may be open before its broker is elected.
            let leads = known.leader.map_or(defect == Defect::Salvaged, |leader| leader == me);
            Some((leads, known.isr.contains(&me) || known.elr.contains(&me)))
        };
        while let Some((leads, counts)) = standing() {
            if !leads {
                self.set_offline(id, "its copy is damaged and will be rebuilt").await;
            }
            let mut proof = match defect {
                Defect::Replaceable(proven) => Some(proven),
                Defect::Salvaged if leads => self.prove(id, &mut progress).await.ok(),
                _ => None,
            };
            let may_leave = proof.is_some() || !(leads && defect == Defect::Salvaged);
            if may_leave && (leads || counts || !is_aside) {
                is_aside = self.step_aside(id, defect, &mut is_told).await;
            }
            if is_aside && proof.is_none() {
                self.set_offline(id, "its copy is damaged and will be rebuilt").await;
                proof = self
                    .prove(id, &mut progress)
                    .await
                    .map_err(|why| self.report_unproven(id, &why))
                    .ok();
            }
            if let Some(proven) = proof.filter(|_| is_aside)
                && standing().is_some_and(|(_, counts)| !counts)
            {
                tracing::warn!(%id, "a damaged or lost copy is given up, and rebuilt from another replica");
                return self.remove(id, proven).await;
            }
            if let Defect::Replaceable(_) = defect {
                // The substitute has failed meanwhile, so this copy serves again.
                if !self.is_open(id) {
                    drop(self.take_out(id, || false).await);
                }
                return;
            }
            pause = if is_aside { (2 * pause).min(RENEW_PAUSE) } else { RENEW_PAUSE };
            if self.stops_within(pause).await {
                return;
            }
            if defect == Defect::Gap && lost::is_last_resort(&self.cx, id) {
                return drop(self.take_out(id, || false).await);
            }
        }
    }

    /// Asks the controller to count on another replica. Returns whether one leads now.
    async fn step_aside(&self, id: TopicPartition, defect: Defect, is_told: &mut bool) -> bool {
        let broker = self.cx.options().me;
        let epoch = self.cx.image().broker(broker).map_or(BrokerEpoch(-1), |broker| broker.epoch);
        let are_gone = defect == Defect::Gone;
        let request = Request::LostReplicas { broker, epoch, partitions: vec![id], are_gone };
        let Some(Reply::LostReplicas(Ok(replaced))) = self.cx.control(request).await else {
            return false;
        };
        if !replaced.contains(&id) && !std::mem::replace(is_told, true) {
            let image = self.cx.image();
            let topic = image.topic_by_id(id.topic).map_or("", |it| &*it.name);
            tracing::warn!(%id, "a copy is damaged or lost, and no complete replica runs. Start one. \
                To go on with the best log that is left, run \
                `ringbolt cluster elect --unclean -t {topic} -p {}`", id.partition);
        }
        replaced.contains(&id)
    }

    fn report_unproven(&self, id: TopicPartition, why: &str) {
        let why =
            format!("its files stay until another replica can serve their records, and {why}");
        let before = self.cx.options().metrics.health.damaged().insert(id, why.clone());
        if before.as_ref() != Some(&why) {
            tracing::warn!(%id, why, "a copy is not rebuilt yet; see `ringbolt help incidents damaged-data`");
        }
    }

    /// Closes a damaged copy and frees its place. It stays offline for as long as that fails.
    async fn remove(self: &Rc<Self>, id: TopicPartition, proven: Option<Offset>) {
        let epoch = self.cx.image().partition(id.topic, id.partition).map(|it| it.leader_epoch);
        let proven = proven.zip(epoch).map(|(end, epoch)| Proven { end, epoch });
        while let Some(taken) = self.take_out(id, || false).await
            && let Err(error) =
                self.vacate(id, async |env, dir| set_aside(env, dir, proven).await).await
        {
            taken.end(ReplicaState::Offline("its damaged copy cannot be removed".into()));
            // After a failed sync, the next try would take the rename for durable.
            if !is_short(&error) || self.stops_within(RENEW_PAUSE).await {
                return;
            }
        }
        self.release_soon(id);
    }
}
