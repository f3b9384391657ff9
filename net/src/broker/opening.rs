//! Opens a shard's partitions in the background. No request opens a follower, and until it is open its leader
//! cannot commit. So the owners of topics take turns: one client's 50,000 new partitions take minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::env::Queue;
use engine::ids::TopicPartition;
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::concurrency::bounded;
use crate::broker::shard::Shard;
use crate::broker::shares::Account;
use crate::env::NetEnv;

/// Partitions that a shard opens concurrently. They wait for the device, and their
/// syncs share commits of the file system's journal.
const OPENING_MAX: usize = 32;
/// Delay before reopening a partition that found its device full, for each thousand that wait.
const OPEN_AGAIN: Duration = Duration::from_secs(1);

/// Partitions that the image assigns to a shard and that are not open yet, unless a request opened them.
#[derive(Default)]
pub(crate) struct Unopened {
    all: BTreeMap<TopicPartition, Account>,
    /// Those that the present pass has not tried. No set is empty.
    lines: BTreeMap<Account, BTreeSet<TopicPartition>>,
    last: Option<Account>,
    /// Rises when one comes without a new image.
    returned: Watch,
}

impl Unopened {
    pub fn insert(&mut self, id: TopicPartition, account: Account) {
        self.lines.entry(*self.all.entry(id).or_insert(account)).or_default().insert(id);
    }

    pub fn remove(&mut self, id: TopicPartition) {
        if let Some(account) = self.all.remove(&id) {
            self.leave_line(id, account);
        }
    }

    fn leave_line(&mut self, id: TopicPartition, account: Account) {
        if self.lines.get_mut(&account).is_some_and(|line| line.remove(&id) && line.is_empty()) {
            self.lines.remove(&account);
        }
    }

    /// Lines all of them up, and returns their number.
    fn begin_pass(&mut self) -> usize {
        for (&id, &account) in &self.all {
            self.lines.entry(account).or_default().insert(id);
        }
        self.all.len()
    }

    fn next(&mut self) -> Option<TopicPartition> {
        let later = self.last.and_then(|last| self.lines.range(last..).find(|it| *it.0 != last));
        let (&account, line) = later.or(self.lines.first_key_value())?;
        let id = *line.first()?;
        self.last = Some(account);
        self.leave_line(id, account);
        Some(id)
    }
}

/// Has a partition opened that is closed again. No request may ever name that of a follower.
pub(super) fn open_later<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) {
    let (image, mut unopened) = (shard.image(), shard.0.unopened.borrow_mut());
    let known = image.partition(id.topic, id.partition);
    if known.is_some_and(|it| it.replicas.contains(&shard.options().me)) {
        unopened.all.entry(id).or_insert(Account::of(&image, id.topic));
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
