//! Stacked bars of the causes in the median and the p99, for each system whose brokers tell them.

use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::acks::promise::label;
use crate::recording::{Point, RangeTime, Recording};
use crate::summary::Cell;
use crate::units;

/// The parts of a bar, in the order of their colours. The last but one has the causes that are not named.
const PARTS: [&str; 8] = [
    "disk",
    "follower",
    "queue",
    "handler",
    "network",
    "quota",
    "other waits",
    "before and after the broker",
];
const OTHER: usize = PARTS.len() - 2;
const OUTSIDE: usize = PARTS.len() - 1;
/// A part is named in words from this share on.
const NAMED_SHARE_MIN: f64 = 0.1;

/// The nanoseconds of each part.
type Parts = [f64; PARTS.len()];

/// The mean of the requests whose time in the broker is near that percentile, and the rest of what the client has measured.
fn parts(cell: &Cell<'_>, percentile: f64) -> Option<Parts> {
    let measured = cell.acknowledged.known(percentile)? as f64;
    let ranges: BTreeMap<u64, RangeTime> =
        RangeTime::sum(cell.turns.iter().flat_map(|turn| turn.composition.iter().cloned()));
    let rank = ranges.values().map(|it| it.requests).sum::<u64>() as f64 * percentile / 100.0;
    let mut seen = 0;
    let range = ranges.values().find(|range| {
        seen += range.requests;
        seen as f64 >= rank
    })?;
    let mut parts = Parts::default();
    for (cause, micros) in &range.micros {
        let at = PARTS[..OTHER].iter().position(|it| it == cause).unwrap_or(OTHER);
        parts[at] += *micros as f64 * 1e3 / range.requests as f64;
    }
    // The mean of a range may lie above the percentile.
    let inside = parts.iter().sum::<f64>();
    parts = parts.map(|it| it * (measured / inside).min(1.0));
    parts[OUTSIDE] = (measured - inside).max(0.0);
    Some(parts)
}

fn class(part: usize, of: &str) -> String {
    match part {
        OTHER => format!("{of} other"),
        OUTSIDE => format!("{of} outside"),
        _ => format!("{of} s{part}"),
    }
}

/// One bar. The longest one of its group has `most` nanoseconds.
fn bar(name: &str, parts: &Parts, most: f64) -> Markup {
    let (total, text) = (parts.iter().sum::<f64>(), |at: usize| {
        format!("{} {}", PARTS[at], units::time(parts[at] as u64))
    });
    let mut named =
        Vec::from_iter((0..PARTS.len()).filter(|at| parts[*at] >= total * NAMED_SHARE_MIN));
    named.sort_by(|one, other| parts[*other].total_cmp(&parts[*one]));
    html! {
        p.figures { b { (name) ": " (units::time(total.round() as u64)) } " · " (Vec::from_iter(named.into_iter().map(text)).join(", ")) }
        div.stack {
            @for (at, nanos) in parts.iter().enumerate().filter(|(_, nanos)| **nanos > 0.0) {
                span class=(class(at, "part")) title=(text(at)) style=(format!("width:{:.2}%", nanos / most * 100.0)) {}
            }
        }
    }
}

/// The section; nothing if no system has told.
pub(super) fn section(run: &Recording, cells: &[Cell<'_>]) -> Markup {
    let name = |cell: &Cell<'_>| match run.systems.len() {
        1 => label(cell.promise).to_owned(),
        _ => format!("{}, {}", cell.system, label(cell.promise)),
    };
    let groups = [("Median", 50.0), ("p99", 99.0)].map(|(title, percentile)| {
        let fixed = cells.iter().filter(|cell| cell.point == Point::Equal);
        (title, Vec::from_iter(fixed.filter_map(|it| Some((name(it), parts(it, percentile)?)))))
    });
    let all = || groups.iter().flat_map(|(_, bars)| bars).map(|(_, parts)| parts);
    html! { @if all().next().is_some() {
        section {
            h2 { "Where the time of an acknowledgement goes" }
            p {
                "At the fixed rate, as Ringbolt's brokers divide the time of the requests near each percentile. The \
                 rest of the client's figure lies before and after the broker: in the network, and in the client, where a request \
                 also waits while slow ones ahead of it fill the connection."
                @if run.systems.iter().any(|it| it.is_running) { " The requests of a cluster's other producers count, too." }
            }
            ul.legend {
                @for (at, part) in PARTS.iter().enumerate().filter(|(at, _)| all().any(|it| it[*at] > 0.0)) {
                    li { span class=(class(at, "key")) {} (part) }
                }
            }
            div.stacks {
                @for (title, bars) in groups.iter().filter(|(_, bars)| !bars.is_empty()) {
                    @let most = bars.iter().map(|(_, parts)| parts.iter().sum()).fold(1.0, f64::max);
                    div { h3 { (title) } @for (name, parts) in bars { (bar(name, parts, most)) } }
                }
            }
        }
    } }
}
