//! The log levels of this process, which an operator may change while it runs (KIP-412). As in Kafka,
//! a change lasts until the process ends.
//!
//! A logger is a module path with dots, such as `net.cluster`: Kafka's tools take no colons. Without a
//! level of its own it has that of its parent, and at last that of `root`.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use tracing::level_filters::LevelFilter;

/// The parent of all loggers.
pub const ROOT: &str = "root";

/// The filter without `RINGBOLT_LOG_FILTER`. openraft warns of each late message, many times a second.
pub const DEFAULT_FILTER: &str = "info,openraft=error";

/// The loggers beside those that the filter names. The audit trail is none: it cannot be silenced.
const NAMES: &str = "root coordinator coordinator.metadata coordinator.quorum engine engine.journal \
    engine.log net net.api net.broker net.cluster net.hosted net.process net.replica net.server \
    net.transport openraft operate replication security";

static LOGGERS: LazyLock<Mutex<Loggers>> =
    LazyLock::new(|| Mutex::new(Loggers::new(DEFAULT_FILTER, |_| ())));

/// The loggers of this process.
pub fn of_process() -> MutexGuard<'static, Loggers> {
    LOGGERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The levels at the start, and the changes since.
pub struct Loggers {
    filter: String,
    initial: BTreeMap<String, LevelFilter>,
    changed: BTreeMap<String, LevelFilter>,
    install: Box<dyn Fn(&str) + Send>,
}

impl Loggers {
    /// Begins with a filter in the syntax of `RINGBOLT_LOG_FILTER`. `install` puts a new one in force.
    pub fn new(filter: &str, install: impl Fn(&str) + Send + 'static) -> Loggers {
        let initial = filter.split(',').filter_map(|directive| {
            let (target, level) = match (directive.split_once('='), parse_level(directive)) {
                (Some((target, level)), _) => (target, parse_level(level)?),
                (None, Some(level)) => (ROOT, level),
                (None, None) => (directive, LevelFilter::TRACE),
            };
            let is_logger =
                !target.is_empty() && !target.contains('[') && !target.starts_with("audit");
            is_logger.then(|| (target.replace("::", "."), level))
        });
        Loggers {
            filter: filter.to_owned(),
            initial: initial.collect(),
            changed: BTreeMap::new(),
            install: Box::new(install),
        }
    }

    /// Every logger, with its level in force.
    pub fn levels(&self) -> BTreeMap<String, LevelFilter> {
        let names = NAMES.split_whitespace().chain(self.initial.keys().map(String::as_str));
        names.map(|name| (name.to_owned(), self.level(name))).collect()
    }

    fn level(&self, name: &str) -> LevelFilter {
        let ancestors = std::iter::successors(Some(name), |name| Some(name.rsplit_once('.')?.0));
        let own = |name: &str| self.changed.get(name).or(self.initial.get(name)).copied();
        ancestors.chain([ROOT]).find_map(own).unwrap_or(LevelFilter::OFF)
    }

    /// Sets levels; `None` takes a change back.
    pub fn change(&mut self, levels: BTreeMap<String, Option<LevelFilter>>) {
        for (name, level) in levels {
            match level {
                Some(level) => self.changed.insert(name, level),
                None => self.changed.remove(&name),
            };
        }
        // Of two directives for one target, the later counts.
        let mut filter = self.filter.clone();
        filter.extend(self.changed.iter().map(|(name, level)| match name.as_str() {
            ROOT => format!(",{level}"),
            name => format!(",{}={level}", name.replace('.', "::")),
        }));
        (self.install)(&filter);
    }
}

/// Reads one of log4j's levels, in any case. No line is worse than an error, so `FATAL` is `ERROR`.
pub fn parse_level(text: &str) -> Option<LevelFilter> {
    match text {
        "" => None,
        _ if text.eq_ignore_ascii_case("fatal") => Some(LevelFilter::ERROR),
        _ => text.parse().ok(),
    }
}
