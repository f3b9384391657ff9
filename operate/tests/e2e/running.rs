//! An operator's acts on a running process: log levels, log rotation, and a stop with few descriptors.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::grow::until;
use super::quorum::ringbolt;
use super::{Broker, closed_after, create, produce, set};

/// Starts a broker from a shell in `dir`, after `prelude`. It logs to the files `log` and `audit`.
fn start(dir: &Path, prelude: &str) -> Broker {
    let mut shell = Command::new("sh");
    shell.current_dir(dir).arg("-c").arg(format!("{prelude}\nexec \"$0\" \"$@\" 2>log"));
    shell.arg(env!("CARGO_BIN_EXE_ringbolt")).env("RINGBOLT_SHARDS", "1");
    shell.env("RINGBOLT_AUDIT_LOG_FILE", dir.join("audit")).env_remove("RINGBOLT_LOG_FILTER");
    Broker::start_by(&mut shell, &dir.join("data"))
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap_or_default()
}

#[test]
fn log_levels_change_while_the_broker_runs() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut broker = start(dir.path(), "");
    let address = broker.address.to_string();
    let config = |words: &str| {
        let line = format!("config {words} --loggers 1 -b {address}");
        let output = ringbolt(&Vec::from_iter(line.split(' ')));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    let level = |name: &str| {
        let table = config(&format!("describe {name}")).unwrap();
        table.split_whitespace().next_back().unwrap().to_owned()
    };
    for (words, why) in [
        ("set root=debug zebra=info", "no logger zebra"),
        ("set audit=off", "no logger audit"),
        ("set root=loud", "must be OFF"),
        ("unset root", "needs a level"),
    ] {
        assert!(config(words).unwrap_err().contains(why), "{words}");
    }
    assert_eq!(level("root"), "INFO");
    assert!(!read(dir.path(), "log").contains("DEBUG"));

    config("set root=OFF net=debug").unwrap();
    assert_eq!(["net.server", "security", "openraft"].map(level), ["DEBUG", "OFF", "ERROR"]);
    until("a debug line", || {
        closed_after(broker.address, &[0, 0], true);
        read(dir.path(), "log").contains("DEBUG net::").then_some(())
    });
    config("unset net").unwrap();
    assert_eq!(level("net.server"), "OFF");
    assert_eq!(broker.signal(Signal::SIGTERM), Some(0));
    assert!(!read(dir.path(), "log").contains("stopped in good order"));
    assert_eq!(read(dir.path(), "audit").matches("the loggers of broker 1").count(), 2);
}

#[test]
fn sighup_reopens_the_logs_and_the_broker_serves_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let mut broker = start(dir, "");
    let mut client = broker.client();
    create(&mut client, "t");
    for (round, setting) in [(0, "retention.bytes"), (1, "segment.bytes")] {
        for name in ["log", "audit"] {
            fs::rename(dir.join(name), dir.join(format!("{name}.old"))).unwrap();
        }
        // In the second round the audit file cannot be opened.
        if round == 1 {
            fs::create_dir(dir.join("audit")).unwrap();
        }
        kill(Pid::from_raw(broker.child.id() as i32), Signal::SIGHUP).unwrap();
        until("a new log", || read(dir, "log").contains("SIGHUP").then_some(()));
        assert_eq!(read(dir, "log").contains("cannot reopen"), round == 1);
        set(&mut client, (2, "t"), setting, "100000000");
        assert!(read(dir, if round == 0 { "audit" } else { "audit.old" }).contains(setting));
        assert_eq!(produce(&mut client, "t", "x", -1), round);
    }
    assert_eq!(broker.signal(Signal::SIGTERM), Some(0));
}

#[test]
fn a_drain_with_few_descriptors_ends_cleanly() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut broker = start(dir.path(), "ulimit -n 64");
    let mut client = broker.client();
    for topic in (0..50).map(|number| format!("t{number}")) {
        create(&mut client, &topic);
        produce(&mut client, &topic, "x", 1);
    }
    assert_eq!(broker.signal(Signal::SIGTERM), Some(0), "{}", read(dir.path(), "log"));
}
