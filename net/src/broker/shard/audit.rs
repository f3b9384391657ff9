//! Finds the lost records and the unused copies of a broker, for the status and the metrics. Runs on shard 0.
//!
//! An audit lists the log directories, so it finds a copy whatever has made it. One runs each minute, and one for each
//! request. A request that cannot wait for its audit gets the result of the last one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::ids::{Offset, TopicPartition};
use engine::log::CutName;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::deadline::in_time;
use crate::broker::shard::Shard;
use crate::broker::storage::files::{Kept, size};
use crate::broker::storage::holdings::Holdings;
use crate::broker::storage::log_dirs::{copies, topic_dir};
use crate::broker::storage::losses::{Cause, Loss};
use crate::env::NetEnv;

/// The pause between two audits that nobody asks for.
const EVERY: Duration = Duration::from_secs(60);
/// The least pause after an audit, in times its duration. So requests cannot keep the disks busy.
const REST_TIMES: u32 = 4;
/// The oldest result that still counts.
const AGE_MAX: Duration = Duration::from_secs(600);
/// How often a request looks whether all partitions are open.
const OPENING_LOOK: Duration = Duration::from_millis(20);

/// Why a directory with records is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// `N`: the partition has no replica on this broker.
    Unassigned,
    /// The metadata has no such topic or partition.
    Unknown,
    /// `N.stray`: a rebuilt quorum did not know this copy.
    Stray,
    /// `N.….damaged`: the old files of a rebuilt replica, which the broker cannot remove by itself.
    Damaged,
    /// `N.FIRST-END-EPOCH.cut`: the records that a replica has cut off its log.
    Cut(Range<Offset>),
}

impl Reason {
    /// The reason that the name of a partition's directory gives, if its partition is known.
    fn of_name(name: &str) -> Option<Reason> {
        match name.split('.').collect::<Vec<_>>()[..] {
            [_] => Some(Reason::Unassigned),
            [_, .., "stray"] => Some(Reason::Stray),
            [.., "cut"] => CutName::parse(name).map(|(_, cut)| Reason::Cut(cut.offsets)),
            _ => Kept::parse(name).map(|_| Reason::Damaged),
        }
    }

    /// Its name in DescribeHealth.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Reason::Unassigned => "unassigned",
            Reason::Unknown => "unknown",
            Reason::Stray => "stray",
            Reason::Damaged => "damaged",
            Reason::Cut(_) => "cut",
        }
    }
}

/// A directory with records that the broker neither serves nor removes.
#[derive(Clone, Debug)]
pub(crate) struct UnusedCopy {
    pub id: TopicPartition,
    pub dir: PathBuf,
    pub reason: Reason,
    pub bytes: u64,
}

impl UnusedCopy {
    /// The path by which operators know it.
    pub(crate) fn shown_path(&self) -> String {
        let path = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        path.to_string_lossy().into_owned()
    }
}

/// The result of one audit.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    pub losses: BTreeSet<Loss>,
    pub copies: Vec<UnusedCopy>,
    /// Why the lists may be incomplete.
    pub unchecked: Option<String>,
}

#[derive(Default)]
struct Audits {
    /// The number of the last request, and that of the last one whose audit has ended.
    wanted: Watch,
    done: Watch,
    last: RefCell<Option<(Instant, Arc<Audit>)>>,
}

/// Makes audits until the shard stops.
pub(super) async fn run<E: NetEnv>(shard: Shard<E>) {
    let (env, audits) = (shard.env(), shard.state::<Audits>());
    let rounds = async {
        // Without an image, each topic would look deleted.
        let _ = shard.metadata.image_offset.reach(1).await;
        let mut bad_objects = super::bad_objects::Stored::default();
        loop {
            let next = audits.done.value() + 1;
            in_time(&shard, Some(env.now().after(EVERY)), audits.wanted.reach(next)).await;
            let (begun, wanted) = (env.now(), audits.wanted.value());
            let audit = take(&shard).await;
            if let Err(error) = bad_objects.update(&shard).await {
                tracing::warn!(%error, "the findings about bad objects are not saved yet: a restart would forget them");
            }
            let health = &shard.options().metrics.health;
            if audit.unchecked.is_none() {
                health.losses.store(audit.losses.len() as u64, Ordering::Relaxed);
                health.unused_copies.store(audit.copies.len() as u64, Ordering::Relaxed);
            }
            audits.last.replace(Some((env.now(), Arc::new(audit))));
            audits.done.raise(wanted);
            let rest = env.now().since(begun) * REST_TIMES;
            env.sleep_until(env.now().after(rest.min(EVERY))).await;
        }
    };
    audits.wanted.raise(audits.wanted.value() + 1);
    future::or(async { _ = shard.phase.stopping.reach(1).await }, rounds).await;
}

/// A new audit if one ends by the deadline, or else the last one. Any shard may ask.
pub(crate) async fn newest<E: NetEnv>(shard: &Shard<E>, deadline: Instant) -> Arc<Audit> {
    let ask = async move |first: &Shard<E>| {
        let (env, audits) = (first.env(), first.state::<Audits>());
        let fresh = async {
            while !first.stores.dirs.has_looked(first.count) {
                env.sleep_until(env.now().after(OPENING_LOOK)).await;
            }
            let number = audits.wanted.value() + 1;
            audits.wanted.raise(number);
            audits.done.reach(number).await
        };
        in_time(first, Some(deadline), fresh).await;
        let last = audits.last.borrow().clone().filter(|(at, _)| env.now().since(*at) <= AGE_MAX);
        let unchecked = Some("the listing of its log directories has not ended yet".into());
        last.map_or_else(|| Arc::new(Audit { unchecked, ..Audit::default() }), |(_, audit)| audit)
    };
    if shard.index == 0 { ask(shard).await } else { shard.call(0, ask).answer().await }
}

/// Makes an audit. It also saves the notes that wait, and removes those whose loss has ended.
async fn take<E: NetEnv>(shard: &Shard<E>) -> Audit {
    let mut audit = Audit::default();
    if !shard.stores.dirs.has_looked(shard.count) {
        audit.unchecked = Some("it has not opened all its partitions yet".into());
    }
    match lasting_losses(shard).await {
        Ok(losses) => audit.losses = losses,
        Err(error) => audit.unchecked = Some(format!("its notes of lost records: {error}")),
    }
    for data in shard.stores.paths() {
        match unused_in(shard, data).await {
            Ok(found) => audit.copies.extend(found),
            Err(error) => audit.unchecked = Some(format!("{}: {error}", data.display())),
        }
    }
    audit
}

/// A loss ends with its topic, or when a rebuild has brought its records back.
async fn lasting_losses<E: NetEnv>(shard: &Shard<E>) -> io::Result<BTreeSet<Loss>> {
    let (env, stores) = (shard.env(), &shard.stores);
    stores.note_losses(env, &[]).await;
    let mut losses = stores.dirs.losses.all(env, &stores.paths()).await?;
    let mut ended = Vec::new();
    for &loss in &losses {
        let has_ended = match loss {
            _ if shard.image().topic_by_id(loss.id.topic).is_none() => true,
            Loss { id, first: Some(first), end: Some(end), cause: Cause::Gap } => {
                let read = async move |owner: &Shard<E>| {
                    owner.partitions().has_records(id, first..end).await
                };
                shard.on_owner(id, read).await
            }
            _ => false,
        };
        if has_ended {
            ended.push(loss);
        }
    }
    stores.dirs.losses.remove(env, &stores.paths(), &ended).await?;
    for loss in &ended {
        losses.remove(loss);
    }
    Ok(losses)
}

/// The unused copies in one log directory. Those that the broker is removing by itself are left out.
async fn unused_in<E: NetEnv>(shard: &Shard<E>, data: &Path) -> io::Result<Vec<UnusedCopy>> {
    let (env, me) = (shard.env(), shard.options().me);
    let named = |name: &Path| Some((name.to_owned(), Reason::of_name(name.to_str()?)?));
    let mut found = Vec::new();
    for (id, (name, reason)) in copies(env, data, named).await? {
        // Shard 0 gets each image first, so it knows the partition of any directory that was listed.
        let image = shard.image();
        let known = image.partition(id.topic, id.partition);
        let is_in_place = reason == Reason::Unassigned;
        let is_purged =
            image.cluster().deleted_topic(id.topic).is_some_and(|it| it.holders.contains(&me));
        if is_purged || is_in_place && known.is_some_and(|it| it.replicas.contains(&me)) {
            continue;
        }
        let reason = if known.is_none() && is_in_place { Reason::Unknown } else { reason };
        let dir = topic_dir(data, id.topic).join(name);
        let is_transient = match reason {
            Reason::Damaged if known.is_some() && shard.options().quorum.is_some() => {
                !shard.options().metrics.health.unreleased().contains(&dir)
            }
            Reason::Unassigned | Reason::Unknown => {
                drop(image);
                shard.on_owner(id, async move |owner| owner.partitions().is_in_use(id)).await
            }
            _ => false,
        };
        if !is_transient
            && !Holdings::of(env, &dir).await?.segments().is_empty()
            && let Some(bytes) = size(env, &dir).await?
        {
            found.push(UnusedCopy { id, dir, reason, bytes });
        }
    }
    found.sort_by(|a, b| (a.id, &a.dir).cmp(&(b.id, &b.dir)));
    Ok(found)
}

/// Removes the copies with these paths, if a new listing still finds them unused. Returns the paths that it has removed.
pub(crate) async fn discard<E: NetEnv>(
    shard: &Shard<E>,
    paths: BTreeSet<String>,
) -> io::Result<Vec<String>> {
    let work = async move |first: &Shard<E>| {
        let (env, mut removed) = (first.env(), Vec::new());
        for data in first.stores.paths() {
            for copy in unused_in(first, data).await? {
                let path = copy.shown_path();
                if paths.contains(&path) && discard_one(first, &copy).await? {
                    tracing::warn!(dir = path, "an operator has discarded a copy");
                    removed.push(path);
                    if first.image().topic_by_id(copy.id.topic).is_none() {
                        // That fails while the topic has another copy there.
                        _ = env.remove_dir(&topic_dir(data, copy.id.topic)).await;
                    }
                }
            }
        }
        Ok(removed)
    };
    if shard.index == 0 { work(shard).await } else { shard.call(0, work).answer().await }
}

async fn discard_one<E: NetEnv>(shard: &Shard<E>, copy: &UnusedCopy) -> io::Result<bool> {
    let (id, dir) = (copy.id, copy.dir.clone());
    if matches!(copy.reason, Reason::Unassigned | Reason::Unknown) {
        let work = async move |owner: &Shard<E>| owner.partitions().discard_stray(id, &dir).await;
        return shard.on_owner(id, work).await;
    }
    shard.env().remove_tree(&dir).await?;
    shard.options().metrics.health.unreleased().remove(&dir);
    shard.env().sync_dir(dir.parent().unwrap_or(&dir)).await.map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_tells_why_a_copy_is_kept() {
        let cut = Reason::Cut(Offset::new(100)..Offset::new(250));
        assert_eq!(Reason::of_name("3.100-250-7.cut"), Some(cut));
        for name in ["3.stray", "3.2.stray"] {
            assert_eq!(Reason::of_name(name), Some(Reason::Stray));
        }
        for name in ["3.damaged", "3.120-7.2.damaged"] {
            assert_eq!(Reason::of_name(name), Some(Reason::Damaged));
        }
        for name in ["3.100-250-7.cut.tmp", "3.cut", "3.discarded", "3.moving", "3.old"] {
            assert_eq!(Reason::of_name(name), None, "{name}");
        }
    }
}
