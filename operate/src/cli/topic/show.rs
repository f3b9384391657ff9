//! `ringbolt topic list` and `describe`.

use ::config::units::{bytes, count, plural};
use client::admin::{Admin, OffsetSpec, Resource, TierBytes, Topic, health, health_with};
use serde_json::json;

use crate::cli::output::{Format, list, or_dash, progress, table};
use crate::cli::{Connection, Outcome, config, status};

/// The settings that are shown even where the topic does not set them.
const VITAL: [&str; 4] =
    ["cleanup.policy", "min.insync.replicas", "retention.bytes", "retention.ms"];

/// A partition that moves has more replicas for a while.
fn replication_factor(topic: &Topic) -> usize {
    topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0)
}

pub(super) fn outline(topic: &Topic) -> String {
    let replicas = plural(replication_factor(topic), "replica");
    format!("{}: {}, {replicas}", topic.name, plural(topic.partitions.len(), "partition"))
}

pub(super) fn all(connection: &Connection, admin: &mut Admin, internal: bool) -> Outcome {
    let snapshot = progress("Asking the brokers", |_| admin.snapshot(None))?;
    let (sizes, found) = (snapshot.sizes(), health(&snapshot));
    let healing = progress("Asking the brokers", |_| admin.counters(&snapshot.cluster));
    let (mut values, mut rows) = (Vec::new(), Vec::new());
    for topic in snapshot.topics.iter().filter(|topic| internal || !topic.internal) {
        let size = sizes.sum(&topic.name);
        let problems = Vec::from_iter(
            found.iter().filter(|it| it.topic.as_ref() == Some(&topic.name)).map(|it| it.kind),
        );
        let (partitions, replicas) = (topic.partitions.len(), replication_factor(topic));
        let remote = TierBytes::sum(&healing, Some(&topic.name)).map(|it| it.remote_bytes);
        if connection.format == Format::Json {
            values.push(json!({
                "name": topic.name, "internal": topic.internal, "partitions": partitions,
                "replication_factor": replicas, "bytes": size, "problems": problems,
                "remote_bytes": remote,
            }));
            continue;
        }
        let [size, remote] = [size, remote].map(|it| or_dash(it.map(bytes)));
        rows.push([
            topic.name.clone(),
            count(partitions),
            count(replicas),
            size,
            remote,
            list(problems),
        ]);
    }
    let text = match TierBytes::sum(&healing, None) {
        Some(_) => {
            table(["TOPIC", ">PARTITIONS", ">REPLICAS", ">ON-DISK", ">IN-BUCKET", "PROBLEMS"], rows)
        }
        None => {
            let rows = rows.into_iter().map(|[name, partitions, replicas, size, _, problems]| {
                [name, partitions, replicas, size, problems]
            });
            table(["TOPIC", ">PARTITIONS", ">REPLICAS", ">SIZE", "PROBLEMS"], rows)
        }
    };
    connection.show(&values, text)
}

pub(super) fn one(connection: &Connection, admin: &mut Admin, name: &str) -> Outcome {
    let ids = super::find(admin, name)?.ids();
    let (snapshot, starts, ends) = progress("Asking the brokers", |_| {
        Outcome::Ok((
            admin.snapshot(Some(name))?,
            admin.offsets(&ids, OffsetSpec::Earliest)?,
            admin.offsets(&ids, OffsetSpec::Latest)?,
        ))
    })?;
    let mut configs = admin.configs(&Resource::Topic(name.into())).unwrap_or_default();
    configs.retain(|it| it.source == "topic" || VITAL.contains(&it.name.as_str()));
    let (topic, sizes) = (&snapshot.topics[0], snapshot.sizes());
    let healing = admin.healing(&snapshot.cluster);
    let (mut found, tiers) =
        (health_with(&snapshot, &healing), TierBytes::sum(&healing, Some(name)));
    let tier_line = tiers.map(|it| status::tiers(it, &snapshot, &healing));
    found.retain(|it| {
        it.topic.is_some()
            || it
                .broker
                .is_none_or(|id| topic.partitions.iter().any(|it| it.replicas.contains(&id)))
    });
    // A broker that has just failed to answer is not asked again.
    let mut answering = topic.clone();
    for partition in &mut answering.partitions {
        partition.leader = partition.leader.filter(|id| healing.get(id).is_some_and(Result::is_ok));
    }
    let shards = admin.leading_shards(&answering);
    let (mut values, mut rows) = (Vec::new(), Vec::new());
    for (id, partition) in ids.iter().zip(&topic.partitions) {
        let [start, end] = [&starts, &ends].map(|offsets| offsets.get(id)?.as_ref().ok());
        let size = sizes.get(id);
        let problems = Vec::from_iter(
            found.iter().filter(|it| it.partitions.contains(&id.partition)).map(|it| it.kind),
        );
        let behind = partition.replicas.iter().filter(|id| !partition.isr.contains(id));
        values.push(json!({
            "partition": id.partition, "leader": partition.leader, "replicas": partition.replicas,
            "isr": partition.isr, "start": start, "end": end, "bytes": size, "problems": problems,
            "shard": shards.get(&id.partition),
        }));
        let moving = snapshot.reassignments.iter().any(|it| it.id == *id).then_some("(moving)");
        rows.push([
            id.partition.to_string(),
            or_dash(partition.leader),
            or_dash(shards.get(&id.partition)),
            list(&partition.replicas),
            list(behind),
            or_dash(start),
            or_dash(end),
            or_dash(size.map(bytes)),
            list(problems.into_iter().chain(moving)),
        ]);
    }
    let size = sizes.sum(&topic.name);
    let mut text = vec![
        format!(
            "Topic {}{}.",
            outline(topic),
            size.map(|it| format!(", {}", bytes(it))).unwrap_or_default()
        ),
        table(
            [
                ">PARTITION",
                ">LEADER",
                ">SHARD",
                "REPLICAS",
                "OUT-OF-SYNC",
                ">START",
                ">END",
                ">SIZE",
                "PROBLEMS",
            ],
            rows,
        ),
    ];
    text.extend(tier_line);
    text.extend((!configs.is_empty()).then(|| config::show(&configs)));
    text.push(status::findings(&found));
    let value = json!({
        "name": name, "id": topic.id, "bytes": size, "partitions": values, "configs": configs,
        "findings": found, "tiers": tiers,
    });
    connection.show(&value, text.join("\n\n"))
}
