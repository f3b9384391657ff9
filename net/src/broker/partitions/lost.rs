//! Decides the fate of a replica that lacks records which it had stored.
//!
//! | other replicas | lost | the replica |
//! |---|---|---|
//! | one is in sync or eligible | anything | stays offline, and is rebuilt from that one |
//! | none is | older records | leads with the rest, and is rebuilt once another has caught up |
//! | none is | the newest records | stays offline until the operator elects another, or removes the inventory |
//! | there are none | anything | serves the rest |
//!
//! If a replica leads without noticing its loss, its followers [report] it. Records that are given up get a
//! [note](Loss) for the status first.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use coordinator::controller::Request;
use engine::config::LogConfig;
use engine::env::Queue;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::log::recovery::Salvage;
use engine::log::{Log, OpenError, Recovered};
use tiering::archive::Archive;
use tiering::bucket::{Cause, Fault};

use crate::broker::context::ShardContext;
use crate::broker::storage::holdings::Holdings;
use crate::broker::storage::inventory;
use crate::broker::storage::losses::{self, Loss};
use crate::env::NetEnv;

/// A log that may be used.
pub(super) struct Opened<E: NetEnv> {
    pub log: Log<E>,
    pub recovered: Recovered,
    /// It lacks records that other replicas may have.
    pub needs_rebuild: bool,
}

impl<E: NetEnv> From<(Log<E>, Recovered)> for Opened<E> {
    fn from((log, recovered): (Log<E>, Recovered)) -> Opened<E> {
        Opened { log, recovered, needs_rebuild: false }
    }
}

/// Why a copy has to be rebuilt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// Some of it cannot be read.
    Damaged,
    /// It lacks older records. It is opened again if the other replicas turn out to be no better.
    Gap,
    /// It lacks its newest records, or all, and ceases to count as complete at once.
    Gone,
    /// It serves in spite of a gap.
    Salvaged,
    /// It serves all but a damaged range, and another replica has just proved that it has the records below this offset.
    Replaceable(Option<Offset>),
}

impl Defect {
    pub(super) fn of<E: NetEnv>(found: &Result<Opened<E>, OpenError>) -> Option<Defect> {
        match found {
            Ok(opened) => opened.needs_rebuild.then_some(Defect::Salvaged),
            Err(OpenError::Device(_)) => None,
            Err(OpenError::Damaged { .. } | OpenError::Gap { .. }) => Some(Defect::Damaged),
            Err(OpenError::Incomplete { is_tail: false, .. }) => Some(Defect::Gap),
            Err(OpenError::Incomplete { .. } | OpenError::Gone { .. }) => Some(Defect::Gone),
        }
    }
}

/// Whether no other replica is known to have all committed records.
pub(super) fn is_last_resort<E: NetEnv>(cx: &ShardContext<E>, id: TopicPartition) -> bool {
    let image = cx.image();
    let known = image.partition(id.topic, id.partition);
    known.is_some_and(|it| it.isr.iter().chain(&*it.elr).all(|one| *one == cx.options().me))
}

/// Whether an opening has failed because the bucket does not answer. It is tried again.
pub(super) fn awaits_bucket(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Fault>())
}

/// Opens a partition's log. Gives up lost records where the table says so.
pub(super) async fn open<E: NetEnv>(
    cx: &ShardContext<E>,
    archive: &Archive,
    id: TopicPartition,
    config: Rc<LogConfig>,
) -> Result<Opened<E>, OpenError> {
    match cx.stores.open(cx.env(), id, config.clone()).await {
        Err(error @ (OpenError::Gone { .. } | OpenError::Incomplete { .. })) => {
            Box::pin(on_loss(cx, archive, id, config, error)).await
        }
        Ok((log, _)) if has_future_epoch(cx, &log) => {
            log.retire();
            log.close().await?;
            let (path, why) = (log.dir().to_owned(), "its last leader epoch has not begun yet");
            Err(OpenError::Damaged { path, pos: 0, why, case: None })
        }
        opened => opened.map(Opened::from),
    }
}

/// Recovery has no checksum for the epoch of the last batches that it scans, and no later batch to compare with.
fn has_future_epoch<E: NetEnv>(cx: &ShardContext<E>, log: &Log<E>) -> bool {
    let (image, id) = (cx.image(), log.identity());
    let current = image.partition(id.topic, id.partition).filter(|it| it.replicas.len() > 1);
    let last = log.with_epochs(|epochs| epochs.latest());
    current.zip(last).is_some_and(|(current, last)| last.epoch > current.leader_epoch)
}

async fn on_loss<E: NetEnv>(
    cx: &ShardContext<E>,
    archive: &Archive,
    id: TopicPartition,
    config: Rc<LogConfig>,
    error: OpenError,
) -> Result<Opened<E>, OpenError> {
    let env = cx.env();
    let stores = &cx.stores;
    let (dir, shared) = stores.of(id);
    let inventory = inventory::path(dir.ancestors().nth(2).unwrap_or(&dir), id.topic);
    tracing::error!(%id, %error, inventory = %inventory.display(), "a replica is lost");
    let expected = stores.expected(env, id).await?;
    let Some(topic) = cx.image().topic_by_id(id.topic).cloned() else { return Err(error) };
    let is_alone =
        topic.partition(id.partition).is_some_and(|it| *it.replicas == [cx.options().me]);
    let may_lose_tail = is_alone || !expected.exists;
    let frontier = cx.image().cluster().tiers().get(id).map(|tier| tier.frontier());
    // These notes are saved before the evidence goes. The salvage then tells the exact offsets.
    let mut provisional = Vec::new();
    match error {
        OpenError::Gone { .. } if is_alone => {
            let (first, end) = (frontier.unwrap_or(Offset::ZERO), expected.extent.map(|it| it.end));
            if end.is_none_or(|end| end > first) {
                provisional.push(Loss {
                    id,
                    first: Some(first),
                    end,
                    cause: losses::Cause::Emptied,
                });
                stores.note_losses(env, &provisional).await;
            }
            // As in Kafka, a partition without a directory begins at offset 0.
            stores.strike_off(env, id).await?;
            let lost_below = expected.extent.map(|extent| extent.end.value());
            tracing::error!(%id, lost_below, "it was the only one, and goes on with what is left");
            match stores.open(env, id, config.clone()).await {
                Err(OpenError::Incomplete { .. }) => {}
                opened => return opened.map(Opened::from),
            }
        }
        OpenError::Incomplete { is_tail, .. }
            if is_last_resort(cx, id) && (may_lose_tail || !is_tail) => {}
        _ => return Err(error),
    }
    let is_uploaded = match archive.has_stored(id, own_offsets(env, &dir).await?).await {
        // Once the log is salvaged, nothing would send readers of its gaps to the bucket.
        Err(fault) if fault.cause < Cause::Missing => return Err(io::Error::other(fault).into()),
        found => found.is_ok(),
    };
    let in_bucket_below = frontier.filter(|_| is_uploaded).unwrap_or(Offset::ZERO);
    let loss_of = |offsets: &Range<Offset>| {
        let (first, end) = (offsets.start.max(in_bucket_below), offsets.end);
        let cause = losses::Cause::Gap;
        (first < end).then_some(Loss { id, first: Some(first), end: Some(end), cause })
    };
    if let OpenError::Incomplete { from, to, .. } = error {
        provisional.extend(loss_of(&(from..to)));
        stores.note_losses(env, &provisional).await;
    }
    let terms = Salvage { extent: expected.extent, may_lose_tail };
    let lost = Log::salvage(env, &dir, id, shared, terms).await?;
    let exact = Vec::from_iter(lost.iter().filter_map(loss_of));
    stores.note_losses(env, &exact).await;
    provisional.retain(|it| !exact.contains(it));
    if let Err(error) = stores.dirs.losses.remove(env, &stores.paths(), &provisional).await {
        tracing::warn!(%id, %error, "a loss stays noted twice");
    }
    for offsets in &lost {
        tracing::error!(topic = %topic.name, partition = %id.partition,
            "the records at offsets {} to {} are lost, and no other replica is complete: \
            the rest is served", offsets.start, offsets.end.value() - 1);
    }
    let (log, recovered) = stores.open(env, id, config).await?;
    // Followers would delete their own copies of the oldest records.
    let head = lost.first().filter(|first| is_alone && first.start <= log.start()).map(|it| it.end);
    // The bucket serves all below the local start.
    let uploaded = cx.image().cluster().tiers().get(id).map(|tier| tier.frontier().min(log.end()));
    let evicted = uploaded
        .filter(|_| is_uploaded)
        .and_then(|end| Some(lost.iter().rfind(|it| it.start < end)?.end.min(end)));
    if let Some(to) = head.max(evicted)
        && let Err(error) = log.delete_before(to, log.end()).await
    {
        tracing::warn!(%id, %error, "the log start was not moved");
    }
    Ok(Opened { log, recovered, needs_rebuild: !is_alone && expected.exists })
}

/// The offsets from the first segment in `dir` on.
async fn own_offsets<E: NetEnv>(env: &E, dir: &Path) -> io::Result<Range<Offset>> {
    let first = Holdings::of(env, dir).await?.segments().first().map(|it| it.start);
    Ok(first.unwrap_or(Offset::MAX)..Offset::MAX)
}

/// Tells the controller of leaders that lack committed records, in their place. It elects another replica that is in
/// sync or eligible, or changes nothing. So a late report is harmless.
pub(crate) fn report<E: NetEnv>(
    cx: &Rc<ShardContext<E>>,
    leaders: BTreeMap<BrokerId, Vec<TopicPartition>>,
) {
    for (broker, partitions) in leaders {
        let Some(epoch) = cx.image().broker(broker).map(|it| it.epoch) else { continue };
        let request = Request::LostReplicas { broker, epoch, partitions, are_gone: false };
        let reporting = cx.clone();
        cx.env().spawn(Queue::Replication, async move { _ = reporting.control(request).await });
    }
}
