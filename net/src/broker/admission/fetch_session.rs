//! Incremental fetch sessions (KIP-227), pure. The broker remembers which partitions a client
//! reads, so requests and responses carry only changes. Kafka's `FetchSession`.
//!
//! Each shard has one table. A session moves to the shard on which its client continues
//! ([`Sessions::take`], [`Sessions::put`]). A missing session is reported as unknown, and the
//! client starts a new one: sessions are an optimization, never a promise.
//!
//! In a full table, a new session replaces an idle one, or one of a tenant that has much more than
//! its own. Kafka prefers larger sessions instead, which lets one client take all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::ids::{LeaderEpoch, TopicId};
use engine::time::Instant;

use crate::limits::Tenant;

/// Partitions that one session may hold.
pub(crate) const SESSION_PARTITIONS_MAX: usize = 100_000;
/// Memory that all sessions of a shard may take together, in bytes.
pub(crate) const SESSIONS_BYTES_MAX: usize = crate::limits::sizing::FETCH_SESSIONS_BYTES_MAX;
/// Memory for one partition in a session, in bytes, without the topic name.
const PARTITION_BYTES: usize = 96;
/// A session that was not used for so long makes room for a new one
/// (`min.incremental.fetch.session.eviction.ms`).
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);
/// A client without a session asks for one in each request. A search that has found no room answers for its tenant so long.
const REFUSED_FOR: Duration = Duration::from_millis(100);

/// A topic as the client names it: by name up to version 12, by id from 13 on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TopicKey {
    /// By name.
    Name(Arc<str>),
    /// By id.
    Id(TopicId),
}

/// A partition as the client names it.
pub(crate) type Key = (TopicKey, i32);

/// Memory for one partition in a session, in bytes. The name counts for each partition, although
/// the partitions of a topic share it: a client may name a million topics that do not exist.
fn bytes_of(key: &Key) -> usize {
    let name = match &key.0 {
        TopicKey::Name(name) => name.len(),
        TopicKey::Id(_) => 0,
    };
    PARTITION_BYTES + name
}

/// A client's fetch parameters for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Want {
    /// First offset to read; negative ones are refused later.
    pub offset: i64,
    /// About how many bytes at most.
    pub bytes_max: i32,
    /// The client's current leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that it has.
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

/// The offsets last reported for one partition. A change must be reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reported {
    /// The high watermark.
    pub high_watermark: i64,
    /// First readable offset.
    pub log_start: i64,
}

/// The broker's state for one client.
pub(crate) struct Session {
    tenant: Tenant,
    /// The epoch that the next request must carry.
    epoch: i32,
    partitions: BTreeMap<Key, (Want, Option<Reported>)>,
    /// Memory that the partitions take.
    bytes: usize,
    used: Instant,
    /// See [`Sessions::wants`].
    rotation: usize,
}

/// The sessions of one shard.
pub(crate) struct Sessions {
    sessions: BTreeMap<i32, Session>,
    sessions_max: usize,
    bytes_max: usize,
    /// Memory that all sessions take.
    bytes: usize,
    /// From when a session that is in use may be evicted again.
    evicts_at: Instant,
    /// The tenant of the last vain search for room, and until when it stands.
    refused: Option<(Tenant, Instant)>,
}

/// Why a session cannot be used; the client begins a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SessionError {
    /// It is not known here (any more).
    #[error("fetch session {0} is not known here")]
    Unknown(i32),
    /// The request is not the next one.
    #[error("the fetch session expects epoch {expected}, not {found}")]
    Epoch {
        /// The epoch of the request.
        found: i32,
        /// The epoch that it should have.
        expected: i32,
    },
    /// The request names topics by id and the session by name, or the reverse.
    #[error("the session names topics by id, the request by name, or the other way round")]
    TopicIds,
}

/// The part that a session plays in one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// The session id for the response; 0 for none.
    pub session: i32,
    /// The request's epoch, and that of the next one.
    pub epoch: i32,
    /// See `epoch`.
    pub next_epoch: i32,
}

impl Plan {
    /// Whether the request and its response hold only changes.
    pub(crate) fn is_incremental(&self) -> bool {
        self.epoch > 0
    }
}

impl Sessions {
    /// An empty table for at most `sessions_max`.
    pub(crate) fn new(sessions_max: usize) -> Sessions {
        let bytes_max = SESSIONS_BYTES_MAX;
        Sessions {
            sessions: BTreeMap::new(),
            sessions_max,
            bytes: 0,
            bytes_max,
            evicts_at: Instant::ZERO,
            refused: None,
        }
    }

    /// Changes its limits. Sessions beyond them stay until they are evicted.
    pub(crate) fn resize(&mut self, sessions_max: usize, bytes_max: usize) {
        (self.sessions_max, self.bytes_max) = (sessions_max, bytes_max);
    }

    /// The same table with less memory.
    pub(crate) fn within(self, bytes_max: usize) -> Sessions {
        Sessions { bytes_max, ..self }
    }

    /// Whether it is here.
    pub(crate) fn has(&self, id: i32) -> bool {
        self.sessions.contains_key(&id)
    }

    /// How many partitions a session has; 0 if it is not here.
    pub(crate) fn partitions(&self, id: i32) -> usize {
        self.sessions.get(&id).map_or(0, |session| session.partitions.len())
    }

    /// [`Sessions::take`] for an id that a client names. Kafka lets any client end a session whose id it guesses.
    pub(crate) fn take_own(&mut self, id: i32, tenant: Tenant) -> Option<Session> {
        self.sessions.get(&id).filter(|it| it.tenant == tenant)?;
        self.take(id)
    }

    /// Takes a session away, for another shard or for good.
    pub(crate) fn take(&mut self, id: i32) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.bytes -= session.bytes;
        Some(session)
    }

    /// Adopts a session from another shard. Without room it ends, and its client starts another.
    pub(crate) fn put(&mut self, id: i32, session: Session) {
        self.take(id);
        if !self.has_room(session.bytes) {
            return;
        }
        self.bytes += session.bytes;
        self.sessions.insert(id, session);
    }

    /// Applies a request: `id` and `epoch` are its session fields. `random` gives a fresh number.
    pub(crate) fn plan(
        &mut self,
        (tenant, now): (Tenant, Instant),
        (id, epoch): (i32, i32),
        wants: &[(Key, Want)],
        forgotten: &[Key],
        random: impl FnOnce() -> u64,
    ) -> Result<Plan, SessionError> {
        let next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        if epoch <= 0 {
            self.take_own(id, tenant);
            let session = if epoch == 0 { self.begin(tenant, now, wants, random()) } else { 0 };
            return Ok(Plan { session, epoch, next_epoch });
        }
        let session = self.sessions.get_mut(&id).filter(|it| it.tenant == tenant);
        let session = session.ok_or(SessionError::Unknown(id))?;
        if session.epoch != epoch {
            return Err(SessionError::Epoch { found: epoch, expected: session.epoch });
        }
        let by_id = |key: &Key| matches!(key.0, TopicKey::Id(_));
        let known = session.partitions.first_key_value().map(|(key, _)| by_id(key));
        if known.is_some_and(|known| wants.iter().any(|(key, _)| by_id(key) != known)) {
            return Err(SessionError::TopicIds);
        }
        session.epoch = next_epoch;
        session.used = now;
        for key in forgotten {
            if session.partitions.remove(key).is_some() {
                session.bytes -= bytes_of(key);
                self.bytes -= bytes_of(key);
            }
        }
        for (key, want) in wants {
            if let Some(known) = session.partitions.get_mut(key) {
                known.0 = *want;
                continue;
            }
            let is_full = session.partitions.len() >= SESSION_PARTITIONS_MAX;
            let bytes = bytes_of(key);
            if is_full || self.bytes + bytes > self.bytes_max {
                self.take(id);
                return Err(SessionError::Unknown(id));
            }
            session.bytes += bytes;
            self.bytes += bytes;
            session.partitions.insert(key.clone(), (*want, None));
        }
        Ok(Plan { session: id, epoch, next_epoch })
    }

    /// All partitions of a session. Each call begins with the next one, so that a byte limit starves none.
    pub(crate) fn wants(&mut self, id: i32) -> Option<Vec<(Key, Want)>> {
        let session = self.sessions.get_mut(&id)?;
        let all = session.partitions.iter().map(|(key, (want, _))| (key.clone(), *want));
        let mut wants = Vec::from_iter(all);
        session.rotation = (session.rotation + 1) % wants.len().max(1);
        wants.rotate_left(session.rotation);
        Some(wants)
    }

    /// Records the offsets about to be reported for a partition. Returns whether they changed.
    pub(crate) fn is_news(&mut self, session: i32, key: &Key, seen: Reported) -> bool {
        let Some(session) = self.sessions.get_mut(&session) else { return true };
        match session.partitions.get_mut(key) {
            Some((_, known)) => known.replace(seen) != Some(seen),
            None => true,
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.sessions.len() < self.sessions_max && self.bytes + bytes <= self.bytes_max
    }

    /// The session that has to go for a new one of `bytes`, if any.
    fn victim(&mut self, tenant: Tenant, now: Instant, bytes: usize) -> Option<i32> {
        let idlest = |of: Option<Tenant>| {
            let all = self.sessions.iter().filter(|(_, it)| of.is_none_or(|of| it.tenant == of));
            all.min_by_key(|(_, session)| session.used)
        };
        let (&id, session) = idlest(None)?;
        if now.since(session.used) >= EVICTABLE_AFTER {
            return Some(id);
        }
        if now < self.evicts_at {
            return None;
        }
        // A place counts as its share of the memory.
        let weight = |bytes| bytes + self.bytes_max / self.sessions_max;
        let mut held = BTreeMap::<_, usize>::from([(tenant, weight(bytes))]);
        for session in self.sessions.values() {
            *held.entry(session.tenant).or_default() += weight(session.bytes);
        }
        let (&richest, &most) = held.iter().max_by_key(|(_, held)| **held)?;
        let (&id, session) = idlest(Some(richest))?;
        if most - weight(session.bytes) < held[&tenant] {
            return None;
        }
        // A client that begins and ends sessions must not keep those of others from lasting.
        self.evicts_at = now.after(EVICTABLE_AFTER.div_f64(self.sessions_max as f64));
        Some(id)
    }

    fn begin(&mut self, tenant: Tenant, now: Instant, wants: &[(Key, Want)], random: u64) -> i32 {
        let is_large = wants.len() > SESSION_PARTITIONS_MAX;
        let bytes = wants.iter().map(|(key, _)| bytes_of(key)).sum::<usize>();
        if wants.is_empty() || is_large {
            return 0;
        }
        while !self.has_room(bytes) {
            if self.refused.is_some_and(|(refused, until)| refused == tenant && now < until) {
                return 0;
            }
            let Some(victim) = self.victim(tenant, now, bytes) else {
                self.refused = Some((tenant, now.after(REFUSED_FOR)));
                return 0;
            };
            self.take(victim);
        }
        // Never 0; ids in use are skipped.
        let mut id = ((random as i32) & i32::MAX).max(1);
        while self.sessions.contains_key(&id) {
            id = if id == i32::MAX { 1 } else { id + 1 };
        }
        let partitions: BTreeMap<_, _> =
            wants.iter().map(|(key, want)| (key.clone(), (*want, None))).collect();
        // A few may have been named twice.
        let bytes = partitions.keys().map(bytes_of).sum();
        self.put(id, Session { tenant, epoch: 1, partitions, bytes, used: now, rotation: 0 });
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn want(offset: i64) -> Want {
        Want { offset, bytes_max: 100, leader_epoch: None, last_fetched_epoch: None }
    }

    fn key(index: i32) -> Key {
        (TopicKey::Name("t".into()), index)
    }

    fn at(seconds: u64) -> (Tenant, Instant) {
        (Tenant::BROKER, Instant::ZERO.after(Duration::from_secs(seconds)))
    }

    #[test]
    fn two_tenants_that_want_all_sessions_get_half_each() {
        let mut sessions = Sessions::new(10);
        let other = Tenant::of(&security::Principal::anonymous(), [10, 0, 0, 1].into());
        let mut granted = |(tenant, seconds)| {
            let now = at(seconds).1;
            sessions.sessions.values_mut().for_each(|session| session.used = now);
            let mut begin = |random| {
                let all = vec![(key(0), want(0))];
                sessions.plan((tenant, now), (0, 0), &all, &[], || random)
            };
            (1..20).filter(|&random| begin(random).unwrap().session != 0).count()
        };
        assert_eq!(granted((Tenant::BROKER, 0)), 10);
        let later = [0, 11, 12, 24, 36, 48, 60].map(|seconds| granted((other, seconds)));
        assert_eq!(later, [1, 0, 1, 1, 1, 1, 0], "one in a tenth of two minutes");
        assert_eq!(granted((Tenant::BROKER, 72)), 0);
    }

    #[test]
    fn a_refusal_stands_briefly_and_only_for_its_tenant() {
        let (mut sessions, (tenant, start)) = (Sessions::new(1), at(0));
        let mut begin = |by| sessions.plan(by, (0, 0), &[(key(0), want(0))], &[], || 7).unwrap();
        let (idle, other) = (start.after(EVICTABLE_AFTER), Tenant::of_key("other"));
        let nearly = start.after(EVICTABLE_AFTER - REFUSED_FOR / 2);
        let later = idle.after(EVICTABLE_AFTER);
        let asks =
            [(tenant, start), (tenant, nearly), (tenant, idle), (other, idle), (tenant, later)];
        assert_eq!(asks.map(|by| begin(by).session != 0), [true, false, false, true, true]);
    }

    #[test]
    fn another_client_can_neither_use_a_session_nor_end_it() {
        let (mut sessions, other) = (Sessions::new(2), (Tenant::of_key("other"), Instant::ZERO));
        let mut plan = |by, named| sessions.plan(by, named, &[(key(0), want(0))], &[], || 7);
        let id = plan(at(0), (0, 0)).unwrap().session;
        assert_eq!(plan(other, (id, 1)).unwrap_err(), SessionError::Unknown(id));
        assert!(plan(other, (id, -1)).is_ok() && plan(at(0), (id, 1)).is_ok());
    }

    #[test]
    fn a_session_remembers_changes_and_forgets_what_it_is_told_to() {
        let mut sessions = Sessions::new(2);
        let all = vec![(key(0), want(0)), (key(1), want(0))];
        let plan = sessions.plan(at(0), (0, 0), &all, &[], || 7).unwrap();
        assert!(!plan.is_incremental() && plan.session != 0);
        let id = plan.session;

        let plan = sessions.plan(at(1), (id, 1), &[(key(1), want(9))], &[], || 0);
        assert!(plan.unwrap().is_incremental());
        let mut wants = sessions.wants(id).unwrap();
        wants.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(wants, [(key(0), want(0)), (key(1), want(9))]);

        let wrong = sessions.plan(at(1), (id, 1), &[], &[], || 0);
        assert_eq!(wrong.unwrap_err(), SessionError::Epoch { found: 1, expected: 2 });
        sessions.plan(at(1), (id, 2), &[], &[key(0)], || 0).unwrap();
        assert_eq!(sessions.wants(id).unwrap(), [(key(1), want(9))]);

        let by_id = (TopicKey::Id(TopicId::random(1, 2)), 0);
        let other = sessions.plan(at(1), (id, 3), &[(by_id, want(0))], &[], || 0);
        assert_eq!(other.unwrap_err(), SessionError::TopicIds);

        let closing = sessions.plan(at(1), (id, -1), &[], &[], || 0).unwrap();
        assert_eq!(closing.session, 0);
        assert!(sessions.sessions.is_empty());
        let gone = sessions.plan(at(1), (id, 4), &[], &[], || 0);
        assert_eq!(gone.unwrap_err(), SessionError::Unknown(id));
    }

    #[test]
    fn a_session_goes_on_elsewhere() {
        let (mut here, mut there) = (Sessions::new(1), Sessions::new(1));
        let all = vec![(key(0), want(0)), (key(1), want(0))];
        let id = here.plan(at(0), (0, 0), &all, &[], || 7).unwrap().session;
        there.put(id, here.take(id).unwrap());
        assert!(!here.has(id) && there.has(id));
        assert_eq!((here.bytes, there.bytes), (0, 2 * bytes_of(&key(0))));
        there.plan(at(1), (id, 1), &[], &[key(0)], || 0).unwrap();
        let wants = there.wants(id).unwrap();
        assert_eq!(wants, [(key(1), want(0))]);
        assert_eq!(there.bytes, bytes_of(&key(1)));
        let more = here.plan(at(0), (0, 0), &wants, &[], || 8).unwrap().session;
        there.put(more, here.take(more).unwrap());
        assert!(!there.has(more), "the limit holds for those that move, too");
    }

    #[test]
    fn all_sessions_together_take_so_much_memory() {
        let mut sessions = Sessions::new(100);
        let by_id = |index| (TopicKey::Id(TopicId::random(1, 2)), index);
        let all = |count: usize| {
            (0..count as i32).map(|index| (by_id(index), want(0))).collect::<Vec<_>>()
        };
        let mut begin =
            |count| sessions.plan(at(0), (0, 0), &all(count), &[], || 7).unwrap().session;
        let ids: Vec<_> = (0..10).map(|_| begin(SESSION_PARTITIONS_MAX)).collect();
        assert!(ids.iter().all(|&id| id != 0), "exactly as much as they may take");
        assert_eq!(begin(1), 0, "one more is served without a session");
        let more = vec![(by_id(-1), want(0))];
        let full = sessions.plan(at(0), (ids[0], 1), &more, &[], || 0);
        assert_eq!(full.unwrap_err(), SessionError::Unknown(ids[0]));
        assert_eq!(sessions.bytes, SESSIONS_BYTES_MAX / 10 * 9);
        // Names of topics that do not exist count, too.
        let named = |at: usize| (TopicKey::Name(format!("{at:0249}").into()), 0);
        let long: Vec<_> = (0..SESSION_PARTITIONS_MAX).map(|at| (named(at), want(0))).collect();
        assert_eq!(sessions.plan(at(0), (0, 0), &long, &[], || 7).unwrap().session, 0);
    }

    #[test]
    fn only_news_is_news() {
        let mut sessions = Sessions::new(1);
        let all = vec![(key(0), want(0))];
        let id = sessions.plan(at(0), (0, 0), &all, &[], || 7).unwrap().session;
        let seen = Reported { high_watermark: 5, log_start: 0 };
        assert!(sessions.is_news(id, &key(0), seen));
        assert!(!sessions.is_news(id, &key(0), seen));
        assert!(sessions.is_news(id, &key(0), Reported { high_watermark: 6, ..seen }));
    }

    #[test]
    fn a_full_table_gives_no_session_unless_one_is_idle() {
        let mut sessions = Sessions::new(1);
        let all = || vec![(key(0), want(0))];
        let first = sessions.plan(at(0), (0, 0), &all(), &[], || 7).unwrap().session;
        assert_ne!(first, 0);
        let plan = sessions.plan(at(100), (0, 0), &all(), &[], || 7).unwrap();
        assert_eq!(plan.session, 0, "served without a session");
        let second = sessions.plan(at(121), (0, 0), &all(), &[], || 7).unwrap().session;
        assert_ne!(second, 0);
        assert_eq!(sessions.sessions.len(), 1);
    }
}
