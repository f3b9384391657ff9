//! Puts the contents of a client's key and trust stores into its properties, so that another machine needs no file.

use std::collections::BTreeMap;

use crate::jaas;
use crate::settings::{ExternalLogin, JAAS, Outbound, Properties, Scope, Wrong};
use crate::tls::TlsSettings;

/// The same properties with PEM in place of each store that they use: those for the brokers, and those for a token
/// endpoint. An encrypted key stays encrypted. It reads the files, so the properties must be the caller's own.
pub fn stores(properties: &BTreeMap<String, String>) -> Result<Properties, String> {
    let mut all: Properties =
        properties.iter().map(|(key, text)| (key.clone(), text.as_str().into())).collect();
    let outbound = Outbound::of_client(&all).map_err(explain)?;
    if outbound.tls.is_some() {
        replace(&mut all)?;
    }
    if let Some(ExternalLogin::Bearer(_)) = outbound.external
        && let Some(mut module) = Scope::of(&all, None).parse(JAAS, jaas::parse).map_err(explain)?
    {
        replace(&mut module.options)?;
        all.insert(JAAS.into(), module.text());
    }
    Ok(all)
}

fn replace(settings: &mut Properties) -> Result<(), String> {
    let tls = TlsSettings::of_client(&Scope::of(settings, None)).map_err(explain)?;
    if let Some(pem) = tls.key_file_as_pem()? {
        settings.remove("ssl.keystore.location");
        settings.insert("ssl.keystore.key".into(), pem);
    }
    if let Some(pem) = tls.trust_file_as_pem()? {
        settings.remove("ssl.truststore.location");
        settings.remove("ssl.truststore.password");
        settings.insert("ssl.truststore.certificates".into(), pem);
    }
    Ok(())
}

fn explain(Wrong { key, why }: Wrong) -> String {
    format!("{key}: {why}")
}
