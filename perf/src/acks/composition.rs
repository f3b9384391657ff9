//! Asks Ringbolt's brokers where the Produce requests of a turn have spent their time: the figures of `ringbolt top slow`.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use client::admin::Admin;

use crate::produce::Acks;
use crate::recording::RangeTime;

/// The count begins after this part of the warm-up, when the partitions are open. So the question itself is not measured.
const WARM_UP_PART: f64 = 0.8;

/// Runs a turn, which calls its argument when its `warm_up` begins. Without an answer of each broker there are no ranges.
pub fn during<T>(
    mut admin: Admin,
    (acks, warm_up): (Acks, Duration),
    turn: impl FnOnce(&dyn Fn()) -> T,
) -> (T, Vec<RangeTime>) {
    // This also makes the connections.
    if ask(&mut admin, acks).is_none() {
        return (turn(&|| ()), Vec::new());
    }
    let (begin, begun) = mpsc::channel();
    let (outcome, before) = std::thread::scope(|scope| {
        let admin = &mut admin;
        let before = scope.spawn(move || {
            begun.recv().ok()?;
            std::thread::sleep(warm_up.mul_f64(WARM_UP_PART));
            ask(admin, acks)
        });
        let outcome = turn(&move || _ = begin.send(()));
        (outcome, before.join().expect("the thread only asks"))
    });
    let ranges = before.and_then(|before| Some(since(ask(&mut admin, acks)?, &before)));
    (outcome, ranges.unwrap_or_default())
}

/// The ranges of all brokers since their starts, by their end.
fn ask(admin: &mut Admin, acks: Acks) -> Option<BTreeMap<u64, RangeTime>> {
    let told =
        admin.composition().ok().filter(|it| it.unanswered.is_empty() && !it.clients_hidden)?;
    let acks = match acks {
        Acks::None => "0",
        Acks::Leader => "1",
        Acks::All => "all",
    };
    let ranges = told.figures.into_iter().filter(|it| it.acks == acks).map(|it| RangeTime {
        below_micros: it.below_us,
        requests: it.requests,
        micros: it.causes.into_iter().map(|it| (it.cause, it.time_us)).collect(),
    });
    Some(RangeTime::sum(ranges))
}

fn since(after: BTreeMap<u64, RangeTime>, before: &BTreeMap<u64, RangeTime>) -> Vec<RangeTime> {
    let gained = after.into_values().map(|mut range| {
        if let Some(old) = before.get(&range.below_micros) {
            range.requests = range.requests.saturating_sub(old.requests);
            for (cause, micros) in &mut range.micros {
                *micros = micros.saturating_sub(old.micros.get(cause).copied().unwrap_or(0));
            }
        }
        range
    });
    gained.filter(|it| it.requests > 0).collect()
}
