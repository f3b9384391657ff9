//! The transaction machine and its log in memory, on a clock that the test moves.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::machine::{Machine, Moment, Observed, Outcome, Stored, Token};
use coordinator::transaction::request::*;
use coordinator::transaction::{Replicated, TransactionConfig, Transactions, Volatile};
use engine::ids::{Offset, ProducerEpoch, ProducerId};
use engine::time::{Instant, Timestamp};

/// A stored record: key and value.
type Entry = (Option<Vec<u8>>, Option<Vec<u8>>);

/// One machine whose log is a `Vec`, every record of which counts as committed at once.
pub struct Alone {
    pub config: TransactionConfig,
    pub replicated: Replicated,
    pub volatile: Volatile,
    pub now: Instant,
    pub log: Vec<Entry>,
    /// Effects that were emitted and not taken yet.
    pub effects: Vec<WriteMarkers>,
    replies: BTreeMap<Token, Reply>,
    asked: u64,
    next_id: i64,
}

pub fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

impl Alone {
    pub fn new(config: TransactionConfig) -> Alone {
        let mut alone = Alone {
            config,
            replicated: Replicated::default(),
            volatile: Volatile::default(),
            now: Instant::ZERO,
            log: Vec::new(),
            effects: Vec::new(),
            replies: BTreeMap::new(),
            asked: 0,
            next_id: 100,
        };
        alone.act(Transactions::begin);
        alone
    }

    fn act(
        &mut self,
        act: impl FnOnce(Observed<'_, Transactions>, &mut Volatile, &mut Outcome<Transactions>),
    ) {
        let mut out = Outcome::default();
        let wall = Timestamp(1_000_000 + (self.now.nanos() / 1_000_000) as i64);
        let at = Moment { now: self.now, wall, ages_by: wall, random: [1, 2] };
        act(
            Observed { replicated: &self.replicated, config: &self.config, at },
            &mut self.volatile,
            &mut out,
        );
        for record in out.records {
            // Encode the record, as a reload would read it.
            let (key, value) = record.store();
            let read = Stored::load(key.as_deref(), value.as_deref()).unwrap();
            assert_eq!(record, read);
            Transactions::apply(&mut self.replicated, Offset::new(self.log.len() as u64), &read);
            self.log.push((key, value));
        }
        self.effects.extend(out.effects);
        self.replies.extend(out.replies.into_iter().chain(out.early));
    }

    pub fn ask(&mut self, request: Request) -> Reply {
        self.asked += 1;
        let token = Token(self.asked);
        self.act(|seen, volatile, out| Transactions::decide(seen, volatile, token, request, out));
        self.replies.remove(&token).expect("answered at once")
    }

    pub fn pass_ms(&mut self, millis: u64) {
        let end = self.now.after(Duration::from_millis(millis));
        while let Some(due) = Transactions::deadline(&self.volatile).filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.act(Transactions::expire);
        }
        self.now = end;
    }

    /// Another machine takes over, with the log alone.
    pub fn fail_over(&mut self) {
        (self.replicated, self.volatile) = Default::default();
        for (at, (key, value)) in self.log.iter().enumerate() {
            let record = Stored::load(key.as_deref(), value.as_deref()).unwrap();
            Transactions::apply(&mut self.replicated, Offset::new(at as u64), &record);
        }
        self.act(Transactions::begin);
    }

    /// InitProducerId for "t", with new ids (101, 102, …) where the machine needs one.
    pub fn init(&mut self, expected: Option<Producer>) -> Result<Producer, Fault> {
        let init = |new_id| {
            let (transactional_id, timeout_ms) = ("t".into(), 60_000);
            let init = InitProducerId { transactional_id, timeout_ms, expected, new_id };
            Request::InitProducerId(init)
        };
        let Reply::InitProducerId(first) = self.ask(init(None)) else { panic!() };
        if first != Err(Fault::NeedsProducerId) {
            return first;
        }
        self.next_id += 1;
        match self.ask(init(Some(ProducerId(self.next_id)))) {
            Reply::InitProducerId(producer) => producer,
            other => panic!("{other:?}"),
        }
    }

    fn add_or_verify(
        &mut self,
        producer: Producer,
        partitions: &[i32],
        verify_only: bool,
    ) -> Result<Missing, Fault> {
        let (transactional_id, partitions) = ("t".into(), vec![("x".into(), partitions.into())]);
        let add = AddPartitions {
            transactional_id,
            producer,
            partitions,
            verify_only,
            coordinator_epoch_min: 0,
        };
        match self.ask(Request::AddPartitions(vec![add])) {
            Reply::PartitionsAdded(mut added) => added.remove(0).1,
            other => panic!("{other:?}"),
        }
    }

    /// Adds partitions of "x".
    pub fn add(&mut self, producer: Producer, partitions: &[i32]) -> Result<(), Fault> {
        self.add_or_verify(producer, partitions, false).map(|missing| assert!(missing.is_empty()))
    }

    /// The partitions of "x" that are not in the transaction.
    pub fn verify(&mut self, producer: Producer, partitions: &[i32]) -> Result<Vec<i32>, Fault> {
        let missing = self.add_or_verify(producer, partitions, true)?;
        Ok(missing.into_iter().map(|(_, partition)| partition).collect())
    }

    /// EndTxn of a client that has an epoch for each transaction (`bumps`), or of an older one.
    pub fn end(
        &mut self,
        producer: Producer,
        commit: bool,
        bumps: bool,
    ) -> Result<Producer, Fault> {
        let end = |new_id| {
            let transactional_id = "t".into();
            Request::EndTxn(EndTxn { transactional_id, producer, commit, bumps, new_id })
        };
        let Reply::Ended(first) = self.ask(end(None)) else { panic!() };
        if first != Err(Fault::NeedsProducerId) {
            return first;
        }
        self.next_id += 1;
        match self.ask(end(Some(ProducerId(self.next_id)))) {
            Reply::Ended(ended) => ended,
            other => panic!("{other:?}"),
        }
    }

    /// Reports all markers of the only open decision as written.
    pub fn written(&mut self) -> WriteMarkers {
        assert_eq!(self.effects.len(), 1, "{:?}", self.effects);
        let effect = self.effects.remove(0);
        assert_eq!(self.ask(Request::MarkersWritten(effect.decision.clone())), Reply::Completed);
        effect
    }

    pub fn state(&mut self) -> &'static str {
        match self.ask(Request::Describe(vec!["t".into()])) {
            Reply::Described(described) => {
                described[0].1.as_ref().map_or("", |one| one.state.name())
            }
            other => panic!("{other:?}"),
        }
    }
}
