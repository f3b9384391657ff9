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

/// Runs `rounds` syncs of `calm` µs, each beside as many pieces of the reads of `read_bytes` as may start. The device serves
/// its requests in order, at `bytes_per_micro`. Returns the median time of those syncs.
fn run(
    pacer: &mut Pacer,
    (calm, bytes_per_micro): (u64, u64),
    read_bytes: u64,
    rounds: u64,
) -> u64 {
    let round = |round: u64| {
        let stall = if round % 50 == 49 { 100_000 } else { 0 };
        sync(pacer, calm + stall);
        let pieces = Vec::from_iter(std::iter::from_fn(|| start(pacer, read_bytes, at(0))));
        let bytes = pieces.iter().map(Piece::bytes).sum::<u64>();
        let micros = calm + stall + bytes * (round * 7 % 10) / 9 / bytes_per_micro;
        sync(pacer, micros);
        pieces.iter().for_each(|piece| pacer.end(piece, None));
        micros
    };
    let mut times = Vec::from_iter((0..rounds).map(round));
    *times.select_nth_unstable(rounds as usize / 2).1
}

/// A pacer that lets one piece run at a time.
fn serial() -> Pacer {
    Pacer { depth: 1.0, ..Pacer::default() }
}

#[test]
fn reads_take_as_much_as_the_syncs_bear() {
    for (calm, speed) in [(300, 1_000), (150, 3_000), (8_000, 100)] {
        let borne = 2 * calm + SLACK.as_micros() as u64;
        let median = run(&mut Pacer::default(), (calm, speed), 8 << 20, 2_000);
        assert!((borne * 4 / 5..borne * 5 / 4).contains(&median), "{calm}: {median}");
    }
    let mut slow = Pacer::default();
    run(&mut slow, (20, 50), 8 << 20, 2_000);
    assert!(slow.is_serial() && slow.piece_bytes < PIECE_BYTES_MIN * 5 / 4);
}

#[test]
fn short_reads_that_delay_syncs_run_one_at_a_time() {
    // The syncs would bear two of them.
    let median = run(&mut Pacer::default(), (150, 3_000), 1 << 20, 2_000);
    assert!(median <= 150 + (1 << 20) / 3_000 * 2 / 3, "{median}");
}

#[test]
fn reads_that_delay_no_sync_run_side_by_side() {
    let side_by_side = |mut pacer: Pacer| {
        pacer.begin_sync();
        std::iter::from_fn(|| start(&mut pacer, 1 << 20, at(0))).count()
    };
    assert!(side_by_side(Pacer::default()) >= 32);
    let mut pacer = serial();
    run(&mut pacer, (50_000, u64::MAX), 1 << 20, 16);
    assert!(side_by_side(pacer) >= 32);
    // The device has become slower for all requests.
    let mut pacer = Pacer::default();
    run(&mut pacer, (1_000, u64::MAX), 1 << 20, 40);
    run(&mut pacer, (50_000, u64::MAX), 1 << 20, 24);
    assert!(side_by_side(pacer) >= 32);
}

#[test]
fn a_sync_beside_any_piece_is_not_calm() {
    let mut pacer = Pacer::default();
    sync(&mut pacer, 1_000);
    let [first, _second] = [(); 2].map(|()| start(&mut pacer, 1, at(0)).unwrap());
    pacer.end(&first, None);
    (0..100).for_each(|_| sync(&mut pacer, 9_000));
    assert!(pacer.is_serial() && pacer.calm_nanos.percentile(50) == 1_000_000);
}

#[test]
fn pieces_start_in_order_and_after_the_sync_in_flight() {
    let mut pacer = serial();
    sync(&mut pacer, 1_000);
    let is_beside_read = pacer.begin_sync();
    let [mut first, mut second] = [(); 2].map(|()| pacer.queue(1 << 20, at(0)));
    assert_eq!(first.bytes(), PIECE_BYTES_MIN);
    assert_eq!(pacer.try_start(&mut first, at(0)), Err(at(2_000)));
    pacer.end_sync(at(0)..at(1_000), is_beside_read);
    assert!(pacer.try_start(&mut second, at(1_000)).is_err());
    assert_eq!(pacer.try_start(&mut first, at(1_000)), Ok(()));
    assert!(pacer.try_start(&mut second, at(1_000)).is_err());
    pacer.end(&first, Some(at(2_000)));
    assert_eq!(pacer.try_start(&mut second, at(2_000)), Ok(()));
}

#[test]
fn a_read_leaves_no_short_remainder() {
    let pieces = |kib: u64| {
        let (mut pacer, mut left) = (serial(), kib << 10);
        Vec::from_iter(std::iter::from_fn(|| {
            let bytes = (left > 0).then(|| pacer.queue(left, at(0)).bytes())?;
            left -= bytes;
            Some(bytes >> 10)
        }))
    };
    assert_eq!([4, 300, 400, 780].map(pieces), [&[4][..], &[300], &[200, 200], &[260, 260, 260]]);
}

#[test]
fn neither_an_endless_sync_nor_a_hanging_piece_stops_the_reads() {
    let mut pacer = serial();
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
    let (mut pacer, mut now) = (Pacer::default(), 0);
    let read_at = |speed: u64| {
        for _ in 0..100 {
            let piece = start(&mut pacer, 1 << 20, at(now)).unwrap();
            now += piece.bytes() / speed;
            pacer.end(&piece, Some(at(now)));
        }
        pacer.is_fast
    };
    assert_eq!([3_000, 800, 500, 800, 1_500].map(read_at), [true, true, false, false, true]);
}

#[test]
fn reads_that_overlap_tell_the_speed_of_their_device() {
    // Eight reads of a mebibyte are always in flight.
    let queued = |speed: u64| {
        let (mut pacer, each) = (Pacer::default(), (1 << 20) / speed);
        (0..80).for_each(|n| pacer.on_read(1 << 20, at(n * each)..at((n + 8) * each)));
        pacer.is_fast
    };
    // The device reports eight of them at once.
    let in_bursts = |speed: u64| {
        let (mut pacer, burst) = (Pacer::default(), (8 << 20) / speed);
        (0..8).for_each(|_| pacer.on_read(1 << 20, at(0)..at(burst)));
        pacer.is_fast
    };
    assert_eq!([2_000, 900].map(queued), [true, false]);
    assert_eq!([2_000, 900].map(in_bursts), [true, false]);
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

#[test]
fn a_slow_device_is_only_probed_until_it_turns_out_fast() {
    let (mut pacer, mut now) = (Pacer::default(), Instant::ZERO);
    // Offers a hundred reads of a mebibyte, and counts those that bypass the page cache.
    let mut direct_reads = |pause: Duration, micros: u64| {
        now = now.after(pause);
        let is_direct = |_: &u32| {
            let begun = now;
            now = now.after(Duration::from_micros(micros));
            let is_direct = pacer.may_be_fast(begun);
            if is_direct {
                pacer.on_read(1 << 20, begun..now);
            }
            is_direct
        };
        (0..100).filter(is_direct).count() as u32
    };
    assert_eq!(direct_reads(Duration::ZERO, 5_000), PROBES);
    assert_eq!(direct_reads(PROBE_EVERY / 2, 300), 0);
    assert_eq!(direct_reads(PROBE_EVERY, 5_000), PROBES);
    assert_eq!(direct_reads(PROBE_EVERY, 300), 100);
    assert!(
        direct_reads(Duration::ZERO, 5_000) <= SAMPLES_MAX as u32 + PROBES,
        "it has become slow"
    );
}
