//! One group as a link sees it: which offsets to copy, and its state. The state comes from comparing the offsets in both
//! clusters, whatever has happened before.
//!
//! * **SyncedIsTrue**: `synced` means no consumer at the source, and the same offsets here in all topics of the link.
//! * **CopiesNeverRewind**: only a reset at the source moves an offset backwards, and only one that the link has copied.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use engine::mutants::is_active;
use engine::time::Instant;

use super::{GroupMutant, GroupOffset, offset_to_copy};

/// The generation of a commit by [`super::COPIER`] that may move offsets backwards. With any other, the coordinator
/// keeps later ones: a consumer may have committed since the link has looked.
pub const REWIND: i32 = -2;

/// Consumers without membership count as running for so long after their offset has changed. By default they commit
/// every five seconds.
const RUNNING_FOR: Duration = Duration::from_secs(6);

/// A group in one cluster.
#[derive(Clone, Debug)]
pub struct Side<K> {
    /// Its offsets in the link's topics, by partition.
    pub offsets: BTreeMap<K, GroupOffset>,
    /// Whether it had members just before those were read.
    pub has_members: bool,
}

impl<K> Side<K> {
    /// A group with these offsets.
    pub fn new(offsets: BTreeMap<K, GroupOffset>, has_members: bool) -> Side<K> {
        Side { offsets, has_members }
    }
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// It has consumers at the source.
    Active,
    /// It has a later offset at the source.
    Behind,
    /// It has members or a later offset here.
    Moved,
    /// None of those.
    Synced,
}

impl GroupState {
    /// Its name for people and scripts.
    pub fn word(self) -> &'static str {
        match self {
            GroupState::Active => "active",
            GroupState::Behind => "behind",
            GroupState::Moved => "moved",
            GroupState::Synced => "synced",
        }
    }
}

/// A state with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The state.
    pub state: GroupState,
    /// The offsets by which the group is further at the source, in all partitions together.
    pub behind: i64,
    /// The reason for the state; empty for `synced`.
    pub reason: String,
}

/// The past of one partition.
#[derive(Clone, Copy, Debug, Default)]
struct Past {
    /// The last offset of the source that the group has also reached here.
    reached: Option<i64>,
    /// The last offset that the link has tried to commit.
    written: Option<i64>,
    /// The source's offset at the last look, unless the group had members there.
    unattended: Option<i64>,
    /// When that was last seen to change.
    changed_at: Option<Instant>,
}

impl Past {
    fn is_copy(&self, local: i64) -> bool {
        [self.reached, self.written].contains(&Some(local))
    }

    /// Whether the group has had the source's offset here, and was then reset here.
    fn is_reset_here(&self, source: i64, local: i64) -> bool {
        self.reached == Some(source) && local < source && !self.is_copy(local)
    }
}

/// The link's memory of one group, whose partitions have the key `K`. Without it, resets on either side look like progress
/// on the other.
#[derive(Clone, Debug)]
pub struct Tracker<K>(BTreeMap<K, Past>);

impl<K> Default for Tracker<K> {
    fn default() -> Tracker<K> {
        Tracker(BTreeMap::new())
    }
}

impl<K: Ord + Clone + Display> Tracker<K> {
    /// The offsets to commit here, by the generation to commit them in. `end` gives the high watermark of a mirror
    /// partition that is being copied.
    pub fn copies(
        &mut self,
        source: &Side<K>,
        local: &Side<K>,
        end: impl Fn(&K) -> Option<i64>,
    ) -> BTreeMap<i32, BTreeMap<K, GroupOffset>> {
        let mut copies = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (id, there) in source.offsets.iter().filter(|_| !local.has_members) {
            let (past, here) = (self.0.entry(id.clone()).or_default(), local.offsets.get(id));
            let at = here.map(|it| it.offset);
            if at.is_some_and(|at| past.is_reset_here(there.offset, at)) {
                continue;
            }
            let last_copied = at.filter(|at| past.is_copy(*at));
            let copy = end(id).and_then(|end| offset_to_copy(there, here, last_copied, end));
            // A new leader's high watermark may be behind for a moment.
            let Some(copy) = copy.filter(|it| at <= Some(it.offset) || at > Some(there.offset))
            else {
                continue;
            };
            past.written = Some(copy.offset);
            let generation = if at > Some(copy.offset) { REWIND } else { -1 };
            copies.entry(generation).or_default().insert(id.clone(), copy);
        }
        copies
    }

    /// Compares both sides, after the copies. `obstacle` says why a partition's offsets are not copied.
    pub fn compare(
        &mut self,
        source: &Side<K>,
        local: &Side<K>,
        obstacle: impl Fn(&K) -> Option<String>,
        now: Instant,
    ) -> Comparison {
        let (mut behind, mut lagging, mut is_ahead) = (0i64, None, false);
        for (id, there) in &source.offsets {
            let (past, there) = (self.0.entry(id.clone()).or_default(), there.offset);
            let here = local.offsets.get(id).map(|it| it.offset);
            let unattended = (!source.has_members).then_some(there);
            if past.unattended.zip(unattended).is_some_and(|(before, now)| before != now) {
                past.changed_at = Some(now);
            }
            past.unattended = unattended;
            if here == Some(there) || here > Some(there) && past.reached.is_none() {
                past.reached = Some(there);
            }
            if is_active(GroupMutant::ComparesCopyingOnly) && obstacle(id).is_some() {
                continue;
            }
            behind = behind.saturating_add((there - here.unwrap_or(0)).max(0));
            is_ahead |= here > Some(there);
            if here < Some(there) && lagging.is_none() {
                lagging = Some(match obstacle(id) {
                    Some(why) => why,
                    None if local.has_members => {
                        format!("its consumers here repeat records of {id}")
                    }
                    None if here.is_some_and(|here| past.is_reset_here(there, here)) => {
                        format!("its offset in {id} was reset here")
                    }
                    None => "the records at its offsets are not here yet".into(),
                });
            }
        }
        is_ahead |= local.offsets.keys().any(|id| !source.offsets.contains_key(id));
        let is_running = source.offsets.keys().any(|id| self.has_just_changed(id, now));
        let (state, reason) = match (source.has_members, local.has_members, &lagging) {
            (true, true, _) => (GroupState::Active, "it has members at the source, and here"),
            (true, false, _) => (GroupState::Active, "it has members at the source"),
            _ if is_running => (GroupState::Active, "its offsets at the source have just changed"),
            (_, _, Some(why)) => (GroupState::Behind, why.as_str()),
            (_, true, _) => (GroupState::Moved, "its consumers are here"),
            _ if is_ahead => (GroupState::Moved, "it has later offsets here, which stay"),
            _ => (GroupState::Synced, ""),
        };
        Comparison { state, behind, reason: reason.into() }
    }

    /// Whether a consumer without membership seems to read this partition at the source.
    pub fn has_just_changed(&self, id: &K, now: Instant) -> bool {
        let changed_at = self.0.get(id).and_then(|past| past.changed_at);
        changed_at.is_some_and(|at| now.since(at) < RUNNING_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(offsets: &[i64], has_members: bool) -> Side<usize> {
        let at = |offset: &i64| GroupOffset { offset: *offset, ..GroupOffset::default() };
        Side::new(offsets.iter().map(at).enumerate().collect(), has_members)
    }

    /// One look at second `second`, where partition 0 is copied up to 100 and partition 1 is paused. Returns the state,
    /// its offsets behind, and the offsets here.
    fn look(
        tracker: &mut Tracker<usize>,
        second: u64,
        source: Side<usize>,
        mut local: Side<usize>,
    ) -> (&'static str, i64, Vec<i64>) {
        let copies = tracker.copies(&source, &local, |id| (*id == 0).then_some(100));
        local.offsets.extend(copies.into_values().flatten());
        let (now, obstacle) = (Instant::ZERO.after(Duration::from_secs(second)), |id: &usize| {
            (*id == 1).then(|| "paused".into())
        });
        let Comparison { state, behind, .. } = tracker.compare(&source, &local, obstacle, now);
        (state.word(), behind, local.offsets.values().map(|it| it.offset).collect())
    }

    #[test]
    fn the_state_comes_from_the_offsets_of_all_partitions() {
        let first = |source, local| look(&mut Tracker::default(), 0, source, local);
        assert_eq!(first(side(&[50], false), side(&[], false)), ("synced", 0, vec![50]));
        assert_eq!(first(side(&[50], false), side(&[20], false)), ("synced", 0, vec![50]));
        assert_eq!(first(side(&[150], false), side(&[], false)), ("behind", 50, vec![100]));
        assert_eq!(first(side(&[50, 9], false), side(&[50, 2], false)), ("behind", 7, vec![50, 2]));
        assert_eq!(first(side(&[50, 0], false), side(&[50], false)), ("behind", 0, vec![50]));
        assert_eq!(first(side(&[50], false), side(&[20], true)), ("behind", 30, vec![20]));
        assert_eq!(first(side(&[50], true), side(&[50], true)), ("active", 0, vec![50]));
        assert_eq!(first(side(&[50], false), side(&[50], true)), ("moved", 0, vec![50]));
        assert_eq!(first(side(&[50], false), side(&[70], false)), ("moved", 0, vec![70]));
    }

    #[test]
    fn a_reset_stays_on_the_side_where_it_was_made() {
        let tracker = &mut Tracker::default();
        assert_eq!(look(tracker, 0, side(&[50], true), side(&[], false)).2, [50]);
        assert_eq!(
            look(tracker, 1, side(&[10], false), side(&[50], false)),
            ("synced", 0, vec![10])
        );
        assert_eq!(look(tracker, 2, side(&[10], false), side(&[3], false)), ("behind", 7, vec![3]));
        assert_eq!(look(tracker, 3, side(&[11], true), side(&[3], false)).2, [11]);
    }

    #[test]
    fn a_consumer_without_membership_is_seen_by_its_commits() {
        let tracker = &mut Tracker::default();
        let mut state = |second, at| look(tracker, second, side(&[at], false), side(&[], false)).0;
        assert_eq!([state(0, 5), state(1, 6), state(6, 6)], ["synced", "active", "active"]);
        assert_eq!(state(7, 6), "synced");
    }
}
