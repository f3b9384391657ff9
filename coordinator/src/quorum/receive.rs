//! Checks messages from the other controllers, hands them to openraft and answers them.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use engine::env::{Env, ErrorClass};
use engine::ids::BrokerId;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use super::Raft;
use super::Room;
use super::layout::{EntryV1, LogIdV1, SnapshotMetaV1, VoteV1};
use super::log::Entries;
use super::memory::Memory;
use super::outbox::Outbox;
use super::peers::Peers;
use super::snapshots::{SNAPSHOT_BYTES_MAX, Snapshots};
use super::twins::Claim;
use super::types::{Directory, Entry, LogId, SnapshotMeta, Types, Vote};
use super::wire::{AskBodyV1, AskV1, LAGGING, RefusalV1, ReplyBodyV1, SHORT_OF_SPACE, VoteAskV1};

/// Most messages that wait for a stalled disk.
const STALLED_MESSAGES_MAX: u64 = 16;

/// Where messages arrive.
pub(super) struct Receiving<E: Env, S: Memory> {
    pub env: E,
    pub outbox: Outbox,
    pub election_timeout: Duration,
    pub raft: Raft<E, S>,
    pub peers: Peers<E>,
    pub log: Entries<E>,
    pub snapshots: Snapshots<E>,
    /// The device had no room for the last entries or snapshot that the leader sent.
    pub is_full: Cell<bool>,
    /// The device is slow to write, or has stopped.
    pub is_lagging: Cell<bool>,
    /// It has stopped.
    pub is_stalled: Cell<bool>,
    /// The snapshot that is coming in, piece by piece.
    pub incoming: RefCell<Option<Incoming>>,
}

/// The part of a snapshot received so far.
pub(super) struct Incoming {
    vote: VoteV1,
    meta: SnapshotMetaV1,
    total: u64,
    bytes: Vec<u8>,
}

impl<E: Env, S: Memory> Receiving<E, S> {
    /// The response to a message. Never fails: a refusal is a response too.
    pub(super) async fn receive(&self, message: &[u8]) -> Vec<u8> {
        let body = match AskV1::decode(message) {
            Err(error) => ReplyBodyV1::Refused(RefusalV1::Unreadable(error.to_string())),
            // Each would hold a connection for as long as the stall lasts.
            Ok(_) if self.is_stalled.get() && self.peers.unanswered() >= STALLED_MESSAGES_MAX => {
                ReplyBodyV1::Refused(RefusalV1::Ended("its disk is stalled".into()))
            }
            Ok(ask) => match self.peers.admit(&ask).await {
                Err(error) => ReplyBodyV1::Refused(RefusalV1::Ended(error.to_string())),
                Ok(Err(refusal)) => {
                    tracing::debug!(from = ask.from, ?refusal, "refused a controller's message");
                    ReplyBodyV1::Refused(refusal)
                }
                Ok(Ok(())) => self.answer(ask).await.unwrap_or_else(ReplyBodyV1::Refused),
            },
        };
        let is_short = body == ReplyBodyV1::Appended && self.log.room().await == Room::Short;
        let is_lagging = body == ReplyBodyV1::Appended && self.is_lagging.get();
        let mut reply = self.peers.reply(body).encode();
        reply.extend(is_short.then_some(SHORT_OF_SPACE));
        reply.extend(is_lagging.then_some(LAGGING));
        reply
    }

    async fn answer(&self, ask: AskV1) -> Result<ReplyBodyV1, RefusalV1> {
        let from = BrokerId(ask.from);
        let _pass = match ask.body.number() {
            Some(number) => Some(self.peers.pass(from, number).await?),
            None => None,
        };
        match ask.body {
            AskBodyV1::Greeting { run, words, endpoint } => {
                let (id, directory) = (from, Directory(ask.from_directory));
                if self.peers.is_unknown_run((id, directory), run, &words) {
                    let word = words.last().copied().unwrap_or(0);
                    self.call_back(Claim { id, directory, word }, &endpoint).await?;
                }
                let answer = self.peers.greeted((id, directory), run, &words, endpoint).await;
                answer.map_err(|error| RefusalV1::Ended(error.to_string()))
            }
            AskBodyV1::Identify => Ok(ReplyBodyV1::Identity { word: self.peers.word() }),
            AskBodyV1::PreVote(ask) => {
                voted(self.raft.pre_vote(self.vote_request(ask)).await.map_err(ended)?)
            }
            AskBodyV1::Vote(ask) => {
                voted(self.raft.vote(self.vote_request(ask)).await.map_err(ended)?)
            }
            AskBodyV1::Append { vote, previous, entries, committed } => {
                let bytes: usize = entries.iter().map(EntryV1::bytes).sum();
                let entries: Result<Vec<Entry>, String> =
                    entries.into_iter().map(EntryV1::restore).collect();
                let ask = AppendEntriesRequest {
                    vote: Vote::from(vote),
                    prev_log_id: previous.map(LogId::from),
                    entries: entries.map_err(RefusalV1::Unreadable)?,
                    leader_commit: committed.map(LogId::from),
                };
                self.append(ask, bytes as u64).await
            }
            AskBodyV1::Snapshot { vote, meta, total, at, piece } => {
                self.take_piece(Incoming { vote, meta, total, bytes: piece }, at).await
            }
            AskBodyV1::Transfer { leader, to, last } => {
                let last = last.map(LogId::from);
                let ask = TransferLeaderRequest::new(Vote::from(leader), BrokerId(to), last);
                let answer = self.raft.handle_transfer_leader(ask).await;
                let answer = answer.map_err(|fatal| RefusalV1::Ended(fatal.to_string()))?;
                Ok(match answer {
                    Ok(()) => ReplyBodyV1::Transferred,
                    Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                        let (expected, actual) = (VoteV1::from(&expected), VoteV1::from(&actual));
                        ReplyBodyV1::VoteChanged { expected, actual }
                    }
                    Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                        let id = |id: Option<LogId>| id.as_ref().map(LogIdV1::from);
                        ReplyBodyV1::NotFlushed { expected: id(expected), actual: id(actual) }
                    }
                })
            }
        }
    }

    /// The message says only that a leader has handed over. A term has one leader, and its successor stands in the next
    /// term. So a late request cannot end the lease of a newer leader.
    fn vote_request(&self, ask: VoteAskV1) -> VoteRequest<Types> {
        let (vote, own) = (Vote::from(ask.vote), self.raft.metrics().borrow_watched().vote);
        let is_successor = ask.transfer && vote.leader_id.term == own.leader_id.term + 1;
        VoteRequest {
            vote,
            last_log_id: ask.last.map(LogId::from),
            leadership_transfer_from: is_successor.then_some(own),
        }
    }

    async fn append(
        &self,
        ask: AppendEntriesRequest<Types>,
        bytes: u64,
    ) -> Result<ReplyBodyV1, RefusalV1> {
        if !ask.entries.is_empty() {
            self.has_room(self.log.reserve(bytes).await)?;
        }
        let last_sent = ask.entries.last().map(|it| it.log_id).or(ask.prev_log_id);
        let answer = self.raft.append_entries(ask).await.map_err(ended)?;
        Ok(match answer {
            Ok(last) if last == last_sent => ReplyBodyV1::Appended,
            Ok(last) => ReplyBodyV1::AppendedUpTo(last.as_ref().map(LogIdV1::from)),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => ReplyBodyV1::Conflict,
            Err(AppendError::HigherVote(vote)) => ReplyBodyV1::HigherVote(VoteV1::from(&vote)),
        })
    }

    /// Takes note of an attempt to make room. Openraft would take a full device for a broken one.
    fn has_room(&self, made: io::Result<()>) -> Result<(), RefusalV1> {
        self.is_full
            .set(made.as_ref().is_err_and(|error| ErrorClass::of(error) == ErrorClass::Full));
        made.map_err(|error| match self.is_full.get() {
            true => RefusalV1::NoSpace,
            false => RefusalV1::Ended(error.to_string()),
        })
    }

    /// Takes a piece of a snapshot; with the last one it is installed.
    async fn take_piece(&self, piece: Incoming, at: u64) -> Result<ReplyBodyV1, RefusalV1> {
        // The leader tries again and again, and need not send all of it each time.
        if at == 0
            && let Err(error) = self.snapshots.check_room(piece.total).await
        {
            self.has_room(Err(error))?;
        }
        let whole = {
            let mut incoming = self.incoming.borrow_mut();
            if at == 0 && piece.total <= SNAPSHOT_BYTES_MAX {
                let Incoming { vote, meta, total, .. } = &piece;
                let (vote, meta, total) = (*vote, meta.clone(), *total);
                *incoming = Some(Incoming { vote, meta, total, bytes: Vec::new() });
            }
            let Some(so_far) = &mut *incoming else { return Ok(ReplyBodyV1::Taken { next: 0 }) };
            let same =
                (so_far.vote, &so_far.meta, so_far.total) == (piece.vote, &piece.meta, piece.total);
            if !same {
                return Ok(ReplyBodyV1::Taken { next: 0 });
            }
            if at == so_far.bytes.len() as u64 {
                so_far.bytes.extend_from_slice(&piece.bytes);
            }
            let next = so_far.bytes.len() as u64;
            if next < so_far.total {
                return Ok(ReplyBodyV1::Taken { next });
            }
            incoming.take().expect("it was looked at")
        };
        let meta = SnapshotMeta::try_from(whole.meta).map_err(RefusalV1::Unreadable)?;
        let body: Rc<[u8]> = whole.bytes.into();
        match self.has_room(self.snapshots.receive(&meta, &body).await) {
            // Openraft writes a new file from memory, and ends if the device fails again.
            Err(RefusalV1::Ended(error)) => {
                tracing::error!(error, "the leader's snapshot was not written");
            }
            written => written?,
        }
        let snapshot = openraft::Snapshot { meta, snapshot: body };
        let installed = self.raft.install_full_snapshot(Vote::from(whole.vote), snapshot).await;
        let installed = installed.map_err(|fatal| RefusalV1::Ended(fatal.to_string()))?;
        // Openraft ignores a snapshot that brings nothing new.
        self.snapshots.discard().await.map_err(|error| RefusalV1::Ended(error.to_string()))?;
        Ok(ReplyBodyV1::Installed { vote: VoteV1::from(&installed.vote) })
    }
}

fn voted(answer: VoteResponse<Types>) -> Result<ReplyBodyV1, RefusalV1> {
    Ok(ReplyBodyV1::Voted {
        vote: VoteV1::from(&answer.vote),
        granted: answer.vote_granted,
        last: answer.last_log_id.as_ref().map(LogIdV1::from),
    })
}

fn ended(error: RaftError<Types>) -> RefusalV1 {
    RefusalV1::Ended(error.to_string())
}
