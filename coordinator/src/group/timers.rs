//! The alarms of groups. Soft state: a machine that takes over sets them again.

use std::sync::Arc;

/// The kinds of alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Alarm {
    /// The session of a member or pending member has expired: group and member.
    Session(Arc<str>, Arc<str>),
    /// The time to join is over.
    Join(Arc<str>),
    /// The time to ask for assignments is over.
    Sync(Arc<str>),
    /// Something is due for a member of this consumer group.
    Consumer(Arc<str>),
    /// Something is to be swept: offsets that expired or whose topic is gone.
    Sweep,
    /// The session of a share group's member has expired: group and member.
    ShareSession(Arc<str>, Arc<str>),
    /// Share groups may have state of deleted topics.
    ShareSweep,
    /// A streams group's member is out of time: group and member.
    StreamsMember(Arc<str>, Arc<str>),
}

/// All pending alarms of groups.
pub(crate) type Timers = crate::timers::Timers<Alarm>;
