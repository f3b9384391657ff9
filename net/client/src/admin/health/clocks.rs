//! Finds the nodes whose clock is wrong.

use std::time::Duration;

use config::units::duration;

use super::{Finding, Severity};
use crate::admin::{Each, Healing};

/// The greatest distance from the other clocks without a finding, in milliseconds. It is far above the time that an
/// answer may take.
const APART_MS_MAX: u64 = 30_000;

/// The clock of the machine that asks is one among them, and decides a tie.
pub(super) fn findings(all: &Each<i32, Healing>) -> Vec<Finding> {
    let mut clocks = Vec::new();
    for (&id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
        clocks.extend(healing.clock_ahead_ms.map(|ahead| ("Broker", id, ahead)));
        let controllers = healing.controllers.iter();
        clocks.extend(
            controllers.filter_map(|(&id, it)| Some(("Controller", id, it.clock_ahead_ms?))),
        );
    }
    let mut sorted = Vec::from_iter(clocks.iter().map(|it| it.2).chain([0]));
    sorted.sort_unstable();
    let middle = [sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]];
    let median = middle.into_iter().min_by_key(|it| it.unsigned_abs()).unwrap_or(0);
    let others = if clocks.len() == 1 { "that of this machine" } else { "the others" };
    clocks.retain(|it| it.2.abs_diff(median) > APART_MS_MAX);
    let of = |(role, id, ahead): (&str, i32, i64)| {
        let apart = duration(Duration::from_millis(ahead.abs_diff(median)));
        let side = if ahead > median { "ahead of" } else { "behind" };
        let text = format!("{role} {id}: its clock is {apart} {side} {others}.");
        let finding = Finding::new(Severity::Warning, "wrong-clock", "wrong-clock", text);
        let command =
            Some("timedatectl set-ntp true    # on the machine whose clock is wrong".into());
        Finding { broker: (role == "Broker").then_some(id), command, ..finding }
    };
    clocks.into_iter().map(of).chain(jumps(all)).collect()
}

/// The brokers that hold expiry back after a jump of their clock, if most do. A single one that returns to a running
/// cluster after a long stop does so too, and needs nobody's help.
fn jumps(all: &Each<i32, Healing>) -> Vec<Finding> {
    let answers = Vec::from_iter(all.iter().filter_map(|(&id, it)| Some((id, it.as_ref().ok()?))));
    let jumped = Vec::from_iter(answers.iter().filter(|(_, it)| it.clock_jump_ms > 0));
    if 2 * jumped.len() <= answers.len() {
        return Vec::new();
    }
    let of = |&(id, healing): &(i32, &Healing)| {
        let jump = duration(Duration::from_millis(healing.clock_jump_ms));
        let text = format!(
            "Broker {id}: its clock has jumped ahead by {jump}, or it was stopped for so long. Nothing expires by \
             that. Set the clock right, or confirm it by removing clock.state from its log directory."
        );
        let finding = Finding::new(Severity::Warning, "wrong-clock", "wrong-clock", text);
        let command = healing.dirs.first().map(|dir| {
            let path = dir.path.replace('\'', r"'\''");
            format!("rm '{path}/clock.state'    # on its machine, only if the new time is right")
        });
        Finding { broker: Some(id), command, ..finding }
    };
    jumped.into_iter().map(of).collect()
}

#[test]
fn a_jump_is_named_when_most_brokers_hold_expiry_back() {
    let named = |jumps: &[u64]| {
        let healing = |ms: &u64| Ok(Healing { clock_jump_ms: *ms, ..Healing::default() });
        let found = findings(&(1..).zip(jumps.iter().map(healing)).collect());
        Vec::from_iter(found.iter().filter_map(|it| it.broker))
    };
    assert_eq!(named(&[90_000]), [1]);
    assert_eq!(named(&[0, 90_000, 90_000]), [2, 3]);
    assert_eq!(named(&[0, 0, 90_000]), [0; 0]);
}

#[test]
fn a_clock_is_wrong_beside_most_others() {
    let wrong = |seconds: &[i64]| {
        let healing =
            |s: &i64| Ok(Healing { clock_ahead_ms: Some(s * 1_000), ..Healing::default() });
        let found = findings(&(1..).zip(seconds.iter().map(healing)).collect());
        Vec::from_iter(found.iter().filter_map(|it| it.broker))
    };
    assert_eq!(wrong(&[0, 31, -30]), [2]);
    assert_eq!(wrong(&[3_600, 3_601, 3_600]), [0; 0], "the machine that asks is the wrong one");
    assert_eq!(wrong(&[3_600, 0, 3_600]), [1, 3]);
    assert_eq!(wrong(&[-60]), [1]);
    let late = Healing { clock_ahead_ms: Some(-60_000), ..Healing::default() };
    assert!(super::fails_check(&findings(&[(1, Ok(late))].into())));
}
