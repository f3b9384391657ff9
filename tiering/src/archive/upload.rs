//! Uploads: which records are due, and their way from a log into objects.
//!
//! Objects do not follow segments. One is put as soon as it is full, while its batches are still in the cache. The entry
//! follows when a segment has ended or a record has waited too long, so the controller has no more work than with segments.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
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
use futures_lite::future;

use super::lead::Leading;
use super::{Archive, Job, epochs_of};
use crate::block::{Block, Part};
use crate::bucket::{Fault, Operation};
use crate::host::Standing;
use crate::keys::Writer;
use crate::manifest::{BlockEntry, Object};
use crate::tasks::aside;

/// Most objects that wait for a commit. An election repeats their upload.
const STAGED_MAX: usize = 128;
/// Most blocks of an object. Only small segments make so many.
const BLOCKS_MAX: usize = 32;
/// A put that takes so many times as long as usual, and at least this time, is made a second time beside itself.
const HEDGED_AFTER: (u32, Duration) = (3, Duration::from_millis(200));

/// Uploads that build on one version of the entry.
pub(super) struct Staged {
    pub version: Offset,
    pub since: Offset,
    /// In order.
    pub objects: Vec<Object>,
    /// The offsets below the tail whose put has failed, in order. They are read and put again.
    pub gaps: Vec<Range<Offset>>,
    pub tail: Tail,
}

impl Staged {
    /// Adds the object behind the tail's earlier end, or at the start of the first gap.
    fn add(&mut self, object: Object) {
        if let Some(gap) = self.gaps.first_mut() {
            gap.start = object.end();
        }
        self.gaps.retain(|gap| !gap.is_empty());
        self.objects.insert(self.objects.partition_point(|it| it.base < object.base), object);
    }

    /// Leaves a gap in place of an object.
    fn remove(&mut self, key: &str) {
        let at = self.objects.iter().position(|it| it.key == key).expect("it was added");
        let object = self.objects.remove(at);
        let gap = Offset::new(object.base)..object.end();
        self.gaps.insert(self.gaps.partition_point(|it| it.start < gap.start), gap);
    }
}

/// The state of the log behind the last uploaded batch.
pub(super) struct Tail {
    pub prefix: Prefix,
    pub epochs: Epochs,
    /// See [`Tier::committed`].
    pub committed: BTreeSet<ProducerId>,
}

/// The bytes of an object, and the entries of its blocks. The error is the end of a block that fails its checksums.
fn assemble(blocks: &[Block]) -> Result<(Vec<u8>, Vec<BlockEntry>), Offset> {
    let mut bytes = Vec::with_capacity(blocks.iter().map(Block::stored_bytes).sum());
    let entries = blocks.iter().map(|block| block.write(&mut bytes)).collect::<Result<_, _>>()?;
    Ok((bytes, entries))
}

impl Tail {
    /// Moves behind these blocks. The error is the end of a batch whose leader epoch does not fit.
    fn push(&mut self, blocks: &[Block], now: Timestamp) -> Result<(), Offset> {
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
        Ok(())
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
            if !lag.takes(time, newer, self.host.wall()) {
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
        let start = job.tier().map_or(Offset::ZERO, |tier| tier.start);
        if let Some(staged) = &mut leading.staged {
            staged.gaps.retain(|gap| gap.end > start);
            staged.gaps.iter_mut().for_each(|gap| gap.start = gap.start.max(start));
            let is_stale = job.tier().is_none_or(|tier| tier.version != staged.version);
            if !policy.uploads || is_stale || start > staged.tail.prefix.end() {
                leading.drop_staged(job);
            }
        }
        let from = leading.staged.as_ref().map_or(frontier, |staged| staged.tail.prefix.end());
        let wants = |from| {
            from < due || policy.uploads && is_eager && self.fills_object(job, from, &standing)
        };
        if wants(from) || leading.staged.as_ref().is_some_and(|staged| !staged.gaps.is_empty()) {
            let tier = self.entry(job, leading).await?;
            let staged = match leading.staged.take() {
                Some(staged) => staged,
                None => self.stage(job, &tier).await?,
            };
            let bound = if is_eager { standing.stable } else { due };
            self.put_objects(job, leading, staged, bound, &wants).await?;
        }
        let objects = leading.staged.as_ref().map_or(&[][..], |staged| &staged.objects);
        let is_many = objects.len() >= STAGED_MAX;
        // A sweep takes only objects of earlier versions, so deleted and abandoned ones need a new version, too.
        let is_due = match objects.first() {
            Some(first) => is_many || due > frontier || first.end() <= start,
            None => leading.sweeping.has_orphans && job.tier().is_some(),
        };
        if is_due {
            self.commit(job, leading, Offset::ZERO).await?;
        }
        Ok(is_many)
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
        Ok(Staged { version: tier.version, since, objects: Vec::new(), gaps: Vec::new(), tail })
    }

    /// Fills the gaps, and adds objects below `bound` for as long as it `wants` more. It returns when no put is in
    /// flight. Those that have succeeded stay staged, whatever has become of the others.
    async fn put_objects(
        self: &Rc<Self>,
        job: &Job,
        leading: &mut Leading,
        mut staged: Staged,
        bound: Offset,
        wants: &dyn Fn(Offset) -> bool,
    ) -> Result<(), String> {
        let by = Writer { id: job.id, epoch: leading.epoch, version: staged.version };
        let (puts, failures) =
            (Gate::default(), Rc::new(RefCell::new(Vec::<(String, Fault)>::new())));
        let mut is_sound = true;
        let outcome = loop {
            let (gap, end) = (staged.gaps.first().cloned(), staged.tail.prefix.end());
            if gap.is_none() && (staged.objects.len() >= STAGED_MAX || !wants(end)) {
                break Ok(());
            }
            let permit = self.uploads.take().await;
            if !failures.borrow().is_empty() {
                break Ok(());
            }
            let (is_gap, offsets) = (gap.is_some(), gap.unwrap_or(end..bound));
            let read = self.read_object(job, offsets.start, offsets.end).await;
            // Only now: the batches are those of this leadership if it lasts.
            let blocks = match leading.standing(job).and(read) {
                Ok(blocks) => blocks,
                Err(error) => break Err(error),
            };
            let Some(base) =
                blocks.first().and_then(|it| Some(it.batches().next()?.1.base_offset()))
            else {
                is_sound = !is_gap;
                break Ok(());
            };
            let now = self.host.wall();
            let assembled;
            (staged, assembled) = aside(&*self.host, move || {
                let pushed =
                    |it| if is_gap { Ok(it) } else { staged.tail.push(&blocks, now).map(|()| it) };
                let assembled = assemble(&blocks).and_then(pushed);
                (staged, assembled)
            })
            .await;
            let (bytes, blocks) = match assembled {
                Ok(assembled) => assembled,
                Err(end) => {
                    is_sound = false;
                    break Err(format!("a batch before offset {end} is damaged"));
                }
            };
            let key = self.remote.keys.object(by, base, self.host.random(), "log");
            leading.sweeping.on_put(&key);
            staged.add(Object { key: key.clone(), base: base.value(), uploaded_ms: now.0, blocks });
            let (archive, failures, pass) = (self.clone(), failures.clone(), puts.enter());
            let put = async move {
                let _held = (permit, pass);
                archive.pace(&archive.remote.upload_rate, bytes.len(), |it| it.upload_rate).await;
                if let Err(fault) = archive.put_records(&key, bytes.into()).await {
                    failures.borrow_mut().push((key, fault));
                }
            };
            self.host.spawn(false, Box::pin(put));
        };
        puts.close().await;
        let mut failures = failures.take();
        failures.retain(|_| !is_active(TierMutant::CommitsFailedUploads));
        failures.iter().for_each(|(key, _)| staged.remove(key));
        leading.staged = Some(staged);
        if !is_sound {
            leading.drop_staged(job);
        }
        failures.pop().map_or(outcome, |(_, fault)| Err(fault.message))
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
            self.host.maybe_yield().await;
        }
        Ok(blocks)
    }

    /// Puts an object with records. A straggler holds its memory, so a few of them would stop all uploads of the shard.
    /// A second attempt beside it most often ends first.
    async fn put_records(&self, key: &str, bytes: Slice) -> Result<(), Fault> {
        let (begun, usual, clock) = (self.host.now(), self.upload_time.get(), self.clock());
        let put = || self.remote.put(key, bytes.clone(), &clock);
        // The time of a small one says nothing about the others.
        if bytes.len() < self.sizes.object / 2 {
            return put().await;
        }
        let hedge = async {
            self.sleep((usual * HEDGED_AFTER.0).max(HEDGED_AFTER.1)).await;
            if usual.is_zero() || self.remote.fails(Operation::PUT) {
                return future::pending().await;
            }
            put().await
        };
        future::or(put(), hedge).await?;
        let time = self.host.now().since(begun);
        self.upload_time.update(|mean| if mean.is_zero() { time } else { (mean * 7 + time) / 8 });
        Ok(())
    }
}

/// The end of the last closed segment whose records are all decided, or `frontier`.
fn ended_segments(job: &Job, frontier: Offset, standing: &Standing) -> Offset {
    let starts = job.replica.outline(frontier).into_iter().map(|it| it.offsets.start);
    starts.filter(|start| *start <= standing.stable).fold(frontier, Offset::max)
}
