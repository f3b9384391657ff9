//! The broker's settings of share groups: rows of [`super::settings::SETTINGS`], with Kafka's names and ranges.

use super::settings::{Apply, Setting, Values, row};

const I32_MAX: i64 = i32::MAX as i64;

/// The rows of a number that a group may override: its default and its bounds, each with its range and default.
macro_rules! bounded {
    ($name:literal, $field:ident, $unit:literal, $sentence:literal,
        $($constant:ident = $part:ident $prefix:literal $default:literal in $min:literal to $max:expr;)*) => {$(
        pub(super) const $constant: Setting = row(
            concat!("group.share.", $prefix, $name),
            Values::Number($min, $max),
            $default,
            $unit,
            match $prefix.as_bytes() {
                b"min." => concat!("Lowest share.", $name, " that the broker or a group may set."),
                b"max." => concat!("Highest share.", $name, " that the broker or a group may set."),
                _ => $sentence,
            },
            Apply::Number(|config, n| config.groups.share.$field.$part = n as u32),
        );
    )*};
}

bounded! {
    "heartbeat.interval.ms", heartbeat_ms, "ms", "How often a member of a share group must send a heartbeat.",
    HEARTBEAT = default "" "5000" in 1 to I32_MAX;
    HEARTBEAT_MIN = min "min." "5000" in 1 to I32_MAX;
    HEARTBEAT_MAX = max "max." "15000" in 1 to I32_MAX;
}
bounded! {
    "session.timeout.ms", session_ms, "ms", "How long a member of a share group may be silent.",
    SESSION = default "" "45000" in 1 to I32_MAX;
    SESSION_MIN = min "min." "45000" in 1 to I32_MAX;
    SESSION_MAX = max "max." "60000" in 1 to I32_MAX;
}
bounded! {
    "assignment.interval.ms", assignment_ms, "ms",
    "How long a share group keeps its assignment before a new one is computed.",
    ASSIGNMENT = default "" "1000" in 0 to I32_MAX;
    ASSIGNMENT_MIN = min "min." "0" in 0 to I32_MAX;
    ASSIGNMENT_MAX = max "max." "15000" in 0 to I32_MAX;
}
bounded! {
    "record.lock.duration.ms", lock_ms, "ms", "How long a member of a share group may hold a record.",
    LOCK = default "" "30000" in 1_000 to 3_600_000;
    LOCK_MIN = min "min." "15000" in 1_000 to 30_000;
    LOCK_MAX = max "max." "60000" in 30_000 to 3_600_000;
}
bounded! {
    "delivery.count.limit", deliveries, "deliveries", "How often a share group delivers a record before it is archived.",
    DELIVERIES = default "" "5" in 2 to 10;
    DELIVERIES_MIN = min "min." "2" in 2 to 5;
    DELIVERIES_MAX = max "max." "10" in 5 to 25;
}
bounded! {
    "partition.max.record.locks", record_locks, "records",
    "How far a share group's deliveries may be ahead of a partition's oldest unfinished record.",
    RECORD_LOCKS = default "" "2000" in 100 to 10_000;
    RECORD_LOCKS_MIN = min "min." "100" in 100 to 2_000;
    RECORD_LOCKS_MAX = max "max." "4000" in 2_000 to 10_000;
}

pub(super) const MEMBERS: Setting = row(
    "group.share.max.size",
    Values::Number(1, 1_000),
    "200",
    "members",
    "Most members of one share group.",
    Apply::Number(|config, n| config.groups.share.members_max = n as usize),
);

pub(super) const SESSIONS: Setting = row(
    "group.share.max.share.sessions",
    Values::Number(1, I32_MAX),
    "2000",
    "sessions",
    "Most members of all share groups that fetch from this broker.",
    Apply::Number(|config, n| config.groups.share.sessions_max = n as usize),
);

pub(super) const DEAD_LETTER_PREFIX: Setting = row(
    "errors.deadletterqueue.topic.name.prefix",
    Values::Text,
    "dlq.",
    "",
    "How the names of dead-letter topics must begin; empty for any name.",
    Apply::Text(|config, text| {
        config.groups.share.dead_letter_prefix = text.into();
        Ok(())
    }),
);

pub(super) const DEAD_LETTER_TOPICS: Setting = row(
    "errors.deadletterqueue.auto.create.topics.enable",
    Values::Flag,
    "false",
    "",
    "Whether a share group's dead-letter topic is created with its first letter.",
    Apply::Flag(|config, on| config.groups.share.creates_dead_letter_topics = on),
);
