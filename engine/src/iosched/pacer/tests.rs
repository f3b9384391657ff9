//! The pacer on model devices.

use super::*;

fn at(micros: u64) -> Instant {
    Instant::from_nanos(micros * 1_000)
}

/// Starts a piece of at most so many bytes, if it need not wait.
fn start(pacer: &mut Pacer, bytes: u64, now: Instant) -> Option<Piece> {
    let mut piece = pacer.queue(bytes, now);
    if pacer.try_start(&mut piece, now).is_err() {
        pacer.end(&piece, None);
        return None;
    }
    Some(piece)
}

fn sync(pacer: &mut Pacer, micros: u64) {
    let is_beside_read = pacer.begin_sync();
    pacer.end_sync(at(0)..at(micros), is_beside_read);
}

/// A pacer after `rounds` syncs of `calm` µs, each beside a full window. The device serves its requests in order, at
/// `bytes_per_micro`.
fn settled(calm: u64, bytes_per_micro: u64, rounds: u64) -> Pacer {
    let mut pacer = Pacer::default();
    for round in 0..rounds {
        let stall = if round % 50 == 49 { 100_000 } else { 0 };
        sync(&mut pacer, calm + stall);
        let behind = pacer.window_bytes() * (round * 7 % 10) / 9 / bytes_per_micro;
        let piece = start(&mut pacer, 1, at(0)).unwrap();
        sync(&mut pacer, calm + stall + behind);
        pacer.end(&piece, None);
    }
    pacer
}

#[test]
fn the_window_is_as_large_as_the_syncs_bear() {
    // The median sync waits for half of it.
    for (calm, speed) in [(300, 1_000), (8_000, 100)] {
        let borne = 2 * (calm + SLACK.as_micros() as u64) * speed;
        let window = settled(calm, speed, 2_000).window_bytes();
        assert!((borne * 2 / 3..borne * 3 / 2).contains(&window), "{calm}: {window}");
    }
    assert!(settled(20, 50, 2_000).window_bytes() < WINDOW_BYTES_MIN * 5 / 4);
}

#[test]
fn reads_that_delay_no_sync_soon_run_side_by_side() {
    let mut pacer = settled(50_000, u64::MAX, 7);
    pacer.begin_sync();
    let started = std::iter::from_fn(|| start(&mut pacer, 1 << 20, at(0)));
    assert!(started.count() >= 32);
}

#[test]
fn a_sync_beside_any_piece_is_not_calm() {
    let mut pacer = settled(1_000, u64::MAX, 12);
    let [first, _second] = [(); 2].map(|()| start(&mut pacer, 1, at(0)).unwrap());
    pacer.end(&first, None);
    let calm = pacer.calm_nanos;
    (0..100).for_each(|_| sync(&mut pacer, 9_000));
    assert_eq!((pacer.calm_nanos, pacer.window_bytes()), (calm, WINDOW_BYTES_MIN));
}

#[test]
fn pieces_start_in_order_and_after_the_sync_in_flight() {
    let mut pacer = Pacer { has_delayed: true, ..Pacer::default() };
    sync(&mut pacer, 1_000);
    let is_beside_read = pacer.begin_sync();
    let [mut first, mut second] = [(); 2].map(|()| pacer.queue(1 << 20, at(0)));
    assert_eq!(first.bytes(), WINDOW_BYTES_MIN);
    assert_eq!(pacer.try_start(&mut first, at(0)), Err(at(2_000)));
    pacer.end_sync(at(0)..at(1_000), is_beside_read);
    assert!(pacer.try_start(&mut second, at(1_000)).is_err());
    assert_eq!(pacer.try_start(&mut first, at(1_000)), Ok(()));
    assert!(pacer.try_start(&mut second, at(1_000)).is_err());
    pacer.end(&first, Some(at(2_000)));
    assert_eq!(pacer.try_start(&mut second, at(2_000)), Ok(()));
}

#[test]
fn neither_an_endless_sync_nor_a_hanging_piece_stops_the_reads() {
    let mut pacer = Pacer { has_delayed: true, ..Pacer::default() };
    sync(&mut pacer, 10_000_000);
    let _hanging = start(&mut pacer, 1 << 20, at(0)).unwrap();
    pacer.begin_sync();
    let (mut piece, mut now) = (pacer.queue(1 << 20, at(0)), at(0));
    while let Err(until) = pacer.try_start(&mut piece, now) {
        now = until;
    }
    assert_eq!(now, at(0).after(2 * WAIT_MAX));
}

#[test]
fn only_a_fast_device_counts_as_fast() {
    let mut pacer = Pacer::default();
    let read_at = |speed: u64| {
        for _ in 0..100 {
            let piece = start(&mut pacer, 1 << 20, at(0)).unwrap();
            pacer.end(&piece, Some(at(piece.bytes() / speed)));
        }
        pacer.is_fast()
    };
    assert_eq!([3_000, 500, 1_500].map(read_at), [true, false, true]);
}

#[test]
fn only_syncs_that_follow_each_other_make_reads_give_way() {
    let mut pacer = Pacer::default();
    let is_syncing_after = |millis: u64| {
        pacer.begin_sync();
        pacer.end_sync(at(millis * 1_000)..at(millis * 1_000 + 900), false);
        pacer.syncing_until() > at(millis * 1_000 + 900)
    };
    assert_eq!([0, 1_000, 2_000, 2_050].map(is_syncing_after), [false, false, false, true]);
}
