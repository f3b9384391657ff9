//! A blocking admin client for any Kafka cluster. Its results are owned, and serialize.
//!
//! [`Admin`] keeps one connection per broker. A call about one thing retries until the target's timeout.
//! A call about many things returns [`Each`]: it tries [`ROUNDS_MAX`] times, and a broker that is down
//! fails only its own share.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use crate::{Client, ClientError};
use wire::{Array, ErrorCode, Request};

pub mod acls;
mod cluster;
mod conditional;
mod configs;
mod copied_offsets;
mod error;
mod examination;
mod fetch;
mod group_member;
mod groups;
mod healing;
mod health;
mod lag_time;
mod lifecycle;
mod links;
mod offsets;
pub mod principals;
mod produce;
mod replicas;
mod retention;
mod share_groups;
mod share_member;
mod streams_groups;
mod target;
mod tiers;
mod top;
mod topics;
mod transactions;

pub use cluster::{Broker, Cluster, Feature, Quorum, Voter};
pub use configs::{Alter, Config, Resource};
pub use copied_offsets::GroupOffsets;
pub use error::{Error, Result, check};
pub use examination::{Examination, LostRecords, PendingTransaction, UnusedCopy};
pub use fetch::{DECODED_BYTES_MAX, FetchOptions, Fetched, Record};
pub use group_member::GroupMember;
pub use groups::{Group, GroupListing, Member};
pub use healing::{Certificate, ControllerHealth, Damaged, DirProgress, Healing, Release};
pub use health::{
    Finding, ReachedLimit, Severity, Sizes, Snapshot, USED_PERCENT_MAX, fails_check, health,
    health_with,
};
pub use health::{START_CONTROLLERS, is_late_dir, majority_responds, slower_than, unexamined};
pub use lag_time::{Backlog, LagEffort, LagTime, LongestLag, UnknownLag};
pub use lag_time::{Oldest, OldestRecord, lag_time};
pub use lifecycle::NewTopic;
pub use links::{FAILED, NOT_COMPARED, STRANDED};
pub use links::{GroupStatus, LinkStatus, MirrorPartition, MirrorStatus, StrandedGroup};
pub use offsets::{Lag, OffsetSpec, Reset, ResetTo};
pub use produce::{Producer, partition_of_key};
pub use replicas::{Election, LogDir, Reassignment, Replica};
pub use retention::{Alteration, Expiry, Loss, losses_of_new_topic};
pub use share_groups::{Blocker, SHARE, Window, Windows};
pub use share_member::{Delivery, ShareMember};
pub use streams_groups::{MemberTasks, STREAMS};
pub use target::{Target, address, read_settings};
pub use tiers::{BucketFault, Leftover, Restore, RestoredPartition, StoredTopic, TierBytes};
pub use top::{Busiest, BusyClient, BusyPartition, Cause, ClientName, LatencyRange};
pub use top::{SLOWEST_KEPT, SlowRequest, Slowest, Told};
pub use topics::{Partition, Topic, TopicPartition};
pub use transactions::{ONGOING, OpenTransaction, Transaction, UNFINISHED};

/// Most attempts for each thing of a call about many.
pub const ROUNDS_MAX: usize = 3;
/// Most partitions, groups or resources in one request.
const KEYS_MAX: usize = 2_000;
/// Most bytes of their names, unless there is only one. Other clients choose the names of groups, and a
/// broker reads 1 MiB of strings that are not ASCII.
const KEY_BYTES_MAX: usize = 512 << 10;
/// Most bytes of offsets that one call of an [`Admin::frugal`] client returns: 100,000 with short names.
pub const OFFSETS_BYTES_MAX: usize = 8 << 20;
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// An outcome for each thing that was asked about.
pub type Each<K, V> = BTreeMap<K, Result<V>>;

/// All values, or the first error with the name of its key.
pub fn all<K: Ord + std::fmt::Display, V>(each: Each<K, V>) -> Result<BTreeMap<K, V>> {
    let named = |(key, value): (K, Result<V>)| value.map_err(|it| it.of(&key)).map(|it| (key, it));
    each.into_iter().map(named).collect()
}

/// The outcome of a call about one key.
pub fn only<K, V>(each: Each<K, V>) -> Result<V> {
    each.into_values().next().unwrap_or_else(|| Err(Error::left_out()))
}

/// The receiver of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum To {
    /// The first broker that responds.
    Any,
    /// The broker that Metadata names as the controller.
    Controller,
    /// This broker.
    Broker(i32),
}

/// The client. It connects on first use.
#[derive(Debug)]
pub struct Admin {
    target: Target,
    clients: BTreeMap<String, Client>,
    /// Addresses that timed out, and when. They fail at once for the length of another timeout.
    silent: BTreeMap<String, Instant>,
    /// See [`Admin::short_lived`].
    patience: Option<Duration>,
    /// Most bytes of the committed offsets that one call returns, by estimate.
    offsets_bytes_max: usize,
    /// The last response to Metadata.
    known: Cluster,
    leaders: BTreeMap<String, Result<Vec<Option<i32>>>>,
}

impl Admin {
    /// A client without connections.
    pub fn new(target: Target) -> Admin {
        let (clients, silent, known, leaders) = Default::default();
        Admin {
            target,
            patience: None,
            offsets_bytes_max: usize::MAX,
            clients,
            silent,
            known,
            leaders,
        }
    }

    /// A client that tells a busy broker from a dead one. It waits for a silent broker only once.
    /// A broker that has greeted within the target's timeout gets `patience` for each response.
    pub fn short_lived(target: Target, patience: Duration) -> Admin {
        Admin { patience: Some(patience), ..Admin::new(target) }
    }

    /// For a client inside a node, whose memory the groups of others must not fill. A group whose
    /// offsets do not fit into [`OFFSETS_BYTES_MAX`] beside those before it gets an error.
    #[must_use]
    pub fn frugal(self) -> Admin {
        Admin { offsets_bytes_max: OFFSETS_BYTES_MAX, ..self }
    }

    /// Its cluster.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The `timeout_ms` for requests. It leaves the broker time to report that it gave up.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.target.timeout.as_millis() * 3 / 4).unwrap_or(i32::MAX)
    }

    /// Sends any request, and retries while `read` returns a retriable error.
    pub fn call<'q, R: Request<'q>, T>(
        &mut self,
        to: To,
        request: &R,
        mut read: impl FnMut(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        self.retry(|admin| admin.call_once(to, request, &mut read))
    }

    /// Sends a change to the controller. An attempt without a clear response may have taken effect,
    /// so the refusal `done` of a later attempt counts as success.
    pub fn change<'q, R: Request<'q>>(
        &mut self,
        request: &R,
        done: ErrorCode,
        mut read: impl FnMut(R::Response<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut attempts = 0;
        self.retry(|admin| {
            attempts += 1;
            match admin.call_once(To::Controller, request, &mut read) {
                Err(error) if error.code() == Some(done) && attempts > 1 => Ok(()),
                outcome => outcome,
            }
        })
    }

    /// Repeats `attempt` after retriable errors, until the timeout.
    pub fn retry<T>(&mut self, mut attempt: impl FnMut(&mut Admin) -> Result<T>) -> Result<T> {
        let (began, mut is_first) = (Instant::now(), true);
        loop {
            let outcome = attempt(self);
            // A broker that hangs uses up the timeout. Its successor still gets one attempt.
            let was_hung = std::mem::take(&mut is_first) && !self.silent.is_empty();
            let has_time = was_hung || began.elapsed() < self.target.timeout;
            if !(has_time && outcome.as_ref().is_err_and(Error::is_retriable)) {
                return outcome;
            }
            self.back_off();
        }
    }

    fn back_off(&mut self) {
        std::thread::sleep(PAUSE);
        self.known.controller = None;
        self.leaders.clear();
    }

    /// Sends any request without retries, in the highest common version that has topic names.
    pub fn call_once<'q, R: Request<'q>, T>(
        &mut self,
        to: To,
        request: &R,
        mut read: impl FnMut(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        let mut outcome = Err(Error::left_out());
        self.exchange(to, &mut |client| {
            outcome = read(client.call_in(request, version::<R>(client)?)?);
            Ok(())
        })?;
        outcome
    }

    fn exchange(&mut self, to: To, talk: &mut Talk<'_>) -> Result<()> {
        if to == To::Controller && self.known.controller.is_none() {
            self.metadata(Some(&[]))?;
        }
        if let (To::Broker(id), _) | (To::Controller, Some(id)) = (to, self.known.controller) {
            let address = self.address(id)?;
            let outcome = self.exchange_at(&address, talk);
            match outcome {
                // It may come back at another address.
                Err(Error::Unreached(_)) => self.known.brokers.retain(|broker| broker.id != id),
                _ => return outcome,
            }
            // In KRaft, every broker forwards to the controller.
            if to != To::Controller {
                return outcome;
            }
            self.known.controller = None;
        }
        let mut addresses = self.target.bootstrap.clone();
        let known = self.known.brokers.iter().map(|broker| broker.address.clone());
        addresses.extend(known.filter(|address| !self.target.bootstrap.contains(address)));
        self.forget_silent();
        let is_known = |it: &String| self.clients.contains_key(it) || self.silent.contains_key(it);
        let (known, new): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_known);
        let new = self.target.connect_each(new).map(|(address, client)| (address, Some(client)));
        let mut reasons = Vec::new();
        for (address, connected) in known.into_iter().map(|address| (address, None)).chain(new) {
            match self.exchange_over(&address, connected, talk) {
                Err(Error::Unreached(why)) => reasons.push(why),
                outcome => return outcome,
            }
        }
        Err(Error::NoBroker(reasons.join("; ")))
    }

    /// The `host:port` of a broker that is alive.
    pub fn address(&mut self, id: i32) -> Result<String> {
        if self.known.broker(id).is_none() {
            self.metadata(Some(&[]))?;
        }
        let address = self.known.broker(id).map(|broker| broker.address.clone());
        address.ok_or_else(|| Error::Unreached(format!("broker {id} is down or does not exist")))
    }

    fn forget_silent(&mut self) {
        self.silent
            .retain(|_, since| self.patience.is_some() || since.elapsed() < self.target.timeout);
    }

    fn exchange_at(&mut self, address: &str, talk: &mut Talk<'_>) -> Result<()> {
        self.exchange_over(address, None, talk)
    }

    /// The same with the outcome of a new connection, if the caller has made one.
    fn exchange_over(
        &mut self,
        address: &str,
        connected: Option<std::result::Result<Client, ClientError>>,
        talk: &mut Talk<'_>,
    ) -> Result<()> {
        let silence = || Error::Unreached(format!("{address} does not respond in time"));
        self.forget_silent();
        if self.silent.contains_key(address) {
            return Err(silence());
        }
        let kept = self.clients.remove(address);
        let was_kept = kept.is_some();
        let client = kept.map(Ok).or(connected).unwrap_or_else(|| self.target.connect(address));
        if let (Ok(client), Some(_)) = (&client, self.patience) {
            _ = client.set_timeout(self.patience);
        }
        match client.and_then(|mut client| talk(&mut client).map(|()| client)) {
            Ok(client) => {
                self.clients.insert(address.into(), client);
                Ok(())
            }
            Err(ClientError::Io(error))
                if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) =>
            {
                self.silent.insert(address.into(), Instant::now());
                Err(silence())
            }
            // Brokers close connections that were idle, or whose login has expired.
            Err(ClientError::Io(_) | ClientError::Closed) if was_kept => {
                self.exchange_at(address, talk)
            }
            Err(error) => Err(Error::of_client(address, error)),
        }
    }

    /// Groups `keys` by the receivers that `route` names, and has `ask` send each its share, sorted.
    fn scatter<K: Key, V>(
        &mut self,
        keys: impl IntoIterator<Item = K>,
        route: impl Fn(&mut Admin, &[K]) -> Result<Each<K, To>>,
        mut ask: impl FnMut(&mut Admin, To, &[K]) -> Result<Each<K, V>>,
    ) -> Result<Each<K, V>> {
        let keys = Vec::from_iter(BTreeSet::from_iter(keys));
        let mut outcomes = Vec::from_iter(keys.iter().map(|_| Err(Error::left_out())));
        let began = Instant::now();
        for round in 0..ROUNDS_MAX {
            let is_open = |at: &usize| outcomes[*at].as_ref().is_err_and(Error::is_retriable);
            let places = Vec::from_iter((0..keys.len()).filter(is_open));
            if places.is_empty() || round > 0 && began.elapsed() > self.target.timeout / 2 {
                break;
            } else if round > 0 {
                self.back_off();
            }
            let open = Vec::from_iter(places.iter().map(|&at| keys[at].clone()));
            let mut places = &places[..];
            for open in portions(&open) {
                let places = places.split_off(..open.len()).expect("each key has one");
                let mut shares: BTreeMap<To, (Vec<usize>, Vec<K>)> = BTreeMap::new();
                for (at, key, to) in joined(open, route(self, open)?) {
                    match to {
                        Ok(to) => shares.entry(to).or_default().extend([(places[at], key)]),
                        Err(error) => outcomes[places[at]] = Err(error),
                    }
                }
                for (to, (places, share)) in shares {
                    match ask(self, to, &share) {
                        Ok(told) => {
                            joined(&share, told).for_each(|(at, _, it)| outcomes[places[at]] = it)
                        }
                        Err(error) => {
                            places.iter().for_each(|&at| outcomes[at] = Err(error.clone()))
                        }
                    }
                }
            }
        }
        Ok(keys.into_iter().zip(outcomes).collect())
    }
}

/// The entries of `told` that are about one of the sorted `keys`, each with the position of that key.
fn joined<K: Ord, V>(keys: &[K], told: Each<K, V>) -> impl Iterator<Item = (usize, K, Result<V>)> {
    let mut at = 0;
    told.into_iter().filter_map(move |(key, value)| {
        at += keys[at..].iter().take_while(|it| **it < key).count();
        (keys.get(at) == Some(&key)).then_some((at, key, value))
    })
}

/// A thing that a request asks about, among many.
trait Key: Ord + Clone {
    fn name_bytes(&self) -> usize;
}

impl Key for String {
    fn name_bytes(&self) -> usize {
        self.len()
    }
}

impl Key for TopicPartition {
    fn name_bytes(&self) -> usize {
        self.topic.len()
    }
}

impl Key for Resource {
    fn name_bytes(&self) -> usize {
        match self {
            Resource::Topic(name) | Resource::Group(name) => name.len(),
            Resource::Broker(_) | Resource::Loggers(_) | Resource::Cluster => 0,
        }
    }
}

/// Divides keys among requests, by [`KEYS_MAX`] and [`KEY_BYTES_MAX`].
fn portions<K: Key>(mut keys: &[K]) -> impl Iterator<Item = &[K]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = keys.iter().take(KEYS_MAX).take_while(|key| {
            bytes += key.name_bytes();
            bytes <= KEY_BYTES_MAX
        });
        keys.split_off(..fitting.count().max(1))
    })
}

type Talk<'t> = dyn FnMut(&mut Client) -> Result<(), ClientError> + 't;

/// The highest common version of a request in which topics go by their names (KIP-516).
pub fn version<'q, R: Request<'q>>(client: &Client) -> Result<i16, ClientError> {
    let name = wire::apis::lookup(R::KEY).map(|api| api.name);
    let version = client.versions().at_most::<R>(match name {
        Some("Produce" | "Fetch") => 12,
        Some("OffsetCommit" | "OffsetFetch") => 9,
        Some("DeleteTopics") => 5,
        Some("ApiVersions") => 4,
        _ => i16::MAX,
    })?;
    // Version 0 lacks `validate_only`, and would execute a dry run.
    if name == Some("UpdateFeatures") && version == 0 {
        return Err(ClientError::Version {
            key: R::KEY,
            theirs: Some((0, 0)),
            ours: (1, R::VERSION_MAX),
        });
    }
    Ok(version)
}

/// Nests partitions under their topics, as requests have them.
fn nest<'k, P: 'k, T>(
    partitions: impl IntoIterator<Item = (&'k TopicPartition, P)>,
    topic: impl Fn(&'k str, Array<'k, P>) -> T,
) -> Array<'k, T> {
    let mut topics: BTreeMap<&str, Vec<P>> = BTreeMap::new();
    for (id, partition) in partitions {
        topics.entry(&id.topic).or_default().push(partition);
    }
    topics.into_iter().map(|(name, partitions)| topic(name, partitions.into())).collect()
}

/// Like [`check`], for a partition that Metadata has listed. Its leader may not have heard of it yet.
fn check_leader(code: ErrorCode, message: Option<&str>) -> Result<()> {
    match code {
        ErrorCode::UnknownTopicOrPartition => check(ErrorCode::NotLeaderOrFollower, None),
        code => check(code, message),
    }
}

#[test]
fn a_request_has_so_many_keys_and_so_many_bytes_of_them() {
    let lens =
        |count, bytes| Vec::from_iter(portions(&vec!["x".repeat(bytes); count]).map(<[_]>::len));
    assert_eq!(lens(KEYS_MAX + 1, 1), [KEYS_MAX, 1]);
    assert_eq!(lens(5, KEY_BYTES_MAX / 4), [4, 1]);
    assert_eq!(lens(2, KEY_BYTES_MAX + 1), [1, 1]);
}

#[test]
fn only_answers_about_the_asked_keys_count() {
    let told = Each::from_iter([0, 2, 3, 6, 9].map(|key| (key, Ok(()))));
    let found = joined(&[1, 2, 4, 6], told).map(|(at, key, _)| (at, key));
    assert_eq!(Vec::from_iter(found), [(1, 2), (3, 6)]);
}
