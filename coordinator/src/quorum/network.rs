//! openraft's view of the other controllers: each request becomes a message in the outbox, and
//! waits for its response until it times out.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use engine::env::Env;
use engine::ids::BrokerId;
use futures_lite::future;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::layout::{EntryV1, LogIdV1, SnapshotMetaV1, VoteV1, after_seal};
use super::outbox::{Outbox, transfer_time};
use super::peers::Peers;
use super::types::{LogId, Payload, Types, Vote, Voter};
use super::wire::{
    AskBodyV1, AskV1, LAGGING, Refusal, ReplyBodyV1, ReplyV1, SHORT_OF_SPACE, VoteAskV1,
};

type Trouble = RPCError<Types>;
type Snapshot = openraft::type_config::alias::SnapshotOf<Types, Rc<[u8]>>;

/// Bytes of a snapshot in one message.
const PIECE_BYTES: usize = 1 << 20;

/// Creates a [`Line`] for each peer.
pub(super) struct Lines<E: Env> {
    pub env: E,
    pub me: BrokerId,
    pub peers: Peers<E>,
    pub outbox: Outbox,
    /// How long an answer to entries may take.
    pub patience: Duration,
}

/// The way to one peer.
pub(super) struct Line<E: Env> {
    env: E,
    me: BrokerId,
    to: BrokerId,
    peers: Peers<E>,
    outbox: Outbox,
    patience: Duration,
}

impl<E: Env> RaftNetworkFactory<Types> for Lines<E> {
    type Network = Line<E>;

    async fn new_client(&mut self, to: BrokerId, _voter: &Voter) -> Line<E> {
        Line {
            env: self.env.clone(),
            me: self.me,
            to,
            peers: self.peers.clone(),
            outbox: self.outbox.clone(),
            patience: self.patience,
        }
    }
}

/// Sends one request outside of openraft; `None`: no readable response came in time.
pub(super) async fn call<E: Env>(
    env: &E,
    outbox: &Outbox,
    endpoint: &str,
    ask: &AskV1,
    timeout: Duration,
) -> Option<ReplyV1> {
    let answer = outbox.put(BrokerId(ask.to), endpoint, ask.encode());
    let late = async {
        env.sleep_until(env.now().after(timeout)).await;
        None
    };
    let bytes = future::or(async { answer.await.ok() }, late).await?;
    ReplyV1::decode(&bytes).ok()
}

fn unreachable(why: impl ToString) -> Trouble {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl<E: Env> Line<E> {
    /// Sends a request and waits for a response from that same peer.
    async fn ask(
        &self,
        action: RPCTypes,
        body: AskBodyV1,
        within: Duration,
    ) -> Result<ReplyBodyV1, Trouble> {
        let (transfer, is_sent) = (Cell::new(Duration::ZERO), Cell::new(false));
        let answer = async {
            self.peers.welcome(self.to).await;
            let endpoint = self.peers.welcomed_at(self.to)?;
            let message = self.peers.ask(self.to, body).encode();
            transfer.set(transfer_time(message.len()));
            is_sent.set(true);
            self.outbox.put(self.to, &endpoint, message).await.ok()
        };
        let late = async {
            self.env.sleep_until(self.env.now().after(within)).await;
            if !transfer.get().is_zero() {
                self.env.sleep_until(self.env.now().after(transfer.get())).await;
            }
            None
        };
        let answer = future::or(async { Some(answer.await) }, late).await;
        if is_sent.get() && !matches!(answer, Some(Some(_))) {
            self.peers.on_silent(self.to);
        }
        let Some(answer) = answer else {
            let (id, target) = (self.me, self.to);
            return Err(RPCError::Timeout(Timeout { action, id, target, timeout: within }));
        };
        let bytes = answer.ok_or_else(|| unreachable("the message was not delivered"))?;
        let reply = ReplyV1::decode(&bytes).map_err(unreachable)?;
        let checked = self.peers.check(self.to, &reply).await.map_err(unreachable)?;
        checked.map_err(unreachable)?;
        if reply.body.number() > self.peers.number() {
            // Its response would raise this quorum to the terms of another.
            return Err(unreachable(Refusal::OtherQuorum));
        }
        if reply.body == ReplyBodyV1::Appended {
            let flags = after_seal(&bytes);
            self.peers.on_appended(
                self.to,
                !flags.contains(&SHORT_OF_SPACE),
                flags.contains(&LAGGING),
            );
        }
        Ok(reply.body)
    }

    async fn ask_for_vote(
        &self,
        ask: VoteRequest<Types>,
        pre: bool,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, Trouble> {
        let ask = VoteAskV1 {
            vote: VoteV1::from(&ask.vote),
            last: ask.last_log_id.as_ref().map(LogIdV1::from),
            transfer: ask.leadership_transfer_from.is_some(),
        };
        let body = if pre { AskBodyV1::PreVote(ask) } else { AskBodyV1::Vote(ask) };
        match self.ask(RPCTypes::Vote, body, option.soft_ttl()).await? {
            ReplyBodyV1::Voted { vote, granted, last } => {
                Ok(VoteResponse::new(Vote::from(vote), last.map(LogId::from), granted))
            }
            other => Err(unreachable(format!("an answer to something else: {other:?}"))),
        }
    }

    /// How many of the entries this peer may receive. It gets decisions only when its directory is
    /// in the membership (see [`super::peers`]).
    fn permitted(&self, ask: &AppendEntriesRequest<Types>) -> usize {
        if self.peers.is_introduced(self.to) {
            return ask.entries.len();
        }
        let decided = |payload: &Payload| matches!(payload, Payload::Normal(_));
        ask.entries.iter().take_while(|entry| !decided(&entry.payload)).count()
    }
}

impl<E: Env> RaftNetworkV2<Types> for Line<E> {
    type SnapshotData = Rc<[u8]>;

    async fn append_entries(
        &mut self,
        ask: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, Trouble> {
        let permitted = self.permitted(&ask);
        if permitted == 0 && !ask.entries.is_empty() {
            return Err(unreachable("it is not introduced yet"));
        }
        let last_sent = ask.entries[..permitted].last().map(|it| it.log_id).or(ask.prev_log_id);
        let body = AskBodyV1::Append {
            vote: VoteV1::from(&ask.vote),
            previous: ask.prev_log_id.as_ref().map(LogIdV1::from),
            entries: ask.entries[..permitted].iter().map(EntryV1::from).collect(),
            committed: ask.leader_commit.as_ref().map(LogIdV1::from),
        };
        let within = match ask.entries.is_empty() {
            true => option.soft_ttl(),
            false => self.patience,
        };
        match self.ask(RPCTypes::AppendEntries, body, within).await? {
            ReplyBodyV1::Appended => Ok(Ok(last_sent)),
            ReplyBodyV1::AppendedUpTo(last) => Ok(Ok(last.map(LogId::from))),
            ReplyBodyV1::Conflict => {
                let log_id =
                    ask.prev_log_id.ok_or_else(|| unreachable("a conflict with no entry"))?;
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            ReplyBodyV1::HigherVote(vote) => Ok(Err(AppendError::HigherVote(Vote::from(vote)))),
            other => Err(unreachable(format!("an answer to something else: {other:?}"))),
        }
    }

    async fn vote(
        &mut self,
        ask: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Trouble> {
        self.ask_for_vote(ask, false, &option).await
    }

    async fn pre_vote(
        &mut self,
        ask: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Trouble> {
        self.ask_for_vote(ask, true, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if !self.peers.is_introduced(self.to) {
            return Err(unreachable("it is not introduced yet").into());
        }
        let send = async {
            let (body, mut at) = (&snapshot.snapshot, 0_usize);
            loop {
                let end = body.len().min(at + PIECE_BYTES);
                let piece = AskBodyV1::Snapshot {
                    vote: VoteV1::from(&vote),
                    meta: SnapshotMetaV1::from(&snapshot.meta),
                    total: body.len() as u64,
                    at: at as u64,
                    piece: body[at..end].to_vec(),
                };
                // Writing a large one to the device takes its time.
                let within = self.patience * 4;
                match self.ask(RPCTypes::InstallSnapshot, piece, within).await? {
                    ReplyBodyV1::Taken { next } => {
                        at = usize::try_from(next).unwrap_or(0).min(body.len());
                    }
                    ReplyBodyV1::Installed { vote } => {
                        return Ok(SnapshotResponse::new(Vote::from(vote)));
                    }
                    other => {
                        let why = format!("an answer to something else: {other:?}");
                        return Err(StreamingError::from(unreachable(why)));
                    }
                }
            }
        };
        future::or(send, async { Err(StreamingError::Closed(cancel.await)) }).await
    }

    async fn transfer_leader(
        &mut self,
        ask: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, Trouble> {
        let body = AskBodyV1::Transfer {
            leader: VoteV1::from(ask.from_leader()),
            to: ask.to_node_id().0,
            last: ask.last_log_id().map(LogIdV1::from),
        };
        match self.ask(RPCTypes::TransferLeader, body, option.soft_ttl()).await? {
            ReplyBodyV1::Transferred => Ok(Ok(())),
            ReplyBodyV1::VoteChanged { expected, actual } => {
                let (expected, actual) = (Vote::from(expected), Vote::from(actual));
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            ReplyBodyV1::NotFlushed { expected, actual } => {
                let (expected, actual) = (expected.map(LogId::from), actual.map(LogId::from));
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            other => Err(unreachable(format!("an answer to something else: {other:?}"))),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let pause = self.patience / 4;
        Some(Backoff::new(std::iter::repeat(pause)))
    }
}
