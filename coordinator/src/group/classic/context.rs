//! The context in which a group makes a decision.

use std::sync::Arc;
use std::time::Duration;

use super::member::Member;
use crate::group::Groups;
use crate::group::config::GroupConfig;
use crate::group::records::{ClassicValue, Record};
use crate::group::request::{Generation, GroupFault, Joined, Reply};
use crate::group::timers::{Alarm, Timers};
use crate::machine::{Moment, Outcome, Token};

/// The moment, the limits, and where decisions go.
pub(crate) struct ClassicContext<'a> {
    /// Limits and defaults.
    pub config: &'a GroupConfig,
    /// The moment.
    pub at: Moment,
    /// The group's name.
    pub group: Arc<str>,
    /// The group's stored record.
    pub written: Option<Arc<ClassicValue>>,
    /// The pending alarms.
    pub timers: &'a mut Timers,
    /// Where records and replies go.
    pub out: &'a mut Outcome<Groups>,
}

impl ClassicContext<'_> {
    /// Sets an alarm, some time from now.
    pub(crate) fn set(&mut self, alarm: Alarm, after: Duration) {
        self.timers.set(alarm, self.at.now.after(after));
    }

    /// A member's session begins anew.
    pub(crate) fn session(&mut self, id: &Arc<str>, lasts: Duration) {
        self.set(Alarm::Session(self.group.clone(), id.clone()), lasts);
    }

    /// A session is not watched any more.
    pub(crate) fn end_session(&mut self, id: &str) {
        self.timers.unset(&Alarm::Session(self.group.clone(), id.into()));
    }

    /// Writes the group's record.
    pub(crate) fn remember(&mut self, value: ClassicValue) {
        self.out.record(Record::Classic(self.group.to_string(), Some(Arc::new(value))));
    }

    /// Answers a JoinGroup request.
    pub(crate) fn joined(
        &mut self,
        to: Token,
        member: &str,
        generation: Result<Generation, GroupFault>,
    ) {
        self.out.reply(to, Reply::Joined(Joined { member: member.into(), generation }));
    }

    /// Answers the member's waiting JoinGroup request, if any.
    pub(crate) fn answer_join(
        &mut self,
        member: &mut Member,
        id: &str,
        generation: Result<Generation, GroupFault>,
    ) {
        if let Some(to) = member.join.take() {
            self.joined(to, id, generation);
        }
    }

    /// Refuses the member's waiting SyncGroup request, if any.
    pub(crate) fn refuse_sync(&mut self, member: &mut Member, why: GroupFault) {
        if let Some(to) = member.sync.take() {
            self.out.reply(to, Reply::Synced(Err(why)));
        }
    }
}
