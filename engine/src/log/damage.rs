//! The damage that a log knows of.
//!
//! Damage stays known until a repair has seen the place sound. An empty file, `<base offset>.damaged`, marks each such
//! segment, so that a restart or a move forgets none. Its places are then found again by reading the whole segment.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::{Inner, ReadError};
use crate::env::{Entry, Env, Queue};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::segment::Segment;

const MARKER_SUFFIX: &str = ".damaged";
/// Most places of a segment that are listed. The others are found again when these are repaired.
const PLACES_MAX: usize = 64;

/// The damaged segments of a log, by base offset.
#[derive(Default)]
pub(crate) struct Damage {
    segments: BTreeMap<Offset, Places>,
    /// The segments whose marker exists.
    marked: BTreeSet<Offset>,
    is_marking: bool,
}

#[derive(Default)]
struct Places {
    positions: BTreeSet<u64>,
    /// The segment may have more of them.
    is_partial: bool,
}

impl Damage {
    /// The damage that the markers among a log's files tell of.
    pub(crate) fn of(files: &[Entry]) -> Damage {
        let base = |it: &Entry| {
            it.name.strip_suffix(MARKER_SUFFIX)?.parse().ok().and_then(Offset::from_wire)
        };
        let marked = BTreeSet::from_iter(files.iter().filter_map(base));
        let unread = |base: &Offset| (*base, Places { is_partial: true, ..Places::default() });
        Damage { segments: marked.iter().map(unread).collect(), marked, is_marking: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn segments(&self) -> Vec<Offset> {
        self.segments.keys().copied().collect()
    }

    pub(crate) fn has(&self, base: Offset, pos: u64) -> bool {
        self.segments.get(&base).is_some_and(|it| it.positions.contains(&pos))
    }

    /// The first listed place of a segment from `pos` on.
    pub(crate) fn next(&self, base: Offset, pos: u64) -> Option<u64> {
        self.segments.get(&base)?.positions.range(pos..).next().copied()
    }

    /// Returns whether the place is new.
    fn add(&mut self, base: Offset, pos: u64) -> bool {
        let places = self.segments.entry(base).or_default();
        let is_full = places.positions.len() == PLACES_MAX;
        places.is_partial |= is_full && !places.positions.contains(&pos);
        !is_full && places.positions.insert(pos)
    }

    /// These positions of a segment were seen to be sound.
    pub(crate) fn remove(&mut self, base: Offset, sound: std::ops::RangeInclusive<u64>) {
        let Some(places) = self.segments.get_mut(&base) else { return };
        places.positions.retain(|pos| !sound.contains(pos));
        if places.positions.is_empty() && !places.is_partial {
            self.segments.remove(&base);
        }
    }

    /// The segment is gone, or was written anew.
    pub(crate) fn remove_segment(&mut self, base: Offset) {
        self.segments.remove(&base);
    }

    /// Whether the list of a segment lacks places, and has room for them.
    fn lacks_places(&self, base: Offset) -> bool {
        self.segments.get(&base).is_some_and(|it| it.is_partial && it.positions.len() < PLACES_MAX)
    }

    /// The whole segment was read, and each damaged place added.
    fn on_surveyed(&mut self, base: Offset) {
        let Some(places) = self.segments.get_mut(&base) else { return };
        places.is_partial = places.positions.len() == PLACES_MAX;
        if places.positions.is_empty() {
            self.segments.remove(&base);
        }
    }

    /// A segment whose marker is to be created, or else to be removed.
    fn next_change(&self) -> Option<(Offset, bool)> {
        let unmarked = self.segments.keys().find(|it| !self.marked.contains(it));
        let sound = || self.marked.iter().find(|it| !self.segments.contains_key(it));
        unmarked.map(|it| (*it, true)).or_else(|| sound().map(|it| (*it, false)))
    }
}

fn marker_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{:020}{MARKER_SUFFIX}", base.value()))
}

/// Marks a segment of the log in `dir`. The caller syncs the directory.
pub(super) async fn create_marker<E: Env>(env: &E, dir: &Path, base: Offset) -> io::Result<()> {
    match env.create_empty(&marker_path(dir, base)).await {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

impl<E: Env> Inner<E> {
    /// Reports damage, once, unless the segment has been taken from under its reader.
    pub(super) fn note_damage(&self, segment: &Segment<E>, pos: u64, why: &str) {
        if self.is_current(segment) && self.state.borrow_mut().damage.add(segment.base, pos) {
            tracing::error!(dir = %self.dir.display(), segment = %segment.base, pos, why,
                "stored data is damaged; it is not served");
            self.store_damage();
            let found = &self.shared.damage_found;
            found.raise(found.value() + 1);
        }
    }

    /// The error for a caller that needs the batches that an index has skipped at `pos`.
    pub(super) fn skipped(&self, segment: &Segment<E>, pos: u64) -> ReadError {
        let why = "a batch there could not be indexed";
        self.note_damage(segment, pos, why);
        ReadError::Damaged { segment: segment.base, pos, why }
    }

    /// Whether a fault in this segment is one of the log.
    pub(super) fn is_current(&self, segment: &Segment<E>) -> bool {
        !segment.gone.get() && self.has_segment(segment)
    }

    /// Brings the markers up to date. After a failure, the next repair tries again.
    pub(super) fn store_damage(&self) {
        let mut state = self.state.borrow_mut();
        let damage = &mut state.damage;
        if damage.next_change().is_none()
            || is_active(StoreMutant::DamageNotMarked)
            || std::mem::replace(&mut damage.is_marking, true)
        {
            return;
        }
        drop(state);
        let log = self.strong();
        self.start(Queue::Background, async move {
            if let Err(error) = log.change_markers().await {
                tracing::debug!(dir = %log.dir.display(), %error, "damage was not marked");
            }
            log.state.borrow_mut().damage.is_marking = false;
        });
    }

    async fn change_markers(&self) -> io::Result<()> {
        loop {
            let change = self.state.borrow().damage.next_change();
            let Some((base, is_damaged)) = change else { return Ok(()) };
            if is_damaged {
                create_marker(&self.env, &self.dir, base).await?;
                self.env.sync_dir(&self.dir).await?;
                self.state.borrow_mut().damage.marked.insert(base);
            } else {
                self.env.remove_if_there(&marker_path(&self.dir, base)).await?;
                self.state.borrow_mut().damage.marked.remove(&base);
            }
        }
    }

    /// Reads a whole segment from the device, if its list lacks places.
    pub(super) async fn survey(&self, segment: &Rc<Segment<E>>) -> Result<(), ReadError> {
        if !self.state.borrow().damage.lacks_places(segment.base) {
            return Ok(());
        }
        let mut walk = self.walk_device(segment, 0, segment.base).await?;
        loop {
            match self.step(&mut walk).await {
                Ok(Some(_)) => self.env.maybe_yield().await,
                Ok(None) => break,
                Err(ReadError::Damaged { .. }) if self.is_current(segment) => {
                    self.skip_damage(&mut walk).await?;
                }
                Err(error) => return Err(error),
            }
        }
        self.state.borrow_mut().damage.on_surveyed(segment.base);
        Ok(())
    }
}

#[test]
fn a_segment_is_damaged_until_each_place_was_seen_sound() {
    let (mut damage, base) = (Damage::default(), Offset::new(7));
    let added = (0..100).filter(|place| damage.add(base, place * 1_000)).count();
    assert_eq!((added, damage.add(base, 0)), (PLACES_MAX, false));
    assert!(!damage.lacks_places(base), "the list has no room");
    damage.remove(base, 0..=u64::MAX);
    assert!(!damage.is_empty() && damage.lacks_places(base));
    damage.add(base, 99_000);
    damage.on_surveyed(base);
    assert_eq!((damage.next(base, 0), damage.next_change()), (Some(99_000), Some((base, true))));
    damage.remove(base, 99_000..=99_000);
    assert!(damage.is_empty());
}
