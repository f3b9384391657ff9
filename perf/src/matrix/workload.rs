//! The rows of the matrix. The clients keep their defaults otherwise: idempotence with acks=all, and fetch sessions.

/// A way of using a topic.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    pub partitions: i32,
    /// The producer spreads its records over so many of them. 0: it chooses by key, or batch by batch.
    pub busy: i32,
    pub is_keyed: bool,
    pub value_bytes: usize,
    /// Records per second.
    pub rate: u32,
    pub consumers: u32,
    pub codec: &'static str,
    pub is_secure: bool,
    /// Records in each transaction; 0 for none.
    pub transaction: u32,
}

const PLAIN: Workload = Workload {
    name: "plain",
    partitions: 12,
    busy: 0,
    is_keyed: false,
    value_bytes: 1_000,
    rate: 10_000,
    consumers: 1,
    codec: "none",
    is_secure: false,
    transaction: 0,
};
const SMALL: Workload = Workload { value_bytes: 200, rate: 5_000, ..PLAIN };
const COMPRESSED: Workload = Workload { value_bytes: 300, rate: 30_000, ..PLAIN };

pub const ALL: [Workload; 10] = [
    PLAIN,
    Workload { name: "keyed-100", partitions: 100, is_keyed: true, ..PLAIN },
    Workload { name: "keyed-1000", partitions: 1_000, is_keyed: true, ..SMALL },
    Workload { name: "lz4", codec: "lz4", ..COMPRESSED },
    Workload { name: "zstd", codec: "zstd", ..COMPRESSED },
    Workload { name: "tls", is_secure: true, ..PLAIN },
    Workload { name: "five-consumers", consumers: 5, rate: 4_000, ..PLAIN },
    Workload { name: "transactions", is_keyed: true, rate: 2_000, transaction: 100, ..PLAIN },
    Workload { name: "6-of-6", partitions: 6, busy: 6, ..SMALL },
    Workload { name: "6-of-1000", partitions: 1_000, busy: 6, ..SMALL },
];

/// Finds one by its name.
pub fn parse(name: &str) -> Result<Workload, String> {
    let names = || ALL.map(|it| it.name).join(", ");
    ALL.into_iter().find(|it| it.name == name).ok_or_else(|| format!("it is none of {}", names()))
}

impl Workload {
    /// Whether it can run with this `acks`.
    pub fn takes(&self, acks: &str) -> bool {
        self.transaction == 0 || acks == "all"
    }

    /// In words.
    pub fn about(&self) -> String {
        let Workload { partitions, busy, value_bytes, rate, consumers, codec, transaction, .. } =
            *self;
        let parts = [
            Some(format!("{rate} records/s of {value_bytes} bytes on {partitions} partitions")),
            (busy > 0).then(|| format!("{busy} of them busy")),
            self.is_keyed.then(|| "random keys".into()),
            (codec != "none").then(|| codec.into()),
            self.is_secure.then(|| "TLS".into()),
            (consumers > 1).then(|| format!("{consumers} consumers")),
            (transaction > 0).then(|| format!("{transaction} records in a transaction")),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join(", ")
    }
}
