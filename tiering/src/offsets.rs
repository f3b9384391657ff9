//! The committed offsets of consumer groups in a tiered topic, as the bucket keeps them for a restore.

use engine::ids::{Offset, TopicId};
use engine::time::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use crate::bucket::Fault;
use crate::format;
use crate::keys::{Area, Keys};
use crate::remote::{Clock, Remote};

const MAGIC: &[u8; 4] = b"RBto";

/// The offsets of one topic. It is a stored layout: no field ever changes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// When they were read, in ms.
    pub saved_ms: i64,
    /// Each group, with its partitions and their offsets.
    pub groups: Vec<(String, Vec<(i32, i64)>)>,
}

/// Replaces the saved offsets of a topic that is tiered in the `image` with this offset.
pub async fn save(
    remote: &Remote,
    (topic, image): (TopicId, Offset),
    groups: Vec<(String, Vec<(i32, i64)>)>,
    wall: Timestamp,
    now: Clock<'_>,
) -> Result<(), Fault> {
    let dir = remote.keys.topic(Area::Groups, topic);
    let earlier = remote.list_all(dir.clone(), now).await?;
    let key = format!("{dir}{:020}-{}.offsets", wall.0.max(0), image.value());
    remote
        .put(&key, format::encode(MAGIC, &Saved { saved_ms: wall.0, groups }).into(), now)
        .await?;
    for earlier in earlier.iter().filter(|it| **it != key) {
        remote.delete(earlier, now).await?;
    }
    Ok(())
}

/// The offsets that the cluster with these `keys` has saved last, if any.
pub async fn load(
    remote: &Remote,
    keys: &Keys,
    topic: TopicId,
    now: Clock<'_>,
) -> Result<Option<Saved>, Fault> {
    let all = remote.list_all(keys.topic(Area::Groups, topic), now).await?;
    let Some(key) = all.iter().rfind(|key| key.ends_with(".offsets")) else { return Ok(None) };
    remote.load(key, |bytes| format::decode(MAGIC, bytes), now).await.map(Some)
}
