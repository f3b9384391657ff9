//! Restores the bytes that segments lost in a crash.
//!
//! Recovery does not need to know how the process ended: every live frame that is whole tells the truth,
//! whether it was synced or not. The volume is then flushed once, before any log is opened, and the journal is
//! removed: first its header, which ends it in one step.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::DIR;
use super::frame::{Header, Kind, OldHeader};
use super::header::in_use;
use crate::env::{BLOCK_ALIGN, Entry, Env, File, Open, is_unreadable, retry_on_emfile};
use crate::mutants::{Mutant, StoreMutant, active, is_active};

mod replay;
mod scan;
#[cfg(test)]
mod tests;

/// The suffix of an empty file that says that a journal has lost synced frames. It stays until the loss is acknowledged.
const LOST: &str = ".lost";
/// The most bytes of frames that a replay has in memory at a time.
pub(crate) const WINDOW_BYTES_MAX: usize = 64 << 20;
/// The kernel releases the lock of a killed process a little after its end. Recovery waits so many pauses for that.
const LOCK_PAUSES_MAX: u32 = 200;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// How a replay works.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    /// About so many bytes of frames are in memory at a time.
    pub window_bytes: usize,
    /// See [`StoreOptions::awaits_lost_segments`](crate::StoreOptions::awaits_lost_segments).
    pub awaits_lost_segments: bool,
}

/// The amount that the journals of a data directory put back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// Bytes of batches that were found in them.
    pub bytes: u64,
    /// Those of them that their segments lacked.
    pub lacked_bytes: u64,
}

impl Replayed {
    fn add(&mut self, other: Replayed) {
        self.bytes += other.bytes;
        self.lacked_bytes += other.lacked_bytes;
    }
}

/// The result of [`recover`].
#[derive(Default)]
pub(crate) struct Outcome {
    pub replayed: Replayed,
    /// The journals with a damaged frame before valid ones, now or at an earlier start.
    pub damaged: Vec<String>,
    /// A journal was not closed.
    pub has_crashed: bool,
}

/// Stops reporting these journals as damaged.
pub(crate) async fn acknowledge_loss<E: Env>(
    env: &E,
    data: &Path,
    journals: &[String],
) -> io::Result<()> {
    for name in journals {
        env.remove_if_there(&data.join(DIR).join(format!("{name}{LOST}"))).await?;
    }
    Ok(())
}

/// Durably restores the logs in a data directory from the journals whose name is `chosen`, and removes those journals. Call
/// it before any of these logs is opened. Files with other names than a journal's stay.
///
/// | error | meaning |
/// |---|---|
/// | [`io::ErrorKind::StorageFull`] | there is no room for what has to be put back |
/// | [`io::ErrorKind::ResourceBusy`] | a journal is open |
/// | [`io::ErrorKind::InvalidData`] | the header of a journal is damaged, or of another version, or a segment is awaited; that journal stays |
///
/// If a synced frame before valid ones is damaged, or a block is unreadable, all else is restored, and the outcome names the
/// journal until [`acknowledge_loss`]. Damage to the last frame cannot be told from a torn write.
pub(crate) async fn recover<E: Env>(
    env: &E,
    data: &Path,
    terms: Terms,
    chosen: impl Fn(&str) -> bool,
) -> io::Result<Outcome> {
    let dir = data.join(DIR);
    let mut files = match env.list(&dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Outcome::default()),
        found => found?,
    };
    env.add_volume(data).await?;
    // A killed process may have removed a header, which must not come back without its parts.
    env.sync_dir(&dir).await?;
    files.retain(|file| is_of_journal(file) && chosen(journal_of(file)));
    let mut outcome = Outcome::default();
    for name in BTreeSet::from_iter(files.iter().map(journal_of)) {
        let own = Vec::from_iter(files.iter().filter(|file| journal_of(file) == name));
        let mut is_damaged = own.iter().any(|file| file.name.ends_with(LOST));
        if let Some(header) = own.iter().find(|file| file.name == name) {
            outcome.has_crashed = true;
            let journal = Unreplayed { env, data, header, files: &own, terms };
            is_damaged |= Box::pin(journal.recover(&mut outcome.replayed)).await?;
        }
        outcome.damaged.extend(is_damaged.then(|| name.to_owned()));
        if !matches!(active(), Some(Mutant::ReplayTwice | Mutant::ReviveJournal)) {
            for part in own.iter().filter(|file| file.name != name && !file.name.ends_with(LOST)) {
                env.remove_if_there(&dir.join(&part.name)).await?;
            }
        }
    }
    if !files.is_empty() {
        env.sync_dir(&dir).await?;
    }
    Ok(outcome)
}

/// The name of the journal that a file belongs to.
fn journal_of(file: &Entry) -> &str {
    file.name.split_once('.').map_or(&file.name, |(name, _)| name)
}

/// Whether a file has the name of a header, a part or a note of a loss.
fn is_of_journal(file: &Entry) -> bool {
    let (journal, is_number) = (journal_of(file), |text: &str| text.parse::<u64>().is_ok());
    let is_part = |kind: Kind| file.name.strip_prefix(&kind.prefix(journal)).is_some_and(is_number);
    let is_own =
        ["", LOST].contains(&&file.name[journal.len()..]) || Kind::BOTH.into_iter().any(is_part);
    !file.is_dir && is_number(journal) && is_own
}

/// A journal that has a header file.
struct Unreplayed<'a, E: Env> {
    env: &'a E,
    data: &'a Path,
    header: &'a Entry,
    files: &'a [&'a Entry],
    terms: Terms,
}

impl<E: Env> Unreplayed<'_, E> {
    /// Replays it and removes its header, durably. Returns whether it was damaged.
    async fn recover(&self, total: &mut Replayed) -> io::Result<bool> {
        let Unreplayed { env, data, terms, .. } = *self;
        let dir = data.join(DIR);
        let path = dir.join(&self.header.name);
        let file = Rc::new(self.lock(&path).await?);
        let head = file.read_at(0, BLOCK_ALIGN).await;
        let head = head.map_err(|it| if is_unreadable(&it) { unreadable(&path) } else { it })?;
        let (mut replayed, mut missing) = (Replayed::default(), 0);
        // A page that is dirty in one block stays in the cache, although the write of another block may have failed.
        env.sync_volume(data).await?;
        if let Some(header) = Header::decode(&head) {
            for kind in Kind::BOTH {
                let prefix = kind.prefix(&self.header.name);
                let parts = self.files.iter().filter(|file| file.name.starts_with(&prefix));
                let parts = Vec::from_iter(parts.map(|part| (dir.join(&part.name), part.len)));
                let found = scan::parts(env, header, kind, &parts).await?;
                // A power cut takes any of the buffered frames.
                if kind == Kind::Synced && !is_active(StoreMutant::DamageAsTorn) {
                    missing = found.missing_from(header.live_from[kind as usize]);
                    // It may be the last frame, which a torn write does not make unreadable.
                    missing = missing.max(found.unreadable_blocks.min(1) as u64);
                }
                replayed.add(replay::run(env, data, &found, terms).await?);
            }
        } else if let Some(old) = OldHeader::decode(&head).filter(|it| it.fits(self.header.len)) {
            let found = scan::version_1::<E>(&file, old).await?;
            replayed = replay::run(env, data, &found, terms).await?;
        } else if head.iter().any(|byte| *byte != 0) || self.has_parts() {
            // A header of zeros means that the process ended while creating this journal, before any part.
            return Err(unreadable(&path));
        }
        if missing > 0 {
            tracing::error!(journal = %path.display(), frames = missing,
                "the journal is damaged, and synced records may be lost");
            match env
                .open_file(&dir.join(format!("{}{LOST}", self.header.name)), Open::Create)
                .await
            {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                marker => drop(marker?),
            }
            env.sync_dir(&dir).await?;
        }
        if replayed.bytes > 0 {
            env.sync_volume(data).await?;
            // See the checkpointer: the killed process may have left direct writes in the device's cache.
            file.sync_first().await.map_err(io::Error::other)?;
        }
        if !is_active(Mutant::ReviveJournal) {
            env.remove(&path).await?;
            env.sync_dir(&dir).await?;
        }
        total.add(replayed);
        Ok(missing > 0)
    }

    fn has_parts(&self) -> bool {
        let prefixes = Kind::BOTH.map(|kind| kind.prefix(&self.header.name));
        self.files.iter().any(|file| prefixes.iter().any(|prefix| file.name.starts_with(prefix)))
    }

    async fn lock(&self, path: &Path) -> io::Result<E::File> {
        let file = retry_on_emfile(self.env, || self.env.open_file(path, Open::Write)).await?;
        for _ in 0..LOCK_PAUSES_MAX {
            if file.try_lock() {
                return Ok(file);
            }
            self.env.sleep_until(self.env.now().after(LOCK_PAUSE)).await;
        }
        Err(in_use(path))
    }
}

/// An unreadable journal must not be discarded: after a crash it may hold the only copy of
/// acknowledged records.
fn unreadable(path: &Path) -> io::Error {
    let why = format!(
        "{} is damaged, or was written by a newer release. Remove it only if its program was stopped in \
         good order: then the logs have everything.",
        path.display()
    );
    io::Error::new(io::ErrorKind::InvalidData, why)
}
