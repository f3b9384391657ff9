//! A process that is out of descriptors keeps its port and accepts again when it has some.

use std::time::{Duration, Instant};

use engine::env::real::{Runtime, run};
use engine::env::{Env, Queue};
use net::env::port::bind;
use net::env::{Listener, NetEnv, Stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

pub fn accepting_waits_for_descriptors() {
    let binding = bind(([127, 0, 0, 1], 0).into(), 1).unwrap().remove(0);
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 100, hard).unwrap();
    run(Runtime::Uring, |env| async move {
        let listener = env.listen(binding).await.unwrap();
        let to = listener.local();
        let mut client = env.connect(to).await.unwrap();
        let mut server = listener.accept().await.unwrap();
        for round in 0..2 {
            let mut hoard = Vec::new();
            while let Ok(file) = std::fs::File::open("/dev/null") {
                hoard.push(file);
            }
            // One descriptor for the client; the kernel completes its connection by itself.
            hoard.pop();
            let next = env.connect(to).await.unwrap();
            let cpu = cpu_time();
            let began = Instant::now();
            let (env1, hold) = (env.clone(), hoard);
            env.spawn(Queue::Background, async move {
                env1.sleep_until(env1.now().after(Duration::from_millis(250))).await;
                drop(hold);
            });
            let accepted = listener.accept().await.unwrap();
            let waited = began.elapsed();
            assert!(waited >= Duration::from_millis(240), "round {round}: {waited:?}");
            assert!(cpu_time() - cpu < Duration::from_millis(100), "it must not spin");
            accepted.write_all(&[std::io::IoSlice::new(b"hi")]).await.unwrap();
            assert_eq!(next.read(&mut [0; 9]).await.unwrap(), 2);
            (client, server) = (next, accepted);
        }
        drop((client, server));
    })
    .unwrap();
}

/// Processor time of this thread.
fn cpu_time() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap();
    time.into()
}
