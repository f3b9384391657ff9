//! Appends: their order, their conditions, and the handles that make them.

use futures_lite::future::block_on;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use ringbolt::{
    Append, Call, Durability, Engine, Error, ErrorKind, Log, Options, Reader, Record, StoredRecord,
};

use crate::{all, open, reopen, texts};

#[test]
fn the_handles_go_to_any_thread() {
    fn shared<T: Send + Sync + Clone + 'static>() {}
    fn sent<T: Send + Unpin + 'static>() {}
    shared::<Engine>();
    shared::<Log>();
    shared::<StoredRecord>();
    shared::<Error>();
    sent::<Call<Log>>();
    sent::<Append<u64>>();
    sent::<Reader>();
}

#[test]
fn the_appends_that_one_task_has_in_flight_keep_their_order_beyond_the_limit_of_the_queue() {
    let (_engine, log, _dir) = open();
    let value = |number: u64| {
        number.to_be_bytes().repeat(if number.is_multiple_of(3) { 150_000 } else { 1 })
    };
    let appends = stream::iter(0..600)
        .map(|number| log.append(Record::new(value(number))).durability(Durability::Accepted));
    let offsets: Vec<u64> = block_on(appends.buffered(600).try_collect()).unwrap();
    assert_eq!(offsets, Vec::from_iter(0..600));
    assert!(log.scan(0).blocking().map(Result::unwrap).all(|it| it.value() == value(it.offset())));
}

#[test]
fn of_the_appends_that_expect_one_end_exactly_one_is_taken() {
    let (_engine, log, _dir) = open();
    for end in 0..20 {
        let results: Vec<_> = std::thread::scope(|scope| {
            let append = || log.append_all(["a", "b"].map(Record::new)).if_end(2 * end).wait();
            [(); 4]
                .map(|()| scope.spawn(append))
                .map(|it| it.join().unwrap().map_err(|it| it.kind()))
                .into()
        });
        let conflict = Err(ErrorKind::Conflict { end: 2 * end + 2 });
        assert_eq!(results.iter().filter(|it| **it == conflict).count(), 3, "{results:?}");
        assert!(results.contains(&Ok(2 * end..2 * end + 2)));
    }
    assert_eq!(log.append_all([]).if_end(40).wait().unwrap(), 40..40);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_write_to_logs_on_several_shards_whose_number_may_change() {
    let dir = tempfile::tempdir().unwrap();
    for (round, shards) in [3, 1, 2].into_iter().enumerate() {
        let engine =
            Engine::open_with(&dir, Options { shards, ..Options::default() }).await.unwrap();
        let tasks = (0..40).map(|task| {
            let engine = engine.clone();
            tokio::spawn(async move {
                let log = engine.log(&format!("log {}", task % 10)).await?;
                try_join_all((0..5).map(|_| log.append(Record::new("x")))).await
            })
        });
        assert!(try_join_all(tasks).await.unwrap().iter().all(Result::is_ok));
        let names = engine.log_names().await.unwrap();
        assert_eq!(names, Vec::from_iter((0..10).map(|it| format!("log {it}"))));
        for name in names {
            assert_eq!(
                engine.log(&name).await.unwrap().offsets().await.unwrap(),
                0..20 * (round as u64 + 1)
            );
        }
    }
}

#[test]
fn a_lone_writer_that_is_polled_for_can_still_cancel_and_overlap_its_appends() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { busy_poll: std::time::Duration::from_millis(10), ..Options::default() };
    let log = Engine::open_with(&dir, options).wait().unwrap().log("t").wait().unwrap();
    let mut expected = Vec::new();
    for round in 0..40 {
        for offset in (expected.len() as u64..).take(5) {
            assert_eq!(log.append(Record::new("alone")).wait().unwrap(), offset);
        }
        expected.extend(["alone"; 5]);
        if round % 2 == 0 {
            block_on(futures_lite::future::poll_once(log.append(Record::new("dropped"))));
            expected.resize(log.offsets().wait().unwrap().end as usize, "dropped");
        } else {
            let offsets = block_on(try_join_all((0..3).map(|_| log.append(Record::new("three")))));
            assert_eq!(offsets.unwrap(), Vec::from_iter((expected.len() as u64..).take(3)));
            expected.extend(["three"; 3]);
        }
    }
    assert_eq!(texts(&all(&log)), expected);
}

#[test]
fn the_last_drop_syncs_and_releases_the_directory() {
    let (engine, log, dir) = open();
    drop(engine);
    log.append(Record::new("kept")).durability(Durability::Accepted).wait().unwrap();
    assert_eq!(Engine::open(&dir).wait().unwrap_err().kind(), ErrorKind::Locked);
    drop(log);
    assert_eq!(std::fs::read_dir(dir.path().join("journal")).unwrap().count(), 0);
    let log = Engine::open(&dir).wait().unwrap().log("t").wait().unwrap();
    assert_eq!(texts(&all(&log)), ["kept"]);
}

#[test]
fn a_close_finishes_the_calls_that_have_begun_and_ends_all_handles() {
    let (engine, log, dir) = open();
    let mut follower = log.follow(0);
    let appends = try_join_all((0..30).map(|_| log.append(Record::new("x"))));
    let (appended, closed) = block_on(futures_lite::future::zip(appends, engine.close()));
    assert_eq!((appended.unwrap().len(), closed.is_ok()), (30, true));
    assert_eq!(log.append(Record::new("late")).wait().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(engine.log("t").wait().unwrap_err().kind(), ErrorKind::Closed);
    let last = std::iter::from_fn(|| block_on(follower.next())).last();
    assert_eq!(last.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(all(&reopen(&engine, &dir).1).len(), 30);
}

#[test]
fn a_deleted_log_is_gone_for_its_handles_and_its_name_is_free() {
    let (engine, log, dir) = open();
    log.append(Record::new("old")).wait().unwrap();
    let mut follower = log.follow(1);
    engine.delete_log("t").wait().unwrap();
    assert_eq!(block_on(follower.next()).unwrap().unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(engine.delete_log("t").wait().unwrap_err().kind(), ErrorKind::NotFound);
    assert!(engine.log_names().wait().unwrap().is_empty());
    assert_eq!(engine.log("t").wait().unwrap().append(Record::new("new")).wait().unwrap(), 0);
    assert_eq!(log.append(Record::new("late")).wait().unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(texts(&all(&reopen(&engine, &dir).1)), ["new"]);
}

#[test]
fn the_logs_of_a_store_open_with_their_compressed_batches() {
    use ringbolt::batch::{BatchBuilder, Codec, NewRecord, check_trusted};
    let dir = tempfile::tempdir().unwrap();
    let mut builder = BatchBuilder::new(1 << 20).codec(Codec::Zstd);
    for value in ["two", "three"] {
        builder.push(&NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() }).unwrap();
    }
    ringbolt::run(async |env| {
        let log = ringbolt::Store::open(&env, &dir).await?.log("t").await?;
        log.append(["one"]).await?;
        log.append_batch(&check_trusted(&builder.build().unwrap()).unwrap()).await?;
        log.sync().await
    })
    .unwrap();
    let log = Engine::open(&dir).wait().unwrap().log("t").wait().unwrap();
    assert_eq!(texts(&all(&log)), ["one", "two", "three"]);
    log.truncate(2).wait().unwrap();
    assert_eq!(texts(&all(&log)), ["one", "two"]);
}
