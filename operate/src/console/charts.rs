//! Charts as inline SVG. They stretch to their box, so their labels are HTML.

use std::time::Duration;

use config::units;
use engine::histogram::{BUCKETS, below_micros};
use maud::{Markup, html};

/// The first and last power of ten on a histogram's axis, in microseconds.
const DECADES: (f64, f64) = (1.0, 6.0);

/// A bar that is filled to `part` of `whole`.
pub(super) fn meter(part: u64, whole: u64, tone: &str) -> Markup {
    let width = format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64);
    html! { svg.meter.(tone) aria-hidden="true" { rect width=(width) height="6" {} } }
}

/// Values over milliseconds, on a scale from 0 to the highest.
fn line(points: &[(i64, u64)]) -> Markup {
    let [(from, _), .., (to, _)] = points else { return html! { svg {} } };
    let top = points.iter().fold(1, |top, it| it.1.max(top)) as f64;
    let place = |(at, value): &(i64, u64)| {
        format!(
            "{},{:.0} ",
            1000 * (at - from) / (to - from).max(1),
            98.0 - 92.0 * *value as f64 / top
        )
    };
    let path: String = points.iter().map(place).collect();
    html! {
        svg viewBox="0 0 1000 100" preserveAspectRatio="none" aria-hidden="true" {
            polygon points={ "0,100 " (path) "1000,100" } {}
            polyline points=(path) {}
        }
    }
}

/// A line for a table's row, thinned to about 60 points.
pub(super) fn spark(points: &[(i64, u64)]) -> Markup {
    line(&Vec::from_iter(points.iter().rev().step_by(points.len() / 60 + 1).rev().copied()))
}

/// A line with its last value, its peak and its span of time.
pub(super) fn over_time(points: &[(i64, u64)], unit: impl Fn(u64) -> String) -> Markup {
    let [(from, _), .., (to, last)] = points else {
        let last = super::view::known(points.first().map(|it| unit(it.1)));
        return html! { figure { .axis { b { (last) } } svg {} .axis { "Too few samples so far." } } };
    };
    let span = units::duration(Duration::from_millis(to.abs_diff(*from)));
    html! {
        figure {
            .axis { b { (unit(*last)) } span { "peak " (unit(points.iter().fold(0, |top, it| it.1.max(top)))) } }
            (line(points))
            .axis { span { (span) " ago" } span { "now" } }
        }
    }
}

/// A count per second, given in hundredths.
pub(super) fn count_rate(hundredths: u64) -> String {
    match hundredths {
        ..1000 => format!("{}/s", hundredths as f64 / 100.0),
        _ => units::count(hundredths / 100) + "/s",
    }
}

/// Bytes per second, given in hundredths.
pub(super) fn byte_rate(hundredths: u64) -> String {
    units::bytes(hundredths / 100) + "/s"
}

/// The upper bound of the bucket that holds this share of all durations.
fn quantile(counts: &[u64; BUCKETS], share: f64) -> String {
    let (wanted, mut seen) = (counts.iter().sum::<u64>() as f64 * share, 0);
    let bucket = counts.iter().position(|count| {
        seen += count;
        seen > 0 && seen as f64 >= wanted
    });
    match bucket.map(below_micros) {
        None => "–".into(),
        Some(None) => "minutes".into(),
        Some(Some(micros)) => units::duration(Duration::from_micros(micros)),
    }
}

/// Durations on a fixed logarithmic axis. The outer bars also hold all that lies beyond them.
pub(super) fn histogram(counts: &[u64; BUCKETS]) -> Markup {
    let below = |at| below_micros(at).map_or(f64::MAX, |micros| (micros as f64).log10());
    let first = (0..BUCKETS).take_while(|at| below(*at) <= DECADES.0).count();
    let last = (0..BUCKETS).take_while(|at| below(*at) < DECADES.1).count();
    let mut bars = vec![0; last - first + 1];
    counts.iter().enumerate().for_each(|(at, count)| bars[at.clamp(first, last) - first] += count);
    let top = bars.iter().fold(1, |top, it| top.max(*it));
    html! {
        figure {
            .axis {
                @for (name, share) in [("p50", 0.5), ("p99", 0.99), ("max", 1.0)] {
                    span { (name) " " b { (quantile(counts, share)) } }
                }
            }
            svg viewBox={ "0 0 " (bars.len()) " 105" } preserveAspectRatio="none" aria-hidden="true" {
                @for x in ["20%", "40%", "60%", "80%"] { line x1=(x) x2=(x) y1="5" y2="105" {} }
                @for (at, count) in bars.iter().enumerate().filter(|it| *it.1 > 0) {
                    @let height = (100 * count / top).max(2);
                    rect x=(at) y=(105 - height) width="0.8" height=(height) {}
                }
            }
            .axis.decades { @for label in ["10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "≥ 1 s"] { span { (label) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::histogram::{Counted, Histogram};

    use super::*;

    #[test]
    fn a_rate_below_one_is_not_zero() {
        assert_eq!([0, 20, 123_456].map(count_rate), ["0/s", "0.2/s", "1,234/s"]);
    }

    #[test]
    fn one_slow_request_in_a_hundred_shows() {
        let (times, mut all) = (Histogram::default(), Counted::default());
        assert_eq!(quantile(&all.counts, 0.5), "–");
        [100; 99].iter().chain(&[5_000_000]).for_each(|it| times.note(Duration::from_micros(*it)));
        times.add_to(&mut all);
        assert_eq!([0.99, 1.0].map(|share| quantile(&all.counts, share)), ["112 µs", "5.2 s"]);
        assert_eq!(histogram(&all.counts).0.matches("<rect").count(), 2);
    }
}
