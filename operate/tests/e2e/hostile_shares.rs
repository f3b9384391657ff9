//! One host makes groups, members and transactional ids without end. It is stopped, and others go on.

use std::net::{Shutdown, TcpListener};

use socket2::{Domain, Socket, Type};
use wire::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use wire::delete_groups::DeleteGroupsRequest;
use wire::find_coordinator::FindCoordinatorRequest;
use wire::init_producer_id::InitProducerIdRequest;
use wire::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use wire::list_groups::ListGroupsRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::sync_group::SyncGroupRequest;

use super::grow::until;
use super::hostile_answers::{commit, create_with, find_groups};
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
            // The end of either side reaches the other.
            let pass = |mut from: &TcpStream, mut to: &TcpStream| {
                _ = std::io::copy(&mut from, &mut to);
                _ = to.shutdown(Shutdown::Write);
            };
            std::thread::scope(|threads| {
                threads.spawn(|| pass(&near, &far));
                pass(&far, &near);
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
    join(client, 0, (&name[..8], ""), name.repeat(4).as_bytes()).0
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
fn one_host_fills_the_coordinators_and_locks_no_other_out() {
    for (kind, add) in [offset, classic, consumer, transactional].into_iter().enumerate() {
        let data = tempfile::tempdir().expect("a directory");
        let (broker, mut hostile) = with_8_megabytes(data.path());
        let add = |client: &mut Client, number: usize| {
            let name = format!("{number:x<30000}");
            until("a coordinator", || Some(add(client, &name)).filter(|code| !code.is_retriable()))
        };
        let taken = (0..200).take_while(|number| add(&mut hostile, *number).is_none()).count();
        // They take 90, 480, 125 and 60 KB each.
        assert!([85..95, 15..19, 60..70, 130..140][kind].contains(&taken), "kind {kind}: {taken}");
        assert_eq!(add(&mut hostile, 200), ErrorCode::PolicyViolation);
        commit(&mut hostile, "old", "t", 1, "");
        let other = &mut broker.client_elsewhere();
        assert_eq!(offset(other, "of another host"), ErrorCode::None, "kind {kind}");
        until("a list", || {
            hostile.call(&ListGroupsRequest::default()).ok()?.error_code.is_none().then_some(())
        });
    }
}

#[test]
fn a_restart_makes_no_new_room() {
    for (add, expected) in [offset, transactional].into_iter().zip([85..105, 130..155]) {
        let data = tempfile::tempdir().expect("a directory");
        let (mut broker, _) = with_8_megabytes(data.path());
        let mut taken = 0;
        for _ in 0..3 {
            let client = &mut broker.client();
            let mut add = |number: &usize| {
                let name = format!("{number:x<30000}");
                until("an answer", || Some(add(client, &name)).filter(|it| !it.is_retriable()))
                    .is_none()
            };
            // These wait until all is loaded. The next one has it counted.
            (0..=taken).for_each(|number| _ = add(&number));
            std::thread::sleep(Duration::from_millis(200));
            taken += (taken..200).take_while(add).count();
            broker.signal(Signal::SIGKILL);
            broker = start_with_8_megabytes(data.path());
        }
        assert!(expected.contains(&taken), "{taken}");
    }
}

fn start_with_8_megabytes(data: &Path) -> Broker {
    let variables = [
        ("RINGBOLT_COORDINATOR_STATE_BYTES_MAX", "8000000"),
        ("RINGBOLT_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        ("RINGBOLT_OFFSETS_TOPIC_NUM_PARTITIONS", "1"),
    ];
    Broker::start_with(data, &variables)
}

fn with_8_megabytes(data: &Path) -> (Broker, Client) {
    let broker = start_with_8_megabytes(data);
    let mut client = broker.client();
    create(&mut client, "t");
    find_groups(&mut client);
    commit(&mut client, "old", "t", 1, "");
    (broker, client)
}

/// A heartbeat of the only member of a group. Returns its epoch.
fn beat(client: &mut Client, group: usize, member_epoch: i32) -> Result<i32, ErrorCode> {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: &group.to_string(),
        member_id: "m",
        member_epoch,
        rebalance_timeout_ms: 600_000,
        subscribed_topic_names: Some(vec!["late"].into()),
        topic_partitions: Some(Vec::new().into()),
        ..Default::default()
    };
    epoch_after(client, &request)
}

/// Retries as a consumer does: a refusal is final only after the state has been counted.
fn epoch_after(
    client: &mut Client,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Result<i32, ErrorCode> {
    until("a final answer", || {
        let response = client.call_in(request, 1).unwrap();
        let code = Some(response.error_code).filter(|code| !code.is_retriable())?;
        Some(code.is_none().then_some(response.member_epoch).ok_or(code))
    })
}

#[test]
fn assignments_of_a_later_topic_are_charged() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut hostile) = with_8_megabytes(data.path());
    let epochs: Vec<_> =
        (0..1_200).map(|group| beat(&mut hostile, group, 0).expect("room")).collect();
    create_with(&mut hostile, "late", 300);
    std::thread::sleep(Duration::from_millis(1_100));
    // Each group would take 144 KB more. Those without room stay in their epoch.
    let grows = |&(group, epoch): &(usize, &i32)| {
        beat(&mut hostile, group, *epoch).expect("it stays") > *epoch
    };
    let grown = epochs.iter().enumerate().filter(grows).count();
    assert!((1..20).contains(&grown), "{grown}");
    assert!(beat(&mut broker.client_elsewhere(), 2_000, 0).is_ok());
}

#[test]
fn converted_groups_are_charged() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut hostile) = with_8_megabytes(data.path());
    create_with(&mut hostile, "wide", 2_000);
    let converted = (0..30).map_while(|group| {
        assert_eq!(subscribe(&mut hostile, group), ErrorCode::None);
        beat(&mut hostile, group, 0).ok()
    });
    assert_eq!(converted.count(), 8, "each takes a megabyte");
    assert!(beat(&mut broker.client_elsewhere(), 2_000, 0).is_ok());
}

#[test]
fn a_static_member_returns_although_the_coordinators_are_full() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut client) = with_8_megabytes(data.path());
    create_with(&mut client, "wide", 100);
    assert_eq!([0, 1].map(|group| subscribe(&mut client, group)), [ErrorCode::None; 2]);
    beat(&mut client, 1, 0).expect("the second group is converted");
    let fill = |client: &mut Client, from: usize, until: usize| {
        (from..until).all(|group| beat(client, group, 0).is_ok())
    };
    assert!(!fill(&mut client, 2, 10_000));
    // Others take from the reserve.
    assert!(fill(&mut broker.client_elsewhere(), 10_000, 10_040));
    assert_eq!([0, 1].map(|group| subscribe(&mut client, group)), [ErrorCode::None; 2]);
}

/// A static classic member joins without an id, and subscribes to the topic `wide`.
fn subscribe(client: &mut Client, group: usize) -> ErrorCode {
    // Version 0 of a subscription: one topic, and no user data.
    let metadata = b"\0\0\0\0\0\x01\0\x04wide\xff\xff\xff\xff";
    let request = JoinGroupRequest {
        group_id: &group.to_string(),
        group_instance_id: Some("static"),
        rebalance_timeout_ms: 600_000,
        session_timeout_ms: 600_000,
        protocol_type: "consumer",
        protocols: vec![JoinGroupRequestProtocol { name: "range", metadata }].into(),
        ..Default::default()
    };
    until("a final answer", || {
        Some(client.call_in(&request, 5).unwrap().error_code).filter(|code| !code.is_retriable())
    })
}

/// The error, the generation and the member id of a JoinGroup.
fn join(
    client: &mut Client,
    version: i16,
    (group_id, member_id): (&str, &str),
    metadata: &[u8],
) -> (ErrorCode, i32, String) {
    let request = JoinGroupRequest {
        group_id,
        member_id,
        session_timeout_ms: 600_000,
        protocol_type: "connect",
        protocols: vec![JoinGroupRequestProtocol { name: "p", metadata }].into(),
        ..Default::default()
    };
    let response = client.call_in(&request, version).unwrap();
    (response.error_code, response.generation_id, response.member_id.into())
}

#[test]
fn timers_and_stored_generations_hide_no_memory() {
    let data = tempfile::tempdir().expect("a directory");
    // On a small machine the estimates of these joins would reach the default limit before they are counted.
    let variables = [
        ("RINGBOLT_OFFSETS_TOPIC_NUM_PARTITIONS", "1"),
        ("RINGBOLT_COORDINATOR_STATE_BYTES_MAX", "2000000000"),
    ];
    let broker = Broker::start_with(data.path(), &variables);
    let mut hostile = broker.client();
    create(&mut hostile, "t");
    find_groups(&mut hostile);
    commit(&mut hostile, "old", "t", 1, "");
    let before = broker.resident_bytes();
    for at in 0..2_000 {
        let group = format!("{:x<32000}", at % 2);
        assert_eq!(join(&mut hostile, 4, (&group, ""), b"").0, ErrorCode::MemberIdRequired);
    }
    assert!(broker.resident_bytes() < before + (32 << 20));
    let data = tempfile::tempdir().expect("a directory");
    let (_broker, mut hostile) = with_8_megabytes(data.path());
    // Each round leaves metadata that only the last assigned generation still has.
    let mut groups = (0..).map(|group| group.to_string());
    let rounds = [(); 4].map(|()| {
        // This has the state counted, so that no estimate of earlier requests is left.
        std::thread::sleep(Duration::from_millis(1_100));
        join(&mut hostile, 4, ("counted", ""), b"");
        std::thread::sleep(Duration::from_millis(100));
        let stored = groups.by_ref().map_while(|group_id| {
            let (code, generation_id, member_id) =
                join(&mut hostile, 0, (&group_id, ""), &[0; 20_000]);
            let (group_id, member_id) = code.is_none().then_some((&*group_id, &*member_id))?;
            hostile
                .call_in(
                    &SyncGroupRequest { group_id, generation_id, member_id, ..Default::default() },
                    0,
                )
                .unwrap();
            Some(join(&mut hostile, 0, (group_id, member_id), b""))
        });
        stored.take(200).count()
    });
    assert!(rounds.iter().sum::<usize>() < 120 && rounds[3] * 3 < rounds[0] * 2, "{rounds:?}");
}

#[test]
fn a_deleted_group_leaves_no_timers() {
    let data = tempfile::tempdir().expect("a directory");
    let variables = [("RINGBOLT_OFFSETS_TOPIC_NUM_PARTITIONS", "1")];
    let broker = Broker::start_with(data.path(), &variables);
    let mut hostile = broker.client();
    find_groups(&mut hostile);
    let (before, group) = (broker.resident_bytes(), "x".repeat(32_000));
    for _ in 0..2_000 {
        until("an id", || {
            (join(&mut hostile, 4, (&group, ""), b"").0 == ErrorCode::MemberIdRequired)
                .then_some(())
        });
        let request = DeleteGroupsRequest { groups_names: vec![&*group].into() };
        assert!(hostile.call(&request).unwrap().results.first().unwrap().error_code.is_none());
    }
    assert!(broker.resident_bytes() < before + (48 << 20), "{before} {}", broker.resident_bytes());
}

#[test]
fn a_subscription_that_is_padded_with_duplicates_is_charged() {
    let data = tempfile::tempdir().expect("a directory");
    let (_broker, mut hostile) = with_8_megabytes(data.path());
    let names: Vec<_> = (0..30).map(|at| format!("{at:x<32000}")).collect();
    let mut subscribe = |member: usize, member_epoch, left_out: Option<usize>| {
        let name = |at| &*names[if Some(at) == left_out { at + 1 } else { at }];
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g",
            member_id: &member.to_string(),
            member_epoch,
            rebalance_timeout_ms: 600_000,
            subscribed_topic_names: Some((0..names.len()).map(name).collect()),
            topic_partitions: Some(Vec::new().into()),
            ..Default::default()
        };
        epoch_after(&mut hostile, &request)
    };
    let epochs: Vec<_> = (0..5).map(|member| subscribe(member, 0, None).unwrap()).collect();
    let mut codes = (0..5).map(|member| subscribe(member, epochs[member], Some(member)));
    assert_eq!(codes.find_map(Result::err), Some(ErrorCode::PolicyViolation));
}
