//! A member of a classic group. It joins, gets its assignment from the group's leader, reads,
//! commits, and starts over after a rebalance.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coordinator::group::consumer::embedded::{self, Named};
use engine::env::{Env, Queue};
use engine::ids::PartitionIndex;
use engine::time::Instant;
use engine::wait::Watch;
use wire::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, JoinGroupResponseMember,
};
use wire::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use wire::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use wire::{Array, ErrorCode};

use super::group_member::{Answered, GroupMember};
use super::groups::{HEARTBEAT, MAX_WAIT, Mishap, REBALANCE, between, mishap};
use super::line::Come;
use super::oracle::{Broken, Invariant, Place};
use super::world::{TOPICS, places};

const KIND: &str = "consumer";
const PROTOCOL: &str = "range";

struct Classic {
    consumer: Rc<GroupMember>,
    /// Empty while it has none.
    id: String,
    generation: i32,
    /// The member's partitions; `None` while it is joining.
    owned: Option<Vec<Place>>,
    next_beat: Instant,
    next_commit: Instant,
}

/// Runs a member until `finish` is raised. It may misbehave until `calm` is raised.
pub async fn attend(consumer: Rc<GroupMember>, calm: Watch, finish: Watch) {
    let now = consumer.now();
    let mut member = Classic {
        consumer,
        id: String::new(),
        generation: -1,
        owned: None,
        next_beat: now,
        next_commit: now,
    };
    while finish.value() == 0 {
        match member.turn().await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => member.on_error(error),
            Err(stop) => {
                member.consumer.lose();
                if !member.consumer.member.again(&stop).await {
                    return;
                }
            }
        }
        let client = &member.consumer.member.client;
        client.sleep(Duration::from_millis(client.random.between(20, 120))).await;
        if calm.value() == 0
            && let Err(stop) = member.perhaps_a_mishap().await
        {
            member.consumer.lose();
            if !member.consumer.member.again(&stop).await {
                return;
            }
        }
    }
}

impl Classic {
    /// Does the work that is due. Returns the coordinator's error, if any.
    async fn turn(&mut self) -> Answered {
        let Some(owned) = self.owned.clone() else { return self.join().await };
        let now = self.consumer.now();
        if now >= self.next_beat {
            self.next_beat = now.after(HEARTBEAT);
            if let Err(error) = self.beat().await? {
                return Ok(Err(error));
            }
        }
        if let Err(error) = self.consumer.begin(None, &owned).await? {
            return Ok(Err(error));
        }
        if !self.consumer.read().await {
            return Ok(Ok(()));
        }
        if self.consumer.now() >= self.next_commit {
            self.next_commit =
                self.consumer.now().after(between(&self.consumer.member.client, 50, 400));
            return self.consumer.commit(&self.id, self.generation, &owned).await;
        }
        Ok(Ok(()))
    }

    /// As Kafka's consumer does (`ConsumerCoordinator`, `AbstractCoordinator`).
    fn on_error(&mut self, error: ErrorCode) {
        self.consumer.event(format_args!("{} is told {error}", self.id));
        match error {
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => self.consumer.lose(),
            ErrorCode::RebalanceInProgress => {
                self.commit_late();
                self.let_go();
            }
            ErrorCode::IllegalGeneration => {
                self.generation = -1;
                self.let_go();
            }
            ErrorCode::UnknownMemberId => {
                self.fenced();
                self.let_go();
            }
            // Retriable errors.
            _ => {}
        }
    }

    fn fenced(&mut self) {
        self.consumer.ledger.fenced.set(self.consumer.ledger.fenced.get() + 1);
        (self.id, self.generation) = (String::new(), -1);
    }

    fn let_go(&mut self) {
        self.owned = None;
        self.consumer.positions.borrow_mut().clear();
    }

    /// A commit on a separate connection, which may arrive after the generation is over.
    fn commit_late(&self) {
        let (Some(owned), random) = (&self.owned, &self.consumer.member.client.random) else {
            return;
        };
        if self.id.is_empty() || !random.chance(1, 3) {
            return;
        }
        let (consumer, id, generation) = (self.consumer.clone(), self.id.clone(), self.generation);
        let read = consumer.read_of(owned);
        let pause = between(&consumer.member.client, 0, 700);
        self.consumer.member.client.env.spawn(Queue::Request, async move {
            let late = async {
                let coordinator = consumer.aside().await?;
                consumer.member.client.sleep(pause).await;
                consumer.commit_to(&coordinator, &id, generation, &read).await
            };
            match late.await {
                Ok(answer) => consumer.event(format_args!("a late commit is answered {answer:?}")),
                Err(stop) => _ = consumer.member.client.ended(&stop),
            }
        });
    }

    async fn join(&mut self) -> Answered {
        let coordinator = self.consumer.coordinator().await?;
        let subscription = subscription();
        let protocols = [JoinGroupRequestProtocol { name: PROTOCOL, metadata: &subscription }];
        let message = JoinGroupRequest {
            group_id: self.consumer.ledger.group,
            session_timeout_ms: self.consumer.ledger.session().as_millis() as i32,
            rebalance_timeout_ms: REBALANCE.as_millis() as i32,
            member_id: &self.id,
            protocol_type: KIND,
            protocols: (&protocols).into(),
            ..Default::default()
        };
        let version = self.consumer.member.client.random.between(5, 9) as i16;
        let answer = coordinator.line.call_within(MAX_WAIT, &message, version).await?;
        let response: JoinGroupResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::None => {}
            ErrorCode::MemberIdRequired if self.consumer.ledger.loses_id.take() => {
                return Ok(Ok(()));
            }
            ErrorCode::MemberIdRequired => {
                self.id = response.member_id.into_owned();
                return Ok(Ok(()));
            }
            error if is_expected(error) => return Ok(Err(error)),
            error => return self.consumer.unexpected("JoinGroup", error),
        }
        self.id = response.member_id.to_string();
        self.generation = response.generation_id;
        let gives = match response.leader == self.id && !response.skip_assignment {
            true => assign(&response.members),
            false => BTreeMap::new(),
        };
        self.sync(gives).await
    }

    async fn sync(&mut self, gives: BTreeMap<String, Vec<u8>>) -> Answered {
        let coordinator = self.consumer.coordinator().await?;
        let each = gives
            .iter()
            .map(|(member_id, assignment)| SyncGroupRequestAssignment { member_id, assignment });
        let message = SyncGroupRequest {
            group_id: self.consumer.ledger.group,
            generation_id: self.generation,
            member_id: &self.id,
            protocol_type: Some(KIND),
            protocol_name: Some(PROTOCOL),
            assignments: each.collect(),
            ..Default::default()
        };
        let version = self.consumer.member.client.random.between(3, 5) as i16;
        let answer = coordinator.line.call_within(MAX_WAIT, &message, version).await?;
        let response: SyncGroupResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::None => {}
            error if is_expected(error) => return Ok(Err(error)),
            error => return self.consumer.unexpected("SyncGroup", error),
        }
        let Ok(all) = embedded::read_assignment(&response.assignment) else {
            let how = format!("{:?} is no assignment", response.assignment);
            return Err(Broken(Invariant::OneOwnerPerGeneration, how).into());
        };
        let has = |place: &Place| {
            let of_topic = all.get(TOPICS[place.topic].name);
            of_topic.is_some_and(|of| of.contains(&PartitionIndex(place.partition)))
        };
        let owned: Vec<Place> = places().filter(has).collect();
        let (now, generation) = (self.consumer.now(), self.generation);
        self.consumer.event(format_args!("{} has {owned:?} in generation {generation}", self.id));
        let ledger = &self.consumer.ledger;
        ledger.on_assigned(now, &self.id.as_str().into(), generation, &owned)?;
        self.owned = Some(owned);
        self.next_beat = now.after(HEARTBEAT);
        Ok(Ok(()))
    }

    async fn beat(&mut self) -> Answered {
        let coordinator = self.consumer.coordinator().await?;
        let message = HeartbeatRequest {
            group_id: self.consumer.ledger.group,
            generation_id: self.generation,
            member_id: &self.id,
            ..Default::default()
        };
        let answer = coordinator.line.call(&message, 4).await?;
        let response: HeartbeatResponse = answer.read()?;
        match response.error_code {
            ErrorCode::None => Ok(Ok(())),
            ErrorCode::RebalanceInProgress => {
                // The member commits its positions before it gives up its partitions.
                let owned = self.owned.clone().unwrap_or_default();
                if let Err(error) = self.consumer.commit(&self.id, self.generation, &owned).await? {
                    return Ok(Err(error));
                }
                Ok(Err(ErrorCode::RebalanceInProgress))
            }
            error if is_expected(error) => Ok(Err(error)),
            error => self.consumer.unexpected("Heartbeat", error),
        }
    }

    async fn perhaps_a_mishap(&mut self) -> Come {
        let client = &self.consumer.member.client;
        match mishap(client) {
            None => {}
            Some(Mishap::Leaves(pause)) => {
                if !self.id.is_empty() {
                    self.leave().await?;
                }
                self.fenced();
                self.let_go();
                self.consumer.member.client.sleep(pause).await;
            }
            Some(Mishap::Dies(pause)) => {
                self.consumer.event(format_args!("{} dies", self.id));
                (self.id, self.generation) = (String::new(), -1);
                self.let_go();
                self.consumer.lose();
                self.consumer.member.lose_all();
                self.consumer.member.client.sleep(pause).await;
            }
            Some(Mishap::Dawdles(pause)) => {
                self.consumer.event(format_args!("{} dawdles for {pause:?}", self.id));
                client.sleep(pause).await;
                let Some(owned) = self.owned.clone() else { return Ok(()) };
                // It does not know yet what has happened meanwhile.
                if !self.consumer.read().await {
                    return Ok(());
                }
                let answer = self.consumer.commit(&self.id, self.generation, &owned).await?;
                answer.unwrap_or_else(|error| self.on_error(error));
            }
        }
        Ok(())
    }

    async fn leave(&mut self) -> Come {
        if let Some(owned) = self.owned.clone() {
            let _ = self.consumer.commit(&self.id, self.generation, &owned).await?;
        }
        let coordinator = self.consumer.coordinator().await?;
        let members = [MemberIdentity { member_id: &self.id, ..Default::default() }];
        let message = LeaveGroupRequest {
            group_id: self.consumer.ledger.group,
            members: (&members).into(),
            ..Default::default()
        };
        self.consumer.event(format_args!("{} leaves", self.id));
        let answer = coordinator.line.call(&message, 5).await?;
        let response: LeaveGroupResponse<'_> = answer.read()?;
        let of_member = response.members.first().map_or(ErrorCode::None, |one| one.error_code);
        match [response.error_code, of_member].into_iter().find(|error| !error.is_none()) {
            Some(error) if !is_expected(error) => self.consumer.unexpected("LeaveGroup", error),
            // The member is gone, whatever the response.
            _ => Ok(()),
        }
    }
}

/// Whether a client can handle this error.
fn is_expected(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::RebalanceInProgress
            | ErrorCode::IllegalGeneration
            | ErrorCode::UnknownMemberId
    )
}

/// A subscription to all topics, in version 0 of the embedded protocol.
fn subscription() -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.extend((TOPICS.len() as u32).to_be_bytes());
    for topic in &TOPICS {
        bytes.extend((topic.name.len() as u16).to_be_bytes());
        bytes.extend(topic.name.as_bytes());
    }
    bytes.extend([0xff; 4]);
    bytes
}

/// Gives each member, in order of ids, a range of each topic.
fn assign(members: &Array<'_, JoinGroupResponseMember<'_>>) -> BTreeMap<String, Vec<u8>> {
    let mut ids: Vec<String> = members.iter().map(|one| one.member_id.into_owned()).collect();
    ids.sort();
    let mut given: BTreeMap<String, Named> = BTreeMap::new();
    for topic in &TOPICS {
        let (count, members) = (topic.partitions as usize, ids.len());
        let mut next = 0;
        for (at, id) in ids.iter().enumerate() {
            let share = count / members + usize::from(at < count % members);
            let range = (next..next + share).map(|at| PartitionIndex(at as i32)).collect();
            given.entry(id.clone()).or_default().insert(topic.name.into(), range);
            next += share;
        }
    }
    given.into_iter().map(|(id, named)| (id, embedded::write_assignment(0, &named))).collect()
}
