//! Group administration: DescribeGroups, ListGroups, DeleteGroups.

use std::borrow::Cow;
use std::collections::BTreeMap;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::OFFSETS_TOPIC;
use coordinator::group::request::{Described, GroupFault, List, Listed, Reply, Request};
use engine::ids::{PartitionIndex, TopicPartition};
use wire::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use wire::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use wire::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::groups::ENTRIES_MAX;
use crate::broker::errors::of_group;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::groups::{ask_partition, locate};

/// Most states, or types, in a ListGroups filter: far more than exist. A client that sends more
/// loses its connection, because each group is compared with each entry.
pub(super) const FILTERS_MAX: usize = 100;

/// Approximate limit on the bytes of one response about groups, across all partitions.
pub(super) const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Most bytes in a broker's list of all groups or all transactions: half a million entries with
/// typical names. The shard builds the list in one turn. A longer list is refused; filters shorten
/// it.
pub(super) const LIST_BYTES_MAX: usize = 32 << 20;

/// The indexes of a request's groups, by the partition that stores them.
type ByCoordinator = BTreeMap<TopicPartition, Vec<usize>>;

/// Sorts the groups that this broker coordinates, and on which the client may do the operation. Also
/// returns for each group the error that it gets if it is not among them.
pub(super) fn by_coordinator<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    operation: Operation,
    groups: &[&str],
) -> (ByCoordinator, Vec<ErrorCode>) {
    let (mut here, mut codes) =
        (ByCoordinator::new(), vec![ErrorCode::NotCoordinator; groups.len()]);
    for (at, group) in groups.iter().enumerate() {
        if let Err(code) = context.authorize(operation, Resource::Group(group)) {
            codes[at] = code;
        } else if let Some(location) = locate(shard, group)
            && location.leader == Some(shard.options().me)
        {
            here.entry(location.partition).or_default().push(at);
        }
    }
    (here, codes)
}

pub(super) fn named(groups: &[&str], places: &[usize]) -> Vec<String> {
    places.iter().map(|&at| groups[at].to_owned()).collect()
}

/// Answers DescribeGroups.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeGroupsRequest::decode(&mut body, context.version)?;
    if request.groups.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let groups: Vec<&str> = request.groups.iter().collect();
    let (here, codes) = by_coordinator(shard, context, Operation::Describe, &groups);
    let failed = |at: usize, error_code| DescribedGroup {
        error_code,
        group_id: Cow::Borrowed(groups[at]),
        ..Default::default()
    };
    let mut told: Vec<DescribedGroup<'_>> =
        (0..groups.len()).map(|at| failed(at, codes[at])).collect();
    let mut left = ANSWER_BYTES_MAX;
    for (partition, places) in here {
        if left == 0 {
            let full = ErrorCode::CoordinatorLoadInProgress;
            places.into_iter().for_each(|at| told[at] = failed(at, full));
            continue;
        }
        let asked = Request::Describe(named(&groups, &places));
        match ask_partition(shard, context.tenant(), partition, asked).await {
            Ok(Reply::Described(all)) => {
                left = left.saturating_sub(all.iter().map(Described::size).sum());
                for (at, described) in places.into_iter().zip(all) {
                    told[at] =
                        told_group(context, described, request.include_authorized_operations);
                }
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(code) => places.into_iter().for_each(|at| told[at] = failed(at, code)),
        }
    }
    Ok(context.encode(&DescribeGroupsResponse { groups: told.into(), ..Default::default() }))
}

fn told_group(
    context: RequestContext<'_>,
    group: Described,
    with_operations: bool,
) -> DescribedGroup<'static> {
    // Before version 6, a group that does not exist is reported as dead.
    let is_gone = |fault| matches!(fault, GroupFault::GroupIdNotFound | GroupFault::OtherType);
    let fault = group.fault.filter(|fault| context.version >= 6 || !is_gone(*fault));
    let message = fault.map(|fault| match fault {
        GroupFault::GroupIdNotFound => format!("Group {} not found.", group.group),
        GroupFault::OtherType => format!("Group {} is not a classic group.", group.group),
        fault => fault.to_string(),
    });
    let operations =
        context.operations_if(with_operations && fault.is_none(), Resource::Group(&group.group));
    let members = group.members.into_iter().map(|member| DescribedGroupMember {
        member_id: member.id.into(),
        group_instance_id: member.instance.map(Cow::Owned),
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        member_metadata: member.metadata.into(),
        member_assignment: member.assignment.into(),
    });
    DescribedGroup {
        error_code: fault.map_or(ErrorCode::None, of_group),
        error_message: message.map(Cow::Owned),
        group_id: group.group.into(),
        group_state: Cow::Borrowed(group.state),
        protocol_type: group.protocol_type.into(),
        protocol_data: group.protocol.into(),
        members: members.collect(),
        authorized_operations: operations,
    }
}

/// Answers ListGroups: all groups of all partitions of the topic that this broker leads.
pub(crate) async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListGroupsRequest::decode(&mut body, context.version)?;
    if request.states_filter.len().max(request.types_filter.len()) > FILTERS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let wanted = List {
        states: request.states_filter.iter().map(str::to_owned).collect(),
        types: request.types_filter.iter().map(str::to_owned).collect(),
    };
    let image = shard.image();
    let (mut all, mut left): (Vec<Listed>, _) = (Vec::new(), LIST_BYTES_MAX);
    let partitions = image.topic(OFFSETS_TOPIC).map_or(0, |topic| topic.partitions.len() as i32);
    for index in (0..partitions).map(PartitionIndex) {
        let topic = image.topic(OFFSETS_TOPIC).expect("it has partitions");
        let leader = topic.partition(index).and_then(|partition| partition.leader);
        if leader != Some(shard.options().me) {
            continue;
        }
        let id = TopicPartition { topic: topic.id, partition: index };
        if left == 0 {
            let error_code = ErrorCode::MessageTooLarge;
            return Ok(context.encode(&ListGroupsResponse { error_code, ..Default::default() }));
        }
        match ask_partition(shard, context.tenant(), id, Request::List(wanted.clone())).await {
            Ok(Reply::Listed(mut some)) => {
                if !context.may(Operation::Describe, Resource::Cluster) {
                    some.retain(|one| {
                        context.may(Operation::Describe, Resource::Group(&one.group))
                    });
                }
                left = left.saturating_sub(some.iter().map(Listed::size).sum());
                all.extend(some);
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            // Another broker lists this partition's groups by now.
            Err(ErrorCode::NotCoordinator) => {}
            Err(error_code) => {
                return Ok(context.encode(&ListGroupsResponse { error_code, ..Default::default() }));
            }
        }
    }
    let groups = all.into_iter().map(|group| ListedGroup {
        group_id: group.group.into(),
        protocol_type: group.protocol_type.into(),
        group_state: Cow::Borrowed(group.state),
        group_type: Cow::Borrowed(group.group_type),
    });
    Ok(context.encode(&ListGroupsResponse { groups: groups.collect(), ..Default::default() }))
}

/// Answers DeleteGroups.
pub(crate) async fn delete<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DeleteGroupsRequest::decode(&mut body, context.version)?;
    if request.groups_names.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let mut groups: Vec<&str> = request.groups_names.iter().collect();
    groups.sort_unstable();
    groups.dedup();
    let (here, codes) = by_coordinator(shard, context, Operation::Delete, &groups);
    let mut told: BTreeMap<String, ErrorCode> =
        groups.iter().map(|&name| name.to_owned()).zip(codes).collect();
    let fail = |told: &mut BTreeMap<String, ErrorCode>, places: &[usize], code| {
        told.extend(named(&groups, places).into_iter().map(|name| (name, code)));
    };
    for (partition, places) in here {
        let asked = Request::Delete(named(&groups, &places));
        match ask_partition(shard, context.tenant(), partition, asked).await {
            Ok(Reply::Deleted(all)) => {
                let code = |fault: Option<GroupFault>| fault.map_or(ErrorCode::None, of_group);
                told.extend(all.into_iter().map(|(name, fault)| (name, code(fault))));
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(code) => fail(&mut told, &places, code),
        }
    }
    let results = told.into_iter().map(|(name, error_code)| DeletableGroupResult {
        group_id: name.into(),
        error_code,
        error_message: None,
    });
    Ok(context.encode(&DeleteGroupsResponse { results: results.collect(), ..Default::default() }))
}
