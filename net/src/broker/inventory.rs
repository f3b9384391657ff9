//! The partitions that a log directory has stored, noted apart from their files.
//!
//! A replica without files is either new or lost: to fsck, or to an operator's `rm`. The cluster still counts
//! a lost one as complete. If it began empty and led, the other replicas would truncate to nothing (KAFKA-3410).
//!
//! `inventory/<topic id>` has a byte for each partition, at its index. So shards write to one file without a
//! lock, and a partition costs no inode. A byte is set once the log is durable, and cleared before the broker removes
//! the log. A crash in between leaves a log without its byte, and the next opening sets it.

use std::io;
use std::path::{Path, PathBuf};

use engine::env::{Env, File, Open, patiently};
use engine::ids::{TopicId, TopicPartition};

const DIR: &str = "inventory";
const LISTED: u8 = b'x';

/// The file of a topic in the log directory `data`.
pub(crate) fn path(data: &Path, topic: TopicId) -> PathBuf {
    data.join(DIR).join(topic.to_string())
}

fn position(id: TopicPartition) -> u64 {
    id.partition.0.unsigned_abs().into()
}

/// Opens a topic's file, if it has one.
fn open<E: Env>(env: &E, data: &Path, topic: TopicId, how: Open) -> io::Result<Option<E::File>> {
    match env.open(&path(data, topic), how) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Whether the log directory `data` lists a partition.
pub(crate) async fn has<E: Env>(env: &E, data: &Path, id: TopicPartition) -> io::Result<bool> {
    let Some(file) = open(env, data, id.topic, Open::Read)? else { return Ok(false) };
    Ok(*file.read_at(position(id), 1).await? == [LISTED])
}

/// Lists a partition durably. [`io::ErrorKind::StorageFull`] if less than half of the volume's reserve is left.
pub(crate) async fn add<E: Env>(env: &E, data: &Path, id: TopicPartition) -> io::Result<()> {
    patiently(env, async || {
        let space = env.space(data).await?;
        if space.usable_bytes < space.reserved_bytes() / 2 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match open(env, data, id.topic, Open::Write)? {
            Some(file) => file,
            None => create(env, data, id.topic).await?,
        };
        if file.len()? == 0 {
            env.sync_dir(&data.join(DIR)).await?;
            env.sync_dir(data).await?;
        }
        file.put(&[LISTED], position(id))?;
        file.sync().await
    })
    .await
}

async fn create<E: Env>(env: &E, data: &Path, topic: TopicId) -> io::Result<E::File> {
    env.create_dir(&data.join(DIR)).await?;
    let path = path(data, topic);
    match env.open(&path, Open::Create) {
        // Another partition of the topic was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => env.open(&path, Open::Write),
        created => created,
    }
}

/// Strikes a partition off durably, if it is listed.
pub(crate) async fn remove<E: Env>(env: &E, data: &Path, id: TopicPartition) -> io::Result<()> {
    patiently(env, async || {
        if has(env, data, id).await? {
            let file = env.open(&path(data, id.topic), Open::Write)?;
            file.put(&[0], position(id))?;
            file.sync().await?;
        }
        Ok(())
    })
    .await
}
