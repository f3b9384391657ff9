//! Hosts at the broker's limits on connections, and on their memory.

use std::collections::VecDeque;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use futures_lite::future;
use wire::api_versions::ApiVersionsRequest;
use wire::encode_request;

use crate::broker::{Broker, Client, Connection};
use crate::costly::create;
use crate::each_seed;
use crate::long_batches::{base_of, produce};

/// Whether a request is answered within two seconds.
async fn is_served(client: &Client, on: &Connection) -> bool {
    let frame = encode_request(&ApiVersionsRequest::default(), 0, 7, None).into_bytes();
    let late = async {
        client.sleep(Duration::from_secs(2)).await;
        None
    };
    future::or(on.exchange(&frame), late).await.is_some()
}

async fn connect(client: &Client, count: usize) -> Vec<Connection> {
    let mut all = Vec::new();
    while all.len() < count {
        all.push(client.connect().await);
    }
    client.sleep(Duration::from_secs(1)).await;
    all
}

#[test]
fn a_host_that_has_all_connections_keeps_no_other_out() {
    let broker = Broker::start(1, 2, &[("max.connections", "64")]);
    let other = broker.other_host();
    broker.client(async |greedy| {
        let (open, waiting) = (connect(&greedy, 64).await, connect(&greedy, 20).await);
        let (late, beyond) = (connect(&other, 2).await, connect(&other, 1).await);
        for on in open.iter().chain(&late) {
            assert!(is_served(&greedy, on).await);
        }
        assert!(!is_served(&greedy, &waiting[0]).await && !is_served(&other, &beyond[0]).await);
    });
}

#[test]
fn a_full_broker_closes_nothing_and_gives_free_places_in_turn() {
    let broker = Broker::start(1, 1, &[("max.connections", "4")]);
    let other = broker.other_host();
    broker.client(async |greedy| {
        let _share = connect(&other, 1).await;
        let (mut open, _waiting) = (connect(&greedy, 3).await, connect(&greedy, 20).await);
        let late = connect(&other, 1).await;
        for on in &open {
            assert!(is_served(&greedy, on).await);
        }
        open.truncate(1);
        assert!(is_served(&other, &late[0]).await);
    });
}

#[test]
fn a_flood_of_connections_leaves_another_host_its_part_of_the_rate() {
    each_seed(3, |seed| {
        let settings = [("max.connection.creation.rate", "10")];
        let broker = Broker::start(seed, 1 + seed as usize % 3, &settings);
        let other = broker.other_host();
        broker.client(async |greedy| {
            let flood = connect(&greedy, 200).await;
            assert!(is_served(&other, &other.connect().await).await);
            assert!(!is_served(&greedy, &flood[199]).await, "the rate holds");
        });
    });
}

/// Two hosts use up the shard's memory with requests that stall below 64 KiB each. Returns how many
/// seconds a Produce of 100 KB takes then, from one of them or from a third host.
fn seconds_beside_stalled_requests(from_third_host: bool) -> u64 {
    let broker = Broker::start(1, 1, &[("shard.queued.bytes.max", "16777216")]);
    let (second, third) = (broker.other_host(), broker.other_host());
    let mut builder = BatchBuilder::new(1 << 20);
    builder.push(&NewRecord { value: Some(&[1; 100_000]), ..Default::default() }).expect("room");
    let frame = produce(0, &builder.build().expect("uncompressed"));
    let part = [&79_000u32.to_be_bytes()[..], &[0; 17_000]].concat();
    broker.client(async |first| {
        let on = if from_third_host { &third } else { &first }.connect().await;
        create(&on, 1, &[]).await;
        let (one, other) = (connect(&first, 150).await, connect(&second, 150).await);
        for stalled in one.iter().zip(&other).flat_map(<[_; 2]>::from) {
            let pause = first.sleep(Duration::from_millis(2));
            future::or(async { _ = stalled.exchange(&part).await }, pause).await;
        }
        let begun = first.now();
        let written = async { _ = base_of(&on.exchange(&frame).await.expect("an answer")) };
        future::or(written, first.sleep(Duration::from_secs(60))).await;
        first.now().since(begun).as_secs()
    })
}

#[test]
fn two_hosts_that_hold_all_memory_delay_no_third() {
    assert_eq!(seconds_beside_stalled_requests(true), 0);
}

#[test]
fn many_small_requests_that_stall_lose_their_memory() {
    let seconds = seconds_beside_stalled_requests(false);
    assert!(seconds <= 32, "{seconds} s");
}

/// Two hosts keep 16 MiB of memory used up, and renew their connections before the guard would close
/// them. Meanwhile a third host does `work`, on a topic without records.
fn beside_renewed_requests(work: impl AsyncFnOnce(&Client, &Connection)) {
    let broker = Broker::start(1, 1, &[("shard.queued.bytes.max", "16777216")]);
    let (second, third) = (broker.other_host(), broker.other_host());
    let part = [&79_000u32.to_be_bytes()[..], &[0; 17_000]].concat();
    broker.client(async |first| {
        let on = third.connect().await;
        create(&on, 1, &[]).await;
        let renew = async {
            let mut stalled = VecDeque::new();
            for host in [&first, &second].into_iter().cycle() {
                let (new, pause) = (host.connect().await, Duration::from_millis(2));
                future::or(async { _ = new.exchange(&part).await }, host.sleep(pause)).await;
                stalled.push_back((host.now(), new));
                stalled.pop_front_if(|(since, _)| host.now().since(*since).as_secs() >= 4);
            }
        };
        let work = async {
            third.sleep(Duration::from_secs(4)).await;
            work(&third, &on).await;
        };
        future::or(work, renew).await;
    });
}

#[test]
fn a_slow_request_does_not_pay_for_hosts_that_renew_theirs() {
    let mut builder = BatchBuilder::new(1 << 20);
    builder.push(&NewRecord { value: Some(&[1; 200_000]), ..Default::default() }).expect("room");
    let frame = produce(0, &builder.build().expect("uncompressed"));
    beside_renewed_requests(async |client, on| {
        let (first, rest) = frame.split_at(100_000);
        let closed = async { panic!("the broker has sent {:?}", on.exchange(first).await) };
        future::or(closed, client.sleep(Duration::from_secs(8))).await;
        let begun = client.now();
        base_of(&on.exchange(rest).await.expect("an answer"));
        assert_eq!(client.now().since(begun).as_secs(), 0);
    });
}

#[test]
fn a_small_request_that_stalls_does_not_keep_the_right_to_exceed_the_budget() {
    let settings = [("shard.queued.bytes.max", "16777216"), ("connections.max.stall.ms", "2000")];
    let broker = Broker::start(1, 1, &settings);
    let (second, third) = (broker.other_host(), broker.other_host());
    let part = |bytes| [&90_000_000u32.to_be_bytes()[..], &vec![0; bytes]].concat();
    broker.client(async |first| {
        let (large, small) = (connect(&first, 1).await, connect(&first, 1).await);
        let send = async |on: &Connection, bytes, seconds| {
            let closed = async { on.exchange(&part(bytes)).await.is_none() };
            let open = async {
                first.sleep(Duration::from_secs(seconds)).await;
                false
            };
            future::or(closed, open).await
        };
        send(&large[0], 20 << 20, 1).await;
        let others = async {
            first.sleep(Duration::from_secs(2)).await;
            drop(large);
            let (one, other) = (second.connect().await, third.connect().await);
            future::zip(send(&one, 20 << 20, 4), send(&other, 20 << 20, 4)).await;
            false
        };
        assert!(future::or(send(&small[0], 300_000, 60), others).await, "it is closed");
    });
}
