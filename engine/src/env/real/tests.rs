//! The start of shards. `tests/real/contract.rs` tries their files, timers and tasks.

use super::*;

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
