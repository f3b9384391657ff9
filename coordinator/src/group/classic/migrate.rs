//! Migration between the classic and the consumer protocol (KIP-848): turns a classic group into a
//! value for [`crate::group::consumer::convert`], and back.

use std::sync::Arc;

use engine::time::Timestamp;

use super::context::ClassicContext;
use super::member::Member;
use super::{CONSUMER, Live, Phase};
use crate::group::config::RECORDS_BYTES_MAX;
use crate::group::consumer::convert::{ClassicConsumer, ClassicGroup, UpgradeError};
use crate::group::request::GroupFault;
use crate::group::timers::Alarm;

impl Live {
    /// The group as input for the conversion to a consumer group. One whose strings fit no batch is not copied.
    pub(in crate::group) fn to_consumers(&self) -> Result<ClassicGroup, UpgradeError> {
        let strings = self.members.iter().map(|(id, it)| {
            id.len() + it.client_id.len() + it.instance.as_ref().map_or(0, String::len) + it.bytes()
        });
        if strings.sum::<usize>() > RECORDS_BYTES_MAX {
            return Err(UpgradeError::TooLarge);
        }
        let member = |(id, member): (&Arc<str>, &Member)| ClassicConsumer {
            id: id.to_string(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_ms: member.session_ms,
            rebalance_ms: member.rebalance_ms,
            protocols: member
                .protocols()
                .iter()
                .map(|protocol| (protocol.name.clone(), protocol.metadata.as_slice().into()))
                .collect(),
            assignment: member.assignment.clone(),
        };
        Ok(ClassicGroup {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.as_deref().map(String::from),
            members: self.members.iter().map(member).collect(),
        })
    }

    /// The live state of a former consumer group: stable, and each member keeps its partitions.
    pub(in crate::group) fn from_consumers(group: ClassicGroup, since: Timestamp) -> Live {
        let mut live = Live {
            phase: Phase::Stable,
            generation: group.generation,
            protocol_type: Some(CONSUMER.into()),
            protocol: group.protocol,
            leader: group.leader.map(Arc::from),
            ..Live::new(since)
        };
        for one in group.members {
            let id: Arc<str> = one.id.as_str().into();
            if let Some(instance) = &one.instance {
                live.statics.insert(instance.clone(), id.clone());
            }
            live.members.insert(id, Member::from_consumer(one));
        }
        live.subscribed = live.subscriptions();
        live
    }

    /// Starts the group after [`Live::from_consumers`]. The members' sessions begin, and so does a
    /// rebalance, because only the broker has assigned so far.
    pub(in crate::group) fn come_from_consumers(&mut self, context: &mut ClassicContext<'_>) {
        for (id, member) in self.members.iter() {
            context.session(id, member.session());
        }
        self.prepare(context, "it was a consumer group");
    }

    /// Ends the group: waiting members must rejoin, and all alarms are cancelled.
    pub(in crate::group) fn dissolve(&mut self, context: &mut ClassicContext<'_>) {
        for (id, member) in self.members.iter_mut() {
            context.answer_join(member, id, Err(GroupFault::RebalanceInProgress));
            context.refuse_sync(member, GroupFault::RebalanceInProgress);
        }
        self.members.keys().chain(self.pending.iter()).for_each(|id| context.end_session(id));
        context.timers.unset(&Alarm::Join(context.group.clone()));
        context.timers.unset(&Alarm::Sync(context.group.clone()));
    }
}
