//! The settings of the stores: how segments are written, and the sizes of cache and journal.

use std::time::Duration;

use engine::store::Routing;

use super::settings::{Values, flag, number, section};

section! {
    /// The settings that all stores of a broker share.
    pub struct StoreConfig in store {
        DIRECT_IO => is_direct: bool = flag,
            "log.direct.io", Values::Flag, "true", "",
            "Writes segments by direct I/O where the file system gains by it; `false`: through the page cache.";
        CACHE => cache_bytes: usize = number,
            "log.cache.bytes", Values::Number(0, 1 << 46), "0", "bytes",
            "Memory for the newest batches, divided among shards and log directories; 0: it follows memory.bytes.";
        JOURNAL => journal_bytes: u64 = number,
            "log.journal.bytes", Values::Number(1 << 20, 1 << 40), "1073741824", "bytes",
            "Size to which the journals of one log directory may grow; at most a 16th of its volume.";
        ROUTING => routing: Routing = parse_routing,
            "log.journal.routing", Values::Text, "auto", "",
            "`auto` lets busy partitions bypass the journal while their disk is the limit; `random` is for tests.";
    }
}

/// With `random`, the mean time between two changes of the route.
const RANDOM_ROUTE_FOR: Duration = Duration::from_millis(20);

fn parse_routing(text: &str) -> Result<Routing, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "auto" => Ok(Routing::Measured),
        "random" => Ok(Routing::Random(RANDOM_ROUTE_FOR)),
        _ => Err(format!("`{text}` is not auto or random")),
    }
}

#[test]
fn the_settings_reach_the_stores_and_bad_values_are_refused() {
    let of = |text: &str| {
        let inputs = super::Inputs { file: Some(("f".into(), text.into())), ..Default::default() };
        let store = super::resolve(inputs).ok()?.config.store;
        Some((store.is_direct, store.cache_bytes, store.journal_bytes))
    };
    assert_eq!(of(""), Some((true, 0, 1 << 30)));
    let all = "log.direct.io=FALSE\nlog.cache.bytes= 7 \nlog.journal.bytes=2000000";
    assert_eq!(of(all), Some((false, 7, 2_000_000)));
    for bad in ["log.direct.io=no", "log.cache.bytes=-1", "log.journal.bytes=1", "log.cache.bytes="]
    {
        assert_eq!(of(bad), None, "{bad}");
    }
}
