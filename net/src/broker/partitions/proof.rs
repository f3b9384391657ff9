//! Proves that another log can serve the records of a copy, before that copy is given up.
//!
//! The other log is read, with its checksums. It may lack records that retention, compaction or DeleteRecords has
//! removed, those that this broker finds in its bucket, and those that the copy lacks too.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use coordinator::controller::HealingMutant;
use engine::batch::batches;
use engine::ids::{BrokerEpoch, BrokerId, Offset, TopicPartition};
use engine::log::Limit;
use engine::mutants::is_active;
use wire::ErrorCode;
use wire::health::{OffsetRange, ReadReplicaRequest, ReadReplicaResponse};

use super::Partitions;
use crate::broker::storage::holdings::Holdings;
use crate::env::NetEnv;

/// One check ends after so many bytes, gaps or so much time.
const CHECK_BYTES: usize = 64 << 20;
const CHECK_GAPS: usize = 10_000;
const CHECK_TIME: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 1 << 20;
/// How long another broker may take for one check.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// A part of a log that was read.
pub(crate) struct Checked {
    /// It begins at the requested offset, or at the log's local start if that is later.
    pub offsets: Range<Offset>,
    /// The offsets among them that have no record, and should have.
    pub gaps: Vec<Range<Offset>>,
    pub log_end: Offset,
}

impl Checked {
    pub(crate) fn to_response(&self) -> ReadReplicaResponse<'static> {
        let range =
            |it: &Range<Offset>| OffsetRange { start: it.start.to_wire(), end: it.end.to_wire() };
        ReadReplicaResponse {
            checked_from: self.offsets.start.to_wire(),
            checked_to: self.offsets.end.to_wire(),
            log_end: self.log_end.to_wire(),
            gaps: self.gaps.iter().map(range).collect(),
            ..Default::default()
        }
    }

    /// `None` if an offset of the response is negative.
    fn of(response: &ReadReplicaResponse<'_>) -> Option<Checked> {
        let range = |start, end| Some(Offset::from_wire(start)?..Offset::from_wire(end)?);
        Some(Checked {
            offsets: range(response.checked_from, response.checked_to)?,
            gaps: response.gaps.iter().map(|it| range(it.start, it.end)).collect::<Option<_>>()?,
            log_end: Offset::from_wire(response.log_end)?,
        })
    }
}

/// Why a log is no substitute for a copy.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unproven {
    #[error("lacks offset {0}")]
    Lacks(Offset),
    #[error("{0}")]
    Unchecked(String),
}

/// The state of the attempts at one proof.
#[derive(Default)]
pub(super) struct Progress {
    /// How far each replica has been checked, in which session of its broker.
    checked: BTreeMap<(BrokerId, BrokerEpoch), Offset>,
    /// Kept after a replica has lacked a record, so that the next attempt need not read the files again.
    holdings: Option<Holdings>,
}

impl<E: NetEnv> Partitions<E> {
    /// Reads a part of an open partition. The part is empty at the log's end.
    pub(crate) async fn check(
        &self,
        id: TopicPartition,
        from: Offset,
    ) -> Result<Checked, ErrorCode> {
        let partition = self.opened(id).filter(|it| it.log().is_open());
        let partition = partition.ok_or(ErrorCode::ReplicaNotAvailable)?;
        let (log, env) = (partition.log(), self.cx.env());
        let from = from.max(log.start());
        let compacted = match log.config().compacts {
            // Nothing tells the gaps of a loss from those of compaction.
            _ if self.is_damaged(id) => Offset::ZERO,
            true => Offset::MAX,
            false => log.cleaned(),
        };
        let (begun, bound) = (env.now(), log.end());
        let (mut at, mut seen, mut bytes, mut gaps) = (from, from, 0, Vec::new());
        let mut note = |gaps: &mut Vec<Range<Offset>>, offsets: Range<Offset>| {
            let gap = seen.max(compacted)..offsets.start;
            gaps.extend((!gap.is_empty()).then_some(gap));
            seen = offsets.end;
        };
        while at < bound {
            let limit = Limit { bytes_max: READ_BYTES, bound, at_least_one: true };
            let chunk = log.read(at, limit).await.map_err(|_| ErrorCode::KafkaStorageError)?;
            let all = chunk.slices.iter().flat_map(|slice| batches(slice).map_while(Result::ok));
            for batch in all.filter(|batch| batch.record_count() > 0) {
                note(&mut gaps, batch.base_offset()..batch.next_offset());
            }
            at = if chunk.next > at { chunk.next } else { bound };
            bytes += chunk.bytes;
            env.maybe_yield().await;
            if bytes >= CHECK_BYTES
                || gaps.len() >= CHECK_GAPS
                || env.now().since(begun) >= CHECK_TIME
            {
                break;
            }
        }
        note(&mut gaps, at..at);
        Ok(Checked { offsets: from..at, gaps, log_end: bound })
    }

    /// Checks that a log, which `check` reads, has the copy's records among `unseen`, as far as that log reaches.
    /// Advances `unseen`, and returns that end.
    pub(super) async fn compare(
        &self,
        id: TopicPartition,
        holdings: &mut Holdings,
        unseen: &mut Range<Offset>,
        check: impl AsyncFn(Offset) -> Result<Checked, String>,
    ) -> Result<Offset, Unproven> {
        let env = self.cx.env();
        let unreadable = |error| Unproven::Unchecked(format!("cannot be compared: {error}"));
        let mut first_end = None;
        loop {
            let Checked { offsets, gaps, log_end } =
                check(unseen.start).await.map_err(Unproven::Unchecked)?;
            // A log that takes writes has no last end.
            let end = log_end.min(*first_end.get_or_insert(log_end));
            let evicted = unseen.start..offsets.start.min(unseen.end);
            self.archive.has_stored(id, evicted).await.map_err(|fault| {
                Unproven::Unchecked(format!("has left records to the bucket, but {fault}"))
            })?;
            for gap in gaps {
                let held = holdings.within(env, gap.start..gap.end.min(unseen.end)).await;
                if let Some(held) = held.map_err(unreadable)? {
                    unseen.start = gap.start;
                    return Err(Unproven::Lacks(held.start));
                }
            }
            unseen.start = offsets.end;
            if offsets.is_empty() || offsets.end >= unseen.end.min(end) {
                return Ok(end);
            }
        }
    }

    /// Finds a complete replica that can serve the records of this broker's copy. Returns the end of
    /// its log, if a copy was there to compare with, or why each replica is no substitute.
    pub(super) async fn prove(
        &self,
        id: TopicPartition,
        progress: &mut Progress,
    ) -> Result<Option<Offset>, String> {
        let stores = &self.cx.stores;
        // The files in a failed directory stay where they are.
        let dir = stores.place(id).filter(|at| !stores.has_failed(*at)).map(|_| stores.of(id).0);
        self.prove_for(id, dir.as_deref(), progress).await
    }

    /// The same for the copy in `dir`. Without one, the other replica only has to be open.
    pub(super) async fn prove_for(
        &self,
        id: TopicPartition,
        dir: Option<&Path>,
        progress: &mut Progress,
    ) -> Result<Option<Offset>, String> {
        if is_active(HealingMutant::RebuildsUnproven) {
            return Ok(None);
        }
        let mut holdings = match dir {
            None => None,
            Some(_) if progress.holdings.is_some() => progress.holdings.take(),
            Some(dir) => {
                let listed = Holdings::of(self.cx.env(), dir).await;
                Some(listed.map_err(|error| format!("its files cannot be listed: {error}"))?)
            }
        };
        let first = holdings.as_ref().map(|it| it.segments().first().map(|it| it.start));
        if first == Some(None) {
            return Ok(None);
        }
        let (mut reasons, mut is_lacked) = (Vec::new(), false);
        for witness @ (broker, _) in self.complete_replicas(id) {
            let proof = match holdings.as_mut().zip(first.flatten()) {
                Some((holdings, first)) => {
                    let mut unseen =
                        progress.checked.get(&witness).copied().unwrap_or(first)..Offset::MAX;
                    let check = async |from| self.ask_to_check(broker, id, from).await;
                    let compared = self.compare(id, holdings, &mut unseen, check).await;
                    progress.checked.insert(witness, unseen.start);
                    is_lacked |= matches!(compared, Err(Unproven::Lacks(_)));
                    compared.map(Some).map_err(|why| why.to_string())
                }
                None => self.ask_to_check(broker, id, Offset::MAX).await.map(|_| None),
            };
            match proof {
                Ok(end) => return Ok(end),
                Err(why) => reasons.push(format!("broker {broker} {why}")),
            }
        }
        progress.holdings = holdings.filter(|_| is_lacked);
        Err(if reasons.is_empty() {
            "no other complete replica runs".into()
        } else {
            reasons.join("; ")
        })
    }

    /// The other running replicas that should have all committed records, the leader first.
    fn complete_replicas(&self, id: TopicPartition) -> Vec<(BrokerId, BrokerEpoch)> {
        let (image, me) = (self.cx.image(), self.cx.options().me);
        let Some(known) = image.partition(id.topic, id.partition) else { return Vec::new() };
        let others = known.isr.iter().chain(&*known.elr).filter(|one| **one != me);
        let running = others.filter_map(|one| image.broker(*one)).filter(|it| !it.fenced);
        let mut all = Vec::from_iter(running.map(|it| (it.id, it.epoch)));
        all.sort_by_key(|(one, _)| known.leader != Some(*one));
        all
    }

    /// Has another broker check its replica.
    async fn ask_to_check(
        &self,
        broker: BrokerId,
        id: TopicPartition,
        from: Offset,
    ) -> Result<Checked, String> {
        let (topic_id, partition, offset) = (id.topic, id.partition.0, from.to_wire());
        let request = ReadReplicaRequest { topic_id, partition, offset, only_checks: true };
        let frame = self.peers.call(&self.cx, broker, &request, 0, ANSWER_MAX).await;
        let frame = frame.map_err(|_| "does not answer")?;
        let response: ReadReplicaResponse<'_> = frame.decode(0).map_err(|_| "does not answer")?;
        match response.error_code {
            ErrorCode::None => {
                Checked::of(&response).ok_or_else(|| "answers with invalid offsets".into())
            }
            ErrorCode::ReplicaNotAvailable => Err("has not opened its replica".into()),
            ErrorCode::KafkaStorageError => Err("cannot read its replica".into()),
            other => Err(format!("answers {other:?}")),
        }
    }
}
