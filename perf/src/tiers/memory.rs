//! The memory of a broker that serves random readers from the bucket.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use engine::splitmix::mix;

use super::{Args, SUBJECT, TIERED, await_upload, evict, on_threads, read, set};
use crate::broker::DataDir;
use crate::cluster::nodes::Nodes;
use crate::cluster::view;
use crate::connection::connect;
use crate::error::PerfError;
use crate::produce::Acks;
use crate::report::{Report, verdict};
use crate::start::write_to_each;
use crate::topic::{self, Topic};
use crate::{machine, row, units};

const READERS: usize = 100;
const PARTITIONS: usize = 200;
const TARGET_BYTES: u64 = 256 << 20;

/// Restarts the broker, and reports the most memory that it has beside the readers.
pub fn of_readers(
    args: &Args,
    nodes: &mut Nodes,
    topic: &Topic,
    ends: &[i64],
    size: &str,
    report: &Report,
) -> Result<(), PerfError> {
    nodes.stop(SUBJECT)?;
    nodes.revive(SUBJECT)?;
    topic::wait(&mut nodes.connect(SUBJECT)?, &topic.name, ends.len())?;
    let (pid, address) = (nodes.pid(SUBJECT).expect("it was started"), &nodes.address(SUBJECT));
    let resident = || machine::process_memory(pid, "RssAnon").unwrap_or(0);
    let (before, most, begun) = (resident(), AtomicU64::new(0), Instant::now());
    let fetches = on_threads(READERS + 1, |number| {
        let (mut client, mut fetches) = (connect(address)?, 0);
        while begun.elapsed() < args.seconds {
            if number == READERS {
                most.fetch_max(resident(), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
                continue;
            }
            let random = mix((number + READERS * fetches) as u64);
            let partition = random as usize % ends.len();
            read(&mut client, topic, partition, (random >> 20) as i64 % ends[partition])?;
            fetches += 1;
        }
        Ok(fetches)
    })?;
    let most = most.into_inner();
    let target = format!(
        "≤ {} {}",
        units::size(TARGET_BYTES),
        verdict(most as f64, TARGET_BYTES as f64, false)
    );
    let rate = units::count(fetches as f64 / begun.elapsed().as_secs_f64());
    report.table(
        &format!("{READERS} readers at random offsets of {size} in the bucket: the memory of the whole broker"),
        &["fetches/s", "before", "at most", "target"],
        vec![row![rate, units::size(before), units::size(most), target]],
    );
    Ok(())
}

/// Each record becomes an object, because the next one waits for its upload.
pub fn objects(args: &Args, report: &Report) -> Result<(), PerfError> {
    let root = DataDir::new(args.nodes.data.as_deref())?;
    let nodes =
        &mut args.start(vec![format!("rsm.config.storage.root={}", root.path().display())], 50)?;
    let topic = &view::create(nodes, "objects", &vec![vec![SUBJECT]; PARTITIONS])?;
    set(nodes, topic, &[TIERED])?;
    let rounds = args.objects.div_ceil(PARTITIONS).max(1);
    let bar = crate::report::progress(rounds);
    for _ in 0..rounds {
        write_to_each(topic, Acks::All)?;
        await_upload(topic)?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    let (ends, size) =
        (evict(nodes, topic)?, format!("{} objects", units::count((rounds * PARTITIONS) as f64)));
    of_readers(args, nodes, topic, &ends, &size, report)
}
