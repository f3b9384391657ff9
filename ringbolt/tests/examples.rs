//! Runs the Rust examples of the manual. Each stands here word for word.

use std::path::Path;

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
    let dir = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&dir).unwrap();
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
#[expect(unused_variables, reason = "the reader adds a client")]
#[test]
fn orders_arrive() {
    let broker = ringbolt::EmbeddedBroker::start().unwrap();
    let bootstrap_servers = broker.address().to_string();    // for any Kafka client
} // the broker stops here, and its data goes
