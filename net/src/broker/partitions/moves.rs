//! Partitions on their way to another log directory of this broker (AlterReplicaLogDirs, KIP-113).
//!
//! Each shard copies one log at a time, while the log stays in use ([`engine::log::moving`]). The
//! log is closed only for the last megabytes, and its requests wait meanwhile. A leader then begins
//! a new leader epoch, so that all users of the partition start over with it.
//!
//! A file in the partition's directory names the destination, so a restart begins the copy again.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use config::dynamic::MOVE_RATE;
use coordinator::controller::{Reply, Request};
use engine::env::{ErrorClass, File, Open, Queue};
use engine::ids::{BrokerEpoch, TopicPartition};
use engine::log::moving::{has_mark, remove_mark, unfinished};

use crate::broker::admission::usage::Meter;
use crate::broker::context::ShardContext;
pub(crate) use crate::broker::partitions::pending_moves::Move;
use crate::broker::partitions::{Partitions, Unavailable};
use crate::broker::storage::files::{discard, size};
use crate::broker::storage::log_dirs::partition_dir;
use crate::env::NetEnv;

/// Roughly how many bytes are copied while the partition is closed: some 100 ms.
const CLOSED_BYTES_MAX: u64 = 8 << 20;
/// Pause before asking the controller again for a new leader epoch.
const LEADERSHIP_PAUSE: Duration = Duration::from_millis(500);
/// How often a throttled move looks whether its rate has changed.
const THROTTLE_STEP: Duration = Duration::from_millis(200);

/// The file with the path of the log directory to which a partition is moving. The copy does not take it along.
const DESTINATION_FILE: &str = "destination";
const PATH_BYTES_MAX: usize = 4096;

/// Why a partition stays where it is.
#[derive(Debug, thiserror::Error)]
enum Stays {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the controller began no new leader epoch")]
    Leadership,
    #[error("no other replica that is in sync can lead meanwhile")]
    Alone,
}

/// Moves a partition of this shard to a directory in the background. Replaces any earlier move.
pub(crate) async fn begin<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    id: TopicPartition,
    to: usize,
) {
    enqueue(partitions, id, to);
    note_destination(partitions, id).await;
}

/// Goes on with the move that an earlier process has noted for a partition that has just been opened.
pub(super) async fn resume<E: NetEnv>(partitions: &Rc<Partitions<E>>, id: TopicPartition) {
    let (env, stores) = (partitions.cx.env(), &partitions.cx.stores);
    if stores.dirs.all.len() == 1 || stores.place(id).is_none() || partitions.moves.of(id).is_some()
    {
        return;
    }
    let path = stores.of(id).0.join(DESTINATION_FILE);
    let read = async { env.open_file(&path, Open::Read).await?.read_at(0, PATH_BYTES_MAX).await };
    let Ok(noted) = read.await else { return };
    let to =
        stores.dirs.all.iter().position(|dir| *dir.path.as_os_str().as_encoded_bytes() == *noted);
    match to.filter(|to| !stores.has_failed(*to) && partitions.moves.of(id).is_none()) {
        Some(to) if stores.place(id) != Some(to) => enqueue(partitions, id, to),
        _ => note_destination(partitions, id).await,
    }
}

/// Makes the partition's [`DESTINATION_FILE`] say where it is moving, if it is.
async fn note_destination<E: NetEnv>(partitions: &Partitions<E>, id: TopicPartition) {
    let _turn = partitions.moves.noting.take().await;
    write_destination(partitions, id, partitions.moves.of(id).map(|it| it.to)).await;
}

async fn write_destination<E: NetEnv>(
    partitions: &Partitions<E>,
    id: TopicPartition,
    to: Option<usize>,
) {
    let (env, stores) = (partitions.cx.env(), &partitions.cx.stores);
    let Some(here) = stores.place(id).filter(|_| stores.dirs.all.len() > 1) else { return };
    let dir = stores.of(id).0;
    let note = async {
        let path = dir.join(DESTINATION_FILE);
        env.remove_if_there(&path).await?;
        if let Some(to) = to.filter(|to| *to != here) {
            let bytes = stores.dirs.all[to].path.as_os_str().as_encoded_bytes().to_vec();
            env.open_file(&path, Open::Create).await?.write_synced(bytes, 0).await?;
        }
        env.sync_dir(&dir).await
    };
    // A full disk is a reason to move, so the move goes on.
    if let Err(error) = note.await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%id, %error, "a restart would not know whether the partition is moving");
    }
}

fn enqueue<E: NetEnv>(partitions: &Rc<Partitions<E>>, id: TopicPartition, to: usize) {
    let moves = &partitions.moves;
    if moves.of(id).is_some_and(|under_way| under_way.to == to) {
        return;
    }
    if !moves.cancel(id) && partitions.cx.stores.place(id) == Some(to) {
        return;
    }
    moves.all.borrow_mut().insert(id, Move { to, progress: Rc::default() });
    if !moves.is_at_work.replace(true) {
        partitions.cx.env().spawn(Queue::Background, work(partitions.clone()));
    }
}

/// Carries out one move after the other until none is left.
async fn work<E: NetEnv>(partitions: Rc<Partitions<E>>) {
    let (moves, dirs) = (&partitions.moves, &partitions.cx.stores.dirs.all);
    let first = || moves.all.borrow().first_key_value().map(|(id, one)| (*id, one.clone()));
    let is_stopping = || partitions.cx.phase.stopping.value() > 0;
    while let Some((id, begun)) = first().filter(|_| !is_stopping()) {
        let path = dirs[begun.to].path.display();
        let was_there = partitions.cx.stores.place(id) == Some(begun.to);
        match carry_out(&partitions, id, &begun).await {
            Ok(()) if was_there => {}
            Ok(()) => tracing::info!(%id, %path, "a partition has moved to another log directory"),
            Err(_) if begun.progress.is_cancelled.get() || is_stopping() => {}
            Err(error) => {
                tracing::warn!(%id, %path, %error, "a partition did not move, and stays where it is");
            }
        }
        // A move that failed may have left it closed.
        partitions.open_later(id);
        let copy = unfinished(&partition_dir(&dirs[begun.to].path, id));
        if let Err(error) = partitions.cx.env().remove_tree(&copy).await {
            tracing::warn!(copy = %copy.display(), %error, "cannot remove a partial copy of a log");
        }
        if is_stopping() {
            break;
        }
        // The move stays in the table until its note is gone, or an opening would resume it.
        let _turn = moves.noting.take().await;
        let is_current =
            || moves.of(id).is_some_and(|it| Rc::ptr_eq(&it.progress, &begun.progress));
        if is_current() {
            write_destination(&partitions, id, None).await;
        }
        if is_current() {
            moves.all.borrow_mut().remove(&id);
        }
    }
    moves.is_at_work.set(false);
}

async fn carry_out<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    id: TopicPartition,
    begun: &Move,
) -> Result<(), Stays> {
    let (env, stores) = (partitions.cx.env(), &partitions.cx.stores);
    let interrupted = || io::Error::from(io::ErrorKind::Interrupted);
    let partition = partitions.get(id).await?;
    let (from, _) = stores.of(id);
    let to = partition_dir(&stores.dirs.all[begun.to].path, id);
    if from == to {
        // Only now is it known where the move before has ended. The steps below would discard the only copy.
        return Ok(());
    }
    let ensure_works = || match stores.has_failed(begun.to) {
        true => Err(io::Error::other("that log directory has failed")),
        false => Ok(()),
    };
    if has_mark(env, &from).await? {
        // The last move has left its old copy, and this one removes the mark that tells them apart.
        for old in stores.usable().map(|(dir, _)| partition_dir(dir, id)).filter(|it| *it != from) {
            discard(env, &old).await?;
        }
    }
    env.remove_tree(&unfinished(&to)).await?;
    let copy = partition.log().begin_moving(&to, begun.progress.clone()).await?;
    let mut copy = copy.keeping_reserve(stores.shared(begun.to).disk.clone());
    let pace = async |bytes| throttle(&partitions.cx, begun, bytes).await;
    while copy.catch_up_paced(&pace).await? > CLOSED_BYTES_MAX {
        if partitions.cx.phase.stopping.value() > 0 || !partition.log().is_open() {
            return Err(interrupted().into());
        }
    }
    ensure_works()?;
    if partition.isr().is_some_and(|isr| isr.len() > 1) {
        begin_leadership(&partitions.cx, id).await?;
        if is_led(&partitions.cx, id) {
            return Err(Stays::Alone);
        }
    }
    let Some(closed) = partitions.hold(id, &partition).await? else {
        return Err(interrupted().into());
    };
    let mut moved = copy.finish(&to, stores.shared(begun.to)).await.and_then(|()| ensure_works());
    if let (Ok(()), Some(source)) = (&moved, stores.place(id)) {
        stores.relocate(id, begun.to);
        match discard(env, &from).await {
            Ok(()) => remove_mark(env, &to).await?,
            // A start without the new directory would take the old copy for the only one.
            Err(error)
                if ErrorClass::of(&error) != ErrorClass::Device
                    && matches!(size(env, &from).await, Ok(Some(_)))
                    && !stores.has_failed(source) =>
            {
                stores.relocate(id, source);
                moved = Err(error);
            }
            // The next start finds the mark.
            Err(error) => {
                tracing::warn!(dir = %from.display(), %error, "cannot remove old files")
            }
        }
    }
    if moved.is_err()
        && let Err(error) = discard(env, &to).await
    {
        // There must not be a second valid copy.
        closed.fail(&format!("a copy in {} could not be removed: {error}", to.display()));
        return Ok(moved?);
    }
    while begin_leadership(&partitions.cx, id).await.is_err()
        && partitions.cx.phase.stopping.value() == 0
    {
        env.sleep_until(env.now().after(LEADERSHIP_PAUSE)).await;
    }
    drop(closed);
    partitions.get(id).await?;
    Ok(moved?)
}

/// Waits until the broker's moves have paid off so many more bytes.
async fn throttle<E: NetEnv>(cx: &ShardContext<E>, begun: &Move, mut bytes: u64) {
    while let Some(rate) =
        cx.dynamic().text(MOVE_RATE).and_then(|text| text.trim().parse::<f64>().ok())
        && !begun.progress.is_cancelled.get()
        && cx.phase.stopping.value() == 0
    {
        let (meter, now) = (Meter::new(MOVE_RATE, rate.max(1.0), THROTTLE_STEP), cx.env().now());
        match cx.options().usage.charge(meter, std::mem::take(&mut bytes) as f64, now) {
            Duration::ZERO => return,
            pause => cx.env().sleep_until(now.after(pause.min(THROTTLE_STEP))).await,
        }
    }
}

fn is_led<E: NetEnv>(cx: &ShardContext<E>, id: TopicPartition) -> bool {
    let image = cx.image();
    let known = image.partition(id.topic, id.partition);
    known.is_some_and(|known| known.leader == Some(cx.options().me))
}

/// Asks the controller for a new leader epoch of a partition that this broker leads. On return,
/// this broker's images show the epoch.
async fn begin_leadership<E: NetEnv>(
    cx: &ShardContext<E>,
    id: TopicPartition,
) -> Result<(), Stays> {
    let (image, broker) = (cx.image(), cx.options().me);
    let Some(known) = image.partition(id.topic, id.partition) else { return Ok(()) };
    if !is_led(cx, id) {
        return Ok(());
    }
    let epoch = image.broker(broker).map_or(BrokerEpoch(-1), |broker| broker.epoch);
    let partitions = vec![(id, known.leader_epoch)];
    match cx.control(Request::BumpLeaderEpoch { broker, epoch, partitions }).await {
        Some(Reply::BumpLeaderEpoch(Ok(()))) => Ok(()),
        _ => Err(Stays::Leadership),
    }
}
