//! Whether a power cut can have taken records that a broker had acknowledged.
//!
//! The controller decides that when the broker returns, by the topic's `flush.messages`. So it must know the default
//! from the broker's own file, and the setting must not become 1 while the broker is away.

use engine::ids::BrokerId;

use super::rules::override_of;
use super::{Controller, Refusal, RefusalKind};
use crate::cluster::features::UNSYNCED_BY_DEFAULT;
use crate::cluster::{Overrides, Topic};
use crate::machine::Observed;

/// The `flush.messages` that a topic's `own` settings or the cluster's `usual` ones give it.
pub(super) fn flush_messages(own: &Overrides, usual: Option<&Overrides>) -> Option<u64> {
    override_of("flush.messages", own, usual)?.trim().parse().ok()
}

/// Whether the broker's last registered run synced before it acknowledged, under these [`flush_messages`].
pub(super) fn syncs(
    seen: Observed<'_, Controller>,
    broker: BrokerId,
    messages: Option<u64>,
) -> bool {
    let Some(messages) = messages else {
        let known = seen.replicated.broker(broker);
        return seen.config.flush_messages == 1
            && !known.is_some_and(|it| it.features.contains_key(UNSYNCED_BY_DEFAULT));
    };
    messages == 1
}

/// Refuses to change a topic's [`flush_messages`] to `after` if that would hide the loss of a broker that is down.
pub(super) fn check_change(
    seen: Observed<'_, Controller>,
    topic: &Topic,
    after: Option<u64>,
) -> Result<(), Refusal> {
    let before = flush_messages(&topic.overrides, seen.replicated.broker_overrides(None));
    if before == after {
        return Ok(());
    }
    let is_at_risk = |broker: &&BrokerId| {
        seen.replicated.broker(**broker).is_some_and(|known| known.fenced)
            && !syncs(seen, **broker, before)
            && syncs(seen, **broker, after)
    };
    let replicated = topic.partitions().map(|(_, it)| it).filter(|it| it.replicas.len() > 1);
    let mut electable = replicated.flat_map(|it| it.isr.iter().chain(&*it.elr));
    let Some(broker) = electable.find(is_at_risk) else { return Ok(()) };
    let message = format!(
        "Broker {broker} is down and may have lost unsynced records of {}. With flush.messages=1 it \
         could lead without them. Start or unregister it first.",
        topic.name
    );
    Err(Refusal::new(RefusalKind::ConfigInvalid, message))
}
