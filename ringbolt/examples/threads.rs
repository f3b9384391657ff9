//! A counter on plain threads: each increment is an append that counts only if no other one came first. Each run adds to the last one.
//!
//! `cargo run -p ringbolt --example threads -- DIRECTORY`

use std::error::Error;

use ringbolt::{Engine, ErrorKind, Log, Record};

fn increment(log: &Log) -> ringbolt::Result<()> {
    let mut end = log.offsets().wait()?.end;
    loop {
        let Err(error) = log.append(Record::new((end + 1).to_string())).if_end(end).wait() else {
            return Ok(());
        };
        let ErrorKind::Conflict { end: newer } = error.kind() else { return Err(error) };
        end = newer;
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let engine = Engine::open(std::env::args().nth(1).ok_or("name a directory")?).wait()?;
    let log = engine.log("counter").wait()?;
    std::thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(|| (0..25).try_for_each(|_| increment(&log))));
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;

    let last = log.offsets().wait()?.end - 1;
    for record in log.scan(last).blocking() {
        println!("the counter is {}", str::from_utf8(record?.value())?);
    }
    Ok(engine.close().wait()?)
}
