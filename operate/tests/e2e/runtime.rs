//! The broker's event loop, as the ready line tells it, and its huge pages.

use super::*;

/// The first line that a broker prints on either stream, with so many KiB of locked memory.
fn first_line(runtime: Option<&str>, memlock: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let mut child = Command::new("bash")
        .args([
            "-c",
            r#"ulimit -l "$0" && exec "$@" 2>&1"#,
            memlock,
            env!("CARGO_BIN_EXE_ringbolt"),
        ])
        .args(["--listen", "127.0.0.1:0", "--data"])
        .arg(dir.path())
        .env_remove("RINGBOLT_IO_RUNTIME")
        .envs(runtime.map(|it| ("RINGBOLT_IO_RUNTIME", it)))
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let lines = BufReader::new(child.stdout.take().expect("its output is piped")).lines();
    let line = lines.map_while(Result::ok).find(|line| line.starts_with("ringbolt"));
    child.kill().and_then(|()| child.wait()).expect("it ends");
    line.expect("it is ready, or says why not")
}

#[test]
fn the_default_is_io_uring_and_a_fallback_names_its_reason() {
    for (runtime, memlock, expected) in [
        (None, "hard", ", using io_uring"),
        (Some("epoll"), "hard", ", using epoll"),
        (None, "64", ", using epoll: the limit of locked memory is 64 KiB"),
        (Some("uring"), "64", "ringbolt: the limit of locked memory is 64 KiB"),
    ] {
        let line = first_line(runtime, memlock);
        assert!(line.contains(expected), "{runtime:?}, {memlock}: {line}");
    }
}

/// An allocator may turn them off for its whole process, which makes direct reads and writes up to four times slower.
#[test]
fn the_cache_may_have_huge_pages() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(dir.path());
    let setting = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        status.lines().find(|line| line.starts_with("THP_enabled:")).map(str::to_owned)
    };
    assert_eq!(setting(broker.child.id()), setting(std::os::unix::process::parent_id()));
}
