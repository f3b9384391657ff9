//! The values of `shards` and `io.runtime`.

use std::num::NonZeroUsize;

use engine::env::real::Runtime;

use super::BrokerConfig;

/// Most shards of one broker.
const SHARDS_MAX: usize = 1024;

/// `shards`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShardCount {
    /// By the processors, the memory and the listeners.
    #[default]
    Auto,
    /// One for every second processor.
    Half,
    /// One for each processor.
    All,
    /// So many.
    Exactly(NonZeroUsize),
}

pub(super) fn count(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    config.shards = match text {
        "auto" => ShardCount::Auto,
        "half" => ShardCount::Half,
        "all" => ShardCount::All,
        _ => {
            let number = text.parse().ok().filter(|n: &NonZeroUsize| n.get() <= SHARDS_MAX);
            ShardCount::Exactly(number.ok_or_else(|| {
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
