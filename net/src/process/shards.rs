//! How many shards a node starts, and on which event loop.

use std::future::Future;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};

use config::{BrokerConfig, ShardCount};
use engine::env::real::{RealEnv, Runtime, ShardOptions, Shards, StartError, start_shards};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use super::checks::{self, Failed, Note};
use super::resolve;
use crate::limits::sizing::shards_max;

/// The shards of a broker with these settings, on this machine.
pub fn count(config: &BrokerConfig) -> usize {
    count_for(config, std::thread::available_parallelism().map_or(1, NonZeroUsize::get))
}

/// Confines this thread to the processors of `shards.cores`, and with it all threads that it starts.
pub fn confine(config: &BrokerConfig) -> Result<(), String> {
    let (listed, me, mut set) = (&config.placement.cores, Pid::from_raw(0), CpuSet::new());
    if listed.is_empty() {
        return Ok(());
    }
    // The present affinity is no limit: a process may move itself to isolated processors. The kernel leaves out the others.
    listed.iter().for_each(|core| _ = set.set(*core));
    let granted = match sched_setaffinity(me, &set) {
        Err(Errno::EINVAL) => Ok(CpuSet::new()),
        confined => confined.and_then(|()| sched_getaffinity(me)),
    };
    let granted = granted.map_err(|error| format!("shards.cores cannot be applied: {error}"))?;
    match listed.iter().find(|core| granted.is_set(**core) != Ok(true)) {
        Some(core) => Err(format!(
            "shards.cores names processor {core}, which this machine lacks or this process may not use"
        )),
        None => Ok(()),
    }
}

fn count_for(config: &BrokerConfig, cores: usize) -> usize {
    let is_loopback = |host| resolve(host, 0).is_ok_and(|address| address.ip().is_loopback());
    let listed = config.placement.cores.len();
    let cores = if listed > 0 { listed } else { cores };
    match config.shards {
        ShardCount::Exactly(count) => count.get(),
        ShardCount::All => cores,
        ShardCount::Half => cores.div_ceil(2),
        // Its clients run on this machine, and need the other half.
        ShardCount::Auto
            if listed == 0 && config.listeners.iter().all(|it| is_loopback(&it.host)) =>
        {
            cores.div_ceil(2).min(shards_max(config))
        }
        ShardCount::Auto => cores.min(shards_max(config)),
    }
}

/// The event loop of a node's shards.
#[derive(Clone, Debug, Default)]
pub struct EventLoop {
    /// The one in use.
    pub runtime: Runtime,
    /// Why `io.runtime=auto` did not get io_uring.
    pub fallback: Option<String>,
}

impl EventLoop {
    /// The event loop that the settings ask for and the machine allows, with the notes of its checks.
    pub(super) fn choose(
        config: &BrokerConfig,
        shards: usize,
    ) -> Result<(EventLoop, Vec<Note>), Failed> {
        match checks::machine(shards, config.runtime) {
            Err(reason) if config.may_fall_back => {
                Ok((EventLoop::fallen_back(&reason), checks::machine(shards, Runtime::Epoll)?))
            }
            notes => Ok((EventLoop { runtime: config.runtime, fallback: None }, notes?)),
        }
    }

    fn fallen_back(reason: &dyn std::error::Error) -> EventLoop {
        EventLoop { runtime: Runtime::Epoll, fallback: Some(reason.to_string()) }
    }

    /// Starts a shard for each of `ends`. A ring may be refused although the checks have passed: the
    /// user's other processes share the limit of locked memory.
    pub(super) fn start<S: Send + 'static, Fut: Future<Output = ()> + 'static>(
        &mut self,
        config: &BrokerConfig,
        ends: Vec<S>,
        body: impl Fn(RealEnv, S) -> Fut + Clone + Send + Sync + 'static,
    ) -> Result<Shards<()>, StartError> {
        let ends = Vec::from_iter(ends.into_iter().map(|end| Arc::new(Mutex::new(Some(end)))));
        let body = move |env, end: Arc<Mutex<Option<S>>>| {
            let end = end.lock().unwrap_or_else(PoisonError::into_inner).take();
            body(env, end.expect("a start that fails runs no body"))
        };
        loop {
            let options = ShardOptions {
                pin: config.pins_shards,
                runtime: self.runtime,
                ..ShardOptions::default()
            };
            match start_shards(&options, ends.clone(), body.clone()) {
                Err(error @ StartError::Executor { .. })
                    if config.may_fall_back && self.runtime == Runtime::Uring =>
                {
                    *self = EventLoop::fallen_back(&error);
                }
                started => return started,
            }
        }
    }
}

#[test]
fn a_broker_for_other_machines_takes_all_cores() {
    let mut config = BrokerConfig::default();
    for (host, shards) in [("127.0.0.1", 4), ("::1", 4), ("localhost", 4), ("", 8), ("0.0.0.0", 8)]
    {
        config.listeners[0].host = host.into();
        assert_eq!(count_for(&config, 8), shards, "{host:?}");
    }
    config.limits.memory_bytes = 512 << 20;
    assert_eq!(count_for(&config, 8), 2);
    config.shards = ShardCount::Exactly(NonZeroUsize::new(3).expect("it is not 0"));
    assert_eq!(count_for(&config, 8), 3);
}

#[test]
fn a_list_of_cores_confines_the_broker_and_counts_its_shards() {
    use config::{Inputs, resolve};
    let with = |shards: &str, cores: String| {
        let flags =
            vec![("--test", "shards", shards.to_owned()), ("--test", "shards.cores", cores)];
        let config = resolve(Inputs { flags, ..Inputs::default() }).expect("they are valid").config;
        (count(&config), config)
    };
    assert_eq!(["auto", "all", "half", "3"].map(|it| with(it, "8-13".into()).0), [6, 6, 3, 3]);
    let allowed = || {
        let set = sched_getaffinity(Pid::from_raw(0)).expect("Linux tells it");
        Vec::from_iter((0..CpuSet::count()).filter(|core| set.is_set(*core) == Ok(true)))
    };
    let (first, last) = (allowed()[0], *allowed().last().expect("this thread runs"));
    let confined = std::thread::spawn(move || {
        confine(&with("auto", last.to_string()).1).expect("it is allowed");
        confine(&with("auto", first.to_string()).1).expect("the affinity before is no limit");
        (allowed(), confine(&with("auto", format!("{first},1023")).1))
    });
    let (cores, refused) = confined.join().expect("it does not panic");
    assert!(
        cores == [first]
            && refused.is_err_and(|why| why.contains("1023, which this machine lacks"))
    );
}
