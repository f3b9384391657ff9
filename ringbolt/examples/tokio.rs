//! Event sourcing on tokio: tasks append payments to one log, and a projection follows it. Each run adds to the last one.
//!
//! `cargo run -p ringbolt --example tokio -- DIRECTORY`

use std::error::Error;

use ringbolt::{Engine, Position, Record};
use tokio::task::JoinSet;

const PAYMENTS: u64 = 100;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let engine = Engine::open(std::env::args().nth(1).ok_or("name a directory")?).await?;
    let log = engine.log("payments").await?;
    let last = log.offsets().await?.end + PAYMENTS - 1;

    // All these appends share a few syncs.
    let mut writers = JoinSet::new();
    for number in 1..=PAYMENTS {
        let record =
            Record::new(number.to_be_bytes()).key(format!("order-{number}")).header("type", "paid");
        writers.spawn(log.append(record));
    }

    let (mut events, mut total) = (log.follow(Position::Start), 0);
    while let Some(event) = events.next().await {
        let event = event?;
        total += u64::from_be_bytes(event.value().try_into()?);
        if event.offset() == last {
            break;
        }
    }
    for appended in writers.join_all().await {
        appended?;
    }
    println!("{} payments, {total} in total", last + 1);
    Ok(engine.close().await?)
}
