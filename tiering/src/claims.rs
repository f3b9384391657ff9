//! The claims by which a restored topic keeps its origin from deleting the objects that it reads.
//!
//! A claim is a key among the marks of the origin's cluster, which lists those anyway. The restored
//! topic's cluster removes it when that topic is deleted, or has none of the origin's records left.

use std::sync::Arc;

use coordinator::cluster::tiers::Tier;
use engine::ids::{Offset, TopicId};

use crate::bucket::{Cause, Fault};
use crate::keys::{self, Area, Keys};
use crate::remote::{Clock, Listing, Remote};

const CONTENT: &[u8] = b"RBtc";

/// A restored topic's claim on the objects of another topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// The directory of the marks of the origin's cluster.
    dir: String,
    /// The topic that has written the objects.
    pub origin: TopicId,
    /// Their [tags](keys::tag) are below this.
    below: Offset,
    /// The restored topic.
    pub reader: TopicId,
}

impl Claim {
    pub(crate) fn key(&self) -> String {
        format!("{}claim.{}.{}.{}", self.dir, self.origin, self.below.value(), self.reader)
    }

    pub(crate) fn parse(key: &str) -> Option<Claim> {
        let (dir, name) = key.rsplit_once('/')?;
        let mut parts = name.strip_prefix("claim.")?.split('.');
        let origin = TopicId::parse(parts.next()?)?;
        let below = Offset::from_wire(parts.next()?.parse().ok()?)?;
        let reader = TopicId::parse(parts.next()?)?;
        Some(Claim { dir: format!("{dir}/"), origin, below, reader })
    }
}

/// The objects of one topic that restored topics read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Claimed {
    below: Offset,
}

impl Claimed {
    pub(crate) fn of(topic: TopicId, claims: &[Claim]) -> Claimed {
        let below = claims.iter().filter(|it| it.origin == topic).map(|it| it.below).max();
        Claimed { below: below.unwrap_or(Offset::ZERO) }
    }

    /// Whether a restore could read an object with this key. It has copies of manifests and producers.
    pub(crate) fn is_possible(key: &str) -> bool {
        key.ends_with(".log") || key.ends_with(".page")
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        Claimed::is_possible(key) && keys::tag(key).is_some_and(|tag| tag < self.below)
    }
}

/// The claims on the topics of all clusters.
pub(crate) async fn list(remote: &Remote, now: Clock<'_>) -> Result<Vec<Claim>, Fault> {
    let keys = remote.list_all(remote.keys.checks(), now).await?;
    Ok(keys.iter().filter_map(|key| Claim::parse(key)).collect())
}

/// Removes those of the `claims` that have `ended`.
pub(crate) async fn release(
    remote: &Remote,
    claims: &[Claim],
    ended: impl Fn(&Claim) -> bool,
    now: Clock<'_>,
) -> Result<(), Fault> {
    let keys = Vec::from_iter(claims.iter().filter(|it| ended(it)).map(Claim::key));
    remote.delete_all(&keys, now).await
}

/// Claims the objects of `origin`, whose cluster has these `keys`, for the topic `reader` that was restored from its `tiers`.
pub async fn stake(
    remote: &Remote,
    (keys, origin): (&Keys, TopicId),
    reader: TopicId,
    tiers: &[Arc<Tier>],
    now: Clock<'_>,
) -> Result<(), Fault> {
    let Some(below) = tiers.iter().filter(|it| it.has_records()).map(|it| it.version).max() else {
        return Ok(());
    };
    let own = Claim { dir: crate::presence::dir(keys), origin, below, reader };
    remote.put_anyway(&own.key(), CONTENT.to_vec().into(), now).await?;
    // The origin may itself be a restored topic.
    for inherited in list(remote, now).await?.into_iter().filter(|it| it.reader == origin) {
        let key = Claim { reader, ..inherited }.key();
        remote.put_anyway(&key, CONTENT.to_vec().into(), now).await?;
    }
    // A purge deletes the seals before it looks for claims.
    let mut seals = Listing::new(keys.topic(Area::Seals, origin), String::new());
    if remote.list(&mut seals, now).await?.is_empty() {
        return Err(Fault::new(Cause::Missing, "its origin was deleted during the restore"));
    }
    Ok(())
}

#[test]
fn a_claim_covers_the_records_and_pages_that_were_there() {
    let (origin, reader) = (TopicId::random(1, 2), TopicId::random(3, 4));
    let claim = Claim { dir: "a/check/c/".into(), origin, below: Offset::new(40), reader };
    assert_eq!(Claim::parse(&claim.key()).as_ref(), Some(&claim));
    assert_eq!(crate::presence::valid_until(&claim.key()), None, "no release takes it for a mark");
    let claims = [claim];
    let names = ["0-1-f-39.log", "0-1-f-39.page", "0-1-f-40.log", "0-1-f-39.manifest"];
    assert_eq!(names.map(|it| Claimed::of(origin, &claims).has(it)), [true, true, false, false]);
    assert!(!Claimed::of(reader, &claims).has(names[0]));
}
