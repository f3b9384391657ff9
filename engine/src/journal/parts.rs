//! The files of a write-ahead log, and the task that adds, initializes, wipes and removes them.
//!
//! A synced write into space that is merely reserved waits for the file system's own journal. So a free part
//! is filled with zeros ahead of its use: wholly while the journal is busy, and else only its beginning. A frame
//! never waits for that.
//!
//! A record stays in a part for [`STALE_AFTER`] and one more pass at most. Then it is overwritten, or its
//! part is removed.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use derive_where::derive_where;
use futures_lite::future::or;

use super::Registration;
use super::frame::Kind;
use super::header::{RETRY_PAUSE, retry_on_enospc};
use super::wal::Wal;
use crate::disk::ROOMY_BYTES;
use crate::env::memory::{HUGE_PAGE_BYTES, Pages};
use crate::env::{Env, ErrorClass, File, Open, Slice};
use crate::iosched::{Completion, Io};
use crate::progress::Mark;
use crate::time::Instant;

/// Free parts lose frames of this age.
const STALE_AFTER: Duration = Duration::from_secs(25);
/// The journal is busy for this time after a frame that ended beyond [`QUIET_BYTES`].
const BUSY_FOR: Duration = Duration::from_secs(5);
/// The bytes of a part that a quiet journal initializes.
const QUIET_BYTES: u64 = 128 << 10;
/// Zeros of one write. A frame may wait behind it.
const ZEROS_BYTES: u64 = 256 << 10;
/// The parts that an idle journal keeps.
const PARTS_IDLE: usize = 2;

#[derive_where(Default)]
pub(super) struct Parts<E: Env> {
    /// Those with frames that a recovery would replay, oldest first.
    pub live: VecDeque<Part<E>>,
    /// The last of them takes further frames. The others are sealed.
    pub is_open: bool,
    pub free: VecDeque<Part<E>>,
    /// All of them, with the one that is being initialized or wiped.
    pub count: usize,
    pub count_max: usize,
    /// Its store has no log, so it keeps no part ready.
    is_parked: bool,
    /// The last attempt to add one found no room.
    is_cramped: bool,
    /// A frame waits for a free part.
    is_starved: bool,
    busy_until: Instant,
    /// The number in the name of the newest file.
    created: u64,
}

pub(super) struct Part<E: Env> {
    file: Rc<E::File>,
    path: PathBuf,
    /// The bytes from the start on that have been written at least once.
    initialized: u64,
    /// The bytes of its latest pass, and when that began. For an empty part, when it became so.
    used: u64,
    pub begun: Instant,
    /// The end of the frames of earlier passes that lie behind those, and the time of the oldest.
    leftover: Option<(u64, Instant)>,
    /// The numbers of its live frames.
    pub frames: Range<u64>,
    /// The logs that they name, each with its last mark.
    pub logs: Vec<(Rc<Registration>, Mark)>,
}

impl<E: Env> Part<E> {
    /// When it next has something stale: frames, or itself if it is surplus.
    fn stale_at(&self, is_surplus: bool) -> Option<Instant> {
        let own = (self.used > 0 || is_surplus).then_some(self.begun);
        self.leftover.map(|(_, since)| since).or(own).map(|since| since.after(STALE_AFTER))
    }
}

impl<E: Env> Parts<E> {
    pub(super) fn new(count_max: usize) -> Parts<E> {
        Parts { count_max, ..Parts::default() }
    }

    pub(super) fn resize(&mut self, count_max: usize, is_parked: bool) {
        (self.count_max, self.is_parked) = (count_max, is_parked);
    }

    pub(super) fn sealed(&self) -> usize {
        self.live.len() - usize::from(self.is_open)
    }

    /// Whether only a checkpoint can give it another part.
    pub(super) fn is_exhausted(&self) -> bool {
        self.live.len() == self.count && (self.is_cramped || self.count >= self.count_max)
    }

    /// Makes the oldest free part without stale frames the open one.
    fn open(&mut self, number: u64, now: Instant) -> bool {
        let is_fresh = |part: &Part<E>| part.stale_at(false).is_none_or(|at| at > now);
        let fresh = self.free.iter().position(is_fresh);
        let Some(mut part) = fresh.and_then(|at| self.free.remove(at)) else { return false };
        let latest = (part.used > 0).then_some((part.used, part.begun));
        part.leftover = part.leftover.or(latest);
        (part.used, part.begun, part.frames) = (0, now, number..number);
        self.live.push_back(part);
        self.is_open = true;
        true
    }
}

/// Finds the place of the next frame, and lists its logs in that part.
pub(super) async fn claim<E: Env>(
    wal: &Wal<E>,
    number: u64,
    len: u64,
    marks: &[(Rc<Registration>, Mark)],
) -> io::Result<(Rc<E::File>, u64)> {
    while !make_room(wal, number, len) {
        wal.disk.ensure_sound()?;
        let _ = wal.changed.reach(wal.changed.value() + 1).await;
    }
    let (mut parts, now) = (wal.parts.borrow_mut(), wal.env.now());
    let part = parts.live.back_mut().expect("one is open");
    assert_eq!(part.frames.end, number, "the frames of a part follow each other");
    let (file, range) = (part.file.clone(), part.used..part.used + len);
    (part.used, part.frames.end) = (range.end, number + 1);
    part.initialized = part.initialized.max(range.end);
    part.leftover = part.leftover.filter(|(end, _)| *end > range.end);
    for (registration, mark) in marks {
        let listed = &registration.listed[wal.kind as usize];
        match listed.get() {
            (first, at) if first == part.frames.start => part.logs[at].1 = *mark,
            _ => {
                listed.set((part.frames.start, part.logs.len()));
                part.logs.push((registration.clone(), *mark));
            }
        }
    }
    let was_busy = parts.busy_until > now;
    if range.end > QUIET_BYTES {
        parts.busy_until = now.after(BUSY_FOR);
    }
    if range.contains(&(wal.limits.part_bytes / 4)) || !was_busy && parts.busy_until > now {
        wal.notify();
    }
    Ok((file, range.start))
}

/// Whether the open part has room for a frame, if need be after a change of parts.
fn make_room<E: Env>(wal: &Wal<E>, number: u64, len: u64) -> bool {
    let (mut parts, part_bytes) = (wal.parts.borrow_mut(), wal.limits.part_bytes);
    if let Some(open) = parts.live.back().filter(|_| parts.is_open) {
        let is_next_faster = open.used + len > open.initialized
            && wal.kind == Kind::Synced
            && parts.free.front().is_some_and(|next| next.initialized == part_bytes);
        if open.used + len <= part_bytes && !is_next_faster {
            return true;
        }
    }
    parts.is_open = false;
    let has_room = parts.open(number, wal.env.now());
    if !std::mem::replace(&mut parts.is_starved, !has_room) || has_room {
        wal.notify();
    }
    has_room
}

/// Gives a new write-ahead log its first part. Without room it has none, and takes no entry until [`run`] has added one.
pub(super) async fn create_first<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    if wal.parts.borrow().is_parked {
        return Ok(());
    }
    match create(wal).await {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Full => Ok(()),
        created => created,
    }
}

/// Adds a part if the volume's reserve stays free. Only a frame that waits for the first one may take from that.
async fn create<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    // It is counted first, because the journals of all shards start at once.
    wal.disk.reserve(wal.limits.part_bytes);
    let is_owed = wal.parts.borrow().is_starved && wal.parts.borrow().count == 0;
    let created = match is_owed || wal.disk.has_reserve(wal.header.created_file().space()) {
        true => create_file(wal).await,
        false => Err(io::ErrorKind::StorageFull.into()),
    };
    wal.disk.release(wal.limits.part_bytes);
    created
}

async fn create_file<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    let (path, file) = loop {
        wal.parts.borrow_mut().created += 1;
        let name = format!("{}{}", wal.kind.prefix(&wal.header.name), wal.parts.borrow().created);
        let path = wal.header.dir.join(name);
        match wal.env.open_file(&path, Open::Create).await {
            // A part of an earlier session. Its frames do not count.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            file => break (path, Rc::new(file?)),
        }
    };
    let reserved = async {
        file.allocate(0, wal.limits.part_bytes).await?;
        wal.env.sync_dir(&wal.header.dir).await
    };
    if let Err(error) = reserved.await {
        wal.env.remove(&path).await?;
        return Err(error);
    }
    wal.is_direct.update(|is_direct| is_direct && file.bypass_cache());
    wal.disk.look_again();
    wal.usage.journal.add(wal.limits.part_bytes);
    let (begun, logs, mut parts) = (wal.env.now(), Vec::new(), wal.parts.borrow_mut());
    let part =
        Part { file, path, initialized: 0, used: 0, begun, leftover: None, frames: 0..0, logs };
    parts.free.push_back(part);
    parts.count += 1;
    Ok(())
}

/// Removes a part that is in no list.
async fn remove<E: Env>(wal: &Wal<E>, part: Part<E>) -> io::Result<()> {
    wal.parts.borrow_mut().count -= 1;
    wal.usage.journal.subtract(wal.limits.part_bytes);
    retry_on_enospc(&wal.env, async || wal.env.remove_if_there(&part.path).await).await?;
    if let Some(file) = Rc::into_inner(part.file) {
        file.close_removed().await;
    }
    Ok(())
}

/// Removes the parts of a closed write-ahead log.
pub(super) async fn remove_all<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    assert!(wal.parts.borrow().live.is_empty(), "the segments have everything");
    let all = std::mem::take(&mut wal.parts.borrow_mut().free);
    for part in all {
        remove(wal, part).await?;
    }
    Ok(())
}

/// The next piece of work on the files.
enum Job<E: Env> {
    Create,
    Remove(Part<E>),
    /// Overwrites its stale frames, which lie in this range.
    Wipe(Part<E>, Range<u64>),
    /// Zeroes it up to this position.
    Initialize(Part<E>, u64),
    /// Nothing until the parts change, or until this time.
    Wait(Option<Instant>),
}

/// Keeps a free part ready, and none for long with stale frames.
pub(super) async fn run<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    let mut create_at = Instant::ZERO;
    while !wal.written.is_closed() {
        let job = next_job(wal, create_at);
        match job {
            Job::Wait(until) => {
                wait_for_change(wal, until).await;
                continue;
            }
            Job::Create => {
                let is_needed = wal.parts.borrow().count < PARTS_IDLE;
                let created = match is_needed || is_roomy(wal) {
                    true => create(wal).await,
                    false => Err(io::ErrorKind::StorageFull.into()),
                };
                wal.parts.borrow_mut().is_cramped = created.is_err();
                match created {
                    Err(error) if ErrorClass::of(&error) == ErrorClass::Device => {
                        return Err(error);
                    }
                    Err(_) => create_at = wal.env.now().after(10 * RETRY_PAUSE),
                    Ok(()) => {}
                }
            }
            Job::Remove(part) => remove(wal, part).await?,
            Job::Wipe(mut part, range) => {
                retry_on_enospc(&wal.env, async || zero(wal, &part, range.clone(), || false).await)
                    .await?;
                part.leftover = None;
                if range.start == 0 {
                    (part.used, part.begun) = (0, wal.env.now());
                }
                wal.parts.borrow_mut().free.push_front(part);
            }
            Job::Initialize(mut part, end) => {
                let is_wanted = || wal.parts.borrow().is_starved || wal.is_closing.get();
                part.initialized = match zero(wal, &part, part.initialized..end, is_wanted).await {
                    Err(error) if ErrorClass::of(&error) == ErrorClass::Device => {
                        return Err(error);
                    }
                    // It only costs speed.
                    zeroed => zeroed.unwrap_or(end),
                };
                wal.parts.borrow_mut().free.push_front(part);
            }
        }
        wal.notify();
    }
    Ok(())
}

fn next_job<E: Env>(wal: &Wal<E>, create_at: Instant) -> Job<E> {
    let (mut parts, now, part_bytes) =
        (wal.parts.borrow_mut(), wal.env.now(), wal.limits.part_bytes);
    let (count, is_busy) = (parts.count, parts.busy_until > now);
    let wanted_bytes = if is_busy { part_bytes } else { QUIET_BYTES.min(part_bytes) };
    let is_surplus = count > PARTS_IDLE;
    let gives_way = is_surplus && wal.disk.is_tight();
    if (count > parts.count_max || parts.is_parked || gives_way)
        && !parts.is_starved
        && let Some(part) = parts.free.pop_back()
    {
        return Job::Remove(part);
    }
    let is_stale = |part: &Part<E>| part.stale_at(is_surplus).is_some_and(|at| at <= now);
    if let Some(part) = parts.free.iter().position(is_stale).and_then(|at| parts.free.remove(at)) {
        let is_all_stale = part.begun.after(STALE_AFTER) <= now;
        let end = part.leftover.map_or(part.used, |(end, _)| end);
        // The last part stays: frames may wait for it, and there may be no room for another.
        return match is_all_stale {
            true if is_surplus || end > wanted_bytes && count > 1 => Job::Remove(part),
            true => Job::Wipe(part, 0..end),
            false => {
                let from = part.used;
                Job::Wipe(part, from..end)
            }
        };
    }
    let open = parts.live.back().filter(|_| parts.is_open);
    let is_filling = parts.is_starved || open.is_some_and(|open| open.used > part_bytes / 4);
    let lacks = match parts.is_parked {
        true => parts.is_starved && parts.free.is_empty() && count < parts.count_max,
        false => {
            count < PARTS_IDLE || parts.free.is_empty() && is_filling && count < parts.count_max
        }
    };
    if lacks && create_at <= now {
        return Job::Create;
    }
    if wal.kind == Kind::Synced && !parts.is_starved && !wal.is_closing.get() {
        let raw = parts.free.iter().position(|part| part.initialized < wanted_bytes);
        if let Some(part) = raw.and_then(|at| parts.free.remove(at)) {
            return Job::Initialize(part, wanted_bytes);
        }
    }
    let stale_at = parts.free.iter().filter_map(|part| part.stale_at(is_surplus));
    Job::Wait(stale_at.chain(lacks.then_some(create_at)).min())
}

pub(super) async fn wait_for_change<E: Env>(wal: &Wal<E>, until: Option<Instant>) {
    let changed = async { _ = wal.changed.reach(wal.changed.value() + 1).await };
    match until {
        Some(until) => or(changed, wal.env.sleep_until(until)).await,
        None => changed.await,
    }
}

/// Whether the volume has room for more than the segments of the journaled batches.
fn is_roomy<E: Env>(wal: &Wal<E>) -> bool {
    let parts_bytes = (wal.parts.borrow().count as u64 + 1) * wal.limits.part_bytes;
    let space = wal.header.created_file().space();
    space.is_ok_and(|it| it.usable_bytes >= it.reserved_bytes() + ROOMY_BYTES + parts_bytes)
}

/// Writes zeros over `range`, durably, until the part is wanted. Returns how far it has come.
async fn zero<E: Env>(
    wal: &Wal<E>,
    part: &Part<E>,
    range: Range<u64>,
    is_wanted: impl Fn() -> bool,
) -> io::Result<u64> {
    // A huge page that is never written takes no memory, and is one segment for the device.
    let len = range.end - range.start;
    let zeros = if len > ZEROS_BYTES { HUGE_PAGE_BYTES } else { len as usize };
    let zeros = Slice::from(Pages::new(zeros)?);
    let mut pos = range.start;
    while pos < range.end && !is_wanted() {
        let len = (range.end - pos).min(ZEROS_BYTES);
        let _metered = wal.meter.begin(Io::Zeros, Completion::of_blocks(0..len));
        part.file.write_synced(zeros.part(0..len as usize), pos).await?;
        pos += len;
    }
    Ok(pos)
}
