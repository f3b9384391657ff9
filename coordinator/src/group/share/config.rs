//! The settings of share groups: the broker's, and a group's own within the broker's bounds (KIP-1240).

use std::collections::BTreeMap;
use std::time::Duration;

use super::window::Rules;
use crate::cluster::names::check_topic_name;
use crate::group::consumer::times::{BoundsError, OwnError, Times};

/// A broker's default of a number, and the bounds of a group's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounded {
    /// For groups without their own.
    pub default: u32,
    /// The lowest that a group may have.
    pub min: u32,
    /// The highest that a group may have.
    pub max: u32,
}

/// The broker's settings. The defaults are Kafka's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    /// `group.share.heartbeat.interval.ms`.
    pub heartbeat_ms: Bounded,
    /// `group.share.session.timeout.ms`.
    pub session_ms: Bounded,
    /// `group.share.assignment.interval.ms`.
    pub assignment_ms: Bounded,
    /// `group.share.record.lock.duration.ms`.
    pub lock_ms: Bounded,
    /// `group.share.delivery.count.limit`.
    pub deliveries: Bounded,
    /// `group.share.partition.max.record.locks`.
    pub record_locks: Bounded,
    /// `group.share.max.size`.
    pub members_max: usize,
    /// `group.share.max.share.sessions`.
    pub sessions_max: usize,
    /// `errors.deadletterqueue.topic.name.prefix`.
    pub dead_letter_prefix: String,
    /// `errors.deadletterqueue.auto.create.topics.enable`.
    pub creates_dead_letter_topics: bool,
}

impl Default for ShareConfig {
    fn default() -> ShareConfig {
        let bounded = |default, min, max| Bounded { default, min, max };
        ShareConfig {
            heartbeat_ms: bounded(5_000, 5_000, 15_000),
            session_ms: bounded(45_000, 45_000, 60_000),
            assignment_ms: bounded(1_000, 0, 15_000),
            lock_ms: bounded(30_000, 15_000, 60_000),
            deliveries: bounded(5, 2, 10),
            record_locks: bounded(2_000, 100, 4_000),
            members_max: 200,
            sessions_max: 2_000,
            dead_letter_prefix: "dlq.".into(),
            creates_dead_letter_topics: false,
        }
    }
}

/// One setting of a group.
pub struct Setting {
    /// Kafka's name.
    pub name: &'static str,
    /// Its allowed values and its default.
    pub values: Values,
    /// A one-sentence description.
    pub sentence: &'static str,
}

/// The allowed values of a [`Setting`].
pub enum Values {
    /// A number: the broker's settings of its default, lowest and highest value, and where those are kept.
    Number([&'static str; 3], fn(&ShareConfig) -> Bounded),
    /// `true` or `false`, with its default.
    Flag(bool),
    /// Text: its default, and a check that says what is wrong.
    Text(&'static str, fn(&str) -> Result<(), String>),
}

macro_rules! number {
    ($name:literal, $field:ident, $sentence:literal) => {
        Setting {
            name: concat!("share.", $name),
            values: Values::Number(
                [
                    concat!("group.share.", $name),
                    concat!("group.share.min.", $name),
                    concat!("group.share.max.", $name),
                ],
                |config| config.$field,
            ),
            sentence: $sentence,
        }
    };
}

const HEARTBEAT: Setting = number!(
    "heartbeat.interval.ms",
    heartbeat_ms,
    "How often a member of a share group is to send a heartbeat."
);
const SESSION: Setting =
    number!("session.timeout.ms", session_ms, "How long a member of a share group may be silent.");
const ASSIGNMENT: Setting = number!(
    "assignment.interval.ms",
    assignment_ms,
    "How long a share group keeps its assignment before a new one is computed."
);
const LOCK: Setting = number!(
    "record.lock.duration.ms",
    lock_ms,
    "How long a member may hold a record before another member gets it."
);
const DELIVERIES: Setting = number!(
    "delivery.count.limit",
    deliveries,
    "How often a record is delivered before it is archived."
);
const RECORD_LOCKS: Setting = number!(
    "partition.max.record.locks",
    record_locks,
    "How far deliveries may be ahead of a partition's oldest unfinished record."
);
const OFFSET_RESET: Setting = Setting {
    name: "share.auto.offset.reset",
    values: Values::Text("latest", |text| match OffsetReset::parse(text) {
        Some(_) => Ok(()),
        None => Err("Value must be earliest, latest or by_duration:PnDTnHnMn.nS".into()),
    }),
    sentence: "Where a share group starts in a topic that it has not consumed yet.",
};
const ISOLATION: Setting = Setting {
    name: "share.isolation.level",
    values: Values::Text("read_uncommitted", |text| match text {
        "read_committed" | "read_uncommitted" => Ok(()),
        _ => Err("String must be one of: read_committed, read_uncommitted".into()),
    }),
    sentence: "Whether a share group gets the records of open and aborted transactions.",
};
const RENEW: Setting = Setting {
    name: "share.renew.acknowledge.enable",
    values: Values::Flag(true),
    sentence: "Whether members may renew the locks of their records.",
};
const DEAD_LETTER_TOPIC: Setting = Setting {
    name: "errors.deadletterqueue.topic.name",
    values: Values::Text("", |text| match text {
        "" => Ok(()),
        _ if text.starts_with("__") => Err("DLQ topic name must not start with '__'".into()),
        _ => check_topic_name(text),
    }),
    sentence: "The topic that gets a dead letter for each rejected or undeliverable record.",
};
const COPY_RECORD: Setting = Setting {
    name: "errors.deadletterqueue.copy.record.enable",
    values: Values::Flag(false),
    sentence: "Whether a dead letter has the key and value of its record.",
};

/// All settings of a share group.
pub static SETTINGS: [Setting; 11] = [
    HEARTBEAT,
    SESSION,
    ASSIGNMENT,
    LOCK,
    DELIVERIES,
    RECORD_LOCKS,
    OFFSET_RESET,
    ISOLATION,
    RENEW,
    DEAD_LETTER_TOPIC,
    COPY_RECORD,
];

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

type Overrides = BTreeMap<String, String>;

const AT_LEAST: &str = "greater than or equal to";
const AT_MOST: &str = "less than or equal to";

fn require(holds: bool, [setting, must, than]: [&'static str; 3]) -> Result<(), BoundsError> {
    holds.then_some(()).ok_or(BoundsError { setting, must, than })
}

impl Setting {
    fn own<'o>(&self, overrides: Option<&'o Overrides>) -> Option<&'o str> {
        Some(overrides?.get(self.name)?.trim())
    }

    /// Its value for a group without one of its own.
    pub fn default_in(&self, config: &ShareConfig) -> String {
        match self.values {
            Values::Number(_, of) => of(config).default.to_string(),
            Values::Flag(default) => default.to_string(),
            Values::Text(default, _) => default.into(),
        }
    }

    fn check(&self, config: &ShareConfig, text: &str) -> Result<(), OwnError> {
        let invalid = |why: String| OwnError::Invalid { name: self.name, value: text.into(), why };
        match self.values {
            Values::Number([_, min, max], of) => {
                let number = text.parse::<i32>().map(i64::from);
                let number = number.map_err(|_| invalid("Not a number of type INT".into()))?;
                require(number >= of(config).min.into(), [self.name, AT_LEAST, min])
                    .and(require(number <= of(config).max.into(), [self.name, AT_MOST, max]))
                    .map_err(OwnError::Contradiction)
            }
            Values::Flag(_) if text.to_lowercase().parse::<bool>().is_ok() => Ok(()),
            Values::Flag(_) => Err(invalid("Expected value to be either true or false".into())),
            Values::Text(_, check) => check(text).map_err(invalid),
        }
    }
}

impl ShareConfig {
    /// Whether each default lies between its bounds, and a session outlasts a heartbeat's interval.
    pub fn check(&self) -> Result<(), BoundsError> {
        for setting in &SETTINGS {
            let Values::Number([default, min, max], of) = setting.values else { continue };
            require(of(self).default >= of(self).min, [default, AT_LEAST, min])?;
            require(of(self).default <= of(self).max, [default, AT_MOST, max])?;
        }
        require(
            self.heartbeat_ms.default < self.session_ms.default,
            ["group.share.heartbeat.interval.ms", "less than", "group.share.session.timeout.ms"],
        )
    }

    /// Validates the settings of share groups among a group's `overrides`.
    pub fn check_own(&self, overrides: &Overrides) -> Result<(), OwnError> {
        for setting in &SETTINGS {
            setting.own(Some(overrides)).map_or(Ok(()), |text| setting.check(self, text))?;
        }
        let Times { session, heartbeat_interval, .. } = self.of_group(Some(overrides)).times;
        require(session > heartbeat_interval, [SESSION.name, "greater than", HEARTBEAT.name])
            .map_err(OwnError::Contradiction)
    }

    /// A group's effective settings. A value beyond this broker's bounds becomes the nearest allowed one.
    pub fn of_group(&self, overrides: Option<&Overrides>) -> Settings {
        let number = |setting: Setting, bounds: Bounded| {
            let own = setting.own(overrides).and_then(|text| text.parse::<u32>().ok());
            own.map_or(bounds.default, |own| own.max(bounds.min).min(bounds.max))
        };
        let millis = |setting, bounds| Duration::from_millis(number(setting, bounds).into());
        let flag = |setting: Setting| match setting.own(overrides) {
            Some(text) => text.eq_ignore_ascii_case("true"),
            None => matches!(setting.values, Values::Flag(true)),
        };
        let dead_letter_topic = DEAD_LETTER_TOPIC.own(overrides).filter(|name| !name.is_empty());
        let offset_reset = OFFSET_RESET.own(overrides).and_then(OffsetReset::parse);
        Settings {
            times: Times {
                session: millis(SESSION, self.session_ms),
                heartbeat_interval: millis(HEARTBEAT, self.heartbeat_ms),
                assignment_interval: millis(ASSIGNMENT, self.assignment_ms),
            },
            rules: Rules {
                lock: millis(LOCK, self.lock_ms),
                deliveries_max: u16::try_from(number(DELIVERIES, self.deliveries))
                    .unwrap_or(u16::MAX),
                record_locks: number(RECORD_LOCKS, self.record_locks).into(),
                is_read_committed: ISOLATION.own(overrides) == Some("read_committed"),
                may_renew: flag(RENEW),
                has_dead_letters: dead_letter_topic.is_some(),
            },
            offset_reset: offset_reset.unwrap_or(OffsetReset::Latest),
            dead_letter_topic: dead_letter_topic.map(String::from),
            copies_records: flag(COPY_RECORD),
        }
    }
}

/// The effective settings of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Those of its members.
    pub times: Times,
    /// Those of its windows.
    pub rules: Rules,
    /// `share.auto.offset.reset`.
    pub offset_reset: OffsetReset,
    /// `errors.deadletterqueue.topic.name`.
    pub dead_letter_topic: Option<String>,
    /// `errors.deadletterqueue.copy.record.enable`.
    pub copies_records: bool,
}

/// Where a group starts in a partition without stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the first record.
    Earliest,
    /// Behind the last record.
    Latest,
    /// At the first record that is younger than this.
    ByDuration(Duration),
}

impl OffsetReset {
    fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => iso_duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

/// An ISO 8601 duration of days, hours, minutes and seconds, such as `P1DT2H30M0.5S`.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let days: &[_] = &[('D', 86_400.0)];
    let mut seconds = 0.0;
    for (mut rest, units) in [(date, days), (time, &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)])] {
        for (unit, factor) in units {
            let Some((number, behind)) = rest.split_once(*unit) else { continue };
            let is_allowed = |c: char| c.is_ascii_digit() || c == '.' && *unit == 'S';
            seconds +=
                number.parse::<f64>().ok().filter(|_| number.chars().all(is_allowed))? * factor;
            rest = behind;
        }
        rest.is_empty().then_some(())?;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(name: &str, value: &str) -> Overrides {
        Overrides::from([(name.into(), value.into())])
    }

    #[test]
    fn durations_are_read_as_iso_8601() {
        for (text, millis) in
            [("P2D", 172_800_000), ("pt1h30m", 5_400_000), ("P1DT0.5S", 86_400_500)]
        {
            assert_eq!(iso_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "P", "PT", "1H", "P1H", "PT-1S", "PT1.5H", "PT1S1M", "PT1e3S", "P1Y"] {
            assert_eq!(iso_duration(text), None, "{text}");
        }
    }

    #[test]
    fn a_groups_own_settings_are_checked_against_the_brokers_bounds() {
        let config = ShareConfig::default();
        assert_eq!(config.check(), Ok(()));
        for (name, good, bad) in [
            ("share.record.lock.duration.ms", "15000", "14999"),
            ("share.delivery.count.limit", " 10 ", "11"),
            ("share.partition.max.record.locks", "4000", "many"),
            ("share.auto.offset.reset", "by_duration:PT1H", "by_duration"),
            ("share.isolation.level", "read_committed", "committed"),
            ("share.renew.acknowledge.enable", "FALSE", "no"),
            ("errors.deadletterqueue.topic.name", "dlq.jobs", "__consumer_offsets"),
            ("errors.deadletterqueue.topic.name", "", "dlq jobs"),
        ] {
            assert_eq!(config.check_own(&own(name, good)), Ok(()), "{name}={good}");
            let error = config.check_own(&own(name, bad)).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
        let rules = config.of_group(Some(&own("share.delivery.count.limit", "25"))).rules;
        assert_eq!((rules.deliveries_max, rules.record_locks, rules.may_renew), (10, 2_000, true));
    }
}
