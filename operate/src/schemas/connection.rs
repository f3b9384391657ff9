//! The way to a schema registry: its addresses, a login, and the retries of a request.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::admin::read_settings;
use config::admin::registry_urls;
use config::properties;
use security::settings::Outbound;
use security::ureq::{Agent, http};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The time for one request that reads, and for one that may wait for a commit.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);
/// The pauses before a request is repeated that all servers have put off.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_millis(600), Duration::from_millis(1_800)];
/// Longest response, in bytes.
pub(super) const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Gives the status and the body for a `GET` of a path.
pub(crate) type Local = Box<dyn Fn(&str) -> (u16, Vec<u8>)>;

/// A client of a registry.
pub(crate) struct Registry {
    /// Each of its addresses. The one that has answered last is first.
    servers: Vec<(String, Agent)>,
    authorization: Option<String>,
    /// The registry of this process, in the place of servers.
    local: Option<Local>,
    /// No request begins after this.
    pub deadline: Option<Instant>,
}

/// Why a request has no result. Each has a reason for people.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The registry does not have the subject, the version or the schema.
    #[error("{0}")]
    Unknown(String),
    /// It has refused the request itself, or has a schema that cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// It knows the client, which lacks a right.
    #[error("{0}")]
    Denied(String),
    /// It has not answered, or has refused the login.
    #[error("{0}")]
    Unavailable(String),
}

/// The properties of a client, under the names of Confluent's clients.
#[derive(Default)]
pub(crate) struct ClientSettings(BTreeMap<String, String>);

impl ClientSettings {
    pub(crate) fn read(path: Option<&Path>) -> Result<ClientSettings, String> {
        let Some(path) = path else { return Ok(ClientSettings::default()) };
        let wrong = |why: String| format!("{}: {why}", path.display());
        let text = read_settings(path).map_err(|error| wrong(error.to_string()))?;
        let entries = properties::parse(&text)
            .map_err(|it| wrong(format!("line {}: {}", it.line, it.reason)))?;
        Ok(ClientSettings(entries.into_iter().map(|it| (it.key, it.value)).collect()))
    }

    /// A setting with the prefix `schema.registry.`. Without that, it would be the brokers'.
    pub(crate) fn own(&self, name: &str) -> Option<&str> {
        self.0.get(&format!("schema.registry.{name}")).map(|it| it.trim())
    }

    pub(crate) fn trust_store(&self) -> Option<&str> {
        self.own("ssl.truststore.location").or(self.own("ssl.ca.location"))
    }

    /// The TLS and the login that they have for the cluster.
    pub(crate) fn outbound(&self) -> Result<Outbound, String> {
        let all = self.0.iter().map(|(key, text)| (key.clone(), text.as_str().into()));
        let all = all.chain(security::java_options::of_process());
        Outbound::of_client(&all.collect()).map_err(|it| format!("{}: {}", it.key, it.why))
    }

    fn authorization(&self) -> Option<String> {
        let find = |name: &str| {
            self.own(name).or(self.0.get(name).map(|it| it.trim())).filter(|it| !it.is_empty())
        };
        let bearer = find("bearer.auth.token").map(|it| format!("Bearer {it}"));
        find("basic.auth.user.info").map(basic).or(bearer)
    }
}

fn basic(login: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(login))
}

/// A subject as one segment of a path.
pub(crate) fn segment(subject: &str) -> Result<String, Failure> {
    // A server would read these as steps within the path.
    if matches!(subject, "" | "." | "..") {
        return Err(Failure::Unknown(format!("no subject can be named {subject:?}")));
    }
    Ok(String::from_iter(form_urlencoded::byte_serialize(subject.as_bytes())).replace('+', "%20"))
}

impl Registry {
    fn of(
        servers: Vec<(String, Agent)>,
        authorization: Option<String>,
    ) -> Result<Registry, String> {
        if !cfg!(feature = "schemas") {
            return Err(
                "this build cannot read schemas: it lacks the cargo feature `schemas`".into()
            );
        }
        Ok(Registry { servers, authorization, local: None, deadline: None })
    }

    /// The registry at `urls`, or else the one that the settings name. Those may also have a login and a trust store.
    pub(crate) fn new(urls: Option<&str>, settings: &ClientSettings) -> Result<Registry, String> {
        let urls = urls.or(settings.own("url"));
        let urls = urls.ok_or("no schema registry is named: set schema.registry.url")?;
        let trust_store = settings.trust_store();
        let mut servers = Vec::new();
        for uri in registry_urls(urls)? {
            let host = uri.host().unwrap_or_default();
            let agent = security::lasting_agent(host, trust_store, READ_TIME_MAX)?;
            servers.push((uri.to_string().trim_end_matches('/').to_owned(), agent));
        }
        Registry::of(servers, settings.authorization())
    }

    /// A cluster's built-in registry at these hosts and ports, with the TLS and the password that the settings have for
    /// the cluster. The password is sent only where nobody else can read it.
    pub(crate) fn of_cluster(
        addresses: &[(String, u16)],
        is_plain: bool,
        settings: &ClientSettings,
    ) -> Result<Registry, String> {
        let Outbound { tls, login, .. } = settings.outbound()?;
        let tls = tls.filter(|_| !is_plain);
        let mut servers = Vec::new();
        for (host, port) in addresses {
            let address = client::admin::address(host, (*port).into());
            servers.push(match &tls {
                Some(tls) => (
                    format!("https://{address}"),
                    security::client_agent(host, tls.clone(), READ_TIME_MAX),
                ),
                None => (
                    format!("http://{address}"),
                    security::lasting_agent(host, None, READ_TIME_MAX)?,
                ),
            });
        }
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
        };
        let login = login.filter(|_| tls.is_some() || addresses.iter().all(|it| is_local(&it.0)));
        let login = login.map(|it| basic(&format!("{}:{}", it.user, it.password.expose_text())));
        Registry::of(servers, settings.authorization().or(login))
    }

    /// The registry of this process, for reading.
    #[cfg(feature = "registry")]
    pub(crate) fn local(local: Local) -> Registry {
        Registry { servers: Vec::new(), authorization: None, local: Some(local), deadline: None }
    }

    pub(crate) fn read<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Failure> {
        self.call("GET", path, None)
    }

    /// Sends a request until a server answers it.
    pub(crate) fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, Failure> {
        if let Some(local) = &self.local {
            let (status, body) = local(path);
            return interpret("the registry", status, &body);
        }
        let mut pauses = PAUSES.into_iter();
        loop {
            let (mut failure, mut is_put_off) = (String::new(), false);
            for _ in 0..self.servers.len() {
                if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
                    return Err(Failure::Unavailable(
                        "the time for this page's lookups is over".into(),
                    ));
                }
                let url = &self.servers[0].0;
                failure = match self.send(method, path, body) {
                    Ok((status, body)) => match interpret(url, status, &body) {
                        Err(Failure::Unavailable(why)) => {
                            is_put_off |= matches!(status, 408 | 429 | 500 | 502..=504);
                            why
                        }
                        outcome => return outcome,
                    },
                    Err(error) => format!("{url}: {error}"),
                };
                self.servers.rotate_left(1);
            }
            let is_in_time =
                |pause: &Duration| self.deadline.is_none_or(|at| Instant::now() + *pause < at);
            match pauses.next().filter(is_in_time) {
                Some(pause) if is_put_off => std::thread::sleep(pause),
                _ => return Err(Failure::Unavailable(failure)),
            }
        }
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(u16, Vec<u8>), security::ureq::Error> {
        let (url, agent) = &self.servers[0];
        let mut request = http::Request::builder().method(method).uri(format!("{url}/{path}"));
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization);
        }
        let time_max = Some(if method == "GET" { READ_TIME_MAX } else { WRITE_TIME_MAX });
        let mut response = match body {
            Some(body) => {
                let request = request.header("Content-Type", crate::http::REGISTRY_JSON);
                let request = agent.configure_request(request.body(body.to_string())?);
                agent.run(request.timeout_global(time_max).build())?
            }
            None => agent
                .run(agent.configure_request(request.body(())?).timeout_global(time_max).build())?,
        };
        let body =
            response.body_mut().with_config().limit(RESPONSE_BYTES_MAX as u64).read_to_vec()?;
        Ok((response.status().as_u16(), body))
    }
}

/// Only a body with one of the registry's codes counts as its refusal. A proxy's or a wrong path's has none.
fn interpret<T: DeserializeOwned>(url: &str, status: u16, body: &[u8]) -> Result<T, Failure> {
    if status == 200 {
        let unreadable = |error| format!("the response of {url} is not a registry's: {error}");
        return serde_json::from_slice(body).map_err(|error| Failure::Invalid(unreadable(error)));
    }
    let body = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let message = body["message"].as_str().unwrap_or_default().trim_end_matches('.').to_owned();
    let reason = if message.is_empty() { String::new() } else { format!(": {message}") };
    Err(match (status, body["error_code"].as_u64()) {
        (404, Some(40_400..=40_499)) => Failure::Unknown(message),
        (403, Some(40_301)) => Failure::Denied(format!("{url} answers with status 403{reason}")),
        (409 | 413 | 422, Some(_)) => Failure::Invalid(message),
        (404, _) => Failure::Unavailable(format!(
            "{url} answers with status 404, but not as a registry does"
        )),
        (401, _) | (403, None) => Failure::Unavailable(format!(
            "{url} answers with status {status}: check basic.auth.user.info"
        )),
        _ => Failure::Unavailable(format!("{url} answers with status {status}{reason}")),
    })
}
