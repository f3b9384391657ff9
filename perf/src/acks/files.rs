//! The files that a run writes to its directory.

use std::path::Path;
use std::time::Duration;

use crate::error::PerfError;
use crate::histogram::{Interval, interval_log, percentiles};
use crate::page;
use crate::recording::{Point, Recording};
use crate::summary::cells;

/// Writes `run.json`, `report.html`, `run.hlog` with every histogram, the charts, and an `.hgrm`
/// for the responses of each system and promise at the equal rate.
pub fn write(dir: &Path, run: &Recording) -> Result<(), PerfError> {
    crate::files::write_json(&dir.join("run.json"), run)?;
    let put = |name: &str, bytes: &[u8]| crate::files::write(&dir.join(name), bytes);
    put("report.html", page::render(run)?.as_bytes())?;
    for (name, plot) in page::plots(run)? {
        put(&name, plot.as_bytes())?;
    }
    let cells = cells(run)?;
    let mut intervals = Vec::new();
    for cell in &cells {
        let name = format!("{}-{}", cell.system, cell.promise).replace([' ', '=', ':', '/'], "-");
        let point = match cell.point {
            Point::Max => "max".to_owned(),
            Point::Equal => "equal".to_owned(),
            Point::Percent(percent) => format!("{percent}%"),
            Point::Rate(rate) => format!("rate-{rate}"),
        };
        let both = [("acknowledged", &cell.acknowledged), ("consumed", &cell.consumed)];
        for (what, latencies) in both {
            if latencies.count() > 0 {
                let tag = format!("{name}/{point}/{what}");
                let start = Duration::from_secs(intervals.len() as u64);
                intervals.push(Interval { tag, start, latencies });
            }
        }
        if cell.point == Point::Equal && cell.acknowledged.count() > 0 {
            put(&format!("{name}.hgrm"), percentiles(&cell.acknowledged).as_bytes())?;
        }
    }
    put("run.hlog", &interval_log(run.began, &intervals))
}
