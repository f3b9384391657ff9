//! The settings of the stores: how segments are written, and the sizes of cache and journal.

use std::time::Duration;

use engine::store::Routing;

use super::Shown;
use super::settings::{Apply, Setting, Values, row};

/// The settings that all stores of a broker share.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreConfig {
    /// `log.direct.io`.
    pub is_direct: bool,
    /// `log.cache.bytes`; 0 follows the memory.
    pub cache_bytes: usize,
    /// `log.journal.bytes`.
    pub journal_bytes: u64,
    /// `log.journal.routing`.
    pub routing: Routing,
    /// Whether the broker has a bucket, whose buffers take a part of the cache's memory.
    pub is_tiered: bool,
}

impl StoreConfig {
    /// The values among [resolved](super::Resolved::shown) settings. A missing one has its default.
    pub fn of(settings: &[Shown]) -> StoreConfig {
        StoreConfig {
            is_direct: DIRECT_IO.flag_in(settings),
            cache_bytes: CACHE.number_in(settings) as usize,
            journal_bytes: JOURNAL.number_in(settings) as u64,
            routing: ROUTING.value_in(settings, parse_routing),
            is_tiered: super::tiering::has_bucket(settings),
        }
    }
}

pub(super) const DIRECT_IO: Setting = row(
    "log.direct.io",
    Values::Flag,
    "true",
    "",
    "Writes segments by direct I/O where the file system gains by it; `false`: through the page cache.",
    Apply::Checked,
);

pub(super) const CACHE: Setting = row(
    "log.cache.bytes",
    Values::Number(0, 1 << 46),
    "0",
    "bytes",
    "Memory for the newest batches, divided among shards and log directories; 0: it follows memory.bytes.",
    Apply::Checked,
);

pub(super) const JOURNAL: Setting = row(
    "log.journal.bytes",
    Values::Number(1 << 20, 1 << 40),
    "1073741824",
    "bytes",
    "Size to which the journals of one log directory may grow; at most a 16th of its volume.",
    Apply::Checked,
);

pub(super) const ROUTING: Setting = row(
    "log.journal.routing",
    Values::Text,
    "auto",
    "",
    "`auto` lets busy partitions bypass the journal while their disk is the limit; `random` is for tests.",
    Apply::Text(|_, text| parse_routing(text).map(drop)),
);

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
        let store = StoreConfig::of(&Vec::from_iter(super::resolve(inputs).ok()?.shown()));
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
