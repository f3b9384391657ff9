//! An application that copies: it reads where its group is, copies some records in a transaction
//! together with the new offset, and commits or aborts. One request at a time. Some speak
//! `transaction.version` 2, some do not.

use std::collections::BTreeMap;

use coordinator::group::request::{CommitOffsets, FetchOffsets, GroupFault, OffsetOf};
use coordinator::transaction::request::*;
use coordinator::{group, transaction};

use super::partition::{Produce, Refused};
use super::world::{Answer, Ask, PARTITIONS, World, offsets_partition};
use crate::kit::Draw;

/// How many records a task has to copy.
pub const RECORDS: i64 = 12;
/// How long a transaction may last, in milliseconds.
pub const TIMEOUT_MS: i32 = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Init,
    Fetch,
    /// Only older clients add partitions themselves.
    Add,
    Produce(usize),
    Offsets,
    End,
    Done,
}

#[derive(Debug)]
pub struct Client {
    /// The task: a transactional id, a group and records to copy. Several clients may believe that
    /// it is theirs.
    pub task: usize,
    /// Speaks `transaction.version` 2.
    pub bumps: bool,
    pub alive: bool,
    pub connection: u64,
    pub step: Step,
    pub transactions_node: usize,
    pub groups_node: usize,
    me: Option<Producer>,
    /// The client sends its previous identity when it asks for a producer id.
    goes_on: bool,
    position: i64,
    /// Where the records of this transaction go.
    targets: Vec<i32>,
    sequences: BTreeMap<i32, i32>,
    transaction: u64,
    commit: bool,
    /// It gave up on a request, which may still arrive.
    lost_track: bool,
    asking: bool,
    wakes: u64,
}

impl Client {
    pub fn new(task: usize, bumps: bool) -> Client {
        Client {
            task,
            bumps,
            alive: true,
            connection: 0,
            step: Step::Init,
            transactions_node: 0,
            groups_node: 0,
            me: None,
            goes_on: false,
            position: 0,
            targets: Vec::new(),
            sequences: BTreeMap::new(),
            transaction: 0,
            commit: true,
            lost_track: false,
            asking: false,
            wakes: 0,
        }
    }

    pub fn next_wake(&mut self) -> u64 {
        self.wakes += 1;
        self.wakes
    }

    pub fn is_wake(&self, serial: u64) -> bool {
        self.wakes == serial
    }

    fn id(&self) -> String {
        format!("t{}", self.task)
    }

    fn group(&self) -> String {
        format!("g{}", self.task)
    }

    /// Sends the next request, or gives up on a response.
    pub fn on_wake(world: &mut World, at: usize) {
        let impatient = world.faults && world.random.percent(30);
        world.find_coordinators(at);
        let client = &mut world.clients[at];
        if std::mem::take(&mut client.asking) {
            client.connection += 1;
            if impatient && matches!(client.step, Step::Produce(_) | Step::Offsets) {
                (client.commit, client.lost_track) = (false, true);
                client.step = Step::End;
            }
        }
        let ask = match client.step {
            Step::Done => return,
            Step::Init => {
                Ask::Transactions(transaction::request::Request::InitProducerId(InitProducerId {
                    transactional_id: client.id(),
                    timeout_ms: TIMEOUT_MS,
                    expected: client.me.filter(|_| client.goes_on),
                    new_id: None,
                }))
            }
            Step::Fetch => Ask::Groups(group::request::Request::FetchOffsets(vec![FetchOffsets {
                group: client.group(),
                topics: Some(vec![("in".into(), vec![0])]),
                require_stable: true,
                ..FetchOffsets::default()
            }])),
            Step::Add => {
                let partitions = vec![("out".into(), client.targets.clone()), offsets_partition()];
                Ask::Transactions(transaction::request::Request::AddPartitions(vec![
                    AddPartitions {
                        transactional_id: client.id(),
                        producer: client.producer(),
                        partitions,
                        verify_only: false,
                        coordinator_epoch_min: 0,
                    },
                ]))
            }
            Step::Produce(index) => {
                let partition = client.targets[index];
                Ask::Produce(Produce {
                    producer: client.producer(),
                    partition,
                    sequence: client.sequences.get(&partition).copied().unwrap_or(0),
                    transaction: client.transaction,
                    record: (client.task, client.position + index as i64),
                })
            }
            Step::Offsets => {
                let offset = client.position + client.targets.len() as i64;
                let of = OffsetOf { offset, ..OffsetOf::default() };
                let commit = CommitOffsets {
                    group: client.group(),
                    generation: -1,
                    transactional: true,
                    topics: vec![("in".into(), vec![of])],
                    ..CommitOffsets::default()
                };
                Ask::CommitFor(client.producer(), commit)
            }
            Step::End => Ask::Transactions(transaction::request::Request::EndTxn(EndTxn {
                transactional_id: client.id(),
                producer: client.producer(),
                commit: client.commit,
                bumps: client.bumps,
                new_id: None,
            })),
        };
        client.asking = true;
        world.send(at, ask);
        let patience = 400 + world.random.below(600);
        world.wake(at, patience);
    }

    fn producer(&self) -> Producer {
        self.me.expect("it has begun")
    }

    pub fn on_answer(world: &mut World, at: usize, answer: Answer) {
        let client = &mut world.clients[at];
        client.asking = false;
        let pause = match answer {
            Answer::Elsewhere => {
                world.find_coordinators(at);
                50
            }
            Answer::Transactions(reply) => Client::on_transactions(world, at, reply),
            Answer::Groups(group::request::Reply::Offsets(fetched)) => {
                let fetched = &fetched[0].topics.as_ref().expect("no members")[0].1[0];
                match fetched.fault {
                    None => {
                        let offset = fetched.committed.as_ref().map_or(0, |one| one.offset);
                        Client::begin(world, at, offset);
                        1
                    }
                    Some(GroupFault::UnstableOffsetCommit) => 30,
                    Some(other) => panic!("{other:?}"),
                }
            }
            Answer::Groups(group::request::Reply::OffsetsCommitted(outcome)) => {
                assert_eq!(outcome.expect("no members")[0].1[0].1, None);
                client.step = Step::End;
                1
            }
            Answer::Groups(other) => panic!("{other:?}"),
            Answer::Produced => {
                let Step::Produce(index) = client.step else { panic!("{client:?}") };
                *client.sequences.entry(client.targets[index]).or_default() += 1;
                let is_last = index + 1 == client.targets.len();
                client.step = if is_last { Step::Offsets } else { Step::Produce(index + 1) };
                1
            }
            Answer::Refused(Refused::Concurrent) => 20,
            // The transaction timed out, or its state is unknown.
            Answer::Refused(_) => {
                (client.commit, client.lost_track) = (false, true);
                client.step = Step::End;
                5
            }
        };
        world.wake(at, pause);
    }

    /// The next transaction, from where the group is.
    fn begin(world: &mut World, at: usize, position: i64) {
        let left = (RECORDS - position) as u64;
        let count = (1 + world.random.below(3)).min(left);
        let targets = (0..count).map(|_| world.random.below(PARTITIONS as u64) as i32).collect();
        let commit = !world.faults || world.random.percent(80);
        world.transactions += 1;
        let transaction = world.transactions;
        let client = &mut world.clients[at];
        (client.position, client.targets, client.commit) = (position, targets, commit);
        client.transaction = transaction;
        client.step = match client.bumps {
            _ if left == 0 => Step::Done,
            true => Step::Produce(0),
            false => Step::Add,
        };
    }

    fn on_transactions(world: &mut World, at: usize, reply: Reply) -> u64 {
        let client = &mut world.clients[at];
        let fault = match reply {
            Reply::InitProducerId(Ok(producer)) => {
                (client.me, client.step) = (Some(producer), Step::Fetch);
                (client.goes_on, client.lost_track) = (false, false);
                client.sequences.clear();
                return 1;
            }
            Reply::PartitionsAdded(mut added) => match added.remove(0).1 {
                Ok(_) => {
                    client.step = Step::Produce(0);
                    return 1;
                }
                Err(fault) => fault,
            },
            Reply::Ended(Ok(next)) => {
                let (transaction, commit) = (client.transaction, client.commit);
                client.step = Step::Fetch;
                if client.bumps {
                    client.me = Some(next);
                    client.sequences.clear();
                } else if client.lost_track {
                    // An abandoned request must not take effect later.
                    (client.step, client.goes_on) = (Step::Init, true);
                }
                client.lost_track = false;
                world.oracle.on_ended(transaction, commit);
                return 1;
            }
            Reply::InitProducerId(Err(fault)) | Reply::Ended(Err(fault)) => fault,
            other => panic!("{other:?}"),
        };
        match fault {
            Fault::ConcurrentTransactions => 20,
            // It is fatal. A client that still has the task begins anew.
            Fault::ProducerFenced | Fault::InvalidTxnState | Fault::InvalidProducerIdMapping => {
                if world.owner(at) {
                    let client = &mut world.clients[at];
                    (client.step, client.me, client.goes_on) = (Step::Init, None, false);
                } else {
                    world.clients[at].alive = false;
                }
                50
            }
            other => panic!("{other:?}"),
        }
    }
}
