//! Scrubs one partition for a while, at a bounded rate, on the shard that owns it.

use std::rc::Rc;
use std::time::Duration;

use engine::ids::{Offset, TopicPartition};
use engine::log::ReadError;

use crate::broker::deadline::in_time;
use crate::broker::partitions::Partitions;
use crate::env::NetEnv;

/// A turn ends with the first segment that ends after this time. The pass can then be saved.
const TURN_MIN: Duration = Duration::from_secs(10);
/// How long the scrubber waits for a repair before it goes on behind the damage.
const REPAIR_WAIT: Duration = Duration::from_secs(2);
/// The pause after a shortage of descriptors or memory.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(1);
/// The pause for a partition that is moving to another shard.
const MOVE_PAUSE: Duration = Duration::from_millis(100);
/// Each step counts for at least so many bytes, because a small log costs a seek.
const STEP_BYTES_MIN: u64 = 64 << 10;

/// Scrubs a partition from an offset on, and returns the offset for the next turn; `None` at its end.
pub(crate) async fn turn<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    (dir, id, from): (usize, TopicPartition, Offset),
    bytes_per_second: u64,
) -> Option<Offset> {
    let (env, dir) = (partitions.cx.env(), &partitions.cx.stores.dirs.all[dir]);
    if partitions.is_expected_elsewhere(id) || !partitions.cx.owns(id) {
        partitions.stops_within(MOVE_PAUSE).await;
        return Some(from);
    }
    let partition = partitions.opened(id)?;
    let (mut scrub, begun) = (partition.log().scrub(from), env.now());
    let mut last_damage = None;
    loop {
        let (position, stepped_at) = (scrub.position(), env.now());
        let pause = match Box::pin(scrub.step()).await {
            Ok(None) => return None,
            Ok(Some(bytes)) => {
                let mut health = dir.health();
                health.scrubbed_bytes += bytes;
                health.scrub.iter_mut().for_each(|progress| progress.bytes += bytes);
                let due = bytes.max(STEP_BYTES_MIN) as f64 / bytes_per_second as f64;
                Duration::from_secs_f64(due).saturating_sub(env.now().since(stepped_at))
            }
            Err(ReadError::Damaged { segment, pos, .. }) => {
                if last_damage.replace((segment, pos)) == Some((segment, pos)) {
                    Box::pin(scrub.skip()).await;
                } else {
                    dir.health().scrub_findings += 1;
                    let until = Some(env.now().after(REPAIR_WAIT));
                    in_time(&partitions.cx, until, partitions.repaired(&partition)).await;
                }
                Duration::ZERO
            }
            Err(ReadError::Device(error)) if super::is_short(&error) => SHORTAGE_PAUSE,
            Err(error) => {
                tracing::warn!(%id, %error, "the scrubber passes over a segment");
                dir.health().scrub_skipped += 1;
                Box::pin(scrub.skip()).await;
                Duration::ZERO
            }
        };
        let is_over = scrub.position() > position && env.now().since(begun) >= TURN_MIN
            || partitions.is_expected_elsewhere(id);
        if partitions.stops_within(pause).await || is_over {
            return Some(scrub.position());
        }
    }
}
