//! The router on model devices. `tests/simulated/routes.rs` runs it in a store.

use super::*;
use crate::iosched::Appends;

const WINDOW: Duration = Duration::from_millis(100);

/// A device, in MB/s: its bandwidth, and the most that it carries when logs flush their segments.
#[derive(Clone, Copy)]
struct Model {
    bandwidth: f64,
    once: f64,
}

#[derive(Default)]
struct Run {
    router: Router,
    now: Instant,
    changes: u32,
    /// The kernel takes most of the journal's bandwidth, and a different part each time.
    has_write_back: bool,
}

impl Run {
    /// Offers so many MB/s for so many seconds. Returns the part of the time in which batches were written once.
    fn offer(&mut self, model: Model, offered: f64, seconds: u32) -> f64 {
        let mut once_windows = 0;
        for _ in 0..seconds * 10 {
            let is_once = self.router.route() != Route::Journal;
            let (limit, copies) =
                if is_once { (model.once, 1.0) } else { (model.bandwidth / 2.0, 2.0) };
            let is_disturbed = self.has_write_back && !is_once;
            let seen = if is_disturbed { 0.05 + 0.1 * f64::from(self.changes % 3) } else { 1.0 };
            let bytes = offered.min(limit) * 1e5 * seen;
            let journaled = if is_once { 0 } else { bytes as u64 };
            let is_full = offered >= limit;
            let latency = Duration::from_millis(1);
            // Producers have 640 kB in flight at most. Otherwise a batch waits for one write, or for a write and a flush.
            let backlog =
                if is_full { 640e3 } else { bytes * 10.0 * if is_once { 5e-3 } else { 2e-3 } };
            let window = Window {
                elapsed: WINDOW,
                busy: if offered > 0.0 { WINDOW } else { Duration::ZERO },
                bytes: (bytes * copies) as u64,
                writes: 100,
                write_time: latency * if is_full { 500 } else { 110 },
                latency,
                segment_writes: 100,
                appends: Appends {
                    bytes: bytes as u64,
                    journaled,
                    avoidable: journaled,
                    buffered: 0,
                },
                waited: backlog * WINDOW.as_secs_f64(),
            };
            self.now = self.now.after(WINDOW);
            self.router.on_window(&window, self.now);
            once_windows += u32::from(is_once);
            self.changes += u32::from(is_once != (self.router.route() != Route::Journal));
        }
        f64::from(once_windows) / f64::from(seconds * 10)
    }
}

const DISK: Model = Model { bandwidth: 100.0, once: 90.0 };

#[test]
fn a_saturated_device_seldom_looks_at_the_journal_again() {
    let mut run = Run::default();
    assert_eq!(run.offer(DISK, 45.0, 60), 0.0);
    assert!(run.offer(DISK, 500.0, 600) > 0.995);
    assert!(run.changes < 20, "{}", run.changes);
}

#[test]
fn nor_does_one_whose_journal_is_written_unseen() {
    let mut run = Run { has_write_back: true, ..Run::default() };
    assert!(run.offer(DISK, 500.0, 600) > 0.995);
    assert!(run.changes < 20, "{}", run.changes);
    run.has_write_back = false;
    run.offer(DISK, 20.0, 2);
    assert_eq!(run.offer(DISK, 20.0, 10), 0.0);
}

#[test]
fn an_empty_queue_is_no_reason_to_go_back() {
    let mut run = Run::default();
    assert!(run.offer(DISK, 70.0, 600) > 0.99);
    assert!(run.changes < 30, "{}", run.changes);
}

#[test]
fn the_journal_is_back_within_two_seconds_of_a_light_load() {
    for light in [0.0, 20.0, 40.0] {
        let mut run = Run::default();
        run.offer(DISK, 500.0, 100);
        run.offer(DISK, light, 2);
        assert_eq!(run.offer(DISK, light, 10), 0.0, "{light}");
    }
}

#[test]
fn a_device_that_flushes_slowly_is_seldom_tried() {
    let mut run = Run::default();
    assert!(run.offer(Model { once: 30.0, ..DISK }, 500.0, 100) < 0.03);
    // That is forgotten in seconds.
    run.offer(DISK, 500.0, 9);
    assert!(run.offer(DISK, 500.0, 10) > 0.95);
}

#[test]
fn a_stall_costs_only_seconds() {
    let mut run = Run::default();
    assert!(run.offer(Model { bandwidth: 4.0, once: 3.9 }, 20.0, 3) > 0.8);
    run.offer(DISK, 20.0, 4);
    assert_eq!(run.offer(DISK, 20.0, 100), 0.0);
}

#[test]
fn a_baseline_of_a_bad_moment_does_not_keep_a_slow_route() {
    let mut run = Run::default();
    run.offer(Model { bandwidth: 40.0, once: 32.0 }, 500.0, 1);
    assert!(run.offer(Model { bandwidth: 100.0, once: 32.0 }, 500.0, 30) < 0.1);
}

#[test]
fn bursts_are_not_taken_for_lost_trials() {
    let mut run = Run::default();
    for _ in 0..20 {
        assert!(run.offer(DISK, 500.0, 1) >= 0.8);
        run.offer(DISK, 0.0, 3);
    }
}

#[test]
fn a_log_is_thick_later_where_requests_take_the_time() {
    let thick_bytes = |once| {
        let mut run = Run::default();
        run.offer(Model { once, ..DISK }, 500.0, 5);
        run.router.route()
    };
    assert_eq!(thick_bytes(95.0), Route::SEGMENTS);
    let baseline = Speed { device: 100e6, ..Speed::default() };
    let seeking = Speed { device: 60e6, busy: 1.0, segment_writes: 100.0, ..Speed::default() };
    assert_eq!(seeking.thick_bytes(&baseline), 200_000);
}
