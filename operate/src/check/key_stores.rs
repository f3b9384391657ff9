//! Reads the key stores and trust stores of a node's listeners, as its start would.

use config::BrokerConfig;

use super::{Finding, Level, Section};

/// `None` if no listener has TLS.
pub(crate) fn examine(config: &BrokerConfig) -> Option<Section> {
    // Dynamic settings may have replaced the files that the configuration names.
    let (level, unless) = match net::process::has_dynamic_stores(config) {
        true => (Level::Warning, ", unless its dynamic settings name other stores"),
        false => (Level::Danger, ""),
    };
    let listeners = config.security.listeners.iter();
    let findings = listeners.filter_map(|(name, inbound)| {
        let tls = inbound.tls.as_ref()?;
        Some(match tls.chain().and_then(|_| tls.authorities()) {
            Ok(_) => {
                Finding::new("key store", Level::Ok, format!("The stores of {name} can be read."))
            }
            Err(why) => Finding::new(
                "key store",
                level,
                format!("The listener {name} cannot start{unless}: {why}."),
            )
            .remedy("Put the file in place, and let the node's user read it."),
        })
    });
    let findings = Vec::from_iter(findings);
    (!findings.is_empty()).then(|| Section { subject: "TLS".into(), findings })
}
