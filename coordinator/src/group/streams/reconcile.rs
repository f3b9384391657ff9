//! One member's way to its target: it revokes, gets the target's epoch, and takes each task when that is released.
//!
//! A task changes its role on a member in one step, so that the client keeps the store open.

use std::collections::BTreeSet;

use engine::mutants::is_active;

use super::records::Current;
use super::{Mutant, Task, Tasks};

/// Another member's tasks, and whether it is of the same process.
pub(super) type Other<'a> = (&'a Current, bool);

/// The member's next state. `owned` are the tasks that this heartbeat reports, if any.
pub(super) fn reconcile<'a>(
    before: &Current,
    owned: Option<&Tasks>,
    (epoch, target): (i32, &Tasks),
    others: impl Iterator<Item = Other<'a>>,
) -> Current {
    let is_owned = |it: &Current| {
        it.is_revoking()
            && owned.is_none_or(|owned| {
                it.revoking.keys().any(|task| owned.active.contains(task))
                    || !it.revoking_standby.is_disjoint(&owned.standby)
            })
    };
    let is_there = before.epoch == epoch && !before.is_revoking() && before.has(target);
    if is_there || is_owned(before) {
        return before.clone();
    }
    // The tasks that it may not take yet, in each role.
    let (mut no_active, mut no_standby) = (BTreeSet::<&Task>::new(), BTreeSet::new());
    for (other, is_same_process) in others {
        no_active.extend(other.active.keys());
        if !is_active(Mutant::RevokingIsReleased) {
            no_active.extend(other.revoking.keys());
        }
        if is_same_process && !is_active(Mutant::ProcessIgnored) {
            no_active.extend(other.standby.iter().chain(&other.revoking_standby));
            no_standby.extend(other.held());
        }
    }
    let mut next = Current {
        epoch: before.epoch,
        previous_epoch: before.previous_epoch,
        ..Current::default()
    };
    (next.active, next.revoking) =
        before.active.clone().into_iter().partition(|it| target.active.contains(&it.0));
    let is_wanted = |task: &Task| target.standby.contains(task) || target.active.contains(task);
    (next.standby, next.revoking_standby) = before.standby.iter().cloned().partition(is_wanted);
    next.standby
        .extend(next.revoking.keys().filter(|task| target.standby.contains(*task)).cloned());
    if is_owned(&next) {
        if before.is_revoking() {
            // It has released tasks, so its epoch must end. The target has changed twice meanwhile.
            (next.previous_epoch, next.epoch) = (next.epoch, next.epoch + 1);
        }
        return next;
    }
    (next.revoking, next.revoking_standby) = Default::default();
    if next.epoch != epoch {
        (next.previous_epoch, next.epoch) = (next.epoch, epoch);
    }
    for task in target.active.iter().filter(|task| !no_active.contains(task)) {
        next.active.entry(task.clone()).or_insert(epoch);
        next.standby.remove(task);
    }
    next.standby.extend(target.standby.iter().filter(|task| !no_standby.contains(task)).cloned());
    next.is_waiting = !next.has(target);
    assert!(next.active.keys().all(|task| !next.standby.contains(task)), "a task has one role");
    next
}
