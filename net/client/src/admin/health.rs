//! Says where a cluster or a topic hurts. [`health`] is pure; [`Admin::snapshot`] gathers its input.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use config::units;
use serde::Serialize;

use super::{
    Admin, Cluster, Each, Error, Healing, LinkStatus, LogDir, Partition, Quorum, Reassignment,
    Resource, Result, Topic, TopicPartition,
};

mod clocks;
mod healing;
mod lasting;
mod lateness;
mod limits;
mod links;
mod redundancy;
mod unchecked;

pub use healing::slower_than;
pub use lateness::is_late_dir;
pub use limits::ReachedLimit;
pub use unchecked::unexamined;

/// Most use of a volume without a warning, in percent.
pub const USED_PERCENT_MAX: u64 = 85;
/// Longest silence of a voter without a warning, in milliseconds.
const SILENT_MS_MAX: i64 = 5_000;
/// Largest partition without a warning, in times the mean of its topic's other partitions.
const SKEW_TIMES_MAX: u64 = 4;
/// Largest partition whose skew does not matter, in bytes.
const SMALL_BYTES_MAX: u64 = 16 << 20;
/// The warnings that fail `--check`: with them, the loss of one more node may stop clients, clients wait or will soon
/// fail, records may be missing, or nobody knows.
const FAILING_WARNINGS: [&str; 13] = [
    unchecked::UNCHECKED,
    "under-replicated",
    "too-few-replicas",
    "voter-silent",
    "voters-missing",
    "voters-even",
    "dir-slow",
    "follower-slow",
    "wrong-clock",
    "certificate-expiring",
    "certificate-refused",
    "records-set-aside",
    "mirror-failed",
];

/// The command that brings a lost quorum back.
pub const START_CONTROLLERS: &str = "systemctl start ringbolt    # on each controller that is down";

/// The state of a cluster, with all topics or one. Parts that the principal may not see are empty.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The brokers.
    pub cluster: Cluster,
    /// The quorum, if a broker told of it.
    pub quorum: Option<Quorum>,
    /// The topics, by name.
    pub topics: Vec<Topic>,
    /// Whether only one topic was asked for.
    pub is_of_one_topic: bool,
    /// The directories of each broker that is not fenced.
    pub dirs: Each<i32, Vec<LogDir>>,
    /// `min.insync.replicas` of the topics that have a replica out of sync.
    pub min_isr: BTreeMap<String, usize>,
    /// The moves between brokers. They are asked for only if a replica is out of sync.
    pub reassignments: Vec<Reassignment>,
    /// The numbers of voters and of internal replicas that the brokers are configured with, by setting.
    pub redundancy: BTreeMap<String, usize>,
    /// The limits that have acted lately, by broker.
    pub limits: BTreeMap<i32, Vec<ReachedLimit>>,
    /// The links, if the whole cluster was asked for.
    pub links: Vec<LinkStatus>,
}

/// The weight of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients fail, or a part of the cluster has failed.
    Critical,
    /// A margin is gone.
    Warning,
}

/// One thing that hurts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Its weight.
    pub severity: Severity,
    /// `no-controller`, `voter-silent`, `broker-down`, `dir-offline`, `dir-full`, `dir-nearly-full`,
    /// `offline`, `under-min-isr`, `under-replicated`, `skew`, `voters-missing`, `voters-even`,
    /// `too-few-replicas`, `limit-reached`, `dir-stalled`, `dir-slow`, `dir-recovering`, `broker-cut-off`,
    /// `broker-unreached`, `awaiting-logs`, `shards-unequal`, `replica-damaged`, `bucket-denied`,
    /// `bucket-missing`, `bucket-throttled`, `bucket-unreachable`, `bucket-refusing`, `bucket-read-only`,
    /// `bucket-wrong-clock`, `bucket-ahead`, `bucket-lacks-offsets`, `bucket-not-compacted`,
    /// `object-missing`, `object-damaged`, `object-archived`, `wrong-clock`, `records-lost`,
    /// `hanging-transaction`, `records-set-aside`, `stray-copy`, `certificate-expiring`, `certificate-refused`, `mirror-failed`,
    /// `link-failing`, `follower-slow` or `unchecked`.
    pub kind: &'static str,
    /// The incident in `ringbolt help incidents`.
    pub incident: &'static str,
    /// A sentence for people.
    pub text: String,
    /// The broker, if it is about one.
    pub broker: Option<i32>,
    /// The topic, if it is about one.
    pub topic: Option<String>,
    /// The affected partitions of that topic.
    pub partitions: Vec<i32>,
    /// The command that ends it, if one does. One that is not `ringbolt` is for the node's own machine.
    pub command: Option<String>,
}

impl Finding {
    fn new(
        severity: Severity,
        kind: &'static str,
        incident: &'static str,
        text: String,
    ) -> Finding {
        Finding {
            severity,
            kind,
            incident,
            text,
            broker: None,
            topic: None,
            partitions: Vec::new(),
            command: None,
        }
    }
}

impl Admin {
    /// Gathers the state of the cluster, with one topic or all.
    pub fn snapshot(&mut self, topic: Option<&str>) -> Result<Snapshot> {
        let cluster = self.cluster()?;
        let mut topics = match topic {
            Some(name) => vec![self.topic(name)?],
            None => self.topics()?,
        };
        let dirs = self.log_dirs(topic.and(topics.first()).map(Topic::ids).as_deref())?;
        if topic.is_none() && !unchecked::unlisted(&dirs, &topics).is_empty() {
            // They may be new rather than hidden.
            topics = self.topics()?;
        }
        let quorum = self.quorum().ok();
        let short = topics
            .iter()
            .filter(|topic| topic.partitions.iter().any(|it| it.isr.len() < it.replicas.len()));
        let short = Vec::from_iter(short.map(|topic| Resource::Topic(topic.name.clone())));
        let configs = self.configs_of(&short, Some(&["min.insync.replicas"]))?;
        let min_isr = BTreeMap::from_iter(configs.into_iter().filter_map(|(resource, configs)| {
            let Resource::Topic(name) = resource else { return None };
            Some((name, configs.ok()?.pop()?.value?.parse().ok()?))
        }));
        let may_move = !short.is_empty() && quorum.as_ref().is_some_and(|it| it.leader.is_some());
        let reassignments =
            if may_move { self.reassignments().unwrap_or_default() } else { Vec::new() };
        let is_of_one_topic = topic.is_some();
        let matters = !is_of_one_topic || topics.iter().any(|it| it.internal);
        let reached = dirs.iter().filter(|(_, dirs)| matters && dirs.is_ok());
        let reached = Vec::from_iter(reached.map(|(id, _)| Resource::Broker(*id)));
        let redundancy = redundancy::configured(self, &reached);
        let asked = dirs.iter().filter(|(_, dirs)| !is_of_one_topic && dirs.is_ok());
        let limits = limits::reached(self, &Vec::from_iter(asked.map(|(id, _)| *id)));
        // A broker that does not answer has a finding of its own, and would only cost another timeout.
        let has_links = !is_of_one_topic && dirs.values().all(Result::is_ok);
        let links = if has_links { self.links().unwrap_or_default() } else { Vec::new() };
        Ok(Snapshot {
            cluster,
            quorum,
            topics,
            is_of_one_topic,
            dirs,
            min_isr,
            reassignments,
            redundancy,
            limits,
            links,
        })
    }
}

impl Snapshot {
    /// Whether all working directories of a broker are cordoned.
    pub fn is_drained(&self, id: i32) -> bool {
        let Some(Ok(dirs)) = self.dirs.get(&id) else { return false };
        dirs.iter().any(|dir| dir.cordoned) && dirs.iter().all(|dir| dir.cordoned || dir.offline)
    }

    /// The bytes of each partition's largest replica.
    pub fn sizes(&self) -> Sizes<'_> {
        let mut sizes = BTreeMap::<_, Vec<(i32, u64)>>::new();
        for run in self.dirs.values().flatten().flatten().flat_map(LogDir::by_topic) {
            let of_topic = sizes.entry(run[0].id.topic.as_str()).or_default();
            of_topic.extend(run.iter().map(|replica| (replica.id.partition, replica.bytes)));
        }
        for of_topic in sizes.values_mut() {
            of_topic.sort_unstable_by_key(|&(partition, bytes)| (partition, Reverse(bytes)));
            of_topic.dedup_by_key(|(partition, _)| *partition);
        }
        Sizes(sizes)
    }
}

/// Bytes by topic and partition.
pub struct Sizes<'a>(BTreeMap<&'a str, Vec<(i32, u64)>>);

impl Sizes<'_> {
    /// Those of a partition, if a broker has told them.
    pub fn get(&self, id: &TopicPartition) -> Option<u64> {
        let sizes = self.0.get(id.topic.as_str())?;
        let at = sizes.binary_search_by_key(&id.partition, |(partition, _)| *partition).ok()?;
        Some(sizes[at].1)
    }

    /// The known ones of a topic, each with its partition.
    pub fn of_topic(&self, name: &str) -> impl Iterator<Item = (u64, i32)> {
        self.0.get(name).into_iter().flatten().map(|(partition, bytes)| (*bytes, *partition))
    }

    /// Their sum, if any is known.
    pub fn sum(&self, name: &str) -> Option<u64> {
        self.of_topic(name).map(|(bytes, _)| bytes).reduce(u64::saturating_add)
    }
}

/// The findings, the worst first, and causes before their effects. A topic has one of each kind at most.
pub fn health(snapshot: &Snapshot) -> Vec<Finding> {
    let mut found = snapshot.quorum.as_ref().map(of_quorum).unwrap_or_default();
    found.extend(redundancy::of_voters(snapshot));
    let partitions = snapshot.topics.iter().flat_map(|topic| &topic.partitions);
    // One by one: collecting would sort them all first.
    let mut brokers = BTreeSet::new();
    brokers.extend(partitions.flat_map(|it| &it.replicas));
    brokers.extend(snapshot.cluster.brokers.iter().map(|broker| &broker.id));
    for &id in brokers {
        found.extend(
            of_broker(snapshot, id)
                .into_iter()
                .chain(limits::of_broker(snapshot, id))
                .map(|it| Finding { broker: Some(id), ..it }),
        );
    }
    found.extend(links::findings(&snapshot.links));
    let sizes = snapshot.sizes();
    let moves = BTreeMap::from_iter(
        snapshot
            .reassignments
            .iter()
            .map(|it| ((it.id.topic.as_str(), it.id.partition), &it.adding[..])),
    );
    for topic in &snapshot.topics {
        let min_isr = snapshot.min_isr.get(&topic.name).copied().unwrap_or(1);
        let mut hurt: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for partition in &topic.partitions {
            let index = partition.partition;
            let adding = moves.get(&(topic.name.as_str(), index)).copied().unwrap_or_default();
            if let Some(how) = of_partition(partition, min_isr, adding) {
                hurt.entry(how).or_default().push(index);
            }
        }
        let hurt = hurt.into_iter().map(|((severity, kind, incident, state), partitions)| {
            let all = units::plural(topic.partitions.len(), "partition");
            let verb = if partitions.len() == 1 { "is" } else { "are" };
            let text =
                format!("Topic {}: {} of {all} {verb} {state}.", topic.name, partitions.len());
            Finding { partitions, ..Finding::new(severity, kind, incident, text) }
        });
        found.extend(
            hurt.chain(redundancy::of_topic(snapshot, topic))
                .chain(skew(topic, &sizes))
                .map(|it| Finding { topic: Some(topic.name.clone()), ..it }),
        );
    }
    found.sort_by_key(|finding| finding.severity);
    found
}

/// The same with the troubles that the brokers have told [`Admin::healing`]. For a whole cluster, it also names what could
/// not be checked.
pub fn health_with(snapshot: &Snapshot, healing: &Each<i32, Healing>) -> Vec<Finding> {
    let mut found = healing::findings(healing);
    found.extend(lateness::findings(healing, &found));
    found.extend(health(snapshot));
    if found.iter().any(|it| it.kind == "broker-cut-off") {
        for offline in found.iter_mut().filter(|it| it.kind == "offline") {
            offline.incident = "cut-off-broker";
            offline.text +=
                " A broker that is cut off may not know the new leaders: ask another one, too.";
        }
    }
    let lasting = lasting::findings(healing).into_iter();
    found.extend(lasting.filter(|it| !snapshot.is_of_one_topic || it.topic.is_some()));
    if snapshot.is_of_one_topic {
        let is_asked_for = |name: &String| snapshot.topics.iter().any(|topic| topic.name == *name);
        found.retain(|it| it.topic.as_ref().is_none_or(is_asked_for));
    } else {
        found.extend(clocks::findings(healing));
        found.extend(unchecked::findings(snapshot, healing, &found));
    }
    // A broker that was down during a large move may have thousands of stray copies.
    found.sort_by_key(|finding| (finding.severity, finding.kind == "stray-copy"));
    found
}

/// Whether `ringbolt cluster status --check` fails with these findings.
#[doc(hidden)]
pub fn fails_check(found: &[Finding]) -> bool {
    found.iter().any(|it| it.severity == Severity::Critical || FAILING_WARNINGS.contains(&it.kind))
}

/// Whether the leader has lately heard of most voters. Each item is the silence of one, in milliseconds.
pub fn majority_responds(silences: &[Option<i64>]) -> bool {
    silences.iter().flatten().filter(|ms| **ms <= SILENT_MS_MAX).count() * 2 > silences.len()
}

fn of_quorum(quorum: &Quorum) -> Vec<Finding> {
    let is_told = quorum.voters.iter().any(|it| it.silent_ms.is_some());
    let silent = quorum
        .voters
        .iter()
        .filter(|it| is_told && it.silent_ms.is_none_or(|ms| ms > SILENT_MS_MAX));
    let silences = Vec::from_iter(quorum.voters.iter().map(|it| it.silent_ms));
    if quorum.leader.is_none() || is_told && !majority_responds(&silences) {
        let text = "No controller is active: leaders, topics and settings cannot change.".into();
        let finding = Finding::new(Severity::Critical, "no-controller", "lost-quorum", text);
        return vec![Finding { command: Some(START_CONTROLLERS.into()), ..finding }];
    }
    if !is_told && quorum.voters.len() > 1 {
        let text = "The active controller has not told which voters respond.".into();
        return vec![Finding::new(Severity::Warning, "voter-silent", "lost-quorum", text)];
    }
    let texts =
        silent.map(|it| format!("Controller {} does not respond to the active one.", it.id));
    texts.map(|text| Finding::new(Severity::Warning, "voter-silent", "lost-quorum", text)).collect()
}

fn of_broker(snapshot: &Snapshot, id: i32) -> Vec<Finding> {
    let down =
        |text| vec![Finding::new(Severity::Critical, "broker-down", "lagging-replica", text)];
    let of_dir = |dir: &LogDir| {
        let free = units::bytes(dir.usable_bytes.unwrap_or(0));
        let (severity, kind, incident, state) = if dir.offline {
            (Severity::Critical, "dir-offline", "dead-disk", "has failed".into())
        } else if dir.is_full() {
            let mut state = match dir.bytes_beyond_reserve() {
                Some(left @ 1..) => format!(
                    "is full: it takes {} at most, and then refuses records",
                    units::bytes(left)
                ),
                _ => format!("is full: records are refused, and {free} of its reserve are left"),
            };
            // The snapshot of one topic lacks the sizes of the others.
            if let Some((bytes, name)) = largest_topic(dir).filter(|_| !snapshot.is_of_one_topic) {
                state += &format!(". Its largest topic is {name} ({})", units::bytes(bytes));
            }
            (Severity::Critical, "dir-full", "disk-full", state)
        } else {
            let used = dir.used_percent().filter(|used| *used > USED_PERCENT_MAX)?;
            (
                Severity::Warning,
                "dir-nearly-full",
                "disk-full",
                format!("is {used}% full ({free} free)"),
            )
        };
        Some(Finding::new(severity, kind, incident, format!("Broker {id}: {} {state}.", dir.path)))
    };
    match snapshot.dirs.get(&id) {
        _ if snapshot.cluster.broker(id).is_none_or(|it| it.fenced) => {
            down(format!("Broker {id} is down."))
        }
        Some(Err(Error::Unreached(why))) => down(format!("Broker {id} is out of reach: {why}.")),
        Some(Ok(dirs)) => dirs.iter().filter_map(of_dir).collect(),
        _ => Vec::new(),
    }
}

fn largest_topic(dir: &LogDir) -> Option<(u64, &str)> {
    let topics = dir.replicas.chunk_by(|a, b| a.id.topic == b.id.topic).map(|logs| {
        (logs.iter().map(|it| it.bytes).fold(0, u64::saturating_add), logs[0].id.topic.as_str())
    });
    topics.max()
}

/// Severity, kind, incident and state. A replica that a move is `adding` need not be in sync.
fn of_partition(
    partition: &Partition,
    min_isr: usize,
    adding: &[i32],
) -> Option<(Severity, &'static str, &'static str, &'static str)> {
    let Partition { leader, replicas, isr, .. } = partition;
    if leader.is_none() && isr.is_empty() {
        let state = "offline, and no replica is known to be complete. Start all brokers. If that \
            elects no leader, `ringbolt cluster elect --unclean` goes on with the best log";
        Some((Severity::Critical, "offline", "dead-disk", state))
    } else if leader.is_none() {
        Some((Severity::Critical, "offline", "dead-disk", "offline, without a leader"))
    } else if replicas.iter().all(|id| isr.contains(id) || adding.contains(id)) {
        None
    } else if isr.len() < min_isr {
        Some((
            Severity::Critical,
            "under-min-isr",
            "lagging-replica",
            "below min.insync.replicas, so acks=all fails",
        ))
    } else {
        Some((Severity::Warning, "under-replicated", "lagging-replica", "under-replicated"))
    }
}

fn skew(topic: &Topic, sizes: &Sizes<'_>) -> Option<Finding> {
    let mut sizes = Vec::from_iter(sizes.of_topic(&topic.name));
    sizes.sort_unstable();
    let (largest, partition) = sizes.pop()?;
    let mean =
        sizes.iter().map(|it| it.0).fold(0, u64::saturating_add).checked_div(sizes.len() as u64)?;
    (!topic.internal && largest > SMALL_BYTES_MAX.max(mean.saturating_mul(SKEW_TIMES_MAX))).then(
        || {
            let (name, largest, mean) = (&topic.name, units::bytes(largest), units::bytes(mean));
            let text = format!(
                "Topic {name}: partition {partition} holds {largest}, the others {mean} on average."
            );
            Finding {
                partitions: vec![partition],
                ..Finding::new(Severity::Warning, "skew", "hot-partition", text)
            }
        },
    )
}

#[cfg(test)]
mod tests;
