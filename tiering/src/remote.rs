//! A broker's bucket: its requests, their counts and rates, and the faults that an operator has to see.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::cluster::tiers::{READ_ONLY, TierMutant};
use engine::env::Slice;
use engine::ids::TopicId;
use engine::mutants::is_active;
use engine::time::Instant;

use crate::bucket::{Answer, Bucket, Cause, Fault, Operation};
use crate::keys::Keys;

/// A fault is shown for so long after its last occurrence, unless a request of its kind succeeds.
const SHOWN_FOR: Duration = Duration::from_secs(300);
/// Throttling comes between successes, and stays for so long.
const THROTTLED_FOR: Duration = Duration::from_secs(60);
/// A bad object stays until it is read, or for so long.
const BAD_FOR: Duration = Duration::from_secs(24 * 3_600);
const BAD_OBJECTS_MAX: usize = 100;
/// The end of an upload that is read back.
const TAIL_BYTES: usize = 512;

/// A clock that all threads of the broker share.
pub type Clock<'a> = &'a dyn Fn() -> Instant;

/// The bucket of a broker. All its threads share this.
#[derive(Debug)]
#[non_exhaustive]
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
    /// By shard.
    figures: Mutex<BTreeMap<usize, BTreeMap<TopicId, Figures>>>,
}

/// Whether a broker may change its bucket.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The broker has yet to learn the cluster's settings.
    Undecided,
    ReadOnly,
    ReadWrite,
}

/// The bytes of some partitions' leaders, by tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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

#[derive(Debug, Default)]
struct Faults {
    by_kind: [Option<(Fault, Instant)>; 4],
    by_key: BTreeMap<String, (Fault, Instant)>,
}

/// The time at which the bytes so far are paid off, in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Rate(AtomicU64);

impl Rate {
    /// Charges `bytes`, and returns when they may go.
    pub fn charge(&self, bytes: usize, per_second: u64, now: Instant) -> Instant {
        let nanos = (bytes as u128 * 1_000_000_000 / u128::from(per_second.max(1))) as u64;
        let pay = |until: u64| Some(until.max(now.nanos()).saturating_add(nanos));
        let before = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        Instant::from_nanos(before.unwrap_or(0)).max(now)
    }

    /// The rate has changed, so a debt at the old one must not hold.
    pub fn reset(&self) {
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
            figures,
        }
    }

    /// The store, if the broker has one.
    pub fn bucket(&self) -> Option<&dyn Bucket> {
        self.bucket.as_deref()
    }

    #[doc(hidden)]
    pub fn access(&self) -> Access {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[doc(hidden)]
    pub fn set_access(&self, access: Access) {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner) = access;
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

    pub(crate) fn set_figures(&self, shard: usize, figures: BTreeMap<TopicId, Figures>) {
        self.figures.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, figures);
    }

    /// The present faults, one for each cause and bad object.
    pub fn faults(&self, now: Instant) -> Vec<Fault> {
        let faults = self.lock();
        let of_bucket = faults.by_kind.iter().flatten().filter(|(fault, at)| {
            now.since(*at) < if fault.cause == Cause::Throttled { THROTTLED_FOR } else { SHOWN_FOR }
        });
        let by_cause =
            BTreeMap::from_iter(of_bucket.map(|(fault, _)| (fault.cause, fault.clone())));
        let of_objects = faults.by_key.values().filter(|(_, at)| now.since(*at) < BAD_FOR);
        let mut all = Vec::from_iter(
            by_cause.into_values().chain(of_objects.map(|(fault, _)| fault.clone())),
        );
        // Several blocks of one object may be bad.
        all.dedup();
        if self.bucket.is_some() && self.access() == Access::ReadOnly {
            all.extend(self.check_access().err());
        }
        all
    }

    /// The fault of the last get, if that was within `period` and concerns the whole bucket.
    pub(crate) fn recent_read_fault(&self, period: Duration, now: Instant) -> Option<Fault> {
        let last = self.lock().by_kind[Operation::Get(String::new(), None).kind()].clone();
        last.filter(|(it, at)| now.since(*at) < period && it.cause != Cause::Throttled)
            .map(|it| it.0)
    }

    /// Notes that an entry leads to an object which is missing or damaged. Returns whether there is room for the note.
    pub(crate) fn on_bad_object(&self, key: &str, fault: &Fault, now: Instant) -> bool {
        let mut faults = self.lock();
        faults.by_key.retain(|_, (_, at)| now.since(*at) < BAD_FOR);
        let has_room = faults.by_key.len() < BAD_OBJECTS_MAX || faults.by_key.contains_key(key);
        if has_room && faults.by_key.insert(key.into(), (fault.clone(), now)).is_none() {
            tracing::error!(%fault, "an object in the bucket is bad");
        }
        has_room
    }

    /// The bytes that were bad have been read, or are not needed any more.
    pub(crate) fn on_good_object(&self, key: &str) {
        self.lock()
            .by_key
            .retain(|bad, _| bad != key && bad.split_once('#').is_none_or(|it| it.0 != key));
    }

    async fn call(&self, operation: Operation, now: Clock<'_>) -> Result<Answer, Fault> {
        let kind = operation.kind();
        let answer = self.request(operation).await;
        self.note(kind, answer.as_ref().err(), now);
        answer
    }

    async fn request(&self, operation: Operation) -> Result<Answer, Fault> {
        let kind = operation.kind();
        let answer = match &self.bucket {
            Some(bucket) => bucket.call(operation).await,
            None => Err(Fault::new(
                Cause::NoBucket,
                "this broker has tiered topics, and no bucket in its settings",
            )),
        };
        self.requests[kind].fetch_add(1, Ordering::Relaxed);
        answer
    }

    /// Notes how a request of this kind has ended.
    fn note(&self, kind: usize, fault: Option<&Fault>, now: Clock<'_>) {
        self.failures[kind].fetch_add(fault.is_some().into(), Ordering::Relaxed);
        let mut faults = self.lock();
        match fault {
            // Only the caller knows whether the object should be there.
            Some(fault) if fault.cause < Cause::Missing => {
                if faults.by_kind.iter().flatten().all(|(known, _)| known.cause != fault.cause) {
                    tracing::warn!(request = Operation::KINDS[kind], %fault, "the bucket fails");
                }
                faults.by_kind[kind] = Some((fault.clone(), now()));
            }
            _ => {
                for (of, known) in faults.by_kind.iter_mut().enumerate() {
                    known.take_if(|(fault, _)| match fault.cause {
                        Cause::Throttled => false,
                        Cause::Unreachable | Cause::NoBucket => true,
                        _ => of == kind,
                    });
                }
            }
        }
    }

    /// Stores an object, and reads its end back: web consoles and proxies acknowledge anything.
    pub async fn put(&self, key: &str, bytes: Slice, now: Clock<'_>) -> Result<(), Fault> {
        self.check_access()?;
        let put = Operation::Put(key.into(), bytes.clone());
        let kind = put.kind();
        let stored = async {
            self.request(put).await?;
            match self.read_back(key, &bytes).await {
                // They may have been damaged on their way back.
                Err(fault) if fault.cause == Cause::Damaged => self.read_back(key, &bytes).await,
                read => read,
            }
        };
        let stored = stored.await.map_err(not_stored);
        self.note(kind, stored.as_ref().err(), now);
        stored?;
        self.uploaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    async fn read_back(&self, key: &str, bytes: &[u8]) -> Result<(), Fault> {
        if is_active(TierMutant::TrustsAcknowledgements) {
            return Ok(());
        }
        let from = bytes.len().saturating_sub(TAIL_BYTES);
        let range = Some(from as u64..bytes.len() as u64).filter(|range| !range.is_empty());
        let read = self.request(Operation::Get(key.into(), range)).await?.bytes;
        if read == bytes[from..] { Ok(()) } else { Err(damaged(key, "it has other bytes")) }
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
}

/// An upload that cannot be read back is a fault of the server, and not of one object.
fn not_stored(fault: Fault) -> Fault {
    if fault.cause < Cause::Missing {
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
