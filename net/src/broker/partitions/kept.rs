//! Removes a copy that was set aside, segment by segment, as the rebuilt replica has its records again. So a rebuild
//! needs room for about one more segment, and no record ever rests on another broker alone.
//!
//! A copy that has to stay is left to an operator, as is a stray one.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use engine::checkpoint::Checkpoint;
use engine::env::Queue;
use engine::ids::{LeaderEpoch, Offset, TopicPartition};

use super::Partitions;
use super::proof::{Progress, Unproven};
use super::table::ReplicaState;
use crate::broker::storage::files::{Kept, Proven, discard};
use crate::broker::storage::holdings::Holdings;
use crate::broker::storage::log_dirs::topic_dir;
use crate::env::NetEnv;

/// The pause between two looks at the rebuild. It doubles up to the second while nothing is removed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));

struct KeptCopy {
    dir: PathBuf,
    proven: Option<Proven>,
    holdings: Holdings,
    /// The records below this offset may have been committed.
    committed: Offset,
    /// The leader epochs in its checkpoint, with their first offsets.
    epochs: Vec<(i32, u64)>,
    progress: Progress,
}

/// The result of one look at a copy.
enum Outcome {
    /// The rebuild is under way.
    Waits,
    /// No rebuild will release it, unless the partition's replicas change.
    Stuck,
    Removed,
    /// The purge of a deleted topic takes it, or the metadata is older than the copy.
    Unknown,
    /// The replica lacks this offset, or has another record there.
    Unmatched(Offset),
}

impl<E: NetEnv> Partitions<E> {
    /// Looks after the partition's kept copies in the background, until they are gone.
    pub(crate) fn release_soon(self: &Rc<Self>, id: TopicPartition) {
        if self.releasing.borrow_mut().insert(id, true).is_some() {
            return;
        }
        let partitions = self.clone();
        self.cx.env().spawn(Queue::Background, async move {
            Box::pin(partitions.release(id)).await;
            partitions.releasing.borrow_mut().remove(&id);
        });
    }

    /// Whether the partition's own directory is assigned to this broker, is open, or is being removed.
    pub(crate) fn is_in_use(&self, id: TopicPartition) -> bool {
        let is_held = matches!(
            self.places.borrow().get(&id),
            Some(ReplicaState::Open(_) | ReplicaState::Opening(..))
        );
        is_held || self.stale.has(id) || self.is_assigned(id)
    }

    /// Removes `dir`, the directory of a partition that is not assigned to this broker. Returns false if it is by now.
    pub(crate) async fn discard_stray(
        self: &Rc<Self>,
        id: TopicPartition,
        dir: &Path,
    ) -> io::Result<bool> {
        let Some(taken) = self.take_out(id, || self.is_assigned(id)).await else {
            return Ok(false);
        };
        let stores = &self.cx.stores;
        let removed = match stores.place(id).is_some() && stores.of(id).0 == dir {
            true => self.vacate(id, discard).await,
            false => discard(self.cx.env(), dir).await,
        };
        drop(taken);
        if self.is_assigned(id) {
            let _ = self.get(id).await;
        }
        removed.map(|()| true)
    }

    async fn release(&self, id: TopicPartition) {
        let (mut copies, mut pause) = (Vec::new(), PAUSES.0);
        let has_news = || self.releasing.borrow().get(&id) == Some(&true);
        while (has_news() || !copies.is_empty()) && !self.stops_within(pause).await {
            pause = (2 * pause).min(PAUSES.1);
            if self.releasing.borrow_mut().insert(id, false) == Some(true) {
                match self.kept_copies(id).await {
                    Ok(found) => copies = found,
                    Err(_) => _ = self.releasing.borrow_mut().insert(id, true),
                }
            }
            for mut copy in std::mem::take(&mut copies) {
                let (dir, before) =
                    (copy.dir.display().to_string(), copy.holdings.segments().len());
                let outcome = self.release_copy(id, &mut copy).await;
                let health = &self.cx.options().metrics.health;
                match outcome {
                    Ok(Outcome::Waits | Outcome::Removed) => health.unreleased().remove(&copy.dir),
                    _ => health.unreleased().insert(copy.dir.clone()),
                };
                let stays = match outcome {
                    Ok(Outcome::Waits | Outcome::Stuck) => true,
                    Ok(Outcome::Unknown) => false,
                    Ok(Outcome::Removed) => {
                        tracing::info!(dir, "an old copy is removed");
                        false
                    }
                    Ok(Outcome::Unmatched(offset)) => {
                        tracing::warn!(dir, %offset, "an old copy stays: it has records that the partition has lost");
                        false
                    }
                    Err(error) if super::is_short(&error) => true,
                    Err(error) => {
                        tracing::warn!(dir, %error, "cannot remove a copy");
                        false
                    }
                };
                if copy.holdings.segments().len() < before {
                    pause = PAUSES.0;
                }
                copies.extend(stays.then_some(copy));
            }
        }
    }

    async fn kept_copies(&self, id: TopicPartition) -> io::Result<Vec<KeptCopy>> {
        let (env, mut found) = (self.cx.env(), Vec::new());
        for topic in
            Vec::from_iter(self.cx.stores.usable().map(|(data, _)| topic_dir(data, id.topic)))
        {
            let entries = match env.list(&topic).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                if let Some(kept) =
                    Kept::parse(&entry.name).filter(|it| it.partition == id.partition)
                {
                    let dir = topic.join(&entry.name);
                    let holdings = Holdings::of(env, &dir).await?;
                    let checkpoint = match Checkpoint::read(env, &dir, id).await {
                        Err(error) if super::is_short(&error) => return Err(error),
                        slots => slots.ok().and_then(|it| it.newest),
                    };
                    let (committed, epochs) = checkpoint
                        .map(|it| (Offset::new(it.committed), it.epochs))
                        .unwrap_or_default();
                    let (proven, progress) = (kept.proven, Progress::default());
                    found.push(KeptCopy { dir, proven, holdings, committed, epochs, progress });
                }
            }
        }
        Ok(found)
    }

    async fn release_copy(&self, id: TopicPartition, copy: &mut KeptCopy) -> io::Result<Outcome> {
        let (env, me, image) = (self.cx.env(), self.cx.options().me, self.cx.image());
        let Some(known) = image.partition(id.topic, id.partition) else {
            return Ok(Outcome::Unknown);
        };
        let is_in_sync = known.isr.len() > 1 && known.isr.contains(&me);
        let is_replica = known.replicas.contains(&me);
        let unsynced = if known.replicas.len() > 1 { Outcome::Waits } else { Outcome::Stuck };
        // Its checkpoint may be older than the last commits that an unclean election has dropped.
        let last_epoch = LeaderEpoch(copy.epochs.last().map_or(0, |(epoch, _)| *epoch));
        if known.leader_epoch.has_leapt_since(last_epoch) {
            copy.committed = Offset::MAX;
        }
        drop(image);
        if !is_replica && self.prove_for(id, Some(&copy.dir), &mut copy.progress).await.is_err() {
            return Ok(Outcome::Stuck);
        }
        for segment in copy.holdings.segments().into_iter().filter(|_| is_replica) {
            let mut offsets =
                segment.start..copy.proven.map_or(segment.end, |it| it.end.min(segment.end));
            // Only the leader knows which of the newest records were committed.
            if copy.proven.is_none_or(|it| it.end < segment.end) {
                if !is_in_sync {
                    return Ok(unsynced);
                }
                offsets = copy.holdings.within(env, offsets).await?.unwrap_or_default();
            }
            let mut committed = segment.start..segment.end.min(copy.committed);
            if let Err(Unproven::Lacks(_)) = self.has_same(id, copy, &committed, is_in_sync) {
                committed = copy.holdings.within(env, committed).await?.unwrap_or_default();
            }
            let has_all = async {
                self.has_same(id, copy, &committed, is_in_sync)?;
                self.has_again(id, copy, offsets).await
            };
            match has_all.await {
                Ok(()) => copy.holdings.remove_oldest(env).await?,
                Err(Unproven::Lacks(offset)) => return Ok(Outcome::Unmatched(offset)),
                Err(Unproven::Unchecked(_)) => return Ok(unsynced),
            }
        }
        if is_replica && !is_in_sync {
            return Ok(unsynced);
        }
        env.remove_tree(&copy.dir).await.map(|()| Outcome::Removed)
    }

    /// Checks that no unclean election has dropped the last of a copy's `committed` records.
    fn has_same(
        &self,
        id: TopicPartition,
        copy: &KeptCopy,
        committed: &Range<Offset>,
        is_in_sync: bool,
    ) -> Result<(), Unproven> {
        if committed.is_empty() {
            return Ok(());
        }
        let last = Offset::new(committed.end.value() - 1);
        let partition = self.opened(id).ok_or_else(not_yet)?;
        let own = copy.epochs.iter().rfind(|(_, start)| *start <= last.value());
        let epochs = own.zip(partition.epoch_at(last));
        match last < partition.log().end() {
            _ if last < partition.log_start() => Ok(()),
            false if !is_in_sync => Err(not_yet()),
            true if epochs.is_none_or(|((own, _), now)| *own == now.0) => Ok(()),
            _ => Err(Unproven::Lacks(last)),
        }
    }

    /// Checks that the open replica has the records of a copy at these offsets, durably.
    async fn has_again(
        &self,
        id: TopicPartition,
        copy: &mut KeptCopy,
        mut offsets: Range<Offset>,
    ) -> Result<(), Unproven> {
        if offsets.is_empty() {
            return Ok(());
        }
        let partition = self.opened(id).filter(|_| !self.is_damaged(id)).ok_or_else(not_yet)?;
        if let Some(Proven { epoch, .. }) = copy.proven {
            let last = Offset::new(offsets.end.value() - 1);
            // A follower may yet truncate what is not committed.
            if partition.high_watermark() <= last {
                return Err(not_yet());
            }
            // An election has given the offset to another record.
            if last >= partition.log_start()
                && partition.epoch_at(last).is_some_and(|it| it > epoch)
            {
                return Err(Unproven::Lacks(last));
            }
        }
        partition.log().flush().await.map_err(|_| not_yet())?;
        let check = async |from| self.check(id, from).await.map_err(|code| format!("{code:?}"));
        self.compare(id, &mut copy.holdings, &mut offsets, check).await.map(drop)
    }
}

fn not_yet() -> Unproven {
    Unproven::Unchecked(String::new())
}
