//! The promises that an acknowledgement can make: the rows of the comparison.

use crate::produce::Acks;

/// One kind of acknowledgement. The same topic settings make the same promise on every broker that
/// speaks Kafka's protocol.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// Its name in reports.
    pub name: &'static str,
    /// The replicas that a write waits for.
    pub acks: Acks,
    /// Whether the topic flushes each write; `None` leaves that to the broker's default.
    flush: Option<bool>,
    /// The failures that an acknowledged write survives, with one replica.
    pub survives: &'static str,
}

/// Each broker as it comes: Ringbolt syncs before it acknowledges, Kafka does not.
pub const DEFAULTS: Promise = Promise {
    name: "acks=all defaults",
    acks: Acks::All,
    flush: None,
    survives: "kill -9; a power cut on Ringbolt, which syncs by default, but not on Kafka",
};

/// The promises that are the same on every broker.
pub const PROMISES: [Promise; 5] = [
    Promise {
        name: "acks=0",
        acks: Acks::None,
        flush: Some(false),
        survives: "nothing is promised",
    },
    Promise { name: "acks=1", acks: Acks::Leader, flush: Some(false), survives: "kill -9" },
    Promise { name: "acks=all", acks: Acks::All, flush: Some(false), survives: "kill -9" },
    Promise {
        name: "acks=1 flushed",
        acks: Acks::Leader,
        flush: Some(true),
        survives: "kill -9; what consumers have read: a power cut, too",
    },
    Promise {
        name: "acks=all flushed",
        acks: Acks::All,
        flush: Some(true),
        survives: "kill -9 and a power cut",
    },
];

impl Promise {
    /// Whether the topic has `flush.messages=1`.
    pub fn flushed(&self) -> bool {
        self.flush == Some(true)
    }

    /// The topic settings for this promise.
    pub fn settings(&self) -> Vec<(&'static str, &'static str)> {
        // The largest is Kafka's default: the kernel writes when it likes.
        let messages = |flush| if flush { "1" } else { "9223372036854775807" };
        Vec::from_iter(self.flush.map(|flush| ("flush.messages", messages(flush))))
    }
}

/// All promises, in the order of a report.
pub fn all() -> impl Iterator<Item = Promise> {
    [DEFAULTS].into_iter().chain(PROMISES)
}

/// The promise with this name.
pub fn parse(name: &str) -> Result<Promise, String> {
    let found = all().find(|promise| promise.name == name);
    let names = Vec::from_iter(all().map(|promise| promise.name)).join(", ");
    found.ok_or_else(|| format!("{name:?} is none of: {names}"))
}
