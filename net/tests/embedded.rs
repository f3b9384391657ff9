//! Brokers inside this process. One test, because it counts the threads and descriptors of the process.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use client::Client;
use net::EmbeddedBroker;
use wire::metadata::{MetadataRequest, RequestTopic};

/// The names of a broker's topics, after it has created these.
fn topics(broker: &EmbeddedBroker, new: &[&str]) -> Vec<String> {
    let mut client = Client::connect(broker.address(), "test", Duration::from_secs(60)).unwrap();
    let topics = Some(
        new.iter().map(|name| RequestTopic { name: Some(name), ..Default::default() }).collect(),
    );
    client
        .call(&MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() })
        .unwrap();
    let all = client.call(&MetadataRequest { topics: None, ..Default::default() }).unwrap();
    all.topics.iter().map(|it| it.name.unwrap().to_string()).collect()
}

fn signals() -> Vec<String> {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    let wanted = status
        .lines()
        .filter(|line| ["SigBlk", "SigIgn", "SigCgt"].iter().any(|it| line.starts_with(it)));
    wanted.map(String::from).collect()
}

fn resources() -> [usize; 2] {
    ["/proc/self/task", "/proc/self/fd"].map(|dir| std::fs::read_dir(dir).unwrap().count())
}

#[test]
fn brokers_run_side_by_side_and_leave_nothing() {
    // The C library takes two signals of its own with the first thread.
    std::thread::spawn(|| ()).join().unwrap();
    let (signals_before, before) = (signals(), resources());
    let kept = tempfile::tempdir().unwrap();
    let settings = [("log.dirs", kept.path().to_str().unwrap()), ("shards", "2")];
    let began = Instant::now();
    let one = EmbeddedBroker::start().unwrap();
    println!("ready after {:?}", began.elapsed());
    let other = EmbeddedBroker::with_settings(&settings).unwrap();
    assert_eq!([topics(&one, &["a"]), topics(&other, &["b"])], [["a"], ["b"]]);
    assert_eq!(signals(), signals_before);

    let refused = EmbeddedBroker::with_settings(&[("num.partitions", "many")]).err().unwrap();
    assert!(refused.to_string().contains("num.partitions"), "{refused}");
    assert!(EmbeddedBroker::with_settings(&settings).is_err(), "its directory is in use");

    let (address, dir) = (one.address(), one.dir().to_owned());
    let _open = TcpStream::connect(address).unwrap();
    drop(one);
    assert!(!dir.exists());
    other.stop().unwrap();
    assert_eq!(topics(&EmbeddedBroker::with_settings(&settings).unwrap(), &[]), ["b"]);
    drop((_open, kept));

    // The kernel takes rings down after they are closed.
    let until = Instant::now() + Duration::from_secs(60);
    while resources() != before && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(resources(), before, "threads and descriptors");
    assert!(TcpStream::connect(address).is_err());
}
