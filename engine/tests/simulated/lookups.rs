//! The cost of reads, of searches by time, of index files and of truncations. The model checks their results.

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::Sim;
use engine::env::{File, Open};
use engine::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use engine::log::{Bounds, Limit, Log};
use engine::time::Timestamp;

use crate::descriptors::{append, open, start};

/// Four of its batches are just over the limit.
#[test]
fn a_read_leaves_out_the_batch_that_crosses_its_limit() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let shared = start(&env, Bounds::default()).await;
        let log = open(&env, 0, LogConfig::default(), &shared).await;
        for _ in 0..30 {
            let mut builder = BatchBuilder::new(1 << 20);
            let record = NewRecord { value: Some(&[7; 256 << 10]), ..NewRecord::default() };
            builder.push(&record).expect("room");
            let batch = builder.build().expect("uncompressed");
            log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("taken");
        }
        log.close().await.expect("a healthy disk");
        let log = open(&env, 0, LogConfig::default(), &shared).await;
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        log.read(Offset::new(29), limit).await.expect("it loads the index");
        let (before, mut from) = (node.disk().read_bytes(), Offset::ZERO);
        while from < log.end() {
            node.disk().drop_page_cache();
            from = log.read(from, limit).await.expect("a healthy disk").next;
        }
        let read = node.disk().read_bytes() - before;
        assert!((log.size()..log.size() / 50 * 51).contains(&read), "{read} of {}", log.size());
    })
    .expect("it runs");
}

/// Damage shows which bytes a search reads.
#[test]
fn a_search_by_time_reads_only_near_its_result() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        for time in 0..1_000 {
            let mut builder = BatchBuilder::new(1 << 20);
            let (timestamp, value) = (Timestamp(time), Some(&[7; 1_000][..]));
            builder.push(&NewRecord { timestamp, value, ..NewRecord::default() }).expect("room");
            let batch = builder.build().expect("uncompressed");
            log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("taken");
        }
        log.flush().await.expect("a healthy disk");
        let segment = node.disk().files().into_iter().find(|path| path.ends_with(".log"));
        let segment = segment.expect("one");
        // Among the records that will be deleted, and among the others.
        assert!([500_000, 1_020_000].iter().all(|at| node.disk().rot(segment.as_ref(), 8 * at)));
        log.delete_before(Offset::new(900), log.end()).await.expect("a healthy disk");
        let first = log.find_time(Timestamp(0), log.end()).await.expect("it reads no damage");
        let latest = log.max_time(log.end()).await.expect("it reads no damage");
        assert_eq!(
            [first, latest].map(|it| it.map(|it| it.offset.value())),
            [Some(900), Some(999)]
        );
    })
    .expect("it runs");
}

/// Damage at the start of each index and all over the older segments shows that only their summaries are read.
#[test]
fn a_start_and_a_search_by_time_pass_over_older_segments() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let config = LogConfig { segment_bytes: 50_000, ..LogConfig::default() };
        let shared = start(&env, Bounds::default()).await;
        let log = open(&env, 0, config, &shared).await;
        (0..200).for_each(|time| append(&log, time));
        log.close().await.expect("a healthy disk");
        let mut older = node.disk().files();
        older.retain(|path| path.ends_with(".log") || path.ends_with(".index"));
        for path in older.iter().filter(|path| !path.contains("0184.")) {
            let file = env.open(path.as_ref(), Open::Write).expect("it is there");
            let len =
                if path.ends_with(".log") { file.size().await.expect("it has one") } else { 8 };
            file.put(&vec![0; len as usize], 0).expect("it has room");
        }
        let reopened = Log::reopen(&env, log.dir(), log.identity(), config.into(), &shared).await;
        let (log, _) = reopened.expect("the summaries prove that no offset is missing");
        let found = log.find_time(Timestamp(190), log.end()).await.expect("it reads no damage");
        let latest = log.max_time(log.end()).await.expect("it reads no damage");
        assert_eq!(
            [found, latest].map(|it| it.map(|it| it.offset.value())),
            [Some(190), Some(199)]
        );
    })
    .expect("it runs");
}

#[test]
fn a_checkpoint_only_adds_to_the_index_file() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        let index = log.dir().join(format!("{:020}.index", 0));
        let mut before = Vec::new();
        for batches in [500, 1, 20] {
            (0..batches).for_each(|_| append(&log, 0));
            log.maintain().await.expect("a healthy disk");
            let now = node.disk().bytes(&index).expect("it was saved");
            assert!(now.starts_with(&before) && now.len() - before.len() <= 50 + batches * 8);
            before = now;
        }
    })
    .expect("it runs");
}

/// The producer's window has lost the truncated batches, so its state is replayed from a checkpoint.
#[test]
fn a_truncation_reads_only_from_the_last_checkpoint_below_its_cut() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        (0..500).for_each(|_| append(&log, 0));
        log.set_committed(log.end());
        log.maintain().await.expect("a healthy disk");
        for sequence in 0..20 {
            let base_sequence = Some(Sequence::ZERO.plus(sequence));
            let (id, epoch) = (ProducerId(1), ProducerEpoch(0));
            let mut builder =
                BatchBuilder::new(1 << 20).producer(Producer { id, epoch, base_sequence });
            builder.push(&NewRecord::default()).expect("it has room");
            let batch = builder.build().expect("uncompressed");
            log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("taken");
            // These would replace both checkpoints, if they did not wait for the high watermark.
            log.maintain().await.expect("a healthy disk");
        }
        let segment = log.dir().join(format!("{:020}.log", 0));
        assert!(node.disk().rot(&segment, 8 * 250_000));
        let end = log.truncate_to(Offset::new(500)).await.expect("it reads no damage");
        let limit = Limit { bytes_max: 1, bound: end, at_least_one: true };
        assert_eq!(log.read(Offset::new(499), limit).await.expect("the index is kept").next, end);
    })
    .expect("it runs");
}
