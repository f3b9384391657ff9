//! The marks by which a cluster shows in its bucket that it runs, so that no other one cleans its topics away.
//!
//! A mark lists the cluster's tiered topics, and its key has the time until which it is valid. The key also names the
//! [`Run`] that has put it, by which a cluster and its copy notice each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator::cluster::{Broker, Incarnation};
use coordinator::image::Image;
use engine::ids::{BrokerEpoch, BrokerId, TopicId};
use engine::time::Timestamp;

use crate::bucket::{Cause, Fault};
use crate::format;
use crate::keys::Keys;
use crate::remote::{Clock, Remote};

const MAGIC: &[u8; 4] = b"RBta";
/// A mark is renewed after so many task intervals, and valid for so many.
pub(crate) const RENEWED_AFTER: u32 = 20;
const VALID_FOR: u32 = 60;

/// How long a mark or a seal counts as a sign of life, in ms.
pub(crate) fn validity_ms(task_interval: Duration) -> i64 {
    (task_interval * VALID_FOR).as_millis() as i64
}

/// The directory of a cluster's marks.
pub(crate) fn dir(keys: &Keys) -> String {
    format!("{}{}/", keys.checks(), keys.cluster())
}

/// A process of a broker, as it has registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    broker: BrokerId,
    epoch: BrokerEpoch,
    incarnation: Incarnation,
}

impl Run {
    pub(crate) fn of(broker: &Broker) -> Run {
        Run { broker: broker.id, epoch: broker.epoch, incarnation: broker.incarnation }
    }

    /// The run that has put a mark. Releases up to 0.3.0 name none.
    pub(crate) fn of_mark(key: &str) -> Option<Run> {
        let mut parts = key.rsplit('/').next()?.strip_suffix(".alive")?.split('-').skip(2);
        Some(Run {
            broker: BrokerId(parts.next()?.parse().ok()?),
            epoch: BrokerEpoch(parts.next()?.parse().ok()?),
            incarnation: Incarnation(u128::from_str_radix(parts.next()?, 16).ok()?),
        })
    }

    /// Whether this run has neither registered in `image`, nor can have come before a run that has.
    pub(crate) fn is_unknown_to(&self, image: &Image) -> bool {
        match image.broker(self.broker) {
            Some(known) => known.incarnation != self.incarnation && known.epoch <= self.epoch,
            None => image.cluster().last_broker_epoch() < self.epoch,
        }
    }

    /// The key of a notice that tells this run that it belongs to a copy.
    pub(crate) fn notice(&self, keys: &Keys, until_ms: i64) -> String {
        format!("{}{until_ms:020}{}", dir(keys), self.notice_suffix())
    }

    /// The end of the keys of such notices.
    pub(crate) fn notice_suffix(&self) -> String {
        format!("-{:032x}.copy", self.incarnation.0)
    }
}

/// The topics in a mark.
pub(crate) async fn topics(
    remote: &Remote,
    key: &str,
    now: Clock<'_>,
) -> Result<Vec<TopicId>, Fault> {
    let ids: Vec<String> = remote.load(key, |it| format::decode(MAGIC, it), now).await?;
    Ok(ids.iter().filter_map(|it| TopicId::parse(it)).collect())
}

/// The key and the content of a new mark.
pub(crate) fn mark(
    keys: &Keys,
    by: Run,
    topics: &[TopicId],
    until_ms: i64,
    random: u64,
) -> (String, Vec<u8>) {
    let ids = Vec::from_iter(topics.iter().map(TopicId::to_string));
    let run = format!("{}-{}-{:032x}", by.broker.0, by.epoch.0, by.incarnation.0);
    (format!("{}{until_ms:020}-{random:016x}-{run}.alive", dir(keys)), format::encode(MAGIC, &ids))
}

/// The time until which the mark with this key is valid.
pub(crate) fn valid_until(key: &str) -> Option<Timestamp> {
    key.rsplit('/').next()?.split_once('-')?.0.parse().ok().map(Timestamp)
}

/// The topics in the valid marks, by cluster.
pub(crate) async fn load(
    remote: &Remote,
    wall: Timestamp,
    now: Clock<'_>,
) -> Result<BTreeMap<String, BTreeSet<TopicId>>, Fault> {
    let checks = remote.keys.checks();
    'listed: loop {
        let mut all = BTreeMap::<String, BTreeSet<TopicId>>::new();
        for key in remote.list_all(checks.clone(), now).await? {
            let Some((cluster, _)) = key[checks.len()..].split_once('/') else { continue };
            if !key.ends_with(".alive") || valid_until(&key).is_none_or(|until| until < wall) {
                continue;
            }
            let ids = match topics(remote, &key, now).await {
                Err(fault) if fault.cause == Cause::Missing => {
                    let is_renewed = !remote.list_all(key.clone(), now).await?.contains(&key);
                    if is_renewed { continue 'listed } else { return Err(fault) }
                }
                ids => ids?,
            };
            all.entry(cluster.into()).or_default().extend(ids);
        }
        return Ok(all);
    }
}
