//! The findings about a follower or a disk that keeps batches waiting, on the broker that is the cause.
//!
//! Under a load that no broker keeps up with, all are late. So one is named only if it is far later than the others that work.

use std::collections::BTreeMap;

use super::{Finding, Severity};
use crate::admin::{Each, Healing};

/// The least part of the time in which it is late, in percent.
const LATE_PERCENT_MIN: u64 = 10;
/// It is late for more than so many times the mean of the other brokers.
const LATE_TIMES_MIN: u64 = 4;

/// The lateness of each broker that works, in percent.
struct Brokers {
    /// As a follower: the highest that a leader tells, and that leader.
    following: BTreeMap<i32, (u64, i32)>,
    /// In either way.
    highest: BTreeMap<i32, u64>,
}

impl Brokers {
    fn of(all: &Each<i32, Healing>) -> Brokers {
        let (mut following, mut highest) = (BTreeMap::new(), BTreeMap::new());
        for (&id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
            let working = healing.dirs.iter().filter(|it| it.appended_rate + it.late_percent > 0);
            highest.extend(working.map(|dir| dir.late_percent).max().map(|it| (id, it)));
            for (&follower, &percent) in &healing.late_followers {
                let known = following.entry(follower).or_insert((percent, id));
                *known = (percent, id).max(*known);
            }
        }
        for (&id, &(percent, _)) in &following {
            let known = highest.entry(id).or_insert(percent);
            *known = percent.max(*known);
        }
        Brokers { following, highest }
    }

    /// Whether such a lateness of a broker stands out. One that works alone has nothing to stand out from.
    fn stands_out(&self, id: i32, percent: u64) -> bool {
        let others = Vec::from_iter(self.highest.iter().filter(|it| *it.0 != id).map(|it| *it.1));
        percent >= LATE_PERCENT_MIN
            && percent * others.len() as u64 > LATE_TIMES_MIN * others.iter().sum::<u64>()
    }
}

/// Whether a directory of this broker keeps producers waiting, far more than the other brokers do.
pub fn is_late_dir(all: &Each<i32, Healing>, broker: i32, late_percent: u64) -> bool {
    Brokers::of(all).stands_out(broker, late_percent)
}

/// `found` has the other findings. A disk that has one needs no second.
pub(super) fn findings(all: &Each<i32, Healing>, found: &[Finding]) -> Vec<Finding> {
    let (brokers, mut late) = (Brokers::of(all), Vec::new());
    let mut add = |id, kind, incident, text: String| {
        let text = format!("Broker {id}: {text}.");
        late.push(Finding {
            broker: Some(id),
            ..Finding::new(Severity::Warning, kind, incident, text)
        });
    };
    for (&id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
        let is_known =
            |it: &Finding| it.broker == Some(id) && ["dir-slow", "dir-stalled"].contains(&it.kind);
        let dirs = healing.dirs.iter().filter(|_| !found.iter().any(is_known));
        for dir in dirs.filter(|dir| brokers.stands_out(id, dir.late_percent)) {
            let (path, percent) = (&dir.path, dir.late_percent);
            let text = format!(
                "{path} keeps producers waiting for 100 ms or more, {percent}% of the time"
            );
            add(id, "dir-slow", "stalled-disk", text);
        }
    }
    for (&id, &(percent, leader)) in &brokers.following {
        if brokers.stands_out(id, percent) {
            let text = format!(
                "as a follower of broker {leader}, it keeps records uncommitted for 100 ms or more, {percent}% of the time"
            );
            add(id, "follower-slow", "slow-requests", text);
        }
    }
    late
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::DirProgress;

    /// The percent of its disk if that works, and those of its followers.
    type Broker = (Option<u64>, &'static [(i32, u64)]);

    /// The findings of brokers 1, 2 …
    fn kinds(brokers: &[Broker]) -> String {
        let all = brokers.iter().map(|(disk, followers)| {
            let (appended_rate, late_percent) = (disk.is_some().into(), disk.unwrap_or(0));
            Ok(Healing {
                dirs: vec![DirProgress { appended_rate, late_percent, ..DirProgress::default() }],
                late_followers: followers.iter().copied().collect(),
                ..Healing::default()
            })
        });
        let found = findings(&(1..).zip(all).collect(), &[]);
        Vec::from_iter(found.iter().map(|it| format!("{}@{}", it.kind, it.broker.unwrap())))
            .join(" ")
    }

    const CALM: Broker = (Some(0), &[]);

    #[test]
    fn the_finding_is_on_the_broker_that_is_the_cause() {
        assert_eq!(
            kinds(&[(Some(0), &[(3, 40)]), CALM, (Some(0), &[(1, 4), (2, 4)])]),
            "follower-slow@3"
        );
        assert_eq!(kinds(&[(Some(0), &[(2, 10)]), CALM]), "follower-slow@2");
        assert_eq!(kinds(&[CALM, (Some(60), &[]), CALM]), "dir-slow@2");
        assert_eq!(
            kinds(&[(Some(0), &[(2, 70)]), (Some(60), &[]), CALM]),
            "dir-slow@2 follower-slow@2"
        );
    }

    #[test]
    fn neither_a_little_lateness_nor_an_overload_of_all_is_a_finding() {
        assert_eq!(kinds(&[(Some(0), &[(3, 9)]), CALM, CALM]), "");
        assert_eq!(kinds(&[(Some(0), &[(2, 90), (3, 70)]), CALM, CALM]), "");
        assert_eq!(kinds(&[(Some(80), &[(2, 90), (3, 70)]), CALM, CALM]), "");
        let idle = (None, &[][..]);
        assert_eq!(kinds(&[(Some(80), &[]), idle, idle]), "");
    }
}
