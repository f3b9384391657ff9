//! The settings of streams groups: the broker's, and a group's own within the broker's bounds.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::group::consumer::times::{BoundsError, OwnError};
use crate::group::share::config::Bounded;

/// The broker's settings. The defaults are Kafka's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsConfig {
    /// `group.streams.heartbeat.interval.ms`.
    pub heartbeat_ms: Bounded,
    /// `group.streams.session.timeout.ms`.
    pub session_ms: Bounded,
    /// `group.streams.assignment.interval.ms`.
    pub assignment_ms: Bounded,
    /// `group.streams.initial.rebalance.delay.ms`.
    pub delay_ms: Bounded,
    /// `group.streams.num.standby.replicas`.
    pub standbys: Bounded,
    /// `group.streams.max.size`.
    pub members_max: usize,
}

impl Default for StreamsConfig {
    fn default() -> StreamsConfig {
        let bounded = |default, min, max| Bounded { default, min, max };
        StreamsConfig {
            heartbeat_ms: bounded(5_000, 5_000, 15_000),
            session_ms: bounded(45_000, 45_000, 60_000),
            assignment_ms: bounded(1_000, 0, 15_000),
            delay_ms: bounded(3_000, 0, i32::MAX as u32),
            standbys: bounded(0, 0, 2),
            members_max: i32::MAX as usize,
        }
    }
}

/// One setting of a group.
pub struct Setting {
    /// Kafka's name.
    pub name: &'static str,
    /// The broker's settings of its default, lowest and highest value.
    pub of_broker: [&'static str; 3],
    /// Finds those values.
    pub bounds: fn(&StreamsConfig) -> Bounded,
    /// A one-sentence description.
    pub sentence: &'static str,
}

macro_rules! setting {
    ($name:literal, $field:ident, $sentence:literal) => {
        setting!(
            $name,
            $field,
            $sentence,
            concat!("group.streams.min.", $name),
            concat!("group.streams.max.", $name)
        )
    };
    ($name:literal, $field:ident, $sentence:literal, $min:expr, $max:expr) => {
        Setting {
            name: concat!("streams.", $name),
            of_broker: [concat!("group.streams.", $name), $min, $max],
            bounds: |config| config.$field,
            sentence: $sentence,
        }
    };
}

const HEARTBEAT: Setting = setting!(
    "heartbeat.interval.ms",
    heartbeat_ms,
    "How often a member of a streams group is to send a heartbeat."
);
const SESSION: Setting = setting!(
    "session.timeout.ms",
    session_ms,
    "How long a member of a streams group may be silent."
);
const ASSIGNMENT: Setting = setting!(
    "assignment.interval.ms",
    assignment_ms,
    "How long a streams group keeps its assignment before a new one is computed."
);
const DELAY: Setting = setting!(
    "initial.rebalance.delay.ms",
    delay_ms,
    "How long an empty streams group waits for more members.",
    "0",
    "2147483647"
);
const STANDBYS: Setting = setting!(
    "num.standby.replicas",
    standbys,
    "How many other processes keep a copy of each task's state.",
    "0",
    "group.streams.max.standby.replicas"
);

/// All settings of a streams group.
pub static SETTINGS: [Setting; 5] = [HEARTBEAT, SESSION, ASSIGNMENT, DELAY, STANDBYS];

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// The effective settings of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `streams.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `streams.session.timeout.ms`.
    pub session: Duration,
    /// `streams.assignment.interval.ms`.
    pub assignment_interval: Duration,
    /// `streams.initial.rebalance.delay.ms`.
    pub initial_delay: Duration,
    /// `streams.num.standby.replicas`.
    pub standbys: usize,
}

type Overrides = BTreeMap<String, String>;

fn require(holds: bool, [setting, must, than]: [&'static str; 3]) -> Result<(), BoundsError> {
    holds.then_some(()).ok_or(BoundsError { setting, must, than })
}

impl Setting {
    /// Whether `value`, which has this `name`, is within the broker's bounds.
    fn check(
        &self,
        config: &StreamsConfig,
        name: &'static str,
        value: i64,
    ) -> Result<(), BoundsError> {
        let (Bounded { min, max, .. }, [_, of_min, of_max]) =
            ((self.bounds)(config), self.of_broker);
        require(value >= min.into(), [name, "greater than or equal to", of_min])?;
        require(value <= max.into(), [name, "less than or equal to", of_max])
    }
}

impl StreamsConfig {
    /// Whether each default lies between its bounds, and a session outlasts a heartbeat's interval.
    pub fn check(&self) -> Result<(), BoundsError> {
        for setting in &SETTINGS {
            setting.check(self, setting.of_broker[0], (setting.bounds)(self).default.into())?;
        }
        let names = [HEARTBEAT.of_broker[0], "less than", SESSION.of_broker[0]];
        require(self.heartbeat_ms.default < self.session_ms.default, names)
    }

    /// Validates the settings of streams groups among a group's `overrides`.
    pub fn check_own(&self, overrides: &Overrides) -> Result<(), OwnError> {
        for setting in &SETTINGS {
            let Some(text) = overrides.get(setting.name) else { continue };
            let value = text.trim().parse::<i32>().map_err(|_| OwnError::Invalid {
                name: setting.name,
                value: text.clone(),
                why: "Not a number of type INT".into(),
            })?;
            setting.check(self, setting.name, value.into()).map_err(OwnError::Contradiction)?;
        }
        let Settings { session, heartbeat_interval, .. } = self.of_group(Some(overrides));
        require(session > heartbeat_interval, [SESSION.name, "greater than", HEARTBEAT.name])
            .map_err(OwnError::Contradiction)
    }

    /// A group's effective settings. A value beyond this broker's bounds becomes the nearest allowed one.
    pub fn of_group(&self, overrides: Option<&Overrides>) -> Settings {
        let number = |setting: Setting| {
            let Bounded { default, min, max } = (setting.bounds)(self);
            let own = overrides.and_then(|all| all.get(setting.name)?.trim().parse::<u32>().ok());
            own.map_or(default, |own| own.max(min).min(max))
        };
        let millis = |setting| Duration::from_millis(number(setting).into());
        Settings {
            heartbeat_interval: millis(HEARTBEAT),
            session: millis(SESSION),
            assignment_interval: millis(ASSIGNMENT),
            initial_delay: millis(DELAY),
            standbys: number(STANDBYS) as usize,
        }
    }
}

#[test]
fn a_groups_own_settings_are_checked_against_the_brokers_bounds() {
    let config = StreamsConfig::default();
    let own = |name: &str, value: &str| Overrides::from([(name.into(), value.into())]);
    assert_eq!(config.check(), Ok(()));
    for (name, good, bad) in [
        ("streams.num.standby.replicas", " 2 ", "3"),
        ("streams.session.timeout.ms", "45000", "44999"),
        ("streams.initial.rebalance.delay.ms", "0", "-1"),
        ("streams.heartbeat.interval.ms", "15000", "often"),
    ] {
        assert_eq!(config.check_own(&own(name, good)), Ok(()), "{name}={good}");
        let error = config.check_own(&own(name, bad)).unwrap_err().to_string();
        assert!(error.contains(name), "{error}");
    }
    assert_eq!(config.of_group(Some(&own("streams.num.standby.replicas", "9"))).standbys, 2);
}
