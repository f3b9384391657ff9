//! The upload of a backlog and its reading, in turns with plain requests for as many bytes.

use std::time::Instant;

use super::{
    Args, HELD, Minio, SUBJECT, TIERED, await_upload, evict, memory, on_threads, read, set,
};
use crate::cluster::view;
use crate::connection::connect;
use crate::error::PerfError;
use crate::latency::median;
use crate::report::{Report, verdict};
use crate::{fetch, row, template, topic, units};

/// The partitions and their readers, and the threads of the plain requests.
pub const STREAMS: usize = 4;
/// As long as the broker's.
const OBJECT_BYTES: usize = 8 << 20;
const TARGET: f64 = 0.5;

/// Bytes per second of work that returns its bytes.
pub fn rate(work: impl FnOnce() -> Result<usize, PerfError>) -> Result<f64, PerfError> {
    nix::unistd::sync();
    let begun = Instant::now();
    Ok(work()? as f64 / begun.elapsed().as_secs_f64())
}

/// Runs the measurement.
pub fn run(args: &Args, minio: &Minio, report: &Report) -> Result<(), PerfError> {
    let nodes = &mut args.start(minio.settings(), 100)?;
    let mut object = vec![0; OBJECT_BYTES];
    template::random_bytes(&mut object, &mut 1);
    let count = args.bytes.div_ceil(OBJECT_BYTES);
    let keys = |stream| (stream..count).step_by(STREAMS).map(|number| format!("plain/{number}"));
    let (mut uploads, mut reads) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let topic = &view::create(nodes, &format!("speed-{round}"), &vec![vec![SUBJECT]; STREAMS])?;
        set(nodes, topic, &[TIERED, (HELD, "true")])?;
        fetch::fill(topic, args.bytes)?;
        let put = |key: String| minio.put(&key, &object).map(|()| OBJECT_BYTES);
        let plain = rate(|| on_threads(STREAMS, |stream| keys(stream).map(put).sum()))?;
        let upload = || set(nodes, topic, &[(HELD, "false")]).and_then(|()| await_upload(topic));
        uploads.push((rate(|| upload().map(|()| args.bytes))?, plain));

        let ends = evict(nodes, topic)?;
        let get = |stream| {
            let mut bytes = Vec::with_capacity(OBJECT_BYTES + 1);
            keys(stream).map(|key| minio.get(&key, &mut bytes)).sum()
        };
        let address = &nodes.address(SUBJECT);
        let consume = |partition: usize| {
            let (mut client, mut at, mut all) = (connect(address)?, 0, 0);
            while at < ends[partition] {
                let (bytes, next) = read(&mut client, topic, partition, at)?;
                (at, all) = (next, all + bytes);
            }
            Ok(all)
        };
        let plain = rate(|| on_threads(STREAMS, get))?;
        reads.push((rate(|| on_threads(STREAMS, consume))?, plain));
        (0..STREAMS).flat_map(keys).try_for_each(|key| minio.delete(&key))?;

        if round == args.rounds {
            let title = format!(
                "{} in {STREAMS} streams, medians of {} rounds",
                units::size(args.bytes as u64),
                args.rounds
            );
            let rows = vec![
                compared("upload, beside PUTs", &uploads),
                compared("read, beside GETs", &reads),
            ];
            report.table(&title, &["", "tiered, MB/s", "plain, MB/s", "ratio", "target"], rows);
            memory::of_readers(args, nodes, topic, &ends, &units::size(args.bytes as u64), report)?;
        } else {
            topic::delete(&mut nodes.connect(SUBJECT)?, topic)?;
        }
    }
    Ok(())
}

/// A row with the medians of two rates, and of their ratio.
pub fn compared(name: &str, rounds: &[(f64, f64)]) -> Vec<String> {
    let of = |figure: fn(&(f64, f64)) -> f64| median(&Vec::from_iter(rounds.iter().map(figure)));
    let ratio = of(|it| it.0 / it.1);
    let target = format!("≥ {TARGET} {}", verdict(ratio, TARGET, true));
    row![
        name,
        units::megabytes(of(|it| it.0)),
        units::megabytes(of(|it| it.1)),
        format!("{ratio:.2}"),
        target
    ]
}
