//! Finds the schema registry of a command.

use client::admin::Resource;
use security::ureq::http::Uri;

use super::{Connection, Outcome, config};
use crate::schemas::{ClientSettings, Registry};

const LISTENER: &str = "schema.registry.listener";
const USUAL_PORT: u16 = 8081;

/// The registry at `urls`, else the one in `schema.registry.url` of the client's file, else the cluster's built-in one.
pub(super) fn open(urls: Option<&str>, connection: &Connection) -> Outcome<Registry> {
    let settings = ClientSettings::read(connection.file())?;
    if let Some(urls) = urls.or(settings.own("url")) {
        return Ok(match beside_brokers(urls, &settings, connection) {
            Some(addresses) => Registry::of_cluster(&addresses, false, &settings)?,
            None => Registry::new(Some(urls), &settings)?,
        });
    }
    let advice = "name one with --schema-registry URL, or with schema.registry.url in the file of --command-config";
    let mut admin = connection.admin()?;
    let brokers = admin.cluster()?.brokers;
    let (mut addresses, mut is_plain, mut refusal) = (Vec::new(), false, None);
    for broker in brokers.iter().filter(|it| !it.fenced) {
        let resource = Resource::Broker(broker.id);
        let configs =
            admin.configs_of(&[resource], Some(&[LISTENER])).and_then(client::admin::only);
        let configs =
            configs.inspect_err(|error| refusal = Some(error.clone())).unwrap_or_default();
        let Some(listener) = config::value(&configs, LISTENER) else { continue };
        let Ok(Some(listener)) = ::config::admin::registry_listener(listener) else { continue };
        is_plain |= listener.scheme.as_deref() == Some("HTTP");
        addresses.push((host_of(&broker.address).to_owned(), listener.port));
    }
    match refusal {
        _ if !addresses.is_empty() => Ok(Registry::of_cluster(&addresses, is_plain, &settings)?),
        // The brokers' certificates show that it is theirs.
        Some(_) if has_tls(&settings) => {
            let usual = brokers.iter().map(|it| (host_of(&it.address).to_owned(), USUAL_PORT));
            Ok(Registry::of_cluster(&Vec::from_iter(usual), false, &settings)?)
        }
        Some(error) => Err(format!(
            "the brokers do not tell where their schema registry is: {error}\n  Instead, {advice}."
        )
        .into()),
        None => Err(format!(
            "this cluster has no schema registry: set {LISTENER} on its brokers, or {advice}"
        )
        .into()),
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |it| it.0).trim_matches(['[', ']'])
}

fn has_tls(settings: &ClientSettings) -> bool {
    settings.outbound().is_ok_and(|it| it.tls.is_some())
}

/// The hosts and ports of URLs that all lead by HTTPS to the hosts of the client's brokers. Unless the registry has a
/// trust store of its own, it then gets the TLS and the login that the client has for those.
fn beside_brokers(
    urls: &str,
    settings: &ClientSettings,
    connection: &Connection,
) -> Option<Vec<(String, u16)>> {
    if settings.trust_store().is_some() || !has_tls(settings) {
        return None;
    }
    let brokers = connection.admin().ok()?.target().bootstrap.clone();
    let address = |uri: &Uri| {
        let host = uri.host()?.trim_matches(['[', ']']);
        let is_of_broker = brokers.iter().any(|it| host_of(it) == host);
        let fits = is_of_broker && uri.scheme_str() == Some("https") && uri.path() == "/";
        Some((host.to_owned(), uri.port_u16().filter(|_| fits)?))
    };
    ::config::admin::registry_urls(urls).ok()?.iter().map(address).collect()
}
