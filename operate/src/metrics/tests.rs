//! The bounds of a scrape. `scripts/operate/metrics` checks its values on a real cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use engine::histogram::{BUCKETS, Counted};
use engine::ids::{BrokerId, TopicId};
use net::metrics::survey::{Survey, Traffic};
use net::metrics::{Metrics, Stage};
use wire::ErrorCode;
use wire::apis::APIS;

use super::snapshot::*;
use super::text::{Format, page};
use super::topics::*;
use crate::lag::{GroupLag, ShareSample, TopicLag};

/// A survey of topics, each with its number and one figure for all of its counts.
fn survey(topics: impl Iterator<Item = (usize, u64)>) -> Survey {
    let topic = |(id, n): (usize, u64)| {
        let traffic = Traffic { records_in: n, bytes_in: n, bytes_out: n };
        (TopicId::from_bytes((id as u128).to_be_bytes()), n, traffic)
    };
    Survey { topics: topics.map(topic).collect(), ..Survey::default() }
}

fn name(id: TopicId, width: usize) -> Option<std::sync::Arc<str>> {
    Some(format!("{:0width$}", u128::from_be_bytes(*id.bytes())).into())
}

fn errors(count: u64) -> impl DoubleEndedIterator<Item = (ErrorKey, u64)> {
    let of = move |api| (1..120).map(move |n| ((api, ErrorCode::from_wire(n).name()), count));
    APIS.iter().flat_map(move |api| of(api.name))
}

#[test]
fn the_largest_page_fits_in_a_mebibyte() {
    const BIG: u64 = 100_000_000_000_000;
    let filling = (TOPIC_NAME_BYTES_MAX / TOPICS_MAX, GROUP_NAME_BYTES_MAX / GROUPS_MAX / 2);
    for (topic_width, group_width) in [(1, 1), filling, (249, 1000)] {
        let counted = Counted { counts: [BIG / 100; BUCKETS], sum_micros: BIG + 1 };
        // Only Produce and Fetch have the later stages.
        let stages = |key| Stage::ALL.into_iter().take(if key < 2 { 8 } else { 4 });
        let requests = APIS.iter().flat_map(|api| stages(api.key).map(|stage| (api.name, stage)));
        let mut surveys = vec![survey((0..10_000).map(|id| (id, BIG)))];
        surveys[0].follower_lag = (0..200).map(|id| (BrokerId(id), BIG)).collect();
        let time = [Ok(Duration::from_millis(1_999_999_999_999))].iter().collect();
        let sum =
            TopicLag { lag: BIG, committed: BIG, stalled: Duration::from_secs(1 << 25), time };
        let groups = Vec::from_iter((0..2000).map(|n| GroupLag {
            name: format!("{n:\"<group_width$}"),
            topics: [("t".into(), sum)].into(),
            share: Some(ShareSample {
                members: 1_000,
                in_flight: 1 << 30,
                blocked_by: Some(("t-0".into(), 1 << 50)),
            }),
            ..GroupLag::default()
        }));
        let dir = |n| Dir {
            totals: Default::default(),
            path: format!("{n:64}"),
            has_failed: false,
            late_percent: 99,
            health: Default::default(),
            space: Some((BIG, BIG)),
        };
        let snapshot = Snapshot {
            event_loop: Some(Default::default()),
            me: BrokerId(1),
            metrics: Metrics::new(256).into(),
            requests: requests.map(|key| (key, counted.clone())).collect(),
            errors: bound_errors(errors(BIG).rev(), &mut BTreeSet::new()),
            cluster: Some(Cluster::default()),
            shards: vec![Shard { polls: BIG, runnable: BIG, cpu_seconds: 1e9 }; 256],
            topics: Topics::default().update(&surveys, |id| name(id, topic_width), Instant::now()),
            surveys,
            traffic: [BIG; 3],
            groups: bound_groups(&groups),
            share_groups: super::snapshot::bound_share_groups(&groups),
            lag_failures: BIG,
            dirs: (0..64).map(dir).collect(),
            flushes: counted,
            devices: [BIG; 3],
            held_bytes_max: 1 << 30,
            process: super::system::Process::read(),
            certificate_expiries: (0..17).map(|n| (format!("{n:64}"), 1 << 32)).collect(),
            bucket: Some(super::snapshot::Bucket {
                remote: tiering::remote::Remote::new(None, tiering::keys::Keys::new("", "")).into(),
                figures: Default::default(),
                faults: Vec::new(),
            }),
        };
        let bytes = page(&snapshot, Format::Prometheus, true).len();
        println!("{bytes} bytes");
        assert!(bytes <= 1 << 20);
        assert_eq!(snapshot.groups.iter().map(|it| it.sum.lag).sum::<u64>(), 2000 * BIG);
        assert_eq!(snapshot.topics.iter().map(|it| it.size).sum::<u64>(), 10_000 * BIG);
    }
}

#[test]
fn a_topic_that_turns_busy_gets_a_series_and_no_counter_falls() {
    let (mut topics, start) = (Topics::default(), Instant::now());
    let mut scrape = |after, late: Option<u64>| {
        let shards =
            [survey((1..=TOPICS_MAX).map(|id| (id, 10))), survey(late.map(|n| (0, n)).into_iter())];
        let all = topics.update(&shards, |id| name(id, 1), start + after);
        ["0", OTHER].map(|name| all.iter().find(|it| &*it.name == name).map(|it| it.counts[0]))
    };
    assert_eq!(scrape(Duration::ZERO, Some(1)), [None, Some(1)]);
    assert_eq!(scrape(TERM / 2, Some(5)), [None, Some(5)]);
    assert_eq!(scrape(TERM, Some(7)), [Some(2), Some(5)]);
    assert_eq!(scrape(TERM, None), [None, Some(5)]);
    assert_eq!(topics.total[0], TOPICS_MAX as u64 * 10 + 7);
}

#[test]
fn an_error_keeps_its_series_when_others_appear() {
    let mut named = BTreeSet::new();
    let before = bound_errors(errors(1).skip(1000), &mut named);
    let after = bound_errors(errors(1), &mut named);
    assert!(before.keys().eq(after.keys()) && after.len() == ERRORS_MAX + 1);
    assert_eq!(after[&(OTHER, OTHER)], before[&(OTHER, OTHER)] + 1000);
}

#[test]
fn the_format_goes_by_the_weights_in_accept() {
    let open = |rest| Format::accepted(&format!("application/openmetrics-text{rest}"));
    assert_eq!(open(";version=1.0.0;q=0.5, text/plain;q=0.4"), Format::OpenMetrics);
    assert_eq!([open(";q=0.5,text/plain"), open("; q=0"), open(";q=x")], [Format::Prometheus; 3]);
    assert_eq!(Format::accepted("*/*"), Format::Prometheus);
}
