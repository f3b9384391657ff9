//! The table of peak throughput by batch size, beside the device's own limit.

use super::{Sheet, digits, quotient, stall, time};
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::recording::{Recording, Sweep};
use crate::summary::{Cell, batch_cells, device_limit};
use crate::{row, units};

/// The table of one sweep.
pub fn sheet(run: &Recording, sweep: &Sweep) -> Result<Sheet, PerfError> {
    let limit = device_limit(sweep);
    let mut rows = Vec::new();
    for batch in &sweep.batches {
        let cells = batch_cells(run, batch)?;
        let bytes = |cell: &Cell<'_>| cell.rate().median * batch.bytes_per_record();
        for cell in &cells {
            let first = &cells[0];
            let is_compared = cell.system != first.system && run.is_warm(first.system);
            let if_warm = run.is_warm(cell.system).then(|| bytes(cell));
            rows.push(row![
                units::size((batch.records * run.load.record_bytes) as u64),
                cell.system,
                units::megabytes(bytes(cell)),
                quotient(is_compared.then(|| bytes(first)), if_warm),
                quotient(if_warm, limit),
                digits(cell.spread(|turn| turn.write_amplification)),
                digits(cell.broker_micros()),
                digits(cell.spread(|turn| Some(turn.client_micros))),
                time(&cell.acknowledged, 99.0),
                time(&cell.acknowledged, 100.0),
                stall(cell.device_stall()),
            ]);
        }
    }
    if let (Some(first), Some(limit)) = (sweep.baselines.first(), limit) {
        let mut latencies = Latencies::new();
        for baseline in &sweep.baselines {
            latencies.merge(&baseline.latencies.decode()?);
        }
        let name = format!("device, {} files", first.files);
        let mut row = row![units::size(first.write_bytes as u64), name, units::megabytes(limit)];
        row.extend(["–"; 5].map(String::from));
        row.extend([time(&latencies, 99.0), time(&latencies, 100.0)]);
        row.push(stall(sweep.baselines.iter().filter_map(|one| one.stall_nanos).max()));
        rows.push(row);
    }
    Ok(Sheet {
        title: format!(
            "Peak throughput by batch size: acks=all, default durability, no consumer, turns of {} s",
            sweep.seconds
        ),
        header: vec![
            "batch",
            "system",
            "MB/s",
            "first ÷ this",
            "÷ device",
            "write amp.",
            "broker µs",
            "client µs",
            "p99",
            "max",
            "device stall",
        ],
        rows,
        note: "first: the first system. device: direct writes from huge pages (buffered where the file system has none), each followed by fdatasync, for at most 20 s. \
               A broker that does not sync can exceed it until the page cache is full (see --sustain).",
    })
}
