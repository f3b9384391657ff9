//! The cluster as the planner sees it: where each replica lies, how large it is and how busy.

use std::collections::BTreeMap;
use std::fmt;

use client::admin::TopicPartition;
use config::admin::BalanceConfig;

/// No move fills a disk beyond this, in percent of its volume (`balance.fill.percent.max`, `--fill-max`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FillMax(pub u8);

impl Default for FillMax {
    fn default() -> FillMax {
        FillMax(BalanceConfig::default().fill_percent_max)
    }
}

impl fmt::Display for FillMax {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}% (see --fill-max)", self.0)
    }
}

/// Brokers and partitions at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Layout {
    /// The brokers that answer, by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// All partitions, sorted by topic and index.
    pub partitions: Vec<Partition>,
    /// The limit for plans on this layout.
    pub fill_max: FillMax,
}

/// A broker that answers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Broker {
    /// `broker.rack`. Brokers without one count as one rack.
    pub rack: Option<String>,
    /// It is drained (`cordoned.log.dirs=*`, KIP-1066): it gets no replica and no leadership.
    pub is_cordoned: bool,
    /// Its log directories that work.
    pub disks: Vec<Disk>,
}

/// A log directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Disk {
    /// Its absolute path.
    pub path: String,
    /// Bytes of its volume; 0 if the broker does not tell (before KIP-827).
    pub total: u64,
    /// Bytes of its volume that are taken, by logs or by anything else.
    pub used: u64,
}

impl Disk {
    /// The part that is taken, from 0 to 1.
    pub(crate) fn fill(&self) -> f64 {
        self.used as f64 / self.total.max(1) as f64
    }

    /// Bytes that may move here. A disk of unknown size takes none.
    pub(crate) fn room(&self, max: FillMax) -> u64 {
        (self.total / 100 * u64::from(max.0)).saturating_sub(self.used)
    }
}

/// The place of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    /// The broker's id.
    pub broker: i32,
    /// An index into [`Broker::disks`]; `None`: the broker reports no copy.
    pub disk: Option<usize>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Partition {
    /// Its topic's name.
    pub topic: String,
    /// Its number.
    pub index: i32,
    /// Its copies, the preferred leader first.
    pub replicas: Vec<Replica>,
    /// The broker that leads it.
    pub leader: Option<i32>,
    /// The brokers that are in sync.
    pub isr: Vec<i32>,
    /// Bytes of its largest copy.
    pub bytes: u64,
    /// Records appended per second.
    pub load: f64,
    /// It is being reassigned, or copied to another directory.
    pub is_moving: bool,
    /// Bytes that its new copies still lack.
    pub lacking: u64,
}

impl Partition {
    /// Its name in requests.
    pub(crate) fn id(&self) -> TopicPartition {
        TopicPartition::new(&self.topic, self.index)
    }

    /// The brokers of its replicas, in order.
    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.replicas.iter().map(|replica| replica.broker).collect()
    }

    /// Its replica on a broker.
    pub(crate) fn on(&self, broker: i32) -> Option<Replica> {
        self.replicas.iter().copied().find(|replica| replica.broker == broker)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.topic, self.index)
    }
}

/// A broker's part of the whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(crate) struct Share {
    /// How many replicas it holds.
    pub replicas: usize,
    /// Their bytes.
    pub bytes: u64,
    /// How many partitions it leads.
    pub leaders: usize,
    /// Records per second that are appended to those.
    pub load: f64,
}

impl Layout {
    /// The position of a partition in [`Layout::partitions`].
    pub(crate) fn position(&self, topic: &str, index: i32) -> Option<usize> {
        self.partitions.binary_search_by(|it| (&*it.topic, it.index).cmp(&(topic, index))).ok()
    }

    /// The state here of a partition from another layout.
    pub(crate) fn find(&self, other: &Partition) -> Option<&Partition> {
        self.partitions.get(self.position(&other.topic, other.index)?)
    }

    /// The directory of a replica.
    pub(crate) fn disk(&self, replica: Replica) -> Option<&Disk> {
        self.brokers.get(&replica.broker)?.disks.get(replica.disk?)
    }

    /// Whether a broker answers and is not drained.
    pub(crate) fn is_open(&self, id: i32) -> bool {
        self.brokers.get(&id).is_some_and(|broker| !broker.is_cordoned)
    }

    /// The brokers that answer and are not drained.
    pub(crate) fn open(&self) -> Vec<i32> {
        self.brokers.keys().copied().filter(|id| self.is_open(*id)).collect()
    }

    /// A broker's part of the whole.
    pub(crate) fn share(&self, id: i32) -> Share {
        let mut share = Share::default();
        for partition in self.partitions.iter().filter(|it| it.on(id).is_some()) {
            share.replicas += 1;
            share.bytes = share.bytes.saturating_add(partition.bytes);
            if partition.leader == Some(id) {
                share.leaders += 1;
                share.load += partition.load;
            }
        }
        share
    }

    /// The first reason not to balance now.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.partitions.iter().find_map(|it| {
            let brokers = it.brokers();
            if let Some(id) = brokers.iter().find(|id| !self.brokers.contains_key(id)) {
                return Some(format!("broker {id} is down"));
            }
            match brokers.iter().find(|id| !it.isr.contains(id)) {
                _ if it.is_moving => Some(format!("{it} is being moved")),
                _ if it.leader.is_none() => Some(format!("{it} has no leader")),
                behind => behind.map(|id| format!("{it} is not in sync on broker {id}")),
            }
        })
    }
}
