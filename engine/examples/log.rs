//! Opens a store, appends three records, syncs, reopens the store and reads them back.
//!
//! `cargo run -p engine --example log`

use engine::Store;
use engine::ids::Offset;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // The calling thread becomes one shard, on io_uring.
    Ok(engine::run(async |env| {
        let store = Store::open(&env, dir.path()).await?;
        let log = store.log("greetings").await?;
        let appended = log.append(["one", "two", "three"]).await?;
        // After this sync the records survive a power cut.
        log.sync().await?;
        println!("appended offsets {}..{}", appended.base, appended.end);
        store.close().await?;

        let store = Store::open(&env, dir.path()).await?;
        for record in store.log("greetings").await?.read(Offset::ZERO).await? {
            let value = record.value.unwrap_or_default();
            println!("{}: {}", record.offset, String::from_utf8_lossy(&value));
        }
        store.close().await
    })?)
}
