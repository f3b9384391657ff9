//! Sends arbitrary requests to a simulated broker: every API in every version, with existing and
//! unknown names, in sequence and concurrently. Each request gets a response or costs its sender
//! the connection, and the broker keeps running.

use std::time::Duration;

use engine::env::sim::Random;
use futures_lite::future;
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse, RequestTopic};
use wire::metadata::{MetadataRequest, MetadataResponse};
use wire::{ErrorCode, FRAME_LEN_BYTES, Version, metadata};

use crate::broker::{Broker, Client};
use crate::entries::{CLIENT_ID, Entry, REQUESTS};
use crate::frames::{self, below, seeded};

/// Seeds of the normal test run.
const SEEDS: u64 = 12;
/// Requests of one client.
const REQUESTS_EACH: usize = 400;
/// Clients at the same time.
const CLIENTS: u64 = 3;
/// Longest virtual time that an answer may take: JoinGroup waits for the others of its group, and a
/// client may want to wait for [`net::api::admin`]'s longest time.
const ANSWER_MAX: Duration = Duration::from_secs(1_000);

/// A frame of any API that clients may call; and which it is.
fn any(random: &Random) -> (&'static Entry, i16, Vec<u8>) {
    // If the only broker is unregistered, no other can lead its partitions.
    let served = |entry: &&Entry| {
        entry.key < wire::apis::PRIVATE_KEY_MIN && entry.name != "UnregisterBrokerRequest"
    };
    let served: Vec<&'static Entry> = REQUESTS.iter().filter(served).collect();
    let entry = served[below(random, served.len())];
    let number = entry.min + below(random, (entry.max - entry.min + 1) as usize) as i16;
    let version: Version = entry.version(number);
    let mut frame = vec![0; FRAME_LEN_BYTES];
    frame.extend_from_slice(&entry.key.to_be_bytes());
    frame.extend_from_slice(&number.to_be_bytes());
    frame.extend_from_slice(&7i32.to_be_bytes());
    frame.extend_from_slice(&(CLIENT_ID.len() as i16).to_be_bytes());
    frame.extend_from_slice(CLIENT_ID.as_bytes());
    if version.flexible {
        frame.push(0);
    }
    frames::body(&entry.shape, version, random, &mut frame);
    let len = (frame.len() - FRAME_LEN_BYTES) as i32;
    frame[..FRAME_LEN_BYTES].copy_from_slice(&len.to_be_bytes());
    (entry, number, frame)
}

/// Sends one request after another. Returns how many got a response.
async fn talk(client: &Client, random: Random) -> usize {
    let (mut on, mut answered) = (client.connect().await, 0);
    for _ in 0..REQUESTS_EACH {
        let (entry, version, frame) = any(&random);
        let late = async {
            client.sleep(ANSWER_MAX).await;
            panic!("{} {version} is not answered: {frame:02x?}", entry.name);
        };
        // Without acks there is no answer, which looks like one that is late.
        let is_silent = entry.name == "ProduceRequest";
        let patience = async {
            if is_silent {
                client.sleep(Duration::from_secs(1)).await;
                return None;
            }
            late.await
        };
        match future::or(on.exchange(&frame), patience).await {
            Some(_) => answered += 1,
            None => on = client.connect().await,
        }
    }
    answered
}

#[test]
fn any_request_is_answered_or_costs_its_sender_the_connection() {
    crate::each_seed(SEEDS, |seed| {
        let broker = Broker::start(seed, 1 + seed as usize % 3, &[]);
        let answered = broker.client(async |client| {
            let on = client.connect().await;
            let topics = ["t", "u"].map(|name| RequestTopic {
                name,
                num_partitions: 3,
                replication_factor: 1,
                ..Default::default()
            });
            let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
            let answer = on.call(&request, 7).await;
            let created: CreateTopicsResponse<'_> = answer.read();
            assert!(created.topics.iter().all(|topic| topic.error_code == ErrorCode::None));

            let talks = (0..CLIENTS).map(|n| talk(&client, seeded(seed << 8 | n)));
            let [one, two, three] = talks.collect::<Vec<_>>().try_into().ok().expect("three");
            let (one, (two, three)) = future::zip(one, future::zip(two, three)).await;

            // It serves as before.
            let topics = [metadata::RequestTopic { name: Some("after"), ..Default::default() }];
            let request = MetadataRequest {
                topics: Some((&topics).into()),
                allow_auto_topic_creation: true,
                ..Default::default()
            };
            let answer = client.connect().await.call(&request, 9).await;
            let response: MetadataResponse<'_> = answer.read();
            assert_eq!(response.topics.first().expect("one").error_code, ErrorCode::None);
            one + two + three
        });
        let asked = CLIENTS as usize * REQUESTS_EACH;
        assert!(answered > asked / 2, "only {answered} of {asked} were answered");
    });
}
