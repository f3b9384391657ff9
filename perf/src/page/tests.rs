//! The report of recordings with chosen figures.

use super::*;
use crate::recording::samples::{fixed, run};
use crate::recording::{Kind, RangeTime, Turn};

fn behind(turn: Turn) -> Turn {
    Turn { achieved: turn.achieved / 2.0, ..turn }
}

#[test]
fn a_saturated_line_is_drawn_dashed_and_the_legend_has_only_drawn_lines() {
    let silent = Turn { acknowledged: None, ..fixed("a", "acks=0", 1.0, 2.0) };
    let run =
        run([silent, fixed("a", "acks=1", 1.0, 2.0), behind(fixed("a", "acks=all", 50.0, 900.0))]);
    let [chart] = &percentile_curves(&run, &cells(&run).unwrap())[..] else { panic!("one chart") };
    for drawing in [chart.svg_with_legend().into_string(), chart.file("")] {
        assert_eq!(drawing.matches("<polyline").count(), 2);
        assert!(drawing.contains(r#"<polyline class="line s1" "#), "{drawing}");
        assert!(drawing.contains(r#"<polyline class="line s2 saturated" "#), "{drawing}");
        assert_eq!(drawing.matches("acks=all unsynced (saturated)").count(), 2);
        assert!(!drawing.contains("acks=0"), "{drawing}");
    }
}

#[test]
fn a_saturated_step_of_the_ladder_stays_at_its_offered_rate() {
    let step = |percent, p99| {
        let rate = f64::from(percent) * 100.0;
        let turn = fixed("a", "acks=1", 1.0, p99);
        Turn { point: Point::Percent(percent), offered: Some(rate), achieved: rate, ..turn }
    };
    let run = run([step(10, 2.0), step(50, 3.0), behind(step(90, 400.0))]);
    let [chart] = &load_curves(&run, &cells(&run).unwrap())[..] else { panic!("one chart") };
    let rates = |points: &[(f64, f64)]| Vec::from_iter(points.iter().map(|it| it.0));
    assert_eq!(rates(&chart.lines[0].points), [1.0, 5.0, 9.0]);
    assert_eq!(rates(&chart.lines[0].saturated), [9.0]);
    assert_eq!(chart.svg().into_string().matches("<circle").count(), 1);
}

#[test]
fn each_command_has_its_own_title() {
    let page = |kind| render(&Recording { kind, ..run([fixed("a", "acks=1", 1.0, 2.0)]) }).unwrap();
    assert!(page(Kind::Acks).contains("<h1>The cost of acknowledgements: a</h1>"));
    assert!(page(Kind::Bulk).contains("<h1>Throughput and latency of large batches: a</h1>"));
}

#[test]
fn the_report_opens_with_its_conclusion_in_which_names_stay_text() {
    let page = render(&run([fixed("<b>a", "acks=1", 1.0, 2.0)])).unwrap();
    let opening = r#"<main><section class="conclusion"><h2>Conclusion</h2><dl><dt>Cost</dt><dd>On &lt;b&gt;a, "#;
    assert!(page.contains(opening) && !page.contains("<b>"), "{page}");
}

#[test]
fn the_median_and_the_p99_each_have_the_causes_of_their_own_requests() {
    let range = |below_micros, requests: u64, each: [(&str, u64); 2]| {
        let micros = each.map(|(cause, micros)| (cause.to_owned(), micros * requests)).into();
        RangeTime { below_micros, requests, micros }
    };
    let composition = vec![
        range(768, 950, [("disk", 600), ("move", 100)]),
        range(458_752, 50, [("disk", 2_000), ("follower", 440_000)]),
    ];
    let silent = fixed("a", "acks=all", 1.0, 400.0);
    let text = |turn| {
        let run = run([turn]);
        composition::section(&run, &cells(&run).unwrap()).into_string()
    };
    let told = text(Turn { composition, ..silent.clone() });
    let (median, p99) = told.split_once("<h3>p99").unwrap();
    assert!(median.contains("· disk 600 µs, before and after the broker 30"), "{median}");
    assert!(median.contains(r#"title="other waits 100 µs""#), "{median}");
    assert!(p99.contains("· follower 398 ms</p>") && !p99.contains("before and after"), "{p99}");
    assert_eq!(text(silent), "");
}
