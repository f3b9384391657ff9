//! The partitions that a log directory has stored, noted apart from their files.
//!
//! A replica without files is either new or lost: to fsck, or to an operator's `rm`. The cluster still counts
//! a lost one as complete. If it began empty and led, the other replicas would truncate to nothing.
//!
//! Each topic has a file with a byte for each partition, at its index. So shards write to one file without a
//! lock, and a partition costs no inode. A byte is set once the log is durable, and cleared before the broker removes
//! the log. A crash in between leaves a log without its byte, and the next opening sets it.
//!
//! The file has to outlive the removal of its topic. So it is in no subdirectory, and its name has the topic's id in
//! another spelling than the topic's directory has.

use std::io;
use std::path::{Path, PathBuf};

use engine::env::{Env, File, Open, Unsynced, retry_on_emfile};
use engine::ids::{TopicId, TopicPartition};
use engine::log::Shared;

const PREFIX: &str = "inventory-";
const EXTENTS: &str = "extents";
const LISTED: u8 = b'x';

/// The file of a topic in the log directory `data`.
pub(crate) fn path(data: &Path, topic: TopicId) -> PathBuf {
    data.join(format!("{PREFIX}{:032x}", u128::from_be_bytes(*topic.bytes())))
}

/// The file with the [extents](super::extents) of a topic's logs.
pub(crate) fn extents_path(data: &Path, topic: TopicId) -> PathBuf {
    path(data, topic).with_extension(EXTENTS)
}

/// The topic whose file has this name.
pub(crate) fn topic_of(name: &str) -> Option<TopicId> {
    let name = name.strip_suffix(EXTENTS).and_then(|it| it.strip_suffix('.')).unwrap_or(name);
    let id = u128::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?;
    Some(TopicId::from_bytes(id.to_be_bytes()))
}

fn position(id: TopicPartition) -> u64 {
    id.partition.0.unsigned_abs().into()
}

/// Makes one thing in a store durable, together with what its other tasks need.
pub(super) async fn sync<E: Env>(
    env: &E,
    shared: &Shared<E>,
    what: Unsynced<'_, E::File>,
) -> io::Result<()> {
    match shared.journal() {
        Some(journal) => journal.sync(&[what]).await,
        None => what.sync(env).await,
    }
}

async fn store<E: Env>(
    env: &E,
    shared: &Shared<E>,
    file: &E::File,
    id: TopicPartition,
    byte: u8,
) -> io::Result<()> {
    file.write_at(vec![byte], position(id)).await?;
    // A failed sync is final, even for lack of space: the page cache may have dropped the write.
    sync(env, shared, Unsynced::File(file)).await.map_err(io::Error::other)
}

/// Opens a file that any shard may be the first to write, unless it `creates` none any more.
pub(super) async fn open_or_create<E: Env>(
    env: &E,
    path: &Path,
    creates: impl Fn() -> bool,
) -> io::Result<E::File> {
    let created = match env.open_file(path, Open::Write).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound && creates() => {
            env.open_file(path, Open::Create).await
        }
        opened => return opened,
    };
    match created {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            env.open_file(path, Open::Write).await
        }
        created => created,
    }
}

/// Opens a topic's file, if it lists the partition.
async fn open_if_listed<E: Env>(
    env: &E,
    data: &Path,
    id: TopicPartition,
    how: Open,
) -> io::Result<Option<E::File>> {
    let file = match env.open_file(&path(data, id.topic), how).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let is_listed = *file.read_at(position(id), 1).await? == [LISTED];
    Ok(is_listed.then_some(file))
}

/// Whether the log directory `data` lists a partition.
pub(crate) async fn has<E: Env>(env: &E, data: &Path, id: TopicPartition) -> io::Result<bool> {
    Ok(open_if_listed(env, data, id, Open::Read).await?.is_some())
}

/// Lists a partition durably. [`io::ErrorKind::StorageFull`] if less than half of the volume's reserve is left.
pub(crate) async fn add<E: Env>(
    env: &E,
    shared: &Shared<E>,
    data: &Path,
    id: TopicPartition,
) -> io::Result<()> {
    let path = path(data, id.topic);
    retry_on_emfile(env, async || {
        let space = env.space(data).await?;
        if space.usable_bytes < space.reserved_bytes() / 2 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = open_or_create(env, &path, || true).await?;
        if file.size().await? == 0 {
            sync(env, shared, Unsynced::Dir(data)).await?;
        }
        store(env, shared, &file, id, LISTED).await
    })
    .await
}

/// Strikes a partition off durably, if it is listed.
pub(crate) async fn remove<E: Env>(
    env: &E,
    shared: &Shared<E>,
    data: &Path,
    id: TopicPartition,
) -> io::Result<()> {
    retry_on_emfile(env, async || {
        let Some(file) = open_if_listed(env, data, id, Open::Write).await? else { return Ok(()) };
        store(env, shared, &file, id, 0).await
    })
    .await
}
