//! The values of `shards` and `io.runtime`.

use std::num::NonZeroUsize;

use engine::env::real::Runtime;

use super::BrokerConfig;

/// Most shards of one broker.
const SHARDS_MAX: usize = 1024;

pub(super) fn count(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    let cores = || std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    config.shards = match text {
        "auto" => None,
        "half" => NonZeroUsize::new(cores().div_ceil(2)),
        "all" => NonZeroUsize::new(cores()),
        _ => {
            let number = text.parse().ok().filter(|n: &NonZeroUsize| n.get() <= SHARDS_MAX);
            Some(number.ok_or_else(|| {
                format!("`{text}` is neither `auto`, `half`, `all` nor 1 to {SHARDS_MAX}")
            })?)
        }
    };
    Ok(())
}

pub(super) fn runtime(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    config.runtime = match text {
        "epoll" => Runtime::Epoll,
        "auto" | "uring" => Runtime::Uring,
        _ => return Err(format!("`{text}` is neither `auto`, `uring` nor `epoll`")),
    };
    config.may_fall_back = text == "auto";
    Ok(())
}
