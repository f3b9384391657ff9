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
    /// Whether the topic has `flush.messages=1`.
    pub flushed: bool,
    /// The failures that an acknowledged write survives, with one replica.
    pub survives: &'static str,
}

/// All promises that are compared.
pub const PROMISES: [Promise; 5] = [
    Promise { name: "acks=0", acks: Acks::None, flushed: false, survives: "nothing is promised" },
    Promise { name: "acks=1", acks: Acks::Leader, flushed: false, survives: "kill -9" },
    Promise { name: "acks=all", acks: Acks::All, flushed: false, survives: "kill -9" },
    Promise {
        name: "acks=1 flushed",
        acks: Acks::Leader,
        flushed: true,
        survives: "kill -9; what consumers have read: a power cut, too",
    },
    Promise {
        name: "acks=all flushed",
        acks: Acks::All,
        flushed: true,
        survives: "kill -9 and a power cut",
    },
];

impl Promise {
    /// The topic settings for this promise.
    pub fn settings(&self) -> [(&'static str, &'static str); 1] {
        // The largest is Kafka's default: the kernel writes when it likes.
        let messages = if self.flushed { "1" } else { "9223372036854775807" };
        [("flush.messages", messages)]
    }
}

/// The promise with this name.
pub fn parse(name: &str) -> Result<Promise, String> {
    let found = PROMISES.into_iter().find(|promise| promise.name == name);
    let names = PROMISES.map(|promise| promise.name).join(", ");
    found.ok_or_else(|| format!("{name:?} is none of: {names}"))
}
