//! The busiest clients and partitions of a cluster, and its slowest requests. Only Ringbolt tells of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::cluster::features::TIER_VERSION;
use serde::Serialize;
use wire::top::{ClientIdentity, DescribeTopRequest, DescribeTopResponse, ROWS_MAX, TimeOfCause};
use wire::{Array, ErrorCode};

use super::healing::count;
use super::{Admin, Error, Result, To, TopicPartition, check};

/// A broker keeps its slowest requests for this time.
pub const SLOWEST_KEPT: Duration = Duration::from_secs(300);
/// Each broker is asked for so many times the rows that are wanted. A client may be among the busiest only in sum.
const ASKED_TIMES: usize = 5;
/// A request costs a broker about as much as so many bytes.
const REQUEST_WEIGHT: f64 = 8_192.0;

/// The answers of all brokers to one question.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Told<T> {
    /// Their figures.
    #[serde(flatten)]
    pub figures: T,
    /// The user may not describe the cluster, and so sees no client.
    pub clients_hidden: bool,
    /// The brokers whose part is missing, each with the reason.
    pub unanswered: BTreeMap<i32, String>,
}

/// The busiest clients and partitions, the busiest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Busiest {
    /// The time over which the rates are taken, in milliseconds.
    pub span_ms: u64,
    /// The clients, by their bytes and requests together.
    pub clients: Vec<BusyClient>,
    /// The partitions that the user may describe, by their bytes.
    pub partitions: Vec<BusyPartition>,
}

/// The connections of one host with the same names. Each name has at most 128 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct ClientName {
    /// The name of its principal, without `User:`.
    pub user: String,
    /// The client's name for itself.
    pub client_id: String,
    /// Its IP address.
    pub address: String,
    /// The name and version of its library, if it has told them.
    pub software: Option<String>,
}

/// The rates of one client over all brokers, per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BusyClient {
    /// The client.
    #[serde(flatten)]
    pub name: ClientName,
    /// Its requests.
    pub requests: f64,
    /// Their bytes.
    pub bytes_in: f64,
    /// The bytes of their responses.
    pub bytes_out: f64,
    /// The batches of its Produce requests.
    pub batches: f64,
    /// The mean bytes of one batch.
    pub batch_bytes: Option<u64>,
    /// The milliseconds for which quotas hold it or ask it to pause, in sum over its connections.
    pub throttled_ms: f64,
}

/// The rates of one partition, per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BusyPartition {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The brokers that have served it.
    pub brokers: Vec<i32>,
    /// The records that producers append.
    pub records_in: f64,
    /// The bytes of their batches.
    pub bytes_in: f64,
    /// The bytes of the batches that consumers get.
    pub bytes_out: f64,
}

/// The slowest request of each client, broker and main cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Slowest {
    /// The slowest first.
    pub requests: Vec<SlowRequest>,
}

/// A request, and where it has spent its time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SlowRequest {
    /// Its time in microseconds, without the waits that its client has asked for.
    pub time_us: u64,
    /// The name of its API.
    pub api: String,
    /// The broker that has served it.
    pub broker: i32,
    /// The milliseconds since its response.
    pub age_ms: u64,
    /// The partition for which it has waited longest, if it has one that the user may describe.
    pub partition: Option<TopicPartition>,
    /// Its client.
    pub client: ClientName,
    /// The parts of its time, the longest first.
    pub causes: Vec<Cause>,
}

/// A part of the time of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Cause {
    /// `network`, `queue`, `quota`, `move`, `disk`, `follower`, `bucket`, `controller` or `handler`.
    pub cause: String,
    /// The time in microseconds.
    pub time_us: u64,
    /// The id of the follower.
    pub follower: Option<i32>,
    /// The log directory of the disk.
    pub dir: Option<String>,
}

/// The Produce requests of one ack mode whose latencies on their broker lie in one range, since that broker's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LatencyRange {
    /// `0`, `1` or `all`.
    pub acks: String,
    /// The end of the range in microseconds.
    pub below_us: u64,
    /// The number of requests.
    pub requests: u64,
    /// Their time in sum.
    pub causes: Vec<Cause>,
}

impl ClientName {
    fn of(client: &ClientIdentity<'_>) -> ClientName {
        ClientName {
            user: client.user.to_string(),
            client_id: client.client_id.to_string(),
            address: client.address.to_string(),
            software: Some(client.software.to_string()).filter(|it| !it.is_empty()),
        }
    }
}

fn causes_of<'a>(causes: &Array<'a, TimeOfCause<'a>>) -> Vec<Cause> {
    let mut all = Vec::from_iter(causes.iter().map(|it| Cause {
        cause: it.cause.to_string(),
        time_us: count(it.time_us),
        follower: Some(it.follower).filter(|id| *id >= 0),
        dir: Some(it.dir.to_string()).filter(|dir| !dir.is_empty()),
    }));
    all.sort_by_key(|it| Reverse(it.time_us));
    all
}

/// The rates of the brokers that have answered so far.
#[derive(Default)]
struct Rates {
    span_ms: u64,
    /// Each with the bytes of its batches per second.
    clients: BTreeMap<ClientName, (BusyClient, f64)>,
    partitions: BTreeMap<TopicPartition, BusyPartition>,
}

impl Rates {
    fn add(&mut self, broker: i32, response: &DescribeTopResponse<'_>) {
        let span_ms = count(response.span_ms.into()).max(1);
        let rate = |sum: i64| count(sum) as f64 * 1e3 / span_ms as f64;
        self.span_ms = span_ms;
        for told in &response.clients {
            let (client, batch_bytes) =
                self.clients.entry(ClientName::of(&told.client)).or_default();
            client.requests += rate(told.requests);
            client.bytes_in += rate(told.bytes_in);
            client.bytes_out += rate(told.bytes_out);
            client.batches += rate(told.batches);
            client.throttled_ms += rate(told.throttled_us) / 1e3;
            *batch_bytes += rate(told.batch_bytes);
        }
        for told in &response.partitions {
            let id = TopicPartition::new(&told.topic, told.partition);
            let partition = self.partitions.entry(id).or_default();
            partition.brokers.push(broker);
            partition.records_in += rate(told.records_in);
            partition.bytes_in += rate(told.bytes_in);
            partition.bytes_out += rate(told.bytes_out);
        }
    }

    fn busiest(self, rows: usize) -> Busiest {
        let clients = self.clients.into_iter().map(|(name, (client, bytes))| {
            let batch_bytes = (client.batches > 0.0).then(|| (bytes / client.batches) as u64);
            BusyClient { name, batch_bytes, ..client }
        });
        let partitions = self.partitions.into_iter().map(|(id, it)| BusyPartition { id, ..it });
        let work = |it: &BusyClient| it.bytes_in + it.bytes_out + REQUEST_WEIGHT * it.requests;
        Busiest {
            span_ms: self.span_ms,
            clients: first(clients.collect(), rows, work),
            partitions: first(partitions.collect(), rows, |it| it.bytes_in + it.bytes_out),
        }
    }
}

/// So many of the heaviest rows.
fn first<T>(mut all: Vec<T>, rows: usize, weight: impl Fn(&T) -> f64) -> Vec<T> {
    all.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    all.truncate(rows);
    all
}

impl Admin {
    /// So many of the busiest clients, and of the busiest partitions.
    pub fn busiest(&mut self, rows: usize) -> Result<Told<Busiest>> {
        let busiest_max = rows.saturating_mul(ASKED_TIMES).min(ROWS_MAX) as i32;
        let request = DescribeTopRequest { busiest_max, ..Default::default() };
        let Told { figures, clients_hidden, unanswered } = self.ask_all(&request, Rates::add)?;
        Ok(Told { figures: figures.busiest(rows), clients_hidden, unanswered })
    }

    /// So many of the slowest requests that were answered `within` the last [`SLOWEST_KEPT`] at most.
    pub fn slowest(&mut self, rows: usize, within: Duration) -> Result<Told<Slowest>> {
        let request = DescribeTopRequest {
            slowest_max: rows.min(ROWS_MAX) as i32,
            slowest_within_ms: within.min(SLOWEST_KEPT).as_millis() as i32,
            ..Default::default()
        };
        let mut told = self.ask_all(&request, |all: &mut Slowest, broker, response| {
            all.requests.extend(response.slowest.iter().map(|it| {
                let causes = causes_of(&it.causes);
                SlowRequest {
                    time_us: causes.iter().map(|it| it.time_us).fold(0, u64::saturating_add),
                    api: it.api.to_string(),
                    broker,
                    age_ms: count(it.age_ms),
                    partition: (!it.topic.is_empty())
                        .then(|| TopicPartition::new(&it.topic, it.partition)),
                    client: ClientName::of(&it.client),
                    causes,
                }
            }));
        })?;
        if told.clients_hidden {
            let why = "requests are shown to a user with Describe on the cluster";
            return Err(Error::Refused(ErrorCode::ClusterAuthorizationFailed, why.into()));
        }
        told.figures.requests = first(told.figures.requests, rows, |it| it.time_us as f64);
        Ok(told)
    }

    /// The time of the Produce requests of all brokers by its cause. Several brokers may have the same range.
    pub fn composition(&mut self) -> Result<Told<Vec<LatencyRange>>> {
        let request = DescribeTopRequest { asks_composition: true, ..Default::default() };
        self.ask_all(&request, |all: &mut Vec<LatencyRange>, _, response| {
            all.extend(response.composition.iter().map(|it| LatencyRange {
                acks: it.acks.to_string(),
                below_us: it.below_us.try_into().unwrap_or(u64::MAX),
                requests: count(it.requests),
                causes: causes_of(&it.causes),
            }));
        })
    }

    /// Gives `add` the response of each broker. It fails if none responds.
    fn ask_all<T: Default>(
        &mut self,
        request: &DescribeTopRequest,
        add: impl Fn(&mut T, i32, &DescribeTopResponse<'_>),
    ) -> Result<Told<T>> {
        let (brokers, mut told, mut errors) =
            (self.cluster()?.brokers, Told::default(), Vec::new());
        for broker in &brokers {
            let asked = match broker.fenced {
                true => Err(Error::Unreached("it is down".into())),
                false => self.describe_top(broker.id, request, |response| {
                    let is_hidden = response.error_code == ErrorCode::ClusterAuthorizationFailed;
                    if !is_hidden {
                        check(response.error_code, None)?;
                    }
                    told.clients_hidden |= is_hidden;
                    add(&mut told.figures, broker.id, &response);
                    Ok(())
                }),
            };
            errors.extend(asked.err().map(|error| (broker.id, error)));
        }
        if errors.len() == brokers.len() {
            return Err(errors.pop().map_or_else(Error::left_out, |(_, error)| error));
        }
        told.unanswered = errors.into_iter().map(|(id, error)| (id, error.to_string())).collect();
        Ok(told)
    }

    fn describe_top(
        &mut self,
        broker: i32,
        request: &DescribeTopRequest,
        read: impl FnMut(DescribeTopResponse<'_>) -> Result<()>,
    ) -> Result<()> {
        let (to, why) = (To::Broker(broker), "the broker is an older release, or not Ringbolt");
        let unknown = Error::Refused(ErrorCode::UnsupportedVersion, why.into());
        if !self.features(to)?.iter().any(|feature| feature.name == TIER_VERSION) {
            return Err(unknown);
        }
        match self.call_extension(to, request, read) {
            // Release 0.3.0 closes the connection, and answers on the next one.
            Err(Error::Unreached(_)) if self.features(to).is_ok() => Err(unknown),
            outcome => outcome,
        }
    }
}
