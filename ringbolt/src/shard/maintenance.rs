//! The work that a shard does for its logs unasked: retention, compaction, checkpoints, and closing idle files.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::config::EngineLimits;
use engine::env::Env;
use engine::log::{Cleaner, CompactError};
use engine::store::SETTINGS_FILE;
use engine::time::Instant;
use futures_lite::future::or;
use futures_util::future::join4;
use futures_util::stream::{self, StreamExt};

use super::open_log::OpenLog;
use super::{Shard, directory, owner};
use crate::error::ErrorKind;

/// The pause between two rounds of retention or compaction, and the further pause for each log of a round.
const CLEANUP_PAUSE: Duration = Duration::from_secs(1);
const CLEANUP_PAUSE_PER_LOG: Duration = Duration::from_millis(1);
/// The pause between two checkpoints of a log. A log also waits so long after its cleanup has failed.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(60);
/// Fewer new bytes are not worth a round of compaction.
const DIRTY_BYTES_MIN: u64 = 64 << 10;

/// Runs until the shard stops.
pub(super) async fn run(shard: Rc<Shard>) {
    open_unattended(&shard).await;
    let mut cleaner = Cleaner::new(EngineLimits::default().dedupe_bytes / shard.env.shards());
    let retain =
        async |log: &OpenLog| log.log().retain(log.synced_end()).await.map_err(|it| it.to_string());
    let compact =
        async |log: &OpenLog| match log.log().compact(&mut cleaner, log.synced_end()).await {
            Ok(None) => {
                log.log().roll_if_dirtier_than(DIRTY_BYTES_MIN, log.synced_end());
                Ok(())
            }
            Ok(Some(_)) | Err(CompactError::Interrupted) => Ok(()),
            Err(error) => Err(error.to_string()),
        };
    join4(
        clean_up(&shard, retain),
        clean_up(&shard, compact),
        checkpoint(&shard),
        close_idle_files(&shard),
    )
    .await;
}

/// Opens the logs that have settings, because those hold whether or not the program asks for the log.
async fn open_unattended(shard: &Shard) {
    let Shard { env, dir, .. } = shard;
    if env.shard() == 0
        && let Err(error) = directory::empty_trash(env, dir).await
    {
        tracing::warn!(dir = %dir.display(), %error, "the files of a deleted log stay");
    }
    let names = directory::log_names(env, dir, |file| file == SETTINGS_FILE).await;
    let names = names.inspect_err(|error| tracing::warn!(%error, "the logs cannot be listed"));
    for name in names.into_iter().flatten().filter(|name| owner(name, env.shards()) == env.shard())
    {
        if shard.stopping.value() > 0 {
            return;
        }
        if let Err(error) = shard.open_log(&name, false).await
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Closed)
        {
            tracing::warn!(%error, "a log cannot be opened for its retention and compaction");
        }
    }
}

/// Waits for this time, and returns whether the shard still runs.
async fn pause(shard: &Shard, time: Duration) -> bool {
    let stopping = async { _ = shard.stopping.reach(1).await };
    or(stopping, shard.env.sleep_until(shard.env.now().after(time))).await;
    shard.stopping.value() == 0
}

/// Does a chore for each log that removes records, again and again.
async fn clean_up(shard: &Shard, mut chore: impl AsyncFnMut(&OpenLog) -> Result<(), String>) {
    let (mut count, mut paused) = (0, HashMap::<Arc<str>, Instant>::new());
    while pause(shard, CLEANUP_PAUSE + CLEANUP_PAUSE_PER_LOG * count).await {
        paused.retain(|_, until| shard.env.now() < *until);
        let logs = shard.all_logs();
        count = logs.len() as u32;
        for log in logs.iter().filter(|log| log.settings().removes_records()) {
            if paused.contains_key(&log.id.name) {
                continue;
            }
            let _cleanup = log.cleanup.take().await;
            if let Err(error) = chore(log).await
                && log.log().is_open()
            {
                tracing::warn!(dir = %log.id.dir.display(), error, "old records of a log were not removed");
                paused.insert(log.id.name.clone(), shard.env.now().after(CHECKPOINT_PAUSE));
            }
            shard.env.maybe_yield().await;
        }
    }
}

/// Bounds the records that an opening has to scan after a crash.
async fn checkpoint(shard: &Shard) {
    let maintain = async |log: Rc<OpenLog>| {
        if let Err(error) = log.log().maintain().await
            && log.log().is_open()
        {
            tracing::warn!(dir = %log.id.dir.display(), %error, "no checkpoint was written");
        }
        shard.env.maybe_yield().await;
    };
    while pause(shard, CHECKPOINT_PAUSE).await {
        stream::iter(shard.all_logs()).for_each_concurrent(shard.locks.len(), &maintain).await;
    }
}

/// It runs apart from the other chores, which may be waiting for a descriptor.
async fn close_idle_files(shard: &Shard) {
    while pause(shard, CHECKPOINT_PAUSE).await {
        for log in shard.all_logs() {
            log.log().rest();
            shard.env.maybe_yield().await;
        }
    }
}
