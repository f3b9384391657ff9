//! The faults that an operator has to see. Pure.
//!
//! A fault of one kind of request stays until a request of that kind succeeds. Neither time nor another success ends it.
//! Every put is read back, so a get must also be in the same top directory: a policy may deny only one.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::cluster::tiers::TierMutant;
use engine::ids::{Offset, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;

use crate::bucket::{Cause, Fault, Operation};

/// Throttling comes between successes, so only one after this time ends it.
const THROTTLED_FOR: Duration = Duration::from_secs(60);
const BAD_OBJECTS_MAX: usize = 100;

/// Why a partition needs an object.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    /// This version of its entry leads to it.
    Version(TopicPartition, Offset),
    /// It has records up to this offset.
    Below(TopicPartition, Offset),
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    /// With the time at which it was seen last.
    pub by_kind: [Option<(Fault, Instant)>; 4],
    /// When a request of each kind last began or ended.
    pub tried: [Instant; 4],
    /// The top directory of the get that has failed.
    pub failed_dir: String,
    /// The bad objects that entries lead to.
    pub by_key: BTreeMap<String, (Fault, Need)>,
    /// The partitions whose bucket is ahead, by shard.
    pub ahead: BTreeMap<usize, Vec<Fault>>,
    /// Why the offsets of groups are not saved.
    pub of_offsets: Option<Fault>,
}

impl Faults {
    /// One for each cause of failed requests, for each bad object, and for each topic that is held up.
    pub(super) fn all(&self) -> Vec<Fault> {
        let of_requests = self.by_kind.iter().flatten().map(|(fault, _)| (fault.cause, fault));
        let others = self.by_key.values().map(|it| &it.0).chain(self.ahead.values().flatten());
        let all = BTreeMap::from_iter(of_requests).into_values().chain(others);
        let mut all = Vec::from_iter(all.chain(&self.of_offsets).cloned());
        // Several blocks of one object may be bad, and several partitions of one topic.
        all.sort_by(|a, b| (a.cause, &a.message).cmp(&(b.cause, &b.message)));
        all.dedup();
        all
    }

    /// Whether requests of this kind fail for another reason than their number.
    pub(super) fn fails(&self, kind: usize) -> bool {
        self.by_kind[kind].as_ref().is_some_and(|(fault, _)| fault.cause != Cause::Throttled)
    }

    /// Whether a request of this kind in a top directory says something about that kind's fault.
    fn concerns(&self, kind: usize, dir: &str) -> bool {
        kind != Operation::GET || self.by_kind[kind].is_none() || self.failed_dir == dir
    }

    pub(super) fn on_attempt(&mut self, (kind, dir): (usize, &str), now: Instant) {
        if self.concerns(kind, dir) {
            self.tried[kind] = now;
        }
    }

    /// Notes how a request has ended. A bad object shows that the server works; only its reader knows whether it matters.
    pub(super) fn on_end(
        &mut self,
        (kind, dir): (usize, &str),
        fault: Option<&Fault>,
        now: Instant,
    ) {
        self.on_attempt((kind, dir), now);
        if let Some(fault) = fault.filter(|it| !it.cause.is_of_object()) {
            if self.by_kind.iter().flatten().all(|(known, _)| known.cause != fault.cause) {
                tracing::warn!(request = Operation::KINDS[kind], %fault, "the bucket fails");
            }
            if kind == Operation::GET {
                self.failed_dir = dir.into();
            }
            self.by_kind[kind] = Some((fault.clone(), now));
            return;
        }
        if is_active(TierMutant::AnySuccessEndsFaults) {
            self.by_kind = Default::default();
        }
        if !self.concerns(kind, dir) {
            return;
        }
        self.by_kind[kind]
            .take_if(|(it, at)| it.cause != Cause::Throttled || now.since(*at) >= THROTTLED_FOR);
    }

    /// Returns whether there is room for the note.
    pub(super) fn on_bad_object(&mut self, key: &str, fault: &Fault, need: Need) -> bool {
        let has_room = self.by_key.len() < BAD_OBJECTS_MAX || self.by_key.contains_key(key);
        if has_room && self.by_key.insert(key.into(), (fault.clone(), need)).is_none() {
            tracing::error!(%fault, "an object in the bucket is bad");
        }
        has_room
    }

    pub(super) fn on_good_object(&mut self, key: &str) {
        self.by_key.retain(|bad, _| bad != key && bad.split_once('#').is_none_or(|it| it.0 != key));
    }
}

#[test]
fn a_fault_ends_only_with_a_success_of_its_kind() {
    let at = |second| Instant::ZERO.after(Duration::from_secs(second));
    for kind in 0..4 {
        let (mut faults, fault) = (Faults::default(), Fault::new(Cause::Unreachable, "it fails"));
        faults.on_end((kind, "data"), Some(&fault), at(0));
        (0..4)
            .filter(|it| *it != kind)
            .for_each(|other| faults.on_end((other, "data"), None, at(100_000)));
        faults.on_end((Operation::GET, "seals"), None, at(100_000));
        assert_eq!((faults.all(), faults.fails(kind)), (vec![fault], true));
        faults.on_end(
            (kind, "data"),
            Some(&Fault::new(Cause::Missing, "no such key")),
            at(100_001),
        );
        assert_eq!(faults.all(), []);
    }
}
