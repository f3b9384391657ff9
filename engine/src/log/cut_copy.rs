//! Keeps the records that a truncation removes, in a directory beside the log's: a *cut copy*.
//!
//! The batches behind the cut in its own segment are copied before the log changes. The later segments are moved
//! there as the truncation takes them out of the log, so a copy needs room for one segment at most. After a crash in
//! between, the log still has all that was not moved, and the next truncation keeps that.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::Inner;
use crate::env::{Env, File, Open, is_unreadable};
use crate::ids::{LeaderEpoch, Offset};
use crate::segment::{Segment, log_path};

/// The bytes that are copied at a time, and that an unreadable block costs.
const STEP_BYTES: u64 = 128 << 10;

/// The parts of the name of a cut copy: `LOG.FIRST-END-EPOCH.cut`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutName {
    /// The offsets of its records.
    pub offsets: Range<Offset>,
    /// The leader epoch of the last one. It tells apart different records that had the same offsets.
    pub epoch: LeaderEpoch,
}

impl CutName {
    /// The name of the log's directory, and the rest; `None` if `name` is not that of a cut copy.
    pub fn parse(name: &str) -> Option<(&str, CutName)> {
        let (log, numbers) = name.strip_suffix(".cut")?.rsplit_once('.')?;
        let (first, rest) = numbers.split_once('-')?;
        let (end, epoch) = rest.split_once('-')?;
        let offset = |text: &str| Offset::from_wire(text.parse().ok()?);
        let (offsets, epoch) = (offset(first)?..offset(end)?, LeaderEpoch(epoch.parse().ok()?));
        Some((log, CutName { offsets, epoch }))
    }

    fn beside(&self, log: &Path) -> PathBuf {
        let CutName { offsets: Range { start, end }, epoch } = self;
        log.with_added_extension(format!("{start}-{end}-{}.cut", epoch.0))
    }
}

/// A cut copy that has its first segment, and awaits the later ones.
pub(super) struct CutCopy {
    dir: PathBuf,
    /// The base offset of the segment in which the cut lies.
    cut_segment: Offset,
}

impl<E: Env> Inner<E> {
    /// Durably copies the batches of `segment` from `pos` on, whose first offset is `first`. An error leaves the log as it is.
    pub(super) async fn begin_cut_copy(
        &self,
        segment: &Segment<E>,
        pos: u64,
        first: Offset,
    ) -> io::Result<CutCopy> {
        let name = {
            let state = self.state.borrow();
            let epoch = state.epochs.latest().map(|latest| latest.epoch).unwrap_or_default();
            CutName { offsets: first..state.end(), epoch }
        };
        let (dir, unfinished) = (name.beside(&self.dir), self.dir.with_added_extension("cut.tmp"));
        self.remove_unfinished(&unfinished).await?;
        if self.list_if_there(&dir).await?.is_none() {
            let copied = self.copy_tail(segment, pos, &unfinished, first).await;
            if let Err(error) = copied {
                self.remove_unfinished(&unfinished).await?;
                return Err(error);
            }
            self.env.rename(&unfinished, &dir).await?;
        }
        self.env.sync_dir(dir.parent().unwrap_or(&dir)).await?;
        tracing::warn!(dir = %dir.display(),
            "the leader lacks records of this replica that may have been acknowledged: they are kept here");
        Ok(CutCopy { dir, cut_segment: segment.base })
    }

    async fn copy_tail(
        &self,
        segment: &Segment<E>,
        from: u64,
        dir: &Path,
        first: Offset,
    ) -> io::Result<()> {
        let end = segment.size.get();
        let reserve_percent = self.state.borrow().config.reserve_percent;
        if self.shared.disk.free_bytes(reserve_percent).is_some_and(|free| free < end - from) {
            let message = "the volume has no room to keep the records that the leader lacks";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        let source = self.patient_file(segment).await?;
        self.env.create_dir(dir).await?;
        let copy = self.env.open_file(&log_path(dir, first), Open::Create).await?;
        for pos in (from..end).step_by(STEP_BYTES as usize) {
            match source.read_at(pos, STEP_BYTES.min(end - pos) as usize).await {
                Ok(bytes) => copy.write_at(bytes, pos - from).await?,
                Err(error) if is_unreadable(&error) => {
                    tracing::error!(dir = %self.dir.display(), pos, %error,
                        "records that the leader lacks cannot be read, and are not kept");
                }
                Err(error) => return Err(error),
            }
            self.env.maybe_yield().await;
        }
        copy.sync().await?;
        self.env.sync_dir(dir).await
    }

    /// Durably moves a segment that has left the log into the copy, if it lies behind the cut and has batches.
    pub(super) async fn move_to_cut_copy(
        &self,
        copy: &CutCopy,
        segment: &Segment<E>,
    ) -> io::Result<()> {
        if segment.base <= copy.cut_segment || segment.size.get() == 0 {
            return Ok(());
        }
        let [from, to] = [&*self.dir, &*copy.dir].map(|dir| log_path(dir, segment.base));
        let moved = async {
            self.retry_on_enospc(async || self.env.rename(&from, &to).await).await?;
            self.retry_on_emfile(async || self.env.sync_dir(&copy.dir).await).await
        };
        match moved.await {
            // An operator has discarded the copy already.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            moved => moved,
        }
    }

    async fn remove_unfinished(&self, dir: &Path) -> io::Result<()> {
        let Some(names) = self.list_if_there(dir).await? else { return Ok(()) };
        for name in names {
            self.env.remove(&dir.join(name)).await?;
        }
        self.env.remove_dir(dir).await
    }

    async fn list_if_there(&self, dir: &Path) -> io::Result<Option<Vec<String>>> {
        match self.env.list(dir).await {
            Ok(entries) => Ok(Some(entries.into_iter().map(|entry| entry.name).collect())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[test]
fn a_name_gives_back_its_parts() {
    let name = CutName { offsets: Offset::new(7)..Offset::new(90), epoch: LeaderEpoch(3) };
    assert_eq!(name.beside(Path::new("/data/topic/12")), Path::new("/data/topic/12.7-90-3.cut"));
    assert_eq!(CutName::parse("12.7-90-3.cut"), Some(("12", name)));
    for other in ["12", "12.cut.tmp", "12.7-90.cut", "12.7-90-3.damaged"] {
        assert_eq!(CutName::parse(other), None);
    }
}
