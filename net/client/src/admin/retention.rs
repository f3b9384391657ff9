//! Which records a topic keeps, and which it would lose by a change of settings. It uses only Kafka's protocol.
//!
//! A change is a loss if it deletes records that the present settings keep, or if it sets a limit so low that the number
//! probably lacks its unit. A loss that cannot be ruled out counts as one.

use std::fmt;
use std::time::Duration;

use config::units;
use engine::batch::TimestampType;
use engine::config::LogConfig;

use super::{Admin, Error, Resource, Result};

mod forecast;
mod rules;

pub use forecast::Alteration;
use rules::{Origin, Rules};

/// Records that a change of settings would delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// A topic's name, or words for several.
    pub subject: String,
    /// A sentence that names the setting.
    pub effect: String,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.effect)
    }
}

/// The losses of a topic that is created with these settings.
pub fn losses_of_new_topic(name: &str, settings: &[(String, String)]) -> Vec<Loss> {
    let own = Vec::from_iter(settings.iter().map(|(name, value)| Origin::of_topic(name, value)));
    let effects = Rules::resolve(&own).map(|rules| rules.slips_since(&Rules::default()));
    let effects = effects.unwrap_or_default().into_iter();
    effects.map(|effect| Loss { subject: name.into(), effect }).collect()
}

/// The age at which a topic deletes records, by the timestamps that producers give them.
#[derive(Clone, Debug)]
pub struct Expiry {
    topic: String,
    age_max_ms: Option<u64>,
    /// Why the topic's settings could not be read. The age is then Kafka's default.
    unknown: Option<Error>,
}

impl Expiry {
    /// Refuses a record that retention may delete as soon as it is written.
    pub fn check(&self, timestamp: i64, now: i64) -> Result<()> {
        let age = u64::try_from(now.saturating_sub(timestamp)).ok();
        let Some((age, max)) = age.zip(self.age_max_ms).filter(|(age, max)| age >= max) else {
            return Ok(());
        };
        let (topic, age, max) = (&self.topic, span(age), span(max));
        Err(Error::Invalid(match &self.unknown {
            None => format!(
                "the record is {age} old, and retention.ms of {topic} is {max}, so it would be deleted at once"
            ),
            Some(why) => format!(
                "the record is {age} old, so the default retention.ms of {max} would delete it at once, and the \
                 topic's own cannot be read: {why}"
            ),
        }))
    }
}

impl Admin {
    /// The expiry of a topic's records.
    pub fn expiry(&mut self, topic: &str) -> Expiry {
        let resource = Resource::Topic(topic.into());
        let origins =
            self.retry(|admin| super::only(admin.origins(std::slice::from_ref(&resource))?));
        let rules = origins.and_then(|origins| Rules::resolve(&origins));
        let log = rules.as_ref().map_or_else(|_| LogConfig::default(), |it| it.log);
        let expires = log.deletes && log.timestamp_type == TimestampType::CreateTime;
        let age_max_ms = log.retention_ms.filter(|_| expires);
        Expiry { topic: topic.into(), age_max_ms, unknown: rules.err() }
    }
}

fn span(millis: u64) -> String {
    if millis == 0 { "0 ms".into() } else { units::duration(Duration::from_millis(millis)) }
}
