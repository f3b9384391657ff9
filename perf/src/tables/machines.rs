//! The tables of the machines that had a worker: their disks, the network, and how much of those a peak has used.

use super::Sheet;
use crate::acks::promise::label;
use crate::recording::{HostFacts, Point, Recording, SystemFacts};
use crate::summary::Cell;
use crate::warnings::LIMITS;
use crate::{row, units};

fn role(is_broker: bool) -> &'static str {
    if is_broker { "broker" } else { "load" }
}

/// The produced bytes per second at which the brokers' disks, the network between the brokers, and that from the load
/// hosts would be full. The slowest machine counts, since all get an equal share.
pub fn bounds(run: &Recording, system: &SystemFacts, consumes: bool) -> [Option<f64>; 3] {
    let Some((layout, network)) = system.layout.as_ref().zip(system.network.as_ref()) else {
        return [None; 3];
    };
    let all = |speeds: Vec<f64>, copies: usize| {
        let slowest = speeds.iter().copied().reduce(f64::min);
        let slowest = slowest.filter(|_| {
            network.has_broker_hosts && speeds.len() == layout.brokers.len() && copies > 0
        })?;
        Some(slowest * speeds.len() as f64 / copies as f64)
    };
    let disks = run.hosts.iter().filter(|it| it.is_broker).flat_map(|it| &it.disk);
    let paths = network.paths.iter().filter(|it| it.is_broker);
    [
        all(disks.map(|it| it.bytes_per_second).collect(), layout.replicas),
        all(
            paths.map(|it| it.bytes_per_second).collect(),
            layout.replicas + usize::from(consumes) - 1,
        ),
        network.load_bytes_per_second,
    ]
}

/// Each peak as a share of those bounds.
pub fn limits(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let row = |name: String, cell: &Cell<'_>, bytes_per_record: f64| {
        let system = run.systems.iter().find(|it| it.name == cell.system)?;
        let (peak, bounds) =
            (cell.rate().median * bytes_per_record, bounds(run, system, cell.consumed.count() > 0));
        let share =
            |bound: f64| format!("{:.0} % of {}", peak / bound * 100.0, units::megabytes(bound));
        let mut row = row![name + &cell.marks(), cell.system, units::megabytes(peak)];
        row.extend(bounds.map(|bound| bound.map_or("–".into(), share)));
        bounds.iter().any(Option::is_some).then_some(row)
    };
    let per_record = run.load.batch_bytes as f64 / run.load.batch_records as f64;
    let peaks = cells.iter().filter(|cell| cell.point == Point::Max);
    let mut rows =
        Vec::from_iter(peaks.filter_map(|cell| row(label(cell.promise).into(), cell, per_record)));
    for batch in run.sweeps.iter().flat_map(|sweep| &sweep.batches) {
        let name =
            format!("batches of {}", units::size((batch.records * run.load.record_bytes) as u64));
        let cells = crate::summary::batch_cells(run, batch).unwrap_or_default();
        rows.extend(
            cells.iter().filter_map(|cell| row(name.clone(), cell, batch.bytes_per_record())),
        );
    }
    Sheet {
        title: format!("{LIMITS} each peak is"),
        header: vec![
            "load",
            "system",
            "MB/s",
            "brokers' disks",
            "brokers' network",
            "load hosts' network",
        ],
        rows,
        note: "Each limit is the produced MB/s that would fill it, if every replica wrote each byte once. A broker \
               that does not sync can exceed its disk while the page cache lasts.",
    }
}

/// The disk of each machine.
pub fn disks(run: &Recording) -> Sheet {
    let row = |host: &HostFacts| {
        let disk = host.disk.as_ref().ok();
        row![
            host.name,
            role(host.is_broker),
            disk.map_or("–", |it| &it.about),
            disk.map_or("–".into(), |it| units::time(it.sync_nanos)),
            disk.map_or("–".into(), |it| units::megabytes(it.bytes_per_second)),
        ]
    };
    Sheet {
        title: "The machines' disks".into(),
        header: vec!["machine", "role", "file system", "sync p50", "MB/s"],
        rows: run.hosts.iter().map(row).collect(),
        note: "sync: a write of 4 KiB with fdatasync. MB/s: synced direct writes of 1 MiB to six files, for 2 s, on all \
               machines of a role at once.",
    }
}

/// The network from each machine to each system.
pub fn network(run: &Recording) -> Sheet {
    let mut rows = Vec::new();
    for system in &run.systems {
        for path in system.network.iter().flat_map(|it| &it.paths) {
            let edge =
                |nanos: Option<&u64>| nanos.map_or("–".into(), |nanos| units::time(*nanos));
            rows.push(row![
                format!("{} ({})", path.from, role(path.is_broker)),
                system.name,
                edge(path.round_trips.iter().min()),
                edge(path.round_trips.iter().max()),
                units::megabytes(path.bytes_per_second),
            ]);
        }
    }
    Sheet {
        title: "The network to the brokers".into(),
        header: vec!["from", "to", "round trip, nearest", "farthest", "MB/s to all"],
        rows,
        note: "Measured for 1 s through the brokers' listeners, with requests that they receive and refuse. So TLS and the \
               brokers' receiving count, and the bare network may be faster.",
    }
}
