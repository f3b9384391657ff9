//! One host makes groups, members and transactional ids without end. It is stopped, and others go on.

use std::net::TcpListener;

use net::wire::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use net::wire::find_coordinator::FindCoordinatorRequest;
use net::wire::init_producer_id::InitProducerIdRequest;
use net::wire::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use net::wire::list_groups::ListGroupsRequest;
use net::wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use socket2::{Domain, Socket, Type};

use super::grow::until;
use super::hostile_answers::{commit, find_groups};
use super::*;

impl Broker {
    /// A client that the broker sees at 127.0.0.2.
    pub fn client_elsewhere(&self) -> Client {
        let far = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        far.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
        far.connect(&self.address.into()).unwrap();
        let (far, relay) = (TcpStream::from(far), TcpListener::bind("127.0.0.1:0").unwrap());
        let address = relay.local_addr().unwrap();
        std::thread::spawn(move || {
            let (near, _) = relay.accept().unwrap();
            std::thread::scope(|threads| {
                threads.spawn(|| std::io::copy(&mut &near, &mut &far));
                threads.spawn(|| std::io::copy(&mut &far, &mut &near));
            });
        });
        Client::connect(address, "elsewhere", PATIENCE).unwrap()
    }
}

fn offset(client: &mut Client, group_id: &str) -> ErrorCode {
    let partitions = vec![OffsetCommitRequestPartition::default()].into();
    let topics =
        vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }].into();
    let response =
        client.call_in(&OffsetCommitRequest { group_id, topics, ..Default::default() }, 7).unwrap();
    response.topics.first().unwrap().partitions.first().unwrap().error_code
}

fn classic(client: &mut Client, name: &str) -> ErrorCode {
    let metadata = name.repeat(4);
    let request = JoinGroupRequest {
        group_id: &name[..8],
        session_timeout_ms: 600_000,
        protocol_type: "connect",
        protocols: vec![JoinGroupRequestProtocol { name: "p", metadata: metadata.as_bytes() }]
            .into(),
        ..Default::default()
    };
    client.call_in(&request, 0).unwrap().error_code
}

fn consumer(client: &mut Client, name: &str) -> ErrorCode {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: &name[..8],
        member_id: "m",
        rack_id: Some(name),
        rebalance_timeout_ms: 600_000,
        subscribed_topic_names: Some(vec!["t"].into()),
        topic_partitions: Some(Vec::new().into()),
        ..Default::default()
    };
    client.call_in(&request, 1).unwrap().error_code
}

fn transactional(client: &mut Client, key: &str) -> ErrorCode {
    client.call_in(&FindCoordinatorRequest { key, key_type: 1, ..Default::default() }, 1).unwrap();
    let request = InitProducerIdRequest {
        transactional_id: Some(key),
        transaction_timeout_ms: 1_000,
        ..Default::default()
    };
    client.call_in(&request, 1).unwrap().error_code
}

#[test]
fn one_host_cannot_fill_the_coordinators() {
    for (kind, add) in [offset, classic, consumer, transactional].into_iter().enumerate() {
        let data = tempfile::tempdir().expect("a directory");
        let broker = Broker::start_with(
            data.path(),
            &[
                ("RINGBOLT_COORDINATOR_STATE_BYTES_MAX", "8000000"),
                ("RINGBOLT_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
            ],
        );
        let mut hostile = broker.client();
        create(&mut hostile, "t");
        find_groups(&mut hostile);
        commit(&mut hostile, "old", "t", 1, "");
        let add = |client: &mut Client, number: usize| {
            let name = format!("{number:x<30000}");
            until("a coordinator", || Some(add(client, &name)).filter(|code| !code.is_retriable()))
        };
        let mut taken = 0;
        // The limit also holds after the state has been counted.
        for _ in 0..3 {
            taken += (taken..100).take_while(|number| add(&mut hostile, *number).is_none()).count();
            std::thread::sleep(Duration::from_millis(550));
        }
        taken += (taken..100).take_while(|number| add(&mut hostile, *number).is_none()).count();
        let expected = if kind == 2 { 40..48 } else { 8..13 };
        assert!(expected.contains(&taken), "kind {kind}: {taken}");
        assert_eq!(add(&mut hostile, 100), ErrorCode::PolicyViolation);
        commit(&mut hostile, "old", "t", 1, "");
        assert_eq!(add(&mut broker.client_elsewhere(), 100), ErrorCode::None, "kind {kind}");
        until("a list", || {
            hostile.call(&ListGroupsRequest::default()).ok()?.error_code.is_none().then_some(())
        });
    }
}
