//! Opens a shard's partitions in the background. No request opens a follower, and until it is open its leader
//! cannot commit. So topics take turns: 10,000 new partitions of one take many seconds.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::concurrency::bounded;
use crate::broker::log_dirs::range_of;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Partitions that a shard opens concurrently. They wait for the device, and their
/// syncs share commits of the file system's journal.
const OPENING_MAX: usize = 32;
/// Delay before reopening a partition that found its device full, for each thousand that wait.
const OPEN_AGAIN: Duration = Duration::from_secs(1);

/// Partitions that the image assigns to a shard and that are not open yet, unless a request opened them.
#[derive(Default)]
pub(crate) struct Unopened {
    all: BTreeSet<TopicPartition>,
    /// Those that the present pass has not tried.
    untried: BTreeSet<TopicPartition>,
    /// The topic that was served last.
    last: Option<TopicId>,
    /// Rises when one comes without a new image.
    returned: Watch,
}

impl Unopened {
    pub fn insert(&mut self, id: TopicPartition) {
        self.all.insert(id);
        self.untried.insert(id);
    }

    pub fn remove(&mut self, id: TopicPartition) {
        self.all.remove(&id);
        self.untried.remove(&id);
    }

    /// Lines all of them up, and returns their number.
    fn begin_pass(&mut self) -> usize {
        self.untried.clone_from(&self.all);
        self.all.len()
    }

    /// The first untried partition of the next topic.
    fn next(&mut self) -> Option<TopicPartition> {
        let behind =
            |last| self.untried.range((Bound::Excluded(range_of(last).1), Bound::Unbounded)).next();
        let id = *self.last.and_then(behind).or(self.untried.first())?;
        self.last = Some(id.topic);
        self.untried.take(&id)
    }
}

/// Has a partition opened that is closed again. No request may ever name that of a follower.
pub(super) fn open_later<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) {
    let (image, mut unopened) = (shard.image(), shard.0.unopened.borrow_mut());
    let known = image.partition(id.topic, id.partition);
    if known.is_some_and(|it| it.replicas.contains(&shard.options().me)) {
        unopened.all.insert(id);
        unopened.returned.raise(unopened.returned.value() + 1);
    }
}

/// Opens the shard's partitions in the background. A request for an unopened partition opens it at
/// once. New topics follow as the image changes.
pub async fn open_own<E: NetEnv>(shard: Shard<E>) {
    let unopened = &shard.0.unopened;
    let returned = unopened.borrow().returned.clone();
    loop {
        let seen = shard.0.metadata.image_offset.value();
        let (count, opening) = (unopened.borrow_mut().begin_pass(), shard.clone());
        // Partitions that come meanwhile join the pass, but do not make it longer.
        let next =
            move |_| Some(open_one(opening.clone(), opening.0.unopened.borrow_mut().next()?));
        bounded(shard.env(), Queue::Background, OPENING_MAX, (0..count).map_while(next)).await;
        let again = !unopened.borrow().all.is_empty();
        if !again && seen > 0 {
            shard.0.stores.on_all_opened();
        }
        let changed = shard.0.metadata.image_offset.reach(seen + 1);
        let stopping = shard.0.phase.stopping.reach(1);
        let pause = OPEN_AGAIN * unopened.borrow().all.len().div_ceil(1_000) as u32;
        let later = async {
            match again {
                true => shard.env().sleep_until(shard.env().now().after(pause)).await,
                false => _ = returned.reach(returned.value() + 1).await,
            }
            Ok(())
        };
        let _ = future::or(future::or(changed, stopping), later).await;
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Opens one partition. A failure is logged where it occurs, and returned to later requests.
async fn open_one<E: NetEnv>(shard: Shard<E>, id: TopicPartition) {
    if shard.0.partitions.open(&shard, id).await.is_ok() {
        // A request may be opening it.
        let _ = shard.0.partitions.get(&shard, id).await;
    }
    // Not if it found the device full.
    if shard.0.partitions.is_settled(id) {
        shard.0.unopened.borrow_mut().remove(id);
    }
}
