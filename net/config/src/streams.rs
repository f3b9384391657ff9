//! The broker's settings of streams groups: rows of [`super::settings::SETTINGS`], with Kafka's names and ranges.

use super::settings::{Apply, Setting, Values, row};

macro_rules! rows {
    ($($constant:ident = $name:literal $default:literal $unit:literal from $min:literal, $($field:ident).+: $sentence:literal;)*) => {$(
        pub(super) const $constant: Setting = row(
            concat!("group.streams.", $name),
            Values::Number($min, i32::MAX as i64),
            $default,
            $unit,
            $sentence,
            Apply::Number(|config, n| config.groups.streams.$($field).+ = n as _),
        );
    )*};
}

rows! {
    HEARTBEAT = "heartbeat.interval.ms" "5000" "ms" from 1, heartbeat_ms.default:
        "How often a member of a streams group must send a heartbeat.";
    HEARTBEAT_MIN = "min.heartbeat.interval.ms" "5000" "ms" from 1, heartbeat_ms.min:
        "Lowest streams.heartbeat.interval.ms that the broker or a group may set.";
    HEARTBEAT_MAX = "max.heartbeat.interval.ms" "15000" "ms" from 1, heartbeat_ms.max:
        "Highest streams.heartbeat.interval.ms that the broker or a group may set.";
    SESSION = "session.timeout.ms" "45000" "ms" from 1, session_ms.default:
        "How long a member of a streams group may be silent.";
    SESSION_MIN = "min.session.timeout.ms" "45000" "ms" from 1, session_ms.min:
        "Lowest streams.session.timeout.ms that the broker or a group may set.";
    SESSION_MAX = "max.session.timeout.ms" "60000" "ms" from 1, session_ms.max:
        "Highest streams.session.timeout.ms that the broker or a group may set.";
    ASSIGNMENT = "assignment.interval.ms" "1000" "ms" from 0, assignment_ms.default:
        "How long a streams group keeps its assignment before a new one is computed.";
    ASSIGNMENT_MIN = "min.assignment.interval.ms" "0" "ms" from 0, assignment_ms.min:
        "Lowest streams.assignment.interval.ms that the broker or a group may set.";
    ASSIGNMENT_MAX = "max.assignment.interval.ms" "15000" "ms" from 0, assignment_ms.max:
        "Highest streams.assignment.interval.ms that the broker or a group may set.";
    DELAY = "initial.rebalance.delay.ms" "3000" "ms" from 0, delay_ms.default:
        "How long an empty streams group waits for more members.";
    STANDBYS = "num.standby.replicas" "0" "replicas" from 0, standbys.default:
        "How many other processes keep a copy of the state of each task of a streams group.";
    STANDBYS_MAX = "max.standby.replicas" "2" "replicas" from 0, standbys.max:
        "Highest streams.num.standby.replicas that the broker or a group may set.";
    MEMBERS = "max.size" "2147483647" "members" from 1, members_max:
        "Most members of one streams group.";
}
