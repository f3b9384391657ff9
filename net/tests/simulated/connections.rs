//! Two hosts at the broker's limits on connections.

use std::time::Duration;

use futures_lite::future;
use net::wire::api_versions::ApiVersionsRequest;
use net::wire::encode_request;

use crate::broker::{Broker, Client, Connection};
use crate::each_seed;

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
fn a_full_broker_closes_nothing_and_gives_free_places_in_turn() {
    let broker = Broker::start(1, 1, &[("max.connections", "4")]);
    let other = broker.other_host();
    broker.client(async |greedy| {
        let (mut open, _waiting) = (connect(&greedy, 4).await, connect(&greedy, 20).await);
        let late = connect(&other, 1).await;
        for on in &open {
            assert!(is_served(&greedy, on).await);
        }
        open.truncate(2);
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
