//! Uploads: which records are due, and their way from a log into objects.
//!
//! Objects do not follow segments. One is put as soon as it is full, while its batches are still in the cache. The entry
//! follows when a segment has ended or a record has waited too long, so the controller has no more work than with segments.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::tiers::{Tier, TierMutant};
use engine::env::Slice;
use engine::epochs::Epochs;
use engine::ids::{Offset, ProducerId};
use engine::log::{Limit, Prefix};
use engine::mutants::is_active;
use engine::time::Timestamp;
use engine::wait::Gate;

use super::lead::Leading;
use super::{Archive, Job, epochs_of};
use crate::block::{Block, Part};
use crate::bucket::{Cause, Fault};
use crate::host::Standing;
use crate::keys::Writer;
use crate::manifest::{BlockEntry, Object};
use crate::tasks::aside;

/// Most objects that wait for a commit. A failure or an election repeats their upload.
const STAGED_MAX: usize = 128;
/// Most blocks of an object. Only small segments make so many.
const BLOCKS_MAX: usize = 32;
/// The pauses between the attempts at one put.
const PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];

/// Uploads that build on one version of the entry.
pub(super) struct Staged {
    pub version: Offset,
    pub since: Offset,
    pub objects: Vec<Object>,
    pub tail: Tail,
}

/// The state of the log behind the last uploaded batch.
pub(super) struct Tail {
    pub prefix: Prefix,
    pub epochs: Epochs,
    /// See [`Tier::committed`].
    pub committed: BTreeSet<ProducerId>,
}

impl Tail {
    /// Assembles an object. The error is the end of a block that fails its checksums.
    fn take(
        &mut self,
        blocks: &[Block],
        now: Timestamp,
    ) -> Result<(Vec<u8>, Vec<BlockEntry>), Offset> {
        let mut bytes = Vec::with_capacity(blocks.iter().map(Block::stored_bytes).sum());
        let entries =
            blocks.iter().map(|block| block.write(&mut bytes)).collect::<Result<_, _>>()?;
        for (_, batch, part) in blocks.iter().flat_map(Block::batches) {
            self.prefix.push(&batch, now);
            self.epochs
                .assign(batch.leader_epoch(), batch.base_offset())
                .map_err(|_| batch.next_offset())?;
            match part {
                Part::Committed(producer) => _ = self.committed.insert(producer),
                Part::Aborted(producer) | Part::Marker(producer) => {
                    _ = self.committed.remove(&producer)
                }
                Part::None => {}
            }
        }
        Ok((bytes, entries))
    }
}

impl Archive {
    /// Whether a segment has ended or an object is full, without a look at the disk or the clock.
    pub(super) fn has_uploads(&self, job: &Job, standing: &Standing) -> bool {
        let (policy, leading) = (job.policy.get(), job.leading.take());
        let staged = leading.as_ref().and_then(|it| Some(it.staged.as_ref()?.tail.prefix.end()));
        job.leading.set(leading);
        let frontier = job.frontier(standing);
        policy.uploads
            && policy.lag.is_none()
            && (ended_segments(job, frontier, standing) > frontier
                || self.fills_object(job, staged.unwrap_or(frontier), standing))
    }

    fn fills_object(&self, job: &Job, from: Offset, standing: &Standing) -> bool {
        job.estimate(from, standing.stable) >= self.sizes.object as u64
    }

    /// The offset up to which the entry should reach now.
    async fn due(&self, job: &Job, standing: &Standing, is_full: bool) -> Result<Offset, String> {
        let (policy, frontier) = (job.policy.get(), job.frontier(standing));
        let Some(lag) = policy.lag else {
            let waited = job.arrivals.borrow().waited(frontier, self.host.now());
            let is_late = is_full && waited >= policy.wait_max(&self.host.settings());
            return Ok(if is_late {
                standing.stable
            } else {
                ended_segments(job, frontier, standing)
            });
        };
        let segments = job.replica.outline(frontier);
        let (mut due, mut newer) = (frontier, segments.iter().map(|it| it.bytes).sum::<u64>());
        for segment in segments.iter().take_while(|it| is_full && it.bytes > 0) {
            newer -= segment.bytes;
            let time = job.replica.segment_time(segment.offsets.start).await?;
            if !lag.takes(time, newer, self.host.wall_for_ages()) {
                break;
            }
            due = segment.offsets.end.min(standing.stable);
        }
        Ok(due)
    }

    /// Uploads what is due or fills an object, and commits if it is time. Returns whether more is due.
    pub(super) async fn upload(
        self: &Rc<Self>,
        job: &Job,
        leading: &mut Leading,
        is_full: bool,
    ) -> Result<bool, String> {
        let (standing, policy) = (leading.standing(job)?, job.policy.get());
        let (frontier, is_eager) = (job.frontier(&standing), policy.lag.is_none());
        let due = if policy.uploads { self.due(job, &standing, is_full).await? } else { frontier };
        leading.staged.take_if(|staged| {
            !policy.uploads
                || job.tier().is_none_or(|it| {
                    it.version != staged.version || it.start > staged.tail.prefix.end()
                })
        });
        let from = leading.staged.as_ref().map_or(frontier, |staged| staged.tail.prefix.end());
        let wants = |from| {
            from < due || policy.uploads && is_eager && self.fills_object(job, from, &standing)
        };
        if wants(from) {
            let tier = self.entry(job, leading).await?;
            let staged = match leading.staged.take() {
                Some(staged) => staged,
                None => self.stage(job, &tier).await?,
            };
            let bound = if is_eager { standing.stable } else { due };
            leading.staged = Some(self.put_objects(job, leading, staged, bound, &wants).await?);
        }
        let count = leading.staged.as_ref().map_or(0, |staged| staged.objects.len());
        if count >= STAGED_MAX || count > 0 && due > frontier {
            self.commit(job, leading, Offset::ZERO).await?;
        }
        Ok(count >= STAGED_MAX)
    }

    async fn stage(&self, job: &Job, tier: &Tier) -> Result<Staged, String> {
        let limits = job.replica.producer_limits();
        let mut prefix = self.prefix(job.id, tier, limits).await.map_err(|fault| fault.message)?;
        if is_active(TierMutant::UploadsWholeSegments)
            && let Some(own) = job
                .replica
                .outline(prefix.end())
                .first()
                .filter(|it| it.offsets.start < prefix.end())
        {
            prefix = Prefix::new(limits, own.offsets.end, None);
        }
        let is_continued = tier.start <= tier.end;
        let committed = tier.committed.iter().copied().filter(|_| is_continued).collect();
        let since = if is_continued { tier.since } else { tier.start };
        let tail = Tail { prefix, epochs: epochs_of(tier), committed };
        Ok(Staged { version: tier.version, since, objects: Vec::new(), tail })
    }

    /// Adds objects below `bound` for as long as it `wants` more. It returns when no put is in flight.
    async fn put_objects(
        self: &Rc<Self>,
        job: &Job,
        leading: &Leading,
        mut staged: Staged,
        bound: Offset,
        wants: &dyn Fn(Offset) -> bool,
    ) -> Result<Staged, String> {
        let by = Writer { id: job.id, epoch: leading.epoch, version: staged.version };
        let (puts, failure) = (Gate::default(), Rc::new(RefCell::new(None::<Fault>)));
        let all = async {
            while staged.objects.len() < STAGED_MAX && wants(staged.tail.prefix.end()) {
                let permit = self.uploads.take().await;
                if failure.borrow().is_some() {
                    break;
                }
                let blocks = self.read_object(job, staged.tail.prefix.end(), bound).await?;
                // Only now: the batches are those of this leadership if it lasts.
                leading.standing(job)?;
                let Some(base) =
                    blocks.first().and_then(|it| Some(it.batches().next()?.1.base_offset()))
                else {
                    break;
                };
                let now = self.host.wall();
                let assembled;
                (staged, assembled) = aside(&*self.host, move || {
                    let assembled = staged.tail.take(&blocks, now);
                    (staged, assembled)
                })
                .await;
                let (bytes, blocks) =
                    assembled.map_err(|end| format!("a batch before offset {end} is damaged"))?;
                let key = self.remote.keys.object(by, base, self.host.random(), "log");
                staged.objects.push(Object {
                    key: key.clone(),
                    base: base.value(),
                    uploaded_ms: now.0,
                    blocks,
                });
                let (archive, failure, pass) = (self.clone(), failure.clone(), puts.enter());
                let put = async move {
                    let _held = (permit, pass);
                    archive
                        .pace(&archive.remote.upload_rate, bytes.len(), |it| it.upload_rate)
                        .await;
                    if let Err(fault) = archive.put(&key, bytes.into()).await {
                        failure.replace(Some(fault));
                    }
                };
                self.host.spawn(false, Box::pin(put));
            }
            Ok(staged)
        };
        let staged = all.await;
        puts.close().await;
        let failure = failure.take().filter(|_| !is_active(TierMutant::CommitsFailedUploads));
        failure.map_or(staged, |fault| Err(fault.message))
    }

    async fn read_object(
        &self,
        job: &Job,
        mut from: Offset,
        bound: Offset,
    ) -> Result<Vec<Block>, String> {
        let (mut blocks, mut left) = (Vec::new(), self.sizes.object);
        while from < bound
            && blocks.len() < BLOCKS_MAX
            && (blocks.is_empty() || left >= self.sizes.block / 2)
        {
            let limit = Limit {
                bytes_max: left.min(self.sizes.block),
                bound,
                at_least_one: blocks.is_empty(),
            };
            let mut block = job.replica.read(from, limit).await?;
            // A batch that is longer than a block has one of its own.
            if block.slices.is_empty() && left > self.sizes.block {
                block = job
                    .replica
                    .read(from, Limit { bytes_max: 1, at_least_one: true, bound })
                    .await?;
            }
            if block.slices.is_empty() {
                break;
            }
            (from, left) = (block.end, left.saturating_sub(block.bytes()));
            blocks.push(block);
            self.host.turn().await;
        }
        Ok(blocks)
    }

    /// Puts an object, with a few more attempts where those may help.
    pub(super) async fn put(&self, key: &str, bytes: Slice) -> Result<(), Fault> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let begun = self.host.now();
            let Err(fault) = self.remote.put(key, bytes.clone(), &self.clock()).await else {
                return Ok(());
            };
            // After a timeout the server has had its pause.
            let is_brief = self.host.now().since(begun) < PAUSES[3];
            match pauses.next().filter(|_| {
                is_brief
                    && !matches!(fault.cause, Cause::Denied | Cause::NoBucket | Cause::ReadOnly)
            }) {
                Some(pause) => self.sleep(pause).await,
                None => return Err(fault),
            }
        }
    }
}

/// The end of the last closed segment whose records are all decided, or `frontier`.
fn ended_segments(job: &Job, frontier: Offset, standing: &Standing) -> Offset {
    let starts = job.replica.outline(frontier).into_iter().map(|it| it.offsets.start);
    starts.filter(|start| *start <= standing.stable).fold(frontier, Offset::max)
}
