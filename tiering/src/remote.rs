//! A broker's bucket: its requests, their counts and rates, and the faults that an operator has to see.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::cluster::tiers::{READ_ONLY, TierMutant};
use engine::env::Slice;
use engine::ids::TopicId;
use engine::mutants::is_active;
use engine::time::Instant;

use crate::bucket::{Answer, Bucket, Cause, Fault, Operation};
use crate::claims::{Claim, Claimed};
use crate::keys::Keys;
use crate::tasks::try_all;
use crate::{Wait, presence};

mod faults;
mod retry;

use faults::Faults;
pub(crate) use faults::Need;

/// A request that is still being repeated after this time is shown as a fault.
const SHOWN_AFTER: Duration = Duration::from_secs(5);
/// The end of an upload that is read back.
const TAIL_BYTES: usize = 512;

/// A clock that all threads of the broker share.
pub type Clock<'a> = &'a dyn Fn() -> Instant;

/// The bucket of a broker. All its threads share this.
#[derive(Debug)]
pub struct Remote {
    bucket: Option<Arc<dyn Bucket>>,
    /// The names of its cluster's objects.
    pub keys: Keys,
    /// The requests, by [kind](Operation::KINDS).
    pub requests: [AtomicU64; 4],
    /// Those that have failed.
    pub failures: [AtomicU64; 4],
    /// The bytes that were put.
    pub uploaded_bytes: AtomicU64,
    /// The bytes that were got.
    pub downloaded_bytes: AtomicU64,
    pub(crate) upload_rate: Rate,
    pub(crate) download_rate: Rate,
    faults: Mutex<Faults>,
    access: Mutex<Access>,
    /// Whether the broker has made sure that its cluster is no copy of one that runs.
    is_owner: AtomicBool,
    /// The claims on its cluster's topics, and when their listing began.
    claims: Mutex<Option<(Vec<Claim>, Instant)>>,
    /// By shard.
    figures: Mutex<BTreeMap<usize, BTreeMap<TopicId, Figures>>>,
}

/// Whether a broker may change its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The broker has yet to learn the cluster's settings.
    Undecided,
    /// It only reads.
    ReadOnly,
    /// It also uploads and deletes.
    ReadWrite,
}

/// The bytes of some partitions' leaders, by tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// On their disks.
    pub local_bytes: u64,
    /// In the bucket, as the controller has recorded them.
    pub remote_bytes: u64,
    /// On the disks alone.
    pub waiting_bytes: u64,
    /// For how long the oldest of those has been committed, as far as this process has seen.
    pub waited: Duration,
}

impl Figures {
    /// Counts further partitions.
    pub fn add(&mut self, other: Figures) {
        self.local_bytes += other.local_bytes;
        self.remote_bytes += other.remote_bytes;
        self.waiting_bytes += other.waiting_bytes;
        self.waited = self.waited.max(other.waited);
    }
}

/// The time at which the bytes so far are paid off, in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Rate(AtomicU64);

impl Rate {
    /// Charges `bytes`, and returns when they may go.
    pub(crate) fn charge(&self, bytes: usize, per_second: u64, now: Instant) -> Instant {
        let nanos = (bytes as u128 * 1_000_000_000 / u128::from(per_second.max(1))) as u64;
        let pay = |until: u64| Some(until.max(now.nanos()).saturating_add(nanos));
        let before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        Instant::from_nanos(before.unwrap_or(0)).max(now)
    }

    /// The rate has changed, so a debt at the old one must not hold.
    pub(crate) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Remote {
    /// Without a `bucket`, each request fails.
    pub fn new(bucket: Option<Arc<dyn Bucket>>, keys: Keys) -> Remote {
        let (requests, failures, uploaded_bytes, downloaded_bytes) = Default::default();
        let (upload_rate, download_rate, faults, figures) = Default::default();
        Remote {
            bucket,
            keys,
            requests,
            failures,
            uploaded_bytes,
            downloaded_bytes,
            upload_rate,
            download_rate,
            faults,
            access: Mutex::new(Access::ReadWrite),
            is_owner: AtomicBool::new(false),
            claims: Mutex::default(),
            figures,
        }
    }

    /// The store, if the broker has one.
    pub fn bucket(&self) -> Option<&dyn Bucket> {
        self.bucket.as_deref()
    }

    /// Whether this broker may change the bucket.
    pub fn access(&self) -> Access {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows or forbids changes of the bucket.
    pub fn set_access(&self, access: Access) {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner) = access;
    }

    /// Whether the objects of the cluster's topics may be deleted.
    pub(crate) fn may_delete(&self) -> bool {
        self.access() == Access::ReadWrite && self.is_owner.load(Ordering::Relaxed)
    }

    pub(crate) fn set_owner(&self, is_owner: bool) {
        self.is_owner.store(is_owner, Ordering::Relaxed);
    }

    /// The keys in the directory of its cluster's marks. It notes the claims among them.
    pub(crate) async fn list_marks(&self, now: Clock<'_>) -> Result<Vec<String>, Fault> {
        let begun = now();
        let keys = self.list_all(presence::dir(&self.keys), now).await?;
        let mut known = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
        if known.as_ref().is_none_or(|(_, at)| *at <= begun) {
            *known = Some((keys.iter().filter_map(|key| Claim::parse(key)).collect(), begun));
        }
        Ok(keys)
    }

    /// The claimed objects of one of its cluster's topics, by a listing that is younger than `age_max`.
    pub(crate) async fn claimed(
        &self,
        topic: TopicId,
        age_max: Duration,
        now: Clock<'_>,
    ) -> Result<Claimed, Fault> {
        let known = || self.claims.lock().unwrap_or_else(PoisonError::into_inner);
        let is_stale = known().as_ref().is_none_or(|(_, at)| now().since(*at) >= age_max);
        if is_stale {
            self.list_marks(now).await?;
        }
        Ok(known().as_ref().map(|(claims, _)| Claimed::of(topic, claims)).unwrap_or_default())
    }

    fn check_access(&self) -> Result<(), Fault> {
        let message = match self.access() {
            Access::ReadWrite => return Ok(()),
            Access::Undecided => "this broker has not joined its cluster yet".into(),
            Access::ReadOnly => format!(
                "{READ_ONLY} is true, so nothing is uploaded or evicted. A cluster sets that when it \
                 has moved or is a copy. If no other copy will run again, unset it"
            ),
        };
        Err(Fault::new(Cause::ReadOnly, message))
    }

    fn lock(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The figures of the tiered partitions that this broker leads, by topic. They are a moment old.
    pub fn figures(&self) -> BTreeMap<TopicId, Figures> {
        let (mut all, shards) = (
            BTreeMap::<_, Figures>::new(),
            self.figures.lock().unwrap_or_else(PoisonError::into_inner),
        );
        shards
            .values()
            .flatten()
            .for_each(|(topic, figures)| all.entry(*topic).or_default().add(*figures));
        all
    }

    /// A shard's figures, and the faults of its partitions whose bucket is `ahead`.
    pub(crate) fn set_figures(
        &self,
        shard: usize,
        figures: BTreeMap<TopicId, Figures>,
        ahead: Vec<Fault>,
    ) {
        self.lock().ahead.insert(shard, ahead);
        self.figures.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, figures);
    }

    /// The present faults, one for each cause and bad object.
    pub fn faults(&self, _now: Instant) -> Vec<Fault> {
        let mut all = self.lock().all();
        if self.bucket.is_some() && self.access() == Access::ReadOnly {
            all.extend(self.check_access().err());
        }
        all
    }

    /// Says why the offsets of groups are not saved, or that they are.
    pub fn set_offsets_fault(&self, why: Option<String>) {
        self.lock().of_offsets = why.map(|why| Fault::new(Cause::OffsetsUnsaved, why));
    }

    /// The fault of the last get, if that was within `period` and concerns the whole bucket.
    pub(crate) fn recent_read_fault(&self, period: Duration, now: Instant) -> Option<Fault> {
        let last = self.lock().by_kind[Operation::GET].clone();
        last.filter(|(it, at)| now.since(*at) < period && it.cause != Cause::Throttled)
            .map(|it| it.0)
    }

    /// Whether requests of this kind fail.
    pub(crate) fn fails(&self, kind: usize) -> bool {
        self.lock().fails(kind)
    }

    /// Whether a kind has a fault, and no request has tried it for `period`.
    pub(crate) fn needs_probe(&self, kind: usize, period: Duration, now: Instant) -> bool {
        let faults = self.lock();
        faults.by_kind[kind].is_some() && now.since(faults.tried[kind]) >= period
    }

    /// Forgets the faults of puts and deletions, for a broker that makes none.
    pub(crate) fn forget_write_faults(&self) {
        let mut faults = self.lock();
        (faults.by_kind[Operation::PUT], faults.by_kind[Operation::DELETE]) = (None, None);
    }

    /// Notes that an entry leads to an object which is missing or damaged. Returns whether there is room for the note.
    pub(crate) fn on_bad_object(&self, key: &str, fault: &Fault, need: Need) -> bool {
        self.lock().on_bad_object(key, fault, need)
    }

    /// The noted objects, by key.
    pub(crate) fn bad_objects(&self) -> std::collections::BTreeMap<String, (Fault, Need)> {
        self.lock().by_key.clone()
    }

    /// The bytes that were bad have been read, or are not needed any more.
    pub(crate) fn on_good_object(&self, key: &str) {
        self.lock().on_good_object(key);
    }

    /// The top directory of a get.
    fn dir_of(&self, operation: &Operation) -> String {
        let Operation::Get(key, _) = operation else { return String::new() };
        let below = key.strip_prefix(self.keys.prefix()).unwrap_or(key);
        below.split('/').next().unwrap_or_default().into()
    }

    /// A key that no object has, in the top directory where a get has failed.
    pub(crate) fn key_for_probe(&self) -> String {
        format!("{}{}/absent", self.keys.prefix(), self.lock().failed_dir)
    }

    async fn call(&self, operation: Operation, now: Clock<'_>) -> Result<Answer, Fault> {
        let (kind, dir) = (operation.kind(), self.dir_of(&operation));
        let answer = self.repeat(operation, now).await;
        self.lock().on_end((kind, &dir), answer.as_ref().err(), now());
        answer
    }

    /// Makes a request, and repeats it by the [policy](retry). A kind that is known to fail gets one attempt.
    async fn repeat(&self, operation: Operation, now: Clock<'_>) -> Result<Answer, Fault> {
        let (kind, begun, mut attempts) = (operation.kind(), now(), 0);
        let Some(bucket) = &self.bucket else {
            let why = "this broker has tiered topics, and no bucket in its settings";
            return Err(Fault::new(Cause::NoBucket, why));
        };
        let (is_repeated, dir) = (!self.fails(kind), self.dir_of(&operation));
        loop {
            self.lock().on_attempt((kind, &dir), now());
            let number = self.requests[kind].fetch_add(1, Ordering::Relaxed);
            let fault = match bucket.call(operation.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            self.failures[kind].fetch_add(1, Ordering::Relaxed);
            attempts += 1;
            let (elapsed, random) = (now().since(begun), number.wrapping_mul(0x9e37_79b9));
            let pause = retry::pause(fault.cause, attempts, elapsed, random);
            let Some(pause) = pause.filter(|_| is_repeated) else { return Err(fault) };
            if elapsed >= SHOWN_AFTER {
                self.lock().on_end((kind, &dir), Some(&fault), now());
            }
            bucket.pause(pause).await;
        }
    }

    /// Stores an object, and reads its end back: web consoles and proxies acknowledge anything.
    pub async fn put(&self, key: &str, bytes: Slice, now: Clock<'_>) -> Result<(), Fault> {
        self.check_access()?;
        self.put_anyway(key, bytes, now).await
    }

    /// The same on a read-only broker, too. Only for a key that can mean nothing else to another cluster.
    pub(crate) async fn put_anyway(
        &self,
        key: &str,
        bytes: Slice,
        now: Clock<'_>,
    ) -> Result<(), Fault> {
        let stored = match self.repeat(Operation::Put(key.into(), bytes.clone()), now).await {
            Err(fault) => Err(fault),
            Ok(_) => match self.read_back(key, &bytes, now).await {
                // It says nothing about puts.
                Err(fault) if !fault.cause.is_of_object() => return Err(fault),
                read => read,
            },
        };
        let stored = stored.map_err(not_stored);
        self.lock().on_end((Operation::PUT, ""), stored.as_ref().err(), now());
        stored?;
        self.uploaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    async fn read_back(&self, key: &str, bytes: &[u8], now: Clock<'_>) -> Result<(), Fault> {
        if is_active(TierMutant::TrustsAcknowledgements) {
            return Ok(());
        }
        let from = bytes.len().saturating_sub(TAIL_BYTES);
        let range = Some(from as u64..bytes.len() as u64).filter(|range| !range.is_empty());
        // They may have been damaged on their way back.
        for _ in 0..2 {
            if self.call(Operation::Get(key.into(), range.clone()), now).await?.bytes
                == bytes[from..]
            {
                return Ok(());
            }
        }
        Err(damaged(key, "it has other bytes"))
    }

    /// Reads a whole object and decodes it. It is read once more if that fails: it may have been damaged on its way.
    pub(crate) async fn load<T>(
        &self,
        key: &str,
        decode: impl Fn(&[u8]) -> Result<T, String>,
        now: Clock<'_>,
    ) -> Result<T, Fault> {
        match decode(&self.get(key, None, now).await?) {
            Ok(decoded) => Ok(decoded),
            Err(_) => decode(&self.get(key, None, now).await?).map_err(|why| damaged(key, &why)),
        }
    }

    /// Reads an object, or a range of it.
    pub async fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        now: Clock<'_>,
    ) -> Result<Vec<u8>, Fault> {
        let bytes = self.call(Operation::Get(key.into(), range), now).await?.bytes;
        self.downloaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    /// Removes an object.
    pub async fn delete(&self, key: &str, now: Clock<'_>) -> Result<(), Fault> {
        self.check_access()?;
        self.call(Operation::Delete(key.into()), now).await?;
        self.on_good_object(key);
        Ok(())
    }

    /// Removes objects, several at a time.
    pub(crate) async fn delete_all(&self, keys: &[String], now: Clock<'_>) -> Result<(), Fault> {
        let each = keys.iter().map(|key| -> Wait<'_, _> { Box::pin(self.delete(key, now)) });
        try_all(each).await.map(drop)
    }

    /// The next keys of a listing; none at its end.
    pub async fn list(&self, listing: &mut Listing, now: Clock<'_>) -> Result<Vec<String>, Fault> {
        let Some(after) = listing.after.clone() else { return Ok(Vec::new()) };
        let Answer { keys, has_more, .. } =
            self.call(Operation::List(listing.prefix.clone(), after), now).await?;
        listing.after = keys.last().filter(|_| has_more).cloned();
        Ok(keys)
    }

    /// All keys with a prefix.
    pub async fn list_all(&self, prefix: String, now: Clock<'_>) -> Result<Vec<String>, Fault> {
        let (mut listing, mut all) = (Listing::new(prefix, String::new()), Vec::new());
        while let keys @ [_, ..] = &mut self.list(&mut listing, now).await?[..] {
            all.extend(keys.iter_mut().map(std::mem::take));
        }
        Ok(all)
    }
}

/// A position among the keys with a prefix.
#[derive(Debug)]
pub struct Listing {
    prefix: String,
    after: Option<String>,
}

impl Listing {
    /// Begins behind the text `after`.
    pub fn new(prefix: String, after: String) -> Listing {
        Listing { prefix, after: Some(after) }
    }

    /// Goes on behind all keys in a directory.
    pub(crate) fn skip(&mut self, dir: &str) {
        if let Some(after) = &mut self.after {
            *after = format!("{dir}~");
        }
    }
}

/// An upload that cannot be read back is a fault of the server, and not of one object.
fn not_stored(fault: Fault) -> Fault {
    if !fault.cause.is_of_object() {
        return fault;
    }
    let message = format!(
        "the server acknowledges an upload and does not return it, so the endpoint may not be that of \
         the bucket's S3 interface ({fault})"
    );
    Fault::new(Cause::Refused, message)
}

/// The fault of an object whose bytes are not what was written.
pub(crate) fn damaged(key: &str, why: &str) -> Fault {
    Fault::new(Cause::Damaged, format!("the object {key} is damaged: {why}"))
}
