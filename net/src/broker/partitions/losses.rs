//! Notes the losses that only the metadata shows, and finds out whether lost records are back.

use std::ops::Range;
use std::rc::Rc;

use coordinator::cluster::Partition;
use coordinator::image::Image;
use coordinator::image::delta::Delta;
use engine::batch::batches;
use engine::env::Queue;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::log::Limit;

use super::Partitions;
use crate::broker::storage::losses::{Cause, Loss};
use crate::env::NetEnv;

const READ_BYTES: usize = 256 << 10;

/// The replicas that are known to have all committed records.
fn complete(partition: &Partition) -> Vec<BrokerId> {
    [&*partition.isr, &*partition.elr].concat()
}

/// Whether one election has made an incomplete replica the leader, without the logs that may have more records. The ISR of
/// an unsure partition does not say which those are.
fn was_blind(before: &Partition, after: &Partition, image: &Image) -> bool {
    let is_down = |one: &BrokerId| image.broker(*one).is_none_or(|it| it.fenced);
    let lacked_witnesses = match &complete(before)[..] {
        [] => before.replicas.iter().any(is_down),
        complete => complete.iter().all(is_down),
    };
    // Between images that are further apart, the replica may have caught up.
    lacked_witnesses && !before.is_unsure() && after.epoch.0 == before.epoch.0 + 1
}

/// Whether an unsure partition has lost so many logs that the others need not have its last records.
fn lacks_both_copies(partition: &Partition, image: &Image) -> bool {
    let has_lost = |one: &&BrokerId| image.broker(**one).is_some_and(|it| it.has_lost_records());
    let lost = partition.replicas.iter().filter(has_lost).count();
    partition.is_unsure() && lost >= (partition.replicas.len() - 1).min(2)
}

impl<E: NetEnv> Partitions<E> {
    /// Notes this shard's replicas that go on although they may lack acknowledged records.
    pub(crate) fn note_losses(self: &Rc<Self>, delta: &Delta) {
        let (me, image, mut has_notes) = (self.cx.options().me, self.cx.image(), false);
        // A broker sees this state in its first image, because it is fenced until it has applied that.
        let is_replaced = |it: &Partition| *it.replicas == [me] && it.isr.is_empty();
        for replica in delta.replica_changes(me).filter(|it| self.cx.owns(it.id)) {
            let (id, Some(after)) = (replica.id, replica.after) else { continue };
            if is_replaced(after)
                && after.elr.is_empty()
                && !replica.before.is_some_and(is_replaced)
            {
                let loss = Loss { id, first: None, end: None, cause: Cause::Replaced };
                self.cx.stores.dirs.losses.add(loss);
                has_notes = true;
            } else if let Some(before) = replica.before
                && before.leader.is_none()
                && after.leader == Some(me)
                && before.replicas.len() > 1
                && (!complete(before).contains(&me) || lacks_both_copies(before, &image))
            {
                let partitions = self.clone();
                let was_blind =
                    was_blind(before, after, &image) || lacks_both_copies(before, &image);
                let have_all_lost = complete(before).is_empty() && before.last_leader.is_none();
                let is_unsure = before.is_unsure();
                self.cx.env().spawn(Queue::Replication, async move {
                    let Ok(end) = partitions.get(id).await.map(|it| it.log().end()) else { return };
                    if was_blind || have_all_lost && (!is_unsure || end == Offset::ZERO) {
                        let loss = Loss { id, first: Some(end), end: None, cause: Cause::Unclean };
                        partitions.cx.stores.note_losses(partitions.cx.env(), &[loss]).await;
                    }
                });
            }
        }
        if has_notes {
            let cx = self.cx.clone();
            let save = async move { cx.stores.note_losses(cx.env(), &[]).await };
            self.cx.env().spawn(Queue::Replication, save);
        }
    }

    /// Whether the replica has a committed record at each of these offsets. It stops reading at the first gap.
    pub(crate) async fn has_records(&self, id: TopicPartition, offsets: Range<Offset>) -> bool {
        let Some(partition) = self.opened(id).filter(|_| !self.is_damaged(id)) else {
            return false;
        };
        let (bound, mut next) = (partition.high_watermark(), offsets.start);
        while next < offsets.end {
            let (from, limit) = (next, Limit { bytes_max: READ_BYTES, bound, at_least_one: true });
            let Ok(chunk) = partition.log().read(from, limit).await else { return false };
            for batch in chunk.slices.iter().flat_map(|it| batches(it).map_while(Result::ok)) {
                if batch.record_count() > 0 && batch.base_offset() <= next {
                    next = next.max(batch.next_offset());
                }
            }
            if next == from {
                return false;
            }
            self.cx.env().maybe_yield().await;
        }
        true
    }
}
