//! Applies each new image of the cluster to a shard's settings and partitions.

use std::rc::Rc;
use std::sync::Arc;

use config::dynamic::Dynamic;
use coordinator::cluster::features::DEFAULTS_VERSION;
use coordinator::image::Image;
use coordinator::image::delta::Delta;
use tiering::remote::Access;

use crate::broker::options::Options;
use crate::broker::shard::{Shard, key_stores};
use crate::env::NetEnv;

impl<E: NetEnv> Shard<E> {
    /// Adopts a newer image and applies it to this shard's partitions.
    pub fn take_image(&self, image: Arc<Image>) {
        let before = self.metadata.image.replace(image.clone());
        if image.offset() <= before.offset() && image.offset().value() > 0 {
            // A newer image overtook this one on another lane.
            if image.offset() < before.offset() {
                *self.metadata.image.borrow_mut() = before;
                return;
            }
        }
        if self.index == 0 {
            self.options().metrics.sees(image.clone());
        }
        self.stores.begin(&image);
        let delta = Delta::between(&before, &image);
        let me = self.options().me;
        let (tiers_before, tiers) = (before.cluster().tiers(), image.cluster().tiers());
        for id in tiers_before.changed(tiers).into_iter().filter(|id| self.owns(*id)) {
            self.opened(id).inspect(|partition| self.partitions().adopt(id, partition));
        }
        if self.index == 0 && !tiers.purges().eq(tiers_before.purges()) {
            self.partitions().archive().on_purges();
        }
        self.take_settings(&image);
        if before.cluster().feature(DEFAULTS_VERSION) != image.cluster().feature(DEFAULTS_VERSION) {
            // The level decides how many copies acks=all needs by default.
            image.topics().for_each(|topic| self.partitions().configure(topic));
        }
        if self.index == 0 {
            let is_read_only = self.partitions().archive().settings().is_read_only;
            self.options().remote.set_access(if is_read_only {
                Access::ReadOnly
            } else {
                Access::ReadWrite
            });
        }
        if !self.routes.is_fixed() && self.index == 0 {
            let added = delta.replica_changes(me).filter(|it| it.before.is_none()).count();
            self.metadata.added.raise(self.metadata.added.value() + added as u64);
        }
        self.partitions().note_losses(&delta);
        for replica in delta.replica_changes(me).filter(|replica| self.owns(replica.id)) {
            if let Some(after) = replica.after
                && replica.before.is_none_or(|it| it.leader != after.leader)
                && let Some(topic) = image.topic_by_id(replica.id.topic)
            {
                let (id, epoch) = (replica.id, after.leader_epoch);
                let leader = after.leader.map_or("no broker".into(), |it| format!("broker {it}"));
                tracing::info!(%id, %epoch, "{leader} leads {}-{}", topic.name, id.partition.0);
            }
            if let (Some(before), Some(after)) = (replica.before, replica.after)
                && after.leader == Some(me)
            {
                self.metrics().isr_changed(before.isr.len(), after.isr.len());
                if before.isr != after.isr
                    && let Some(topic) = image.topic_by_id(replica.id.topic)
                {
                    let (index, from, to) = (replica.id.partition.0, &before.isr, &after.isr);
                    tracing::info!(?from, ?to, "the ISR of {}-{index} has changed", topic.name);
                }
            }
            match (replica.before, replica.after) {
                (None, Some(_)) => self.partitions().unopened.borrow_mut().insert(replica.id),
                (Some(_), Some(_)) => {}
                (_, None) => self.partitions().unopened.borrow_mut().remove(replica.id),
            }
            // This broker may have missed that it was taken away.
            let is_added = |known: &coordinator::cluster::Partition| known.adding.contains(&me);
            if replica.after.is_some_and(is_added) && !replica.before.is_some_and(is_added) {
                self.partitions().opened(replica.id).inspect(|partition| partition.on_added());
            }
            match (replica.before, replica.after) {
                (_, Some(_)) => self.partitions().apply_soon(replica.id),
                // Deleted topics are forgotten below.
                (Some(_), None) if image.topic_by_id(replica.id.topic).is_some() => {
                    self.partitions().give_up(replica.id);
                }
                _ => {}
            }
        }
        for change in delta.changed.iter().filter(|change| change.overrides_changed()) {
            self.partitions().configure(&change.after);
            self.partitions().retain_soon();
        }
        for topic in &delta.deleted {
            self.partitions().forget(topic.id);
            self.partitions().traffic.borrow_mut().remove(&topic.id);
        }
        if delta.brokers.iter().any(|it| it.after.as_ref().is_some_and(|it| it.is_active())) {
            self.reconsider_replicas();
        }
        if self.is_parked() && !self.partitions().is_empty() {
            self.fit();
        }
        (self.0.on_image)(self, &delta);
        self.metadata.image_offset.raise(image.offset().value());
    }

    /// A broker has become active. Its replicas of idle partitions send nothing that would prompt their leaders.
    fn reconsider_replicas(&self) {
        let isr = &self.0.isr;
        self.partitions().for_each(|id, partition| {
            isr.asks.borrow_mut().extend(partition.has_ineligible().then_some(id));
        });
        isr.asking.raise(isr.asking.value() + 1);
    }

    /// Applies the dynamic broker settings.
    fn take_settings(&self, image: &Image) {
        let given = |broker| image.broker_overrides(broker).cloned().unwrap_or_default();
        let (own, all) = (given(Some(self.options().me)), given(None));
        let before = self.dynamic();
        // Here and now, so that they count when the change is answered. The first image overrules the kept copy.
        if self.index == 0 && (own != before.own || self.metadata.image_offset.value() == 0) {
            key_stores::apply(self.options(), &own);
        }
        if (&own, &all) == (&before.own, &before.all) {
            return;
        }
        let Options { log, limits, broker, .. } = self.options();
        let dynamic = Dynamic::new(log, limits, &broker.connections, own, all);
        let changed = (&dynamic.log, &dynamic.limits) != (&before.log, &before.limits);
        self.metadata.dynamic.replace(Rc::new(dynamic));
        if changed {
            image.topics().for_each(|topic| self.partitions().configure(topic));
            self.partitions().retain_soon();
        }
    }

    /// Gives every shard the image, and returns when all have it. A client that learns that a
    /// topic exists can then use it on any connection.
    pub async fn publish(&self, image: Arc<Image>) {
        let _turn = self.metadata.publishing.take().await;
        self.take_image(image.clone());
        let mailboxes = &self.0.mailboxes;
        let take = |to| {
            let image = image.clone();
            let take = move |shard: &Shard<E>| {
                shard.take_image(image);
                shard.open_mailbox()
            };
            (to, self.call_now(to, take))
        };
        let leave = |to: &usize| mailboxes.leave(*to, |mail| mail.image = Some(image.clone()));
        for (to, call) in Vec::from_iter(self.others().filter(|to| !leave(to)).map(take)) {
            call.answer().await.into_iter().for_each(|mailbox| mailboxes.keep(to, mailbox));
        }
    }
}
