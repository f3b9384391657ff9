//! The contract of the seams in `engine::env`: one suite, two worlds. Every case runs on the
//! simulator under many seeds, and on epoll and io_uring in a real directory on disk and in memory
//! (where there is no direct IO). The rest of the code may rely on behaviour that passes in both.
//!
//! Left out: what only one of them can show. Power cuts and faults are in the simulator's own
//! tests; a shard that must never sleep with work to do, under contention, is in `shard_never_sleeps.rs`.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::env::Env;
use engine::env::real::{self, RealEnv, Runtime};
use engine::env::sim::{Sim, SimEnv, seeds};
use futures_lite::future::or;

mod files;
mod names;
mod tasks;

/// Seeds that every case sees on the simulator.
const SEEDS: u64 = 60;

/// How long a case may take on a real machine; in virtual time there is no need of a limit.
const CASE_MAX: Duration = Duration::from_secs(120);

fn on_sim<Fut: Future<Output = ()>>(case: impl Fn(SimEnv, PathBuf) -> Fut + Sync) {
    seeds::all(seeds::chosen(SEEDS), |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let env = node.env();
        let dir = PathBuf::from("/contract");
        node.run(async {
            env.create_dir(&dir).await.unwrap();
            case(env.clone(), dir.clone()).await;
        })
        .expect("nobody ends the node");
        Ok(())
    });
}

fn on_real<Fut: Future<Output = ()>>(runtime: Runtime, case: impl Fn(RealEnv, PathBuf) -> Fut) {
    everywhere(|dir| {
        real::run(runtime, |env| in_time(env.clone(), case(env, dir.to_owned()))).unwrap();
    });
}

/// In a directory on disk, and in one in memory.
fn everywhere(test: impl Fn(&Path)) {
    // Beside the test binary, because /tmp may be memory.
    let beside = std::env::current_exe().unwrap().parent().unwrap().to_owned();
    for place in [beside.as_path(), Path::new("/dev/shm")] {
        if place.is_dir() {
            test(tempfile::tempdir_in(place).unwrap().path());
        }
    }
}

async fn in_time<E: Env>(env: E, case: impl Future<Output = ()>) {
    or(case, async move {
        env.sleep_until(env.now().after(CASE_MAX)).await;
        panic!("not done after {CASE_MAX:?}");
    })
    .await;
}

macro_rules! cases {
    ($($file:ident: $($case:ident)*;)*) => {
        mod sim {
            $($(
                #[test]
                fn $case() {
                    super::on_sim(super::$file::$case);
                }
            )*)*
        }
        mod epoll {
            $($(
                #[test]
                fn $case() {
                    super::on_real(super::Runtime::Epoll, super::$file::$case);
                }
            )*)*
        }
        mod io_uring {
            $($(
                #[test]
                fn $case() {
                    super::on_real(super::Runtime::Uring, super::$file::$case);
                }
            )*)*
        }
    };
}

cases! {
    files:
        direct_writes_are_read_through_the_page_cache
        what_is_written_is_read_at_any_position
        reads_end_with_the_file
        truncation_cuts_and_extends_to_any_length
        allocation_extends_with_zeros
        what_does_not_fit_is_refused
        any_sequence_of_changes_reads_as_in_memory
        writes_in_flight_do_not_disturb_each_other
        long_reads_and_writes_are_whole
        a_gathered_write_of_many_parts_is_whole
        what_is_cached_is_there_at_once
        a_volume_is_synced
        a_dropped_read_harms_nobody
        a_dropped_write_lands_in_its_place_or_not
        two_openings_are_one_file
        a_file_for_reading_refuses_changes;
    names:
        opening_finds_or_makes
        the_length_is_of_the_open_file_not_of_its_name
        a_removed_file_lives_until_it_is_closed
        listings_are_sorted
        directories_are_made_with_their_parents
        renames_replace
        removal_refuses_what_it_is_not_for
        a_tree_is_removed_whole
        directories_are_synced
        the_volume_has_a_size;
    tasks:
        timers_fire_in_order_and_never_early
        a_dropped_timer_is_forgotten
        clocks_and_random_numbers
        tasks_run_on_every_queue_in_whatever_order
        tasks_spawn_tasks_and_outlive_their_parents
        a_turn_lets_timers_tasks_and_the_disk_through
        work_apart_is_done
        a_watch_wakes_across_tasks
        a_gate_waits_across_tasks;
}

/// Waits.
async fn sleep<E: Env>(env: &E, duration: Duration) {
    env.sleep_until(env.now().after(duration)).await;
}
