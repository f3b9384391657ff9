//! Many logs, and large appends.

use std::process::Command;

use futures_lite::future::block_on;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use ringbolt::{Engine, Record};

use crate::{all, open, reopen};

#[test]
fn ten_thousand_logs_work_within_1024_descriptors() {
    const LOGS: usize = 10_000;
    if std::env::var_os("IS_LIMITED").is_none() {
        let script = r#"ulimit -n 1024 && exec "$0" --exact limits::ten_thousand_logs_work_within_1024_descriptors"#;
        let mut again = Command::new("sh");
        let output = again
            .args(["-c", script])
            .arg(std::env::current_exe().unwrap())
            .env("IS_LIMITED", "1")
            .output()
            .unwrap();
        return assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    }
    let dir = tempfile::tempdir().unwrap();
    // The program has descriptors of its own.
    let _own = Vec::from_iter((0..400).map(|_| std::fs::File::open("/dev/null").unwrap()));
    for round in 0..2 {
        let engine = Engine::open(&dir).wait().unwrap();
        let each = stream::iter(0..LOGS).map(async |number| {
            let (name, log) = (number.to_string(), engine.log(&number.to_string()).await?);
            if round == 0 {
                log.append(Record::new(&name)).await?;
            }
            assert_eq!(log.read(0, 9).await?[0].value(), name.as_bytes());
            Ok::<_, ringbolt::Error>(())
        });
        block_on(each.buffer_unordered(LOGS).try_collect::<()>()).unwrap();
        assert_eq!(engine.log_names().wait().unwrap().len(), LOGS);
        engine.close().wait().unwrap();
    }
}

#[test]
fn the_largest_append_is_stored_and_cut() {
    let (engine, log, dir) = open();
    log.append_all((0..127).map(|number| Record::new(vec![number; 1 << 20]))).wait().unwrap();
    let (_engine, log) = reopen(&engine, &dir);
    log.truncate(3).wait().unwrap();
    let records = all(&log);
    assert!(
        records.len() == 3
            && records.iter().all(|it| it.value() == vec![it.offset() as u8; 1 << 20])
    );
}
