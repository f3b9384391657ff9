//! The findings about troubles that a broker heals by itself, or works around.

use std::collections::BTreeMap;
use std::time::Duration;

use config::units::{duration, plural};

use super::{Finding, Severity};
use crate::admin::{BucketFault, Damaged, DirProgress, Each, Healing};

/// Longest probe of a disk that is never called slow, in microseconds.
const QUICK_US_MAX: u64 = 100_000;
/// Longest probe without a warning, in times the median of the other disks.
const SLOW_TIMES_MAX: u64 = 10;
/// For so long a handover has a finding, in milliseconds.
const HANDOVER_SHOWN_MS: u64 = 600_000;

/// The findings of all brokers that have answered.
pub(super) fn findings(all: &Each<i32, Healing>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (&id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
        let of_dirs = healing.dirs.iter().filter_map(|dir| of_dir(all, dir));
        let of_dirs = of_dirs.chain(healing.metadata_dir.as_ref().and_then(of_metadata));
        let of_topics = healing.damaged.chunk_by(|a, b| a.id.topic == b.id.topic).map(of_damage);
        let of_bucket = healing.bucket_faults.chunk_by(|a, b| a.cause == b.cause).map(of_bucket);
        found.extend(of_dirs.chain(of_broker(healing)).chain(of_topics).chain(of_bucket).map(
            |it| Finding { text: format!("Broker {id}: {}.", it.text), broker: Some(id), ..it },
        ));
        for (id, controller) in &healing.controllers {
            let finding = controller.metadata_dir.as_ref().and_then(of_metadata);
            found.extend(
                finding.map(|it| Finding { text: format!("Controller {id}: {}.", it.text), ..it }),
            );
        }
    }
    found.extend(of_shards(all));
    found
}

/// A follower's stream stays on one thread of its leader only if both have equally many shards.
fn of_shards(all: &Each<i32, Healing>) -> Option<Finding> {
    let mut brokers = BTreeMap::<u64, Vec<String>>::new();
    for (id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
        brokers.entry(healing.shards).or_default().push(id.to_string());
    }
    let counts = brokers.iter().map(|(shards, ids)| format!("{shards} on {}", ids.join(", ")));
    let counts = Vec::from_iter(counts).join("; ");
    let text =
        format!("The brokers have unequal numbers of shards ({counts}), which slows replication.");
    (brokers.len() > 1)
        .then(|| Finding::new(Severity::Warning, "shards-unequal", "lagging-replica", text))
}

/// The median probe of the other directories, if `dir` is far slower.
pub fn slower_than(all: &Each<i32, Healing>, dir: &DirProgress) -> Option<u64> {
    let own = dir.probe_us.filter(|own| *own > QUICK_US_MAX)?;
    let dirs = all.values().flatten().flat_map(|it| &it.dirs);
    let mut others =
        Vec::from_iter(dirs.filter(|it| !std::ptr::eq(*it, dir)).filter_map(|it| it.probe_us));
    others.sort_unstable();
    let median = *others.get(others.len().checked_sub(1)? / 2)?;
    (own > median.saturating_mul(SLOW_TIMES_MAX)).then_some(median)
}

fn of_dir(all: &Each<i32, Healing>, dir: &DirProgress) -> Option<Finding> {
    let millis = |micros: u64| format!("{:.1} ms", micros as f64 / 1e3);
    let (severity, kind, state) = match (&*dir.state, slower_than(all, dir).zip(dir.probe_us)) {
        ("stalled", _) => {
            let time = duration(Duration::from_millis(dir.stalled_ms));
            (Severity::Critical, "dir-stalled", format!("has completed no write for {time}"))
        }
        (_, Some((others, own))) => {
            let (own, others) = (millis(own), millis(others));
            let state = format!("takes {own} for a synced write, and the other disks {others}");
            (Severity::Warning, "dir-slow", state)
        }
        ("lagging" | "recovering", _) => {
            let state = "has lately been stalled or full, and gets no leaders back yet";
            (Severity::Warning, "dir-recovering", state.into())
        }
        _ => return None,
    };
    Some(Finding::new(severity, kind, "stalled-disk", format!("{} {state}", dir.path)))
}

/// A voter cannot vote without its disk.
fn of_metadata(dir: &DirProgress) -> Option<Finding> {
    let (kind, incident, state) = match &*dir.state {
        "stalled" => {
            let time = duration(Duration::from_millis(dir.stalled_ms));
            ("dir-stalled", "stalled-disk", format!("has completed no write for {time}"))
        }
        "full" => ("dir-full", "disk-full", "is full".into()),
        _ => return None,
    };
    let text = format!("{}, which holds its metadata, {state}", dir.path);
    Some(Finding::new(Severity::Critical, kind, incident, text))
}

fn of_broker(healing: &Healing) -> Vec<Finding> {
    let mut found = Vec::new();
    if healing.resigned > 0 {
        let partitions = plural(healing.resigned, "partition");
        let text = format!("it is cut off from the cluster, and no longer serves {partitions}");
        found.push(Finding::new(Severity::Critical, "broker-cut-off", "cut-off-broker", text));
    }
    if let Some(age) = healing.handover_age_ms.filter(|age| *age < HANDOVER_SHOWN_MS) {
        let age = duration(Duration::from_millis(age));
        let text = format!("no follower reached it, so it handed its partitions over {age} ago");
        found.push(Finding::new(Severity::Warning, "broker-unreached", "cut-off-broker", text));
    }
    if healing.awaiting_logs > 0 {
        let partitions = plural(healing.awaiting_logs, "partition");
        let text = format!("the election of {partitions} waits for the logs of other replicas");
        found.push(Finding::new(Severity::Warning, "awaiting-logs", "damaged-data", text));
    }
    found
}

/// `faults` have one cause.
fn of_bucket(faults: &[BucketFault]) -> Finding {
    let (severity, kind) = match &*faults[0].cause {
        "denied" => (Severity::Critical, "bucket-denied"),
        "no-bucket" => (Severity::Critical, "bucket-missing"),
        "throttled" => (Severity::Warning, "bucket-throttled"),
        "read-only" => (Severity::Warning, "bucket-read-only"),
        "unreachable" => (Severity::Critical, "bucket-unreachable"),
        "missing" => (Severity::Critical, "object-missing"),
        "damaged" => (Severity::Critical, "object-damaged"),
        "archived" => (Severity::Critical, "object-archived"),
        "wrong-clock" => (Severity::Critical, "bucket-wrong-clock"),
        "ahead" => (Severity::Critical, "bucket-ahead"),
        "offsets-unsaved" => (Severity::Warning, "bucket-lacks-offsets"),
        "not-compacted" => (Severity::Warning, "bucket-not-compacted"),
        _ => (Severity::Critical, "bucket-refusing"),
    };
    let more = match faults.len() - 1 {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    let subject = match kind {
        "bucket-read-only" => "its bucket is read-only: ",
        "bucket-ahead" | "bucket-lacks-offsets" | "bucket-not-compacted" => "",
        _ if kind.starts_with("bucket-") => "its bucket fails: ",
        _ => "",
    };
    let text = format!("{subject}{}{more}", faults[0].message.trim_end_matches('.'));
    Finding::new(severity, kind, "failing-bucket", text)
}

/// `damaged` has some partitions of one topic.
fn of_damage(damaged: &[Damaged]) -> Finding {
    let Damaged { id, why } = &damaged[0];
    let more = match damaged.len() - 1 {
        0 => String::new(),
        more => format!(", as are {more} more of that topic"),
    };
    let text = format!("its replica of {id} is damaged{more}: {why}");
    Finding {
        topic: Some(id.topic.clone()),
        partitions: damaged.iter().map(|it| it.id.partition).collect(),
        ..Finding::new(Severity::Critical, "replica-damaged", "damaged-data", text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::TopicPartition;

    /// The findings of brokers with one disk each, after a change of the first.
    fn kinds(probes_ms: &[u64], change: impl FnOnce(&mut Healing)) -> String {
        let mut all = Vec::from_iter(probes_ms.iter().map(|ms| Healing {
            dirs: vec![DirProgress { probe_us: Some(ms * 1_000), ..DirProgress::default() }],
            ..Healing::default()
        }));
        change(&mut all[0]);
        let found = findings(&(1..).zip(all.into_iter().map(Ok)).collect());
        Vec::from_iter(found.iter().map(|it| format!("{}@{}", it.kind, it.broker.unwrap_or(0))))
            .join(" ")
    }

    #[test]
    fn a_disk_is_slow_only_beside_its_peers() {
        let slow = |probes: &[u64]| kinds(probes, |_| {});
        assert_eq!(slow(&[2, 500, 2]), "dir-slow@2");
        assert_eq!(slow(&[500, 500, 2]), "dir-slow@1 dir-slow@2");
        for probes in [&[100, 1, 1][..], &[500, 50, 50], &[500, 500, 500], &[500]] {
            assert_eq!(slow(probes), "");
        }
    }

    #[test]
    fn each_trouble_has_a_finding() {
        let state = |state: &str| kinds(&[1], |it| it.dirs[0].state = state.into());
        assert_eq!(
            ["healthy", "full", "recovering", "stalled"].map(state),
            ["", "", "dir-recovering@1", "dir-stalled@1"]
        );
        let handover = |age| kinds(&[1], |it| it.handover_age_ms = Some(age));
        assert_eq!([599_999, 600_000].map(handover), ["broker-unreached@1", ""]);
        assert_eq!(kinds(&[1], |it| it.resigned = 1), "broker-cut-off@1");
        assert_eq!(kinds(&[1], |it| it.awaiting_logs = 1), "awaiting-logs@1");
        assert_eq!(kinds(&[1, 1], |it| it.shards = 2), "shards-unequal@0");
        let faults = ["denied", "throttled", "damaged", "damaged", "of a later release"]
            .map(|cause| BucketFault { cause: cause.into(), message: String::new() });
        assert_eq!(
            kinds(&[1], |it| it.bucket_faults = faults.into()),
            "bucket-denied@1 bucket-throttled@1 object-damaged@1 bucket-refusing@1"
        );
        let damaged = [("a", 0), ("a", 1), ("b", 0)].map(|(topic, partition)| Damaged {
            id: TopicPartition::new(topic, partition),
            why: String::new(),
        });
        assert_eq!(
            kinds(&[1], |it| it.damaged = damaged.into()),
            "replica-damaged@1 replica-damaged@1"
        );
    }
}
