//! Runs the Rust examples of the manual. Each stands here word for word.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use ringbolt::{ErrorKind, Record, Settings};

/// Keeps the process in a new working directory while the result lives.
fn in_new_dir() -> impl Sized {
    static TURN: Mutex<()> = Mutex::new(());
    let (turn, dir) = (TURN.lock(), tempfile::tempdir().unwrap());
    std::env::set_current_dir(&dir).unwrap();
    (dir, turn)
}

#[test]
fn each_example_of_the_manual_is_in_this_file() {
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let (root, own) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), include_str!("examples.rs"));
    let pages = std::fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages =
        pages.chain([root.join("README.md")]).filter(|it| it.extension() == Some("md".as_ref()));
    let mut count = 0;
    for page in pages {
        for rest in std::fs::read_to_string(&page).unwrap().split("```rust\n").skip(1) {
            let (example, _) = rest.split_once("```").unwrap();
            assert!(words(own).contains(&words(example)), "{}:\n{example}", page.display());
            count += 1;
        }
    }
    assert!(count >= 2, "the examples were not found");
}

#[test]
#[rustfmt::skip]
fn a_log_stores_records() -> Result<(), ringbolt::StoreError> {
    let _dir = in_new_dir();
    ringbolt::run(async |env| {
        let store = ringbolt::Store::open(&env, "data").await?;  // replays the journal after a crash
        let log = store.log("greetings").await?;
        log.append(["one", "two", "three"]).await?;
        log.sync().await?;                                     // they now survive a power cut
        for record in log.read(ringbolt::ids::Offset::ZERO).await? {
            println!("{}: {:?}", record.offset, record.value);
        }
        store.close().await
    })
}

#[rustfmt::skip]
mod first_program {
    use ringbolt::{Engine, Record};

    #[tokio::main]
    async fn main() -> ringbolt::Result<()> {
        let engine = Engine::open("data").await?;
        let log = engine.log("orders").await?;
        let offset = log.append(Record::new("12.50").key("order-7").header("type", "paid")).await?;
        for record in log.read(offset, 10).await? {
            println!("{}: {}", record.offset(), String::from_utf8_lossy(record.value()));
        }
        engine.close().await
    }

    #[test]
    fn it_adds_a_record_with_each_run() -> ringbolt::Result<()> {
        let _dir = super::in_new_dir();
        main().and_then(|()| main())?;
        assert_eq!(Engine::open("data").wait()?.log("orders").wait()?.offsets().wait()?, 0..2);
        Ok(())
    }
}

#[tokio::test]
#[rustfmt::skip]
async fn a_log_takes_conditions_and_settings() -> ringbolt::Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let log = ringbolt::Engine::open(&dir).await?.log("orders").await?;

    let end = log.offsets().await?.end;
    match log.append_all([Record::new("debit 5"), Record::new("credit 5")]).if_end(end).await {
        Ok(offsets) => println!("stored at {offsets:?}"),
        Err(error) if matches!(error.kind(), ErrorKind::Conflict { .. }) => println!("another writer came first"),
        Err(error) => return Err(error),
    }

    let week = Duration::from_hours(7 * 24);
    log.configure(Settings { retention: Some(week), compact: true, ..Settings::default() }).await?;
    log.append(Record::tombstone("order-7")).await?;

    assert_eq!((log.offsets().await?, log.settings().await?.retention), (0..3, Some(week)));
    Ok(())
}

#[rustfmt::skip]
#[expect(unused_variables, reason = "the reader adds a client")]
#[test]
fn orders_arrive() {
    let broker = ringbolt::EmbeddedBroker::start().unwrap();
    let bootstrap_servers = broker.address().to_string();    // for any Kafka client
} // the broker stops here, and its data goes
