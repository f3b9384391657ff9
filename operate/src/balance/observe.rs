//! Reads a [`Layout`] from a cluster, and measures its load.

use std::time::Instant;

use client::admin::{Admin, Each, Error, LogDir, OffsetSpec, Result, TopicPartition};

use super::layout::{Broker, Disk, Layout, Partition, Replica};

/// The cluster now, without loads. A broker that does not respond counts as down.
pub(crate) fn layout(admin: &mut Admin) -> Result<Layout> {
    // A partition in a reassignment lists too many replicas. So ask both before and after.
    let (earlier, topics, later) =
        (admin.reassignments()?, admin.topics()?, admin.reassignments()?);
    let mut layout = Layout::default();
    for topic in topics {
        layout.partitions.extend(topic.partitions.into_iter().map(|it| Partition {
            topic: topic.name.clone(),
            index: it.partition,
            replicas: it.replicas.iter().map(|&broker| Replica { broker, disk: None }).collect(),
            leader: it.leader,
            isr: it.isr,
            ..Partition::default()
        }));
    }
    layout.partitions.sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
    // Of each partition: its moves between directories, and the bytes of all its unfinished copies.
    let mut copies = vec![(0, 0); layout.partitions.len()];
    let cluster = admin.cluster()?;
    for (id, dirs) in admin.log_dirs(None)? {
        let rack = cluster.broker(id).and_then(|broker| broker.rack.clone());
        match dirs {
            Err(Error::Unreached(_)) => {}
            dirs => add_broker(&mut layout, (id, rack), dirs?, &mut copies),
        }
    }
    for it in earlier.iter().chain(&later) {
        if let Some(at) = layout.position(&it.id.topic, it.id.partition) {
            layout.partitions[at].is_moving = true;
        }
    }
    for (it, (futures, bytes)) in layout.partitions.iter_mut().zip(copies) {
        let behind = it.replicas.len().saturating_sub(it.isr.len()) as u64;
        it.lacking = it.bytes.saturating_mul(futures + behind).saturating_sub(bytes);
    }
    Ok(layout)
}

fn add_broker(
    layout: &mut Layout,
    (id, rack): (i32, Option<String>),
    mut dirs: Vec<LogDir>,
    copies: &mut [(u64, u64)],
) {
    dirs.retain(|dir| !dir.offline);
    dirs.sort_by(|a, b| a.path.cmp(&b.path));
    let (is_cordoned, mut disks) = (dirs.iter().all(|dir| dir.cordoned), Vec::new());
    for dir in dirs {
        // Kafka can cordon a single directory. Plans leave that one alone.
        let disk = (dir.cordoned == is_cordoned).then_some(disks.len());
        for log in &dir.replicas {
            let Some(at) = layout.position(&log.id.topic, log.id.partition) else { continue };
            let it = &mut layout.partitions[at];
            let Some(replica) = it.replicas.iter_mut().find(|one| one.broker == id) else {
                continue;
            };
            replica.disk = if log.future { replica.disk } else { disk };
            (it.bytes, it.is_moving) = (it.bytes.max(log.bytes), it.is_moving || log.future);
            if log.future || !it.isr.contains(&id) {
                copies[at] =
                    (copies[at].0 + u64::from(log.future), copies[at].1.saturating_add(log.bytes));
            }
        }
        let total = dir.total_bytes.unwrap_or(0);
        let used = total.saturating_sub(dir.usable_bytes.unwrap_or(0));
        disks.extend(disk.map(|_| Disk { path: dir.path, total, used }));
    }
    layout.brokers.insert(id, Broker { rack, is_cordoned, disks });
}

/// The high watermarks at one moment.
#[derive(Debug)]
pub(crate) struct Sample(Each<TopicPartition, i64>, Instant);

impl Sample {
    /// Asks the leaders of all partitions.
    pub(crate) fn take(admin: &mut Admin, layout: &Layout) -> Result<Sample> {
        let ids = Vec::from_iter(layout.partitions.iter().map(Partition::id));
        Ok(Sample(admin.offsets(&ids, OffsetSpec::Latest)?, Instant::now()))
    }

    /// Sets each load to the growth since an `earlier` sample. A partition that one lacks has none.
    pub(crate) fn fill_loads(&self, earlier: &Sample, layout: &mut Layout) {
        let seconds = self.1.duration_since(earlier.1).as_secs_f64().max(0.001);
        for it in &mut layout.partitions {
            if let (Some(Ok(now)), Some(Ok(then))) = (self.0.get(&it.id()), earlier.0.get(&it.id()))
            {
                it.load = now.saturating_sub(*then).max(0) as f64 / seconds;
            }
        }
    }
}
