//! Opens and saves windows at their group's coordinator.
//!
//! A group has one request under way on each shard. It carries all windows that have changed since the last one, so
//! the acknowledgements of many members and partitions share one write. A failed request is repeated with the newest
//! state, until the windows are fenced or their leader epochs end.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use coordinator::group::share::state::{Done, Step};
use coordinator::group::share::window::{Save, Snapshot, Window};
use coordinator::group::share::{Action, Reply};
use engine::env::Queue;
use engine::ids::{BrokerId, PartitionIndex, TopicPartition};
use futures_lite::future;
use wire::ErrorCode;
use wire::share_peers::{ShareStoreRequest, ShareStoreResponse, StoreResult, StoreStep};

use super::partition::{self, Group, SharePartition};
use super::{code_of, dead_letters};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted;
use crate::limits::Tenant;

/// Most windows of one request.
const STEPS_MAX: usize = 256;
/// A request takes no further window once it has this many runs, of 12 bytes each.
const RUNS_MAX: usize = 32_768;
/// How long a request may take. The coordinator gives up after `offsets.commit.timeout.ms`, by default 5 s.
const CALL_MAX: Duration = Duration::from_secs(10);
/// The pause after a failed request, unless the metadata changes. It doubles up to the second value.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(500)];

type Steps = Vec<(TopicPartition, Step)>;
/// The result of each step, unless their outcome is unknown.
type Stored = Result<Vec<Result<Done, ErrorCode>>, ErrorCode>;

/// The share partitions of one group and shard that wait to be opened or saved.
pub(super) struct SaveQueue<E: NetEnv> {
    waiting: RefCell<VecDeque<Weak<SharePartition<E>>>>,
    has_task: Cell<bool>,
}

impl<E: NetEnv> Default for SaveQueue<E> {
    fn default() -> SaveQueue<E> {
        SaveQueue { waiting: RefCell::default(), has_task: Cell::new(false) }
    }
}

impl<E: NetEnv> SaveQueue<E> {
    pub(super) fn push(shard: &Shard<E>, share: &Rc<SharePartition<E>>) {
        let queue = &share.group.saves;
        if !share.is_queued.replace(true) {
            queue.waiting.borrow_mut().push_back(Rc::downgrade(share));
        }
        if !queue.has_task.replace(true) {
            shard.env().spawn(Queue::Request, save_all(shard.clone(), share.group.clone()));
        }
    }

    /// The content of the next request.
    fn take(&self) -> (Vec<Rc<SharePartition<E>>>, Steps) {
        let (mut shares, mut steps, mut runs) = (Vec::new(), Vec::new(), 0);
        while steps.len() < STEPS_MAX && runs < RUNS_MAX {
            let Some(next) = self.waiting.borrow_mut().pop_front() else { break };
            let Some(share) = next.upgrade() else { continue };
            share.is_queued.set(false);
            if !share.is_live() {
                share.end();
                continue;
            }
            let step = match share.view(Window::unsaved) {
                None => Step::Open { leader_epoch: share.leader_epoch.0 },
                Some(None) => continue,
                Some(Some(save)) => {
                    runs += save.snapshot.runs.len();
                    Step::Save(save)
                }
            };
            steps.push((share.id, step));
            shares.push(share);
        }
        (shares, steps)
    }
}

async fn save_all<E: NetEnv>(shard: Shard<E>, group: Rc<Group<E>>) {
    let (env, mut pause) = (shard.env(), PAUSES[0]);
    loop {
        let (shares, steps) = group.saves.take();
        if steps.is_empty() {
            break;
        }
        let sequence =
            |(_, step): &(_, Step)| if let Step::Save(it) = step { it.sequence } else { 0 };
        let sequences: Vec<u64> = steps.iter().map(sequence).collect();
        let images = shard.metadata.image_offset.value();
        match store(&shard, &group.name, steps).await {
            Ok(results) if results.len() == shares.len() => {
                pause = PAUSES[0];
                for ((share, sequence), result) in shares.into_iter().zip(sequences).zip(results) {
                    on_result(&shard, share, sequence, result);
                }
            }
            _ if shard.phase.stopping.value() > 0 => shares.iter().for_each(|share| share.end()),
            failed => {
                tracing::debug!(group = %group.name, error = ?failed.err(), "share partitions were not saved");
                shares.iter().for_each(|share| SaveQueue::push(&shard, share));
                let changed = async { _ = shard.metadata.image_offset.reach(images + 1).await };
                future::or(env.sleep_until(env.now().after(pause)), changed).await;
                pause = (2 * pause).min(PAUSES[1]);
            }
        }
    }
    group.saves.has_task.set(false);
}

fn on_result<E: NetEnv>(
    shard: &Shard<E>,
    share: Rc<SharePartition<E>>,
    sequence: u64,
    result: Result<Done, ErrorCode>,
) {
    match result {
        Ok(Done::Opened { state_epoch, snapshot }) => {
            let opened = partition::on_opened(shard.clone(), share, state_epoch, snapshot);
            shard.env().spawn(Queue::Request, opened);
        }
        Ok(Done::Saved) => {
            share.change(shard, |window| window.on_saved(sequence));
            dead_letters::write_due(shard, &share);
        }
        Err(ErrorCode::FencedStateEpoch) => share.end(),
        Err(code) => share.fail(shard, code),
    }
}

async fn store<E: NetEnv>(shard: &Shard<E>, group: &str, steps: Steps) -> Stored {
    let Some(location) = hosted::groups::locate(shard, group) else {
        // No member has ever sent a heartbeat.
        return Ok(vec![Err(ErrorCode::UnknownTopicOrPartition); steps.len()]);
    };
    match location.leader.ok_or(ErrorCode::CoordinatorNotAvailable)? {
        leader if leader == shard.options().me => store_here(shard, group, steps).await,
        leader => {
            // A coordinator that has stalled must not delay the request to its successor.
            let replaced = async {
                let images = &shard.metadata.image_offset;
                while hosted::groups::locate(shard, group) == Some(location)
                    && images.reach(images.value() + 1).await.is_ok()
                {}
                Err(ErrorCode::NotCoordinator)
            };
            future::or(store_there(shard, leader, group, &steps), replaced).await
        }
    }
}

async fn store_here<E: NetEnv>(shard: &Shard<E>, group: &str, steps: Steps) -> Stored {
    match super::ask(shard, Tenant::BROKER, group, Action::Store(steps)).await {
        Ok(Reply::Stored(all)) => Ok(all.into_iter().map(|one| one.map_err(code_of)).collect()),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err((code, _)) => Err(code),
    }
}

async fn store_there<E: NetEnv>(
    shard: &Shard<E>,
    coordinator: BrokerId,
    group_id: &str,
    steps: &[(TopicPartition, Step)],
) -> Stored {
    let steps = steps.iter().map(|(id, step)| {
        let about =
            StoreStep { topic_id: id.topic, partition: id.partition.0, ..Default::default() };
        match step {
            Step::Open { leader_epoch } => StoreStep { leader_epoch: *leader_epoch, ..about },
            Step::Save(save) => StoreStep {
                state_epoch: save.state_epoch,
                sequence: save.sequence as i64,
                snapshot: Some(Cow::Owned(save.snapshot.to_bytes())),
                ..about
            },
        }
    });
    let request = ShareStoreRequest { group_id, steps: steps.collect() };
    let frame = shard.partitions().peers.call(shard, coordinator, &request, 0, CALL_MAX).await;
    let frame = frame.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    let response =
        frame.decode::<ShareStoreResponse<'_>>(0).map_err(|_| ErrorCode::CorruptMessage)?;
    if !response.error_code.is_none() {
        return Err(response.error_code);
    }
    let result =
        |StoreResult { error_code, state_epoch, snapshot }: StoreResult<'_>| match error_code {
            ErrorCode::None if state_epoch < 0 => Ok(Done::Saved),
            ErrorCode::None => {
                Ok(Done::Opened { state_epoch, snapshot: snapshot_of(snapshot.as_deref())? })
            }
            code => Err(code),
        };
    Ok(response.results.iter().map(result).collect())
}

fn snapshot_of(bytes: Option<&[u8]>) -> Result<Option<Snapshot>, ErrorCode> {
    bytes.map(Snapshot::from_bytes).transpose().map_err(|_| ErrorCode::CorruptMessage)
}

/// Serves another broker's request as the group's coordinator.
pub(crate) async fn serve<E: NetEnv>(
    shard: &Shard<E>,
    request: &ShareStoreRequest<'_>,
) -> Result<Vec<StoreResult<'static>>, ErrorCode> {
    if request.steps.len() > STEPS_MAX {
        return Err(ErrorCode::InvalidRequest);
    }
    let mut steps = Vec::new();
    for StoreStep { topic_id, partition, leader_epoch, state_epoch, sequence, snapshot } in
        &request.steps
    {
        let sequence = u64::try_from(sequence).map_err(|_| ErrorCode::InvalidRequest)?;
        let step = match snapshot_of(snapshot.as_deref())? {
            Some(snapshot) => Step::Save(Save { state_epoch, sequence, snapshot }),
            None if partition < 0 => return Err(ErrorCode::InvalidRequest),
            None => Step::Open { leader_epoch },
        };
        steps
            .push((TopicPartition { topic: topic_id, partition: PartitionIndex(partition) }, step));
    }
    let result = |result| match result {
        Ok(Done::Opened { state_epoch, snapshot }) => {
            let snapshot = snapshot.map(|it: Snapshot| Cow::Owned(it.to_bytes()));
            StoreResult { error_code: ErrorCode::None, state_epoch, snapshot }
        }
        Ok(Done::Saved) => StoreResult::default(),
        Err(error_code) => StoreResult { error_code, ..Default::default() },
    };
    Ok(store_here(shard, request.group_id, steps).await?.into_iter().map(result).collect())
}
