//! A bucket that has gone on without its cluster, which was put back from a backup or is a copy.
//!
//! | the newest seal of a partition | the partition |
//! |---|---|
//! | is of the entry, or of an earlier one | goes on |
//! | is later, and has no further records | takes its manifest and its start, and goes on |
//! | has further records: the bucket is *ahead* | serves its own records by that seal's manifest, and changes no object |
//!
//! The local log may have other records at the offsets of those further ones. So an operator chooses: a
//! [restore] replaces the topic, and a [clean-up](crate::cleanup) gives the bucket's records up.

use coordinator::cluster::tiers::Tier;
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use crate::bucket::{Cause, Fault};
use crate::keys::{self, Area, Writer};
use crate::manifest::{Manifest, Object};
use crate::remote::{Clock, Remote};
use crate::restore;

/// The seals of a partition.
pub(crate) struct Seals {
    /// Oldest first.
    pub keys: Vec<String>,
    /// The entry in the newest.
    pub newest: Tier,
}

/// Whether a `sealed` entry has records behind a partition's `own`.
pub fn is_ahead(own: Option<&Tier>, sealed: &Tier) -> bool {
    sealed.has_records() && own.is_none_or(|own| own.end < sealed.end)
}

/// The successor of `own` that takes in a `sealed` entry without further records.
pub(crate) fn merge(own: &Tier, sealed: &Tier) -> Tier {
    assert!(!is_ahead(Some(own), sealed), "only an operator gives records up");
    let is_later = sealed.version > own.version && sealed.end == own.end;
    let start = own.start.max(sealed.start.min(own.end));
    let mut merged = if is_later { sealed } else { own }.clone();
    merged.start = start;
    merged
}

/// The seals of a partition of this cluster whose tag is at least `from`. `None` if it has none that can be read.
pub(crate) async fn seals(
    remote: &Remote,
    id: TopicPartition,
    from: Offset,
    now: Clock<'_>,
) -> Result<Option<Seals>, Fault> {
    let mut keys = remote.list_all(remote.keys.partition(Area::Seals, id), now).await?;
    keys.retain(|key| key.ends_with(".seal") && keys::tag(key) >= Some(from));
    let Some(last) = keys.last() else { return Ok(None) };
    match restore::read(remote, last, now).await {
        // A new seal mends that.
        Err(fault) if fault.cause == Cause::Damaged => Ok(None),
        read => Ok(Some(Seals { newest: read?.1, keys })),
    }
}

/// The partitions from the index `count` on that have records in the bucket. They were added after a backup.
pub(crate) async fn further_partitions(
    remote: &Remote,
    topic: TopicId,
    count: usize,
    now: Clock<'_>,
) -> Result<Vec<PartitionIndex>, Fault> {
    let newest = restore::newest(remote, remote.keys.topic(Area::Seals, topic), now).await?;
    let mut further = Vec::new();
    for (index, key) in
        newest.into_values().flatten().filter(|(index, _)| index.0 as usize >= count)
    {
        further.extend(restore::read(remote, &key, now).await?.1.has_records().then_some(index));
    }
    Ok(further)
}

/// A manifest for an entry whose own is gone, from a later seal. `None` without one that has grown out of the entry.
pub(crate) async fn stand_in(
    remote: &Remote,
    id: TopicPartition,
    own: &Tier,
    now: Clock<'_>,
) -> Result<Option<Manifest>, Fault> {
    match seals(remote, id, Offset::ZERO, now).await? {
        Some(Seals { newest, .. }) if newest.version > own.version => {
            cut(remote, &newest, own.end, now).await
        }
        _ => Ok(None),
    }
}

/// The part of a later tier's manifest that lies below `end`. `None` if none of its objects ends there.
async fn cut(
    remote: &Remote,
    later: &Tier,
    end: Offset,
    now: Clock<'_>,
) -> Result<Option<Manifest>, Fault> {
    if later.start >= end {
        return Ok(Some(Manifest::default()));
    }
    if !later.has_records() {
        return Ok(None);
    }
    let mut manifest = remote.load(&later.manifest, Manifest::decode, now).await?;
    let whole = manifest.pages.partition_point(|page| page.end <= end.value());
    if let Some(page) = manifest.pages.get(whole) {
        manifest.objects = remote.load(&page.key, Manifest::decode, now).await?.objects;
    }
    manifest.pages.truncate(whole);
    manifest.objects.retain(|object| object.end() <= end);
    let paged = manifest.pages.last().map(|page| Offset::new(page.end));
    let is_aligned = manifest.objects.last().map(Object::end).or(paged) == Some(end);
    let (pages, objects) = (manifest.pages_from(later.start), manifest.objects_from(later.start));
    Ok(is_aligned.then(|| Manifest { pages: pages.to_vec(), objects: objects.to_vec() }))
}

/// An entry with the records of `own` that needs nothing of the `later` one but their objects and pages. `store`
/// says whether its manifest is put, under a key with that random number. Also returns all keys that it leads to.
pub(crate) async fn without_later(
    remote: &Remote,
    by: Writer,
    (own, later): (&Tier, &Tier),
    store: Option<u64>,
    now: Clock<'_>,
) -> Result<(Tier, Vec<String>), Fault> {
    let mut tier = own.clone();
    tier.start = own.start.max(later.start.min(own.end));
    let lacking = || {
        let why = format!("the bucket's records of {} have not grown out of this cluster's", by.id);
        Fault::new(Cause::Missing, why)
    };
    let root = match tier.has_records() {
        true => cut(remote, later, own.end, now).await?.ok_or_else(lacking)?,
        false => Manifest::default(),
    };
    let (mut needed, mut objects) =
        (Vec::from_iter(root.pages.iter().map(|it| it.key.clone())), Vec::new());
    for page in root.pages_from(tier.start) {
        let page = remote.load(&page.key, Manifest::decode, now).await?;
        objects.extend_from_slice(page.objects_from(tier.start));
    }
    objects.extend_from_slice(root.objects_from(tier.start));
    tier.objects = objects.len() as i64;
    tier.bytes = objects.iter().map(|it| it.batch_bytes() as i64).sum();
    tier.oldest = objects.first().map(Object::summary).unwrap_or_default();
    tier.newest_ms = objects.iter().map(Object::newest_ms).fold(-1, i64::max);
    tier.manifest.clear();
    if let Some(random) = store.filter(|_| !objects.is_empty()) {
        tier.manifest = remote.keys.object(by, tier.end, random, "manifest");
        remote.put(&tier.manifest, root.encode().into(), now).await?;
    }
    if !tier.producers.is_empty() {
        match remote.get(&tier.producers, Some(0..1), now).await {
            // A new replica then learns of each producer from its next batch.
            Err(fault) if fault.cause == Cause::Missing => {
                (tier.since, tier.producers) = (tier.end, String::new());
            }
            got => _ = got?,
        }
    }
    needed.extend(objects.into_iter().map(|it| it.key));
    needed.extend([tier.manifest.clone(), tier.producers.clone()]);
    Ok((tier, needed))
}

#[test]
fn a_later_seal_is_taken_in_unless_it_has_further_records() {
    let tier = |version, start, end| {
        let mut tier = Tier::default();
        (tier.version, tier.start, tier.end) =
            (Offset::new(version), Offset::new(start), Offset::new(end));
        (tier.objects, tier.manifest) = (1, format!("of {version}"));
        tier
    };
    let own = tier(5, 10, 50);
    assert!(is_ahead(Some(&own), &tier(9, 10, 51)) && is_ahead(None, &own));
    assert_eq!(merge(&own, &tier(9, 20, 50)), tier(9, 20, 50), "retention has gone on");
    assert_eq!(merge(&own, &tier(3, 0, 40)), own);
    assert_eq!(merge(&own, &tier(9, 70, 70)), tier(5, 50, 50), "local records stay");
}
