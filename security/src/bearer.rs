//! The client's side of OAUTHBEARER: gets a token from a file, or from a provider by the grant
//! `client_credentials` (RFC 6749 §4.4, KIP-768).

use std::sync::Mutex;
use std::time::{Duration, Instant};

use base64::prelude::*;
use serde_json::Value;

use crate::Secret;
use crate::allowlist::Resource;
use crate::endpoints::lock;
use crate::http::Endpoint;
use crate::jaas::Entry;
use crate::settings::{Scope, Wrong, items};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// The part of a token's life for which it is used again; Kafka's `sasl.login.refresh.window.factor`.
const REUSED_PERCENT: u32 = 80;
/// The life of a token whose provider does not tell it. A token that is refused is not used again anyway.
const LIFE_SECONDS_DEFAULT: u64 = 60;

/// The way to a client's tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerSettings {
    endpoint: Endpoint,
    /// The header with the client's id and secret. A file needs none.
    authorization: Secret,
    scope: Option<String>,
    /// Each as `name=value` (KIP-342).
    extensions: Vec<String>,
}

impl BearerSettings {
    pub(crate) fn parse(scope: &Scope<'_>, jaas: &Entry) -> Result<BearerSettings, Wrong> {
        let Some(endpoint) = Endpoint::parse(scope, URL, jaas)? else {
            let why =
                "OAUTHBEARER needs the provider's token endpoint, or a token at a file: address";
            return Err(scope.wrong(URL, why));
        };
        let setting = |name: &str| scope.text(&format!("sasl.oauthbearer.{name}"));
        // The names of Kafka 4.1, of earlier releases, and of librdkafka.
        let credential = |name: &str, option| {
            let newest = setting(&format!("client.credentials.client.{name}"));
            newest.or(jaas.text(option)).or(setting(&format!("client.{name}")))
        };
        let authorization =
            match (credential("id", "clientId"), credential("secret", "clientSecret")) {
                _ if endpoint.file().is_some() => Secret::default(),
                (Some(id), Some(secret)) => {
                    let pair = Secret::from(format!("{id}:{secret}"));
                    format!("Basic {}", BASE64_STANDARD.encode(pair.expose())).into()
                }
                _ => {
                    return Err(jaas.wrong(
                        "the token endpoint needs clientId=\"…\" and clientSecret=\"…\"; only the \
                     grant client_credentials is supported",
                    ));
                }
            };
        let of_module = jaas.options.iter().filter_map(|(name, value)| {
            Some(format!("{}={}", name.strip_prefix("extension_")?, value.expose_text()))
        });
        let of_librdkafka = items(setting("extensions").unwrap_or("")).map(String::from);
        let extensions: Vec<String> = of_module.chain(of_librdkafka).collect();
        if extensions.iter().any(|it| it.starts_with("auth=") || it.contains(char::is_control)) {
            return Err(jaas.wrong("an extension is named auth, or has a control character"));
        }
        let scope = setting("scope").or(jaas.text("scope")).map(String::from);
        Ok(BearerSettings { endpoint, authorization, scope, extensions })
    }

    /// The address of the provider or the file.
    pub fn url(&self) -> &str {
        &self.endpoint.url
    }

    pub(crate) fn resources(&self) -> impl Iterator<Item = Resource<'_>> {
        let BearerSettings { endpoint, authorization: _, scope: _, extensions: _ } = self;
        endpoint.resources()
    }

    /// A token, and how long it lives. A file is read for each login.
    fn fetch(&self) -> Result<(Secret, Duration), String> {
        if self.endpoint.file().is_some() {
            let bytes = self.endpoint.get()?;
            return Ok((String::from_utf8_lossy(&bytes).trim().into(), Duration::ZERO));
        }
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let response = self.endpoint.post(self.authorization.expose_text(), &form)?;
        let response: Value =
            serde_json::from_slice(&response).map_err(|_| "the response is not JSON")?;
        let token = response["access_token"].as_str().ok_or("the response has no access_token")?;
        // Some providers write the number as a text.
        let seconds = &response["expires_in"];
        let seconds = seconds
            .as_u64()
            .or_else(|| seconds.as_str()?.parse().ok())
            .unwrap_or(LIFE_SECONDS_DEFAULT);
        Ok((token.trim().into(), Duration::from_secs(seconds.min(u32::MAX.into()))))
    }
}

/// The tokens of one client. Its connections share them.
#[derive(Debug)]
pub(crate) struct Tokens {
    settings: BearerSettings,
    /// The last token, and the time until which it is used again.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl Tokens {
    pub(crate) fn new(settings: &BearerSettings) -> Tokens {
        Tokens { settings: settings.clone(), cached: Mutex::default() }
    }

    /// The client's first message (RFC 7628 §3.1). It may wait for the provider.
    pub(crate) fn message(&self, now: Instant) -> Result<String, String> {
        let mut cached = lock(&self.cached);
        let (token, until) = match cached.take().filter(|(_, until)| now < *until) {
            Some(fresh) => fresh,
            None => {
                let fetched = self.settings.fetch();
                let (token, life) = fetched
                    .map_err(|why| format!("no token from {}: {why}", self.settings.url()))?;
                (token, now + life * REUSED_PERCENT / 100)
            }
        };
        let mut message = format!("n,,\x01auth=Bearer {}\x01", token.expose_text());
        message.extend(self.settings.extensions.iter().flat_map(|it| [it.as_str(), "\x01"]));
        *cached = Some((token, until));
        Ok(message + "\x01")
    }

    /// Drops a token that a server has refused.
    pub(crate) fn forget(&self) {
        *lock(&self.cached) = None;
    }
}
