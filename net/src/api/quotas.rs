//! The quotas that a request draws on: bytes (KIP-13), request time (KIP-124) and controller mutations
//! (KIP-599).
//!
//! A request that exceeds a quota is served, and its response says how long the client has to pause
//! (KIP-219). The pipeline delays the requests of a client that does not pause.

use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::quota::Kind;
use engine::time::Instant;
use wire::api_versions::ApiVersionsRequest;
use wire::client_quotas::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use wire::create_partitions::CreatePartitionsRequest;
use wire::create_topics::CreateTopicsRequest;
use wire::delete_topics::DeleteTopicsRequest;
use wire::describe_cluster::DescribeClusterRequest;
use wire::fetch::FetchRequest;
use wire::metadata::MetadataRequest;
use wire::produce::ProduceRequest;
use wire::share_fetch::ShareFetchRequest;
use wire::{ErrorCode, Message};

use super::context::{RequestContext, Role};
use crate::broker::admission::usage::{Ledger, Meter};

/// How far a client may be ahead of its rate.
pub(crate) const BURST: Duration = Duration::from_secs(1);
/// The same for controller mutations: Kafka's eleven windows.
const MUTATIONS_BURST: Duration = Duration::from_secs(11);
/// The APIs that an operator needs to raise a quota. A tiny `request_percentage` must not lock them out.
const TO_RAISE: [i16; 5] = [
    ApiVersionsRequest::KEY,
    MetadataRequest::KEY,
    DescribeClusterRequest::KEY,
    DescribeClientQuotasRequest::KEY,
    AlterClientQuotasRequest::KEY,
];
/// Their longest pause for request time. Kafka's `ClientRequestQuotaManager` has it for all APIs, which
/// lets a client with many connections exceed its quota.
const TIME_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The quotas of one request. The default has no limit.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Quotas {
    /// The API's own quota: bytes of a Produce or Fetch, partitions that are created or deleted.
    own: Option<(Kind, Meter)>,
    /// Whether the handler refuses the request over that quota, so that no delay is needed.
    refuses: bool,
    /// Time on the shards, in hundredths of a second.
    time: Option<Meter>,
    /// Whether the API is one of [`TO_RAISE`].
    raises: bool,
}

impl Quotas {
    /// The meter of the request's time, if that counts.
    pub(crate) fn time(&self) -> Option<Meter> {
        self.time
    }

    /// Only the API's own quota.
    pub(crate) fn without_time(self) -> Quotas {
        Quotas { time: None, ..self }
    }

    /// Whether the API has a quota of controller mutations. Those are charged to the broker's counters at once.
    pub(crate) fn is_of_mutations(&self) -> bool {
        self.own.is_some_and(|(kind, _)| kind == Kind::ControllerMutations)
    }

    /// Most bytes of one Fetch response: the quota of one second.
    pub(crate) fn fetch_bytes_max(&self) -> usize {
        self.own.map_or(usize::MAX, |(_, meter)| meter.per_second as usize)
    }

    /// How long the request has to wait, because earlier ones exceeded a quota.
    pub(crate) fn delay(&self, usage: &impl Ledger, now: Instant) -> Duration {
        Quotas { own: self.own.filter(|_| !self.refuses), ..*self }.throttle_time(usage, now)
    }

    /// How long the client has to pause from now on.
    pub(crate) fn throttle_time(&self, usage: &impl Ledger, now: Instant) -> Duration {
        let pause = |meter| usage.charge(meter, 0.0, now);
        let own = self.own.map(|(_, meter)| pause(meter));
        let most = if self.raises { TIME_PAUSE_MAX } else { Duration::MAX };
        own.max(self.time.map(|meter| pause(meter).min(most))).unwrap_or_default()
    }

    /// The quota that has asked for a `pause`.
    pub(crate) fn cause(&self, pause: Duration, usage: &impl Ledger, now: Instant) -> Kind {
        let for_time = Quotas { own: None, ..*self }.throttle_time(usage, now);
        self.own.filter(|_| for_time < pause).map_or(Kind::RequestPercentage, |(kind, _)| kind)
    }

    /// Charges bytes or partitions, if the request has a quota of this kind.
    pub(crate) fn charge(&self, usage: &impl Ledger, kind: Kind, units: usize, now: Instant) {
        if let Some((_, meter)) = self.own.filter(|own| own.0 == kind) {
            usage.charge(meter, units as f64, now);
        }
    }
}

impl RequestContext<'_> {
    /// The quotas of this request. Other brokers have none.
    pub(crate) fn quotas(&self) -> Quotas {
        if self.policy.image.borrow().cluster().quotas().is_empty()
            || self.listener.role != Role::Client
                && self.may(Operation::ClusterAction, Resource::Cluster)
        {
            return Quotas::default();
        }
        let (kind, refuses) = match self.api.key {
            ProduceRequest::KEY => (Some(Kind::Produce), false),
            FetchRequest::KEY | ShareFetchRequest::KEY => (Some(Kind::Fetch), false),
            CreateTopicsRequest::KEY => (Some(Kind::ControllerMutations), self.version >= 6),
            DeleteTopicsRequest::KEY => (Some(Kind::ControllerMutations), self.version >= 5),
            CreatePartitionsRequest::KEY => (Some(Kind::ControllerMutations), self.version >= 3),
            _ => (None, false),
        };
        let own = kind.and_then(|kind| Some((kind, self.meter(kind)?)));
        let time = self.meter(Kind::RequestPercentage);
        Quotas { own, refuses, time, raises: time.is_some() && TO_RAISE.contains(&self.api.key) }
    }

    fn meter(&self, kind: Kind) -> Option<Meter> {
        let (user, client) = (self.principal.user(), self.client_id.unwrap_or_default());
        let quota = self.policy.image.borrow().cluster().quotas().find(user, client, kind)?;
        let owner = (kind as u8, quota.by_user.then_some(user), quota.by_client.then_some(client));
        let burst = if kind == Kind::ControllerMutations { MUTATIONS_BURST } else { BURST };
        let meter = Meter::new(owner, quota.value, burst).used_by(self.tenant());
        Some(if quota.by_client { meter.among((kind as u8, self.tenant())) } else { meter })
    }

    /// Charges the creation or deletion of partitions.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED if the quota is exceeded already and the client understands that code
    /// (`strict`). Nothing is charged then.
    pub(crate) fn mutate(&self, partitions: usize, strict: bool) -> Result<(), ErrorCode> {
        let Some(meter) = self.meter(Kind::ControllerMutations) else { return Ok(()) };
        let charge = |units: usize| self.policy.usage.charge(meter, units as f64, self.begun_at);
        if strict && !charge(0).is_zero() {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        charge(partitions);
        Ok(())
    }
}

#[test]
fn a_pause_for_request_time_is_bounded_only_on_the_way_to_a_higher_quota() {
    let (usage, now) = (crate::broker::admission::usage::Usage::default(), Instant::ZERO);
    let quotas = Quotas { time: Some(Meter::new((), 1.0, BURST)), ..Quotas::default() };
    usage.charge_time(quotas.time().unwrap(), Duration::from_secs(5), now);
    assert_eq!(quotas.delay(&usage, now), Duration::from_secs(499));
    assert_eq!(Quotas { raises: true, ..quotas }.delay(&usage, now), TIME_PAUSE_MAX);
}
