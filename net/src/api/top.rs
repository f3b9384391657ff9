//! DescribeTop: sums the [figures](crate::top) of all shards.
//!
//! Clients, slow requests and the composition need Describe on the cluster. A partition is named only to a user who may
//! describe its topic.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use engine::histogram::below_micros;
use engine::ids::TopicPartition;
use wire::top::{
    BusyClient, BusyPartition, ClientIdentity, DescribeTopRequest, DescribeTopResponse,
    LatencyRange, ROWS_MAX, TimeOfCause,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::metrics::ACKS;
use crate::top::{Cause, ClientCounts, Composition, Identity, RATE_SPAN, SlowRequest, Traffic};

/// The part of one shard.
#[derive(Default)]
struct Figures {
    clients: Vec<(Arc<Identity>, ClientCounts)>,
    partitions: Vec<(TopicPartition, Traffic)>,
    slowest: Vec<SlowRequest>,
    composition: Composition,
}

/// Answers DescribeTop.
pub(super) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeTopRequest::decode(&mut body, context.version)?;
    let rows = |wanted: i32| usize::try_from(wanted).unwrap_or(0).min(ROWS_MAX);
    let (busiest_max, slowest_max) = (rows(request.busiest_max), rows(request.slowest_max));
    let within = Duration::from_millis(request.slowest_within_ms.try_into().unwrap_or(0));
    // A view that refreshes itself must not fill the audit trail.
    let sees_all = context.may(Operation::Describe, Resource::Cluster);
    let (asks_composition, now) = (request.asks_composition, shard.env().now());
    let take = move |shard: &Shard<E>| {
        let (top, mut figures) = (&shard.top, Figures::default());
        if busiest_max > 0 {
            figures.partitions = top.partitions(now);
        }
        if busiest_max > 0 && sees_all {
            figures.clients = top.clients.rows(now);
        }
        if slowest_max > 0 && sees_all {
            figures.slowest = top.slowest.borrow().within(within, now);
        }
        if asks_composition && sees_all {
            figures.composition = top.composition.borrow().clone();
        }
        figures
    };
    let mut sums = Sums::default();
    sums.add(take(shard));
    // One at a time, so that few of their tables are in memory.
    for other in shard.others() {
        sums.add(shard.call_now(other, take).answer().await);
        shard.env().maybe_yield().await;
    }
    let image = shard.image();
    let name_of = |id: TopicPartition| {
        let name = &*image.topic_by_id(id.topic)?.name;
        context.may(Operation::Describe, Resource::Topic(name)).then_some(name)
    };
    let clients = first(&sums.clients, ClientCounts::weight).map(|(client, it)| BusyClient {
        client: identity_of(client),
        requests: it.requests.cast_signed(),
        bytes_in: it.bytes_in.cast_signed(),
        bytes_out: it.bytes_out.cast_signed(),
        batches: it.batches.cast_signed(),
        batch_bytes: it.batch_bytes.cast_signed(),
        throttled_us: it.throttled_micros.cast_signed(),
    });
    let partitions = first(&sums.partitions, |it| it.bytes_in + it.bytes_out);
    let partitions = partitions.filter_map(|(id, it)| {
        Some(BusyPartition {
            topic: name_of(*id)?.into(),
            partition: id.partition.0,
            records_in: it.records_in.cast_signed(),
            bytes_in: it.bytes_in.cast_signed(),
            bytes_out: it.bytes_out.cast_signed(),
        })
    });
    let slowest = first(&sums.slowest, |it| it.spent.latency_micros()).map(|(_, it)| {
        let named = it.partition.and_then(|id| Some((name_of(id)?, id.partition.0)));
        let (topic, partition) = named.unwrap_or(("", -1));
        wire::top::SlowRequest {
            age_ms: now.since(it.at).as_millis() as i64,
            api: api_name(it.api).into(),
            client: identity_of(&it.client),
            topic: topic.into(),
            partition,
            causes: causes_of_request(shard, it).collect(),
        }
    });
    let composition = sums.composition.iter().map(|(&(acks, bucket), it)| LatencyRange {
        acks: ACKS[acks].into(),
        below_us: below_micros(bucket).map_or(-1, u64::cast_signed),
        requests: it.requests.cast_signed(),
        causes: causes(it.micros).map(|(_, time)| time).collect(),
    });
    Ok(context.encode(&DescribeTopResponse {
        error_code: if sees_all { ErrorCode::None } else { ErrorCode::ClusterAuthorizationFailed },
        span_ms: RATE_SPAN.as_millis() as i32,
        clients: clients.take(busiest_max).collect(),
        partitions: partitions.take(busiest_max).collect(),
        slowest: slowest.take(slowest_max).collect(),
        composition: composition.collect(),
    }))
}

/// The figures of all shards.
#[derive(Default)]
struct Sums {
    clients: BTreeMap<Arc<Identity>, ClientCounts>,
    partitions: BTreeMap<TopicPartition, Traffic>,
    /// By client, and by the kind of the main cause.
    slowest: BTreeMap<(Arc<Identity>, usize), SlowRequest>,
    composition: BTreeMap<(usize, usize), crate::top::Sums>,
}

impl Sums {
    fn add(&mut self, figures: Figures) {
        for (client, counts) in figures.clients {
            *self.clients.entry(client).or_default() += counts;
        }
        for (id, counts) in figures.partitions {
            *self.partitions.entry(id).or_default() += counts;
        }
        for request in figures.slowest {
            let key = (request.client.clone(), request.spent.main_kind());
            let latency = request.spent.latency_micros();
            if self.slowest.get(&key).is_none_or(|it| it.spent.latency_micros() < latency) {
                self.slowest.insert(key, request);
            }
        }
        figures.composition.add_to(&mut self.composition);
    }
}

/// The rows, the heaviest first.
fn first<K, V>(rows: &BTreeMap<K, V>, weight: fn(&V) -> u64) -> impl Iterator<Item = (&K, &V)> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(_, row)| Reverse(weight(row)));
    rows.into_iter()
}

fn identity_of(client: &Identity) -> ClientIdentity<'_> {
    ClientIdentity {
        user: (*client.user).into(),
        client_id: (*client.client_id).into(),
        address: client.host.to_string().into(),
        software: (*client.software).into(),
    }
}

fn api_name(key: i16) -> &'static str {
    let api = wire::apis::lookup(key).or_else(|| wire::apis::lookup_extension(key));
    api.map_or("", |api| api.name)
}

/// The causes that have taken time, each with the index of its kind.
fn causes(micros: [u64; Cause::KINDS - 1]) -> impl Iterator<Item = (usize, TimeOfCause<'static>)> {
    micros.into_iter().enumerate().filter(|(_, micros)| *micros > 0).map(|(kind, micros)| {
        let (cause, time_us) = (Cause::NAMES[kind].into(), micros.cast_signed());
        (kind, TimeOfCause { cause, time_us, ..Default::default() })
    })
}

/// Those of one request, with its follower and its directory.
fn causes_of_request<E: NetEnv>(
    shard: &Shard<E>,
    request: &SlowRequest,
) -> impl Iterator<Item = TimeOfCause<'static>> {
    causes(request.spent.unwished().map(u64::from)).map(|(kind, mut time)| {
        match request.spent.cause_of(kind) {
            Some(Cause::Follower(id)) => time.follower = id.0,
            Some(Cause::Disk(at)) => {
                time.dir = shard.stores.dirs.all[usize::from(at)].shown_path().into()
            }
            _ => {}
        }
        time
    })
}
