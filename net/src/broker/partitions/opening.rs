//! Opens a shard's partitions in the background. No request opens a follower, and until it is open its leader
//! cannot commit. So topics take turns: 10,000 new partitions of one take many seconds.

use std::rc::Rc;
use std::time::Duration;

use engine::env::Queue;
use engine::ids::TopicPartition;
use futures_lite::future;

use crate::broker::concurrency::bounded;
use crate::broker::partitions::{Partitions, moves};
use crate::env::NetEnv;

/// Partitions that a shard opens concurrently. They wait for the device, and their
/// syncs share flushes of their volume.
const OPENING_MAX: usize = 64;
/// Delay before reopening a partition that found its device full, for each thousand that wait.
const OPEN_AGAIN: Duration = Duration::from_secs(1);

/// Opens the shard's partitions in the background. A request for an unopened partition opens it at
/// once. New topics follow as the image changes.
pub async fn open_own<E: NetEnv>(partitions: Rc<Partitions<E>>) {
    let unopened = &partitions.unopened;
    let (returned, arrived) =
        (unopened.borrow().returned.clone(), unopened.borrow().arrived.clone());
    loop {
        let (seen, arrivals) = (partitions.cx.metadata.image_offset.value(), arrived.value());
        let (count, opening) = (unopened.borrow_mut().begin_pass(), partitions.clone());
        // Partitions that come meanwhile join the pass, but do not make it longer.
        let next = move |_| Some(open_one(opening.clone(), opening.unopened.borrow_mut().next()?));
        bounded(partitions.cx.env(), Queue::Background, OPENING_MAX, (0..count).map_while(next))
            .await;
        let again = !unopened.borrow().all.is_empty();
        if !again && seen > 0 {
            partitions.cx.stores.on_all_opened();
        }
        let changed = partitions.cx.metadata.image_offset.reach(seen + 1);
        let changed = future::or(changed, arrived.reach(arrivals + 1));
        let stopping = partitions.cx.phase.stopping.reach(1);
        let pause = OPEN_AGAIN * unopened.borrow().all.len().div_ceil(1_000) as u32;
        let later = async {
            match again {
                true => {
                    partitions.cx.env().sleep_until(partitions.cx.env().now().after(pause)).await
                }
                false => _ = returned.reach(returned.value() + 1).await,
            }
            Ok(())
        };
        let _ = future::or(future::or(changed, stopping), later).await;
        if partitions.cx.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Opens one partition. A failure is logged where it occurs, and returned to later requests.
async fn open_one<E: NetEnv>(partitions: Rc<Partitions<E>>, id: TopicPartition) {
    // A request may be opening it.
    if partitions.open(id).await.is_ok() && partitions.get(id).await.is_ok() {
        Box::pin(moves::resume(&partitions, id)).await;
    }
    // Not if it found the device full.
    if partitions.is_settled(id) {
        partitions.unopened.borrow_mut().remove(id);
    }
}
