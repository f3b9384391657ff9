//! Single cases of a window, most of them failures of Kafka's.

use super::*;

const RULES: Rules = Rules {
    lock: Duration::from_secs(30),
    deliveries_max: 5,
    record_locks: 100,
    is_read_committed: true,
    may_renew: true,
    has_dead_letters: false,
};

fn at(seconds: u64) -> Instant {
    Instant::ZERO.after(Duration::from_secs(seconds))
}

fn empty() -> Window {
    Window::open(1, &Snapshot::at(0))
}

/// Lends from batches of 20 records, and returns first offset, end and delivery count of each range.
fn lend(window: &mut Window, member: &str, records: u64, is_strict: bool) -> Vec<(u64, u64, u16)> {
    let Some(from) = window.next_offset(&RULES) else { return Vec::new() };
    let batch = |index| Batch { offsets: index * 20..index * 20 + 20, kind: BatchKind::Records };
    let batches: Vec<_> = (from / 20..50).map(batch).collect();
    let demand = Demand { member, records, is_strict, is_first: true };
    let ranges = window.acquire(demand, from, &batches, &RULES, at(0)).ranges;
    ranges.into_iter().map(|it| (it.offsets.start, it.offsets.end, it.deliveries)).collect()
}

fn answer(
    window: &mut Window,
    member: &str,
    range: (i64, i64),
    how: Answer,
) -> Result<u64, Refusal> {
    let mut answers = Acknowledgements::default();
    answers.push(range, [how as i8].into_iter())?;
    window.acknowledge(member, &answers, &RULES, at(20))
}

#[test]
fn a_limit_is_exact_or_rounded_up_to_a_batch() {
    let mut window = empty();
    assert_eq!(lend(&mut window, "a", 5, true), [(0, 5, 1)]);
    assert_eq!(lend(&mut window, "b", 16, false), [(5, 40, 1)]);
    assert_eq!(lend(&mut window, "c", 500, false), [(40, 100, 1)]);
    answer(&mut window, "c", (40, 99), Answer::Accept).unwrap();
    assert_eq!(window.next_offset(&RULES), None, "the first record holds the window");
    answer(&mut window, "a", (0, 4), Answer::Accept).unwrap();
    assert_eq!(lend(&mut window, "a", 500, true), [(100, 105, 1)]);
}

#[test]
fn a_start_inside_a_batch_survives_a_reload() {
    let mut window = empty();
    lend(&mut window, "a", 20, false);
    answer(&mut window, "a", (0, 6), Answer::Accept).unwrap();
    answer(&mut window, "a", (9, 9), Answer::Release).unwrap();
    answer(&mut window, "a", (12, 13), Answer::Reject).unwrap();
    assert!(answer(&mut window, "b", (0, 6), Answer::Release).is_ok(), "they are finished");
    let snapshot = Snapshot::from_bytes(&window.unsaved().unwrap().snapshot.to_bytes()).unwrap();
    assert_eq!((snapshot.start, snapshot.finished()), (7, 2));
    let mut window = Window::open(2, &snapshot);
    assert_eq!(lend(&mut window, "b", 1, false), [(7, 9, 1), (9, 10, 2), (10, 12, 1), (14, 20, 1)]);
}

#[test]
fn all_records_of_a_member_return_around_those_of_another() {
    let mut window = empty();
    for member in ["a", "b", "a"] {
        lend(&mut window, member, 3, true);
    }
    window.release_all("a", &RULES);
    assert_eq!(lend(&mut window, "c", 6, true), [(0, 3, 2), (6, 9, 2)]);
}

#[test]
fn one_bad_record_does_not_use_up_the_tries_of_its_batch() {
    let mut window = empty();
    while window.start() < 20 {
        for (first, end, _) in lend(&mut window, "a", 1, false) {
            let how = if (first..end).contains(&13) { Answer::Release } else { Answer::Accept };
            answer(&mut window, "a", (first as i64, end as i64 - 1), how).unwrap();
        }
    }
    assert_eq!((window.counts().accepted, window.counts().undeliverable), (19, 1));
}

#[test]
fn a_renewal_moves_the_lock_and_counts_as_no_try() {
    let mut window = empty();
    lend(&mut window, "a", 2, true);
    assert_eq!(answer(&mut window, "a", (1, 1), Answer::Renew), Ok(0));
    window.expire(&RULES, at(30));
    assert_eq!((window.acquired(), window.deadline()), (1, Some(at(50))));
    assert_eq!(lend(&mut window, "b", 1, true), [(0, 1, 2)]);
}

#[test]
fn bad_acknowledgements_change_nothing() {
    let mut window = empty();
    lend(&mut window, "a", 5, true);
    lend(&mut window, "b", 5, true);
    let is_state = |result| matches!(result, Err(Refusal::InvalidRecordState(_)));
    assert!(is_state(answer(&mut window, "a", (0, 5), Answer::Accept)));
    for range in [(3, 2), (-1, 2), (5, 10), (0, i64::MAX), (i64::MAX, i64::MAX)] {
        let refused = answer(&mut window, "b", range, Answer::Accept);
        assert!(matches!(refused, Err(Refusal::InvalidRequest(_))), "{range:?}");
    }
    let mut answers = Acknowledgements::default();
    for types in [&[][..], &[1, 1], &[5], &[-1]] {
        assert!(answers.clone().push((0, 2), types.iter().copied()).is_err(), "{types:?}");
    }
    answers.push((0, 2), [1].into_iter()).unwrap();
    assert!(answers.push((2, 3), [1].into_iter()).is_err());
    assert_eq!((window.acquired(), window.is_dirty()), (10, false));
}

#[test]
fn a_released_batch_that_compaction_has_removed_is_finished() {
    let mut window = empty();
    lend(&mut window, "a", 20, false);
    window.release_all("a", &RULES);
    let batches = [Batch { offsets: 5_000..5_001, kind: BatchKind::Records }];
    let demand = Demand { member: "a", records: 1, is_strict: false, is_first: true };
    window.acquire(demand, 0, &batches, &RULES, at(0));
    assert_eq!((window.start(), window.next_offset(&RULES)), (5_000, Some(5_000)));
}
