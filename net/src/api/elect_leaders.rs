//! ElectLeaders: preferred or unclean leader elections on demand.

use std::borrow::Cow;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{ElectionKind, Refusal, RefusalKind, Reply, Request};
use coordinator::image::Image;
use engine::ids::{BrokerId, PartitionIndex};
use wire::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PREFERRED, PartitionResult, ReplicaElectionResult,
    TopicPartitions, UNCLEAN,
};
use wire::{Array, DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use crate::broker::deadline::{self, NoReply};
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// The pause before an election is tried again. Reports come with each heartbeat.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// The outcome of one partition's election.
type Elected = (String, PartitionIndex, Result<(), Refusal>);

/// Answers ElectLeaders (Kafka's `ControllerApis.handleElectLeaders`). When the response reports a
/// leader as elected, every shard of this broker knows it.
pub(crate) async fn elect_leaders<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ElectLeadersRequest::decode(&mut body, context.version)?;
    let Some(partitions) = request.topic_partitions.as_ref().map_or(Some(None), named) else {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    };
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        return Ok(context.encode(&refused(&request, error_code, "Authorization failed.")));
    }
    let kind = match request.election_type {
        PREFERRED => ElectionKind::Preferred,
        UNCLEAN => ElectionKind::Unclean,
        other => {
            let message = format!("Unknown election type {other}");
            return Ok(context.encode(&refused(&request, ErrorCode::InvalidRequest, &message)));
        }
    };
    match elect(shard, kind, partitions, request.timeout_ms).await {
        Ok(elected) => Ok(context.encode(&ElectLeadersResponse {
            replica_election_results: by_topic(elected).into(),
            ..Default::default()
        })),
        Err(why) => {
            let (error_code, message) = (errors::of_no_reply(why), why.to_string());
            Ok(context.encode(&refused(&request, error_code, &message)))
        }
    }
}

/// Asks the controller, and asks again for the partitions whose replicas have yet to report their logs.
async fn elect<E: NetEnv>(
    shard: &Shard<E>,
    kind: ElectionKind,
    mut partitions: Option<Vec<(String, PartitionIndex)>>,
    timeout_ms: i32,
) -> Result<Vec<Elected>, NoReply> {
    // The client must get the refusal before its own timeout.
    let until = deadline::after(shard, timeout_ms / 2);
    let mut all = Vec::new();
    loop {
        let decision = Request::ElectLeaders { kind, partitions };
        let Reply::ElectedLeaders(elected) = ask_controller(shard, decision, timeout_ms).await?
        else {
            unreachable!("a reply is of its request's kind")
        };
        let (again, image) = (shard.env().now().after(REPORT_PAUSE), shard.image());
        let (waiting, decided): (Vec<_>, Vec<_>) =
            elected.into_iter().partition(|one| again < until && awaits_reports(&image, one));
        let is_repeated = !all.is_empty();
        all.extend(decided);
        if waiting.is_empty() {
            if is_repeated {
                all.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
            }
            return Ok(all);
        }
        partitions = Some(waiting.into_iter().map(|(topic, index, _)| (topic, index)).collect());
        shard.env().sleep_until(again).await;
    }
}

/// Whether an unclean election was refused although a replica runs. Only a missing report causes that.
fn awaits_reports(image: &Image, (topic, index, outcome): &Elected) -> bool {
    let is_active = |one: &BrokerId| image.broker(*one).is_some_and(|it| it.is_active());
    let partition = image.topic(topic).and_then(|it| it.partition(*index));
    outcome.as_ref().is_err_and(|it| it.why == RefusalKind::EligibleLeadersNotAvailable)
        && partition.is_some_and(|it| it.replicas.iter().any(is_active))
}

/// All partitions of a request, each with its topic's name; `None` if they are too many.
#[allow(clippy::option_option, reason = "the inner one is what the controller is asked")]
fn named(topics: &Array<'_, TopicPartitions<'_>>) -> Option<Option<Vec<(String, PartitionIndex)>>> {
    let mut cost = admin::Cost::default();
    let mut partitions = Vec::new();
    for topic in topics.iter() {
        for index in topic.partitions.iter() {
            if !cost.affords(topic.topic, 0) {
                return None;
            }
            partitions.push((topic.topic.to_owned(), PartitionIndex(index)));
        }
    }
    Some(Some(partitions))
}

/// The response to a refused request. Each partition repeats the error, because version 0 has no
/// other field for it.
fn refused<'a>(
    request: &ElectLeadersRequest<'a>,
    error_code: ErrorCode,
    message: &str,
) -> ElectLeadersResponse<'a> {
    let one = |partition_id| PartitionResult {
        partition_id,
        error_code,
        error_message: Some(Cow::Owned(message.to_owned())),
    };
    let topics = request.topic_partitions.iter().flatten().map(|topic| ReplicaElectionResult {
        topic: Cow::Borrowed(topic.topic),
        partition_result: topic.partitions.iter().map(one).collect(),
    });
    let replica_election_results = topics.collect();
    ElectLeadersResponse { error_code, replica_election_results, ..Default::default() }
}

/// Groups adjacent results of the same topic.
fn by_topic(elected: Vec<Elected>) -> Vec<ReplicaElectionResult<'static>> {
    let mut topics: Vec<(String, Vec<PartitionResult<'static>>)> = Vec::new();
    for (topic, partition, elected) in elected {
        let (error_code, error_message) = admin::outcome(elected);
        let one = PartitionResult { partition_id: partition.0, error_code, error_message };
        match topics.last_mut() {
            Some((last, results)) if *last == topic => results.push(one),
            _ => topics.push((topic, vec![one])),
        }
    }
    let each = topics.into_iter().map(|(topic, results)| ReplicaElectionResult {
        topic: Cow::Owned(topic),
        partition_result: results.into(),
    });
    each.collect()
}
