//! The start of shards. `tests/real/contract.rs` tries their files, timers and tasks.

use super::*;
use crate::wait::{Semaphore, Watch};

#[test]
fn every_shard_gets_its_own_end_and_a_common_clock() {
    let shards = start_shards(&ShardOptions::default(), vec!['a', 'b'], |env, end| async move {
        env.sleep_until(env.now().after(Duration::from_millis(1))).await;
        (env.shard(), env.shards(), end, env.now(), std::thread::current().name().map(String::from))
    })
    .unwrap();
    let ended: Vec<_> = shards.join().into_iter().map(Result::unwrap).collect();
    for (i, (shard, shards, end, _, name)) in ended.iter().enumerate() {
        assert_eq!((*shard, *shards, *end), (i, 2, ['a', 'b'][i]));
        assert_eq!(name.as_deref(), Some(format!("shard-{i}").as_str()));
    }
    assert!(ended[0].3.since(ended[1].3) < Duration::from_secs(1));
}

/// The processors that the one shard of a start may run on.
fn processors_of(shard: &Shards<()>) -> Vec<usize> {
    let thread = loop {
        if let Some((_, id)) = shard.activities()[0].thread() {
            break id;
        }
        std::thread::yield_now();
    };
    let allowed = nix::sched::sched_getaffinity(thread).unwrap();
    (0..nix::sched::CpuSet::count()).filter(|&cpu| allowed.is_set(cpu).unwrap()).collect()
}

#[test]
fn no_two_starts_are_bound_to_one_processor() {
    let options = ShardOptions { pin: true, ..ShardOptions::default() };
    let start = || {
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let wait = async |_: RealEnv, stopped: std::sync::mpsc::Receiver<()>| {
            let _ = stopped.recv();
        };
        (start_shards(&options, vec![stopped], wait).unwrap(), stop)
    };
    let running: Vec<_> = (0..3).map(|_| start()).collect();
    let places: Vec<_> = running.iter().map(|(shards, _)| processors_of(shards)).collect();
    let bound: Vec<_> = places.iter().filter(|place| place.len() == 1).collect();
    let distinct: std::collections::BTreeSet<_> = bound.iter().collect();
    assert_eq!(distinct.len(), bound.len(), "{places:?}");
    for (shards, stop) in running {
        drop(stop);
        shards.join();
    }
}

/// Works for so long without waiting.
fn spin(env: &RealEnv, time: Duration) {
    let until = env.now().after(time);
    while env.now() < until {}
}

/// Starts tasks of the caller's group that never wait. Returns the pieces of work that each has done.
fn crowd(env: &RealEnv, tasks: usize, piece: Duration) -> Rc<[Cell<u64>]> {
    let done: Rc<[Cell<u64>]> = (0..tasks).map(|_| Cell::new(0)).collect();
    for task in 0..tasks {
        let (its, done, group) = (env.clone(), done.clone(), env.task_group());
        env.spawn(Queue::Request, async move {
            its.set_task_group(group);
            loop {
                spin(&its, piece);
                done[task].update(|done| done + 1);
                its.maybe_yield().await;
            }
        });
    }
    done
}

/// The median of the pieces that the crowd does while another task waits for four short timers in a row.
async fn pieces_in_between(env: &RealEnv, done: &[Cell<u64>]) -> u64 {
    let sum = || done.iter().map(Cell::get).sum::<u64>();
    // Each has used up the budgets that it gets before it has to wait in line.
    while done.iter().any(|done| done.get() < 5) {
        env.sleep_until(env.now().after(Duration::from_millis(10))).await;
    }
    let mut counts = Vec::new();
    for _ in 0..5 {
        let before = sum();
        for _ in 0..4 {
            env.sleep_until(env.now().after(Duration::from_micros(1))).await;
        }
        counts.push(sum() - before);
    }
    counts.sort_unstable();
    counts[2]
}

#[test]
fn a_crowd_of_busy_tasks_delays_another_by_few_budgets() {
    for runtime in [Runtime::Epoll, Runtime::Uring] {
        let pieces =
            run(runtime, async |env| pieces_in_between(&env, &crowd(&env, 300, TURN_BUDGET)).await);
        assert!(pieces.as_ref().is_ok_and(|pieces| *pieces < 100), "{runtime:?}: {pieces:?}");
    }
}

#[test]
fn a_group_with_one_busy_task_works_as_much_as_one_with_a_hundred() {
    for runtime in [Runtime::Epoll, Runtime::Uring] {
        let body = async |env: RealEnv| {
            env.set_task_group(3);
            let many = crowd(&env, 100, TURN_BUDGET);
            env.set_task_group(7);
            let one = crowd(&env, 1, TURN_BUDGET);
            let sum = || many.iter().map(Cell::get).sum::<u64>();
            while sum() < 1_000 {
                env.sleep_until(env.now().after(Duration::from_millis(10))).await;
            }
            (one[0].get(), sum())
        };
        let (one, many) = run(runtime, body).unwrap();
        assert!(one > many / 10, "{runtime:?}: {one} pieces beside {many}");
    }
}

#[test]
fn few_slow_tasks_that_wake_together_let_others_in_between() {
    for runtime in [Runtime::Epoll, Runtime::Uring] {
        let body = async |env: RealEnv| {
            let (go, done) = (Watch::new(0), Rc::new(Cell::new(0)));
            for _ in 0..40 {
                let (its, go, done) = (env.clone(), go.clone(), done.clone());
                env.spawn(Queue::Request, async move {
                    its.set_task_group(3);
                    go.reach(1).await.unwrap();
                    spin(&its, Duration::from_millis(3));
                    done.update(|done| done + 1);
                });
            }
            env.sleep_until(env.now().after(Duration::from_millis(50))).await;
            go.raise(1);
            while done.get() == 0 {
                env.sleep_until(env.now().after(Duration::from_micros(100))).await;
            }
            done.get()
        };
        let in_a_row = run(runtime, body).unwrap();
        assert!(in_a_row < 20, "{runtime:?}: {in_a_row}");
    }
}

#[test]
fn a_task_rests_after_long_work() {
    run(Runtime::Epoll, async |env| {
        let (begun, piece) = (env.now(), Duration::from_millis(25));
        let done = crowd(&env, 1, piece);
        let mut looks = 0;
        while done[0].get() < 10 {
            tokio::task::yield_now().await;
            looks += 1;
        }
        assert!(looks > 50, "{looks} looks at sockets in {:?}", env.now().since(begun));
    })
    .unwrap();
}

#[test]
fn the_line_moves_while_other_tasks_use_up_every_budget() {
    run(Runtime::Epoll, async |env| {
        let (in_line, other) = (crowd(&env, 16, TURN_BUDGET), Rc::new(Cell::new(0)));
        let (its, count) = (env.clone(), other.clone());
        env.spawn(Queue::Replication, async move {
            loop {
                spin(&its, 16 * TURN_BUDGET);
                count.update(|count| count + 1);
                its.maybe_yield().await;
            }
        });
        while other.get() < 40 {
            env.sleep_until(env.now().after(Duration::from_millis(10))).await;
        }
        let pieces: u64 = in_line.iter().map(Cell::get).sum();
        assert!(pieces > 2 * 16 + 2 * other.get(), "{pieces} beside {}", other.get());
    })
    .unwrap();
}

/// Starts tasks of group 3 that work for less than a budget, and then wait for a timer.
fn modest_crowd(env: &RealEnv, tasks: usize) -> Rc<[Cell<u64>]> {
    let done: Rc<[Cell<u64>]> = (0..tasks).map(|_| Cell::new(0)).collect();
    for task in 0..tasks {
        let (its, done) = (env.clone(), done.clone());
        env.spawn(Queue::Request, async move {
            its.set_task_group(3);
            loop {
                spin(&its, TURN_BUDGET / 2);
                done[task].update(|done| done + 1);
                its.sleep_until(its.now().after(Duration::from_millis(1))).await;
            }
        });
    }
    done
}

/// Runs `work` as a task of `group`.
async fn as_task<T: 'static>(
    env: &RealEnv,
    group: u64,
    work: impl Future<Output = T> + 'static,
) -> T {
    let done = Rc::new((Watch::new(0), Cell::new(None)));
    let (its, its_done) = (env.clone(), done.clone());
    env.spawn(Queue::Request, async move {
        its.set_task_group(group);
        its_done.1.set(Some(work.await));
        its_done.0.raise(1);
    });
    done.0.reach(1).await.unwrap();
    done.1.take().unwrap()
}

#[test]
fn a_crowd_of_tasks_that_never_give_way_delays_another_by_few_budgets() {
    for (runtime, group) in [(Runtime::Epoll, 0), (Runtime::Epoll, 7), (Runtime::Uring, 7)] {
        let pieces = run(runtime, async |env| {
            let (its, done) = (env.clone(), modest_crowd(&env, 600));
            as_task(&env, group, async move { pieces_in_between(&its, &done).await }).await
        });
        assert!(pieces.as_ref().is_ok_and(|pieces| *pieces < 300), "{runtime:?}: {pieces:?}");
    }
}

#[test]
fn a_task_with_a_shared_turn_does_not_wait_behind_its_own_crowd() {
    let pieces_beside = |has_turn: bool| {
        let body = async |env: RealEnv| {
            env.set_task_group(3);
            let (its, done) = (env.clone(), crowd(&env, 100, TURN_BUDGET));
            let work = async move {
                pieces_in_between(&its, &done).await;
                let sum = || done.iter().map(Cell::get).sum::<u64>();
                let turn = Semaphore::new(1).take().await;
                let (_turn, before) = (has_turn.then_some(turn), sum());
                for _ in 0..20 {
                    spin(&its, TURN_BUDGET);
                    its.maybe_yield().await;
                }
                sum() - before
            };
            as_task(&env, 3, work).await
        };
        run(Runtime::Epoll, body).unwrap()
    };
    let (with, without) = (pieces_beside(true), pieces_beside(false));
    assert!(4 * with < without, "{with} and {without}");
}

#[test]
fn a_wait_that_moves_to_another_task_wakes_that_one() {
    for runtime in [Runtime::Epoll, Runtime::Uring] {
        let body = async |env: RealEnv| {
            let (watch, at) = (Watch::new(0), env.now().after(Duration::from_millis(50)));
            let mut waits: Vec<Pin<Box<dyn Future<Output = ()>>>> = vec![
                Box::pin(async { watch.reach(1).await.unwrap() }),
                Box::pin(env.sleep_until(at)),
            ];
            let mut elsewhere = std::task::Context::from_waker(std::task::Waker::noop());
            waits.retain_mut(|wait| wait.as_mut().poll(&mut elsewhere).is_pending());
            let (raising, raised) = (env.clone(), watch.clone());
            env.spawn(Queue::Request, async move {
                raising.sleep_until(raising.now().after(Duration::from_millis(1))).await;
                raised.raise(1);
            });
            for wait in waits {
                let lost = async {
                    env.sleep_until(env.now().after(Duration::from_secs(30))).await;
                    panic!("{runtime:?}: the wake-up went to the first task");
                };
                futures_lite::future::or(lost, wait).await;
            }
            assert!(env.now() >= at);
        };
        run(runtime, body).unwrap();
    }
}
