//! The address of a JWKS or of a token endpoint, and requests to it. ureq speaks HTTP and handles
//! redirects and proxies; TLS is that of [`TlsSettings`], so all stores and certificates count here, too.

use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};
use ureq::config::Config;
use ureq::http::{Response, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout,
    Transport, TransportAdapter,
};
use ureq::{Agent, Body, Proxy, ProxyProtocol};

use crate::allowlist::Resource;
use crate::jaas::Entry;
use crate::java_options::property;
use crate::keystore::{Bytes, FILE_BYTES_MAX, read_file};
use crate::sasl::quoted;
use crate::settings::{Properties, Scope, Wrong};
use crate::tls::{self, TlsSettings};

mod socket;

use socket::SocketConnector;

/// Longest time for a request with all its redirects.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);

/// A `file:`, `http:` or `https:` address, and the way to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub url: String,
    /// As in Kafka, it comes from the options of the login module.
    tls: TlsSettings,
    proxy: Option<JavaProxy>,
}

/// `-Dhttps.proxyHost` and its companions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct JavaProxy {
    host: String,
    port: u16,
    /// Patterns, separated by `|`.
    exceptions: String,
}

impl Endpoint {
    /// Reads the address in `setting`, if there is one.
    pub(crate) fn parse(
        scope: &Scope<'_>,
        setting: &str,
        jaas: &Entry,
    ) -> Result<Option<Endpoint>, Wrong> {
        let Some(url) = scope.text(setting) else { return Ok(None) };
        let is_http = |uri: Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.authority().is_some_and(|it| !it.as_str().contains('@'))
        };
        if !url.starts_with("file:") && !url.parse().is_ok_and(is_http) {
            return Err(
                scope.wrong(setting, "write file:PATH, https://HOST/PATH or http://HOST/PATH")
            );
        }
        let mut options = jaas.options.clone();
        if !options.keys().any(|name| name.starts_with("ssl.truststore.")) {
            for (java, ours) in [("trustStore", "location"), ("trustStorePassword", "password")] {
                let value = property(scope.all, &format!("javax.net.ssl.{java}"));
                options.extend(value.map(|it| (format!("ssl.truststore.{ours}"), it.into())));
            }
        }
        let tls = TlsSettings::of_client(&Scope::of(&options, None));
        let tls = tls.map_err(|wrong| jaas.wrong(format!("{} is wrong", wrong.key)))?;
        let proxy = JavaProxy::parse(scope.all, url).map_err(|why| scope.wrong(setting, why))?;
        Ok(Some(Endpoint { url: url.into(), tls, proxy }))
    }

    /// A proxy is none of them: only the process's own options and variables name one.
    pub(crate) fn resources(&self) -> impl Iterator<Item = Resource<'_>> {
        let Endpoint { url, tls, proxy: _ } = self;
        tls.resources().chain([Resource::Url(url)])
    }

    /// The path of a `file:` address.
    pub(crate) fn file(&self) -> Option<&Path> {
        let path = self.url.strip_prefix("file:")?;
        Some(path.strip_prefix("//").unwrap_or(path).as_ref())
    }

    /// Reads the file, or fetches the address.
    pub(crate) fn get(&self) -> Result<Bytes, String> {
        match self.file() {
            Some(path) => read_file(path),
            None => body(self.agent()?.get(&self.url).call()),
        }
    }

    /// Posts a form, and returns the response.
    pub(crate) fn post(&self, authorization: &str, form: &[(&str, &str)]) -> Result<Bytes, String> {
        let request = self.agent()?.post(&self.url).header("Authorization", authorization);
        body(request.send_form(form.iter().copied()))
    }

    fn agent(&self) -> Result<Agent, String> {
        let uri = self.url.parse::<Uri>().map_err(|why| why.to_string())?;
        let proxy = match &self.proxy {
            _ if uri.host().is_some_and(is_own) => None,
            Some(JavaProxy { host, port, exceptions }) => {
                let proxy = Proxy::builder(ProxyProtocol::Http).host(host).port(*port);
                let hosts = exceptions.split('|').filter(|host| !host.is_empty());
                let proxy = hosts.fold(proxy, |proxy, host| proxy.no_proxy(host)).build();
                Some(proxy.map_err(|why| format!("the proxy {host}: {why}"))?)
            }
            None => Proxy::try_from_env(),
        };
        let config = Agent::config_builder()
            .proxy(proxy)
            .https_only(uri.scheme_str() == Some("https"))
            .http_status_as_error(false)
            .timeout_global(Some(REQUEST_TIME_MAX))
            .user_agent("ringbolt")
            .accept("application/json");
        Ok(with_tls(config.build(), self.tls.clone()))
    }
}

/// An agent that keeps its connections to one `host`, and follows no redirect. It trusts the authorities in the file
/// `trust_store`, or else those of the system.
pub fn lasting_agent(
    host: &str,
    trust_store: Option<&str>,
    request_time_max: Duration,
) -> Result<Agent, String> {
    Ok(limited_agent(host, trusting(trust_store)?, request_time_max, None))
}

/// The same with a Kafka client's trust store and certificate.
pub fn client_agent(host: &str, tls: TlsSettings, request_time_max: Duration) -> Agent {
    limited_agent(host, tls, request_time_max, None)
}

/// The same for long transfers. A request ends when it has made no progress for `idle_max`, and at the latest after an hour.
pub fn transfer_agent(
    host: &str,
    trust_store: Option<&str>,
    idle_max: Duration,
) -> Result<Agent, String> {
    let request_time_max = idle_max.max(Duration::from_secs(3_600));
    Ok(limited_agent(host, trusting(trust_store)?, request_time_max, Some(idle_max)))
}

fn trusting(trust_store: Option<&str>) -> Result<TlsSettings, String> {
    let options = trust_store.map(|path| ("ssl.truststore.location".to_owned(), path.into()));
    let tls = TlsSettings::of_client(&Scope::of(&options.into_iter().collect(), None));
    let tls = tls.map_err(|wrong| wrong.why)?;
    if trust_store.is_some() {
        tls.client()?;
    }
    Ok(tls)
}

fn limited_agent(
    host: &str,
    tls: TlsSettings,
    request_time_max: Duration,
    idle_max: Option<Duration>,
) -> Agent {
    const IDLE_CONNECTIONS_MAX: usize = 64;
    const BUFFER_BYTES: usize = 128 << 10;
    let config = Agent::config_builder()
        .proxy(Proxy::try_from_env().filter(|_| !is_own(host)))
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_global(Some(request_time_max))
        .timeout_resolve(idle_max)
        .timeout_connect(idle_max)
        .timeout_per_read(idle_max)
        .timeout_per_write(idle_max)
        .max_idle_connections(IDLE_CONNECTIONS_MAX)
        .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
        .input_buffer_size(BUFFER_BYTES)
        .output_buffer_size(BUFFER_BYTES)
        .user_agent("ringbolt");
    with_tls(config.build(), tls)
}

/// A proxy would take these hosts for itself.
fn is_own(host: &str) -> bool {
    matches!(host, "localhost" | "127.0.0.1" | "[::1]")
}

fn with_tls(config: Config, tls: TlsSettings) -> Agent {
    let connector = ().chain(ConnectProxyConnector::default()).chain(SocketConnector);
    Agent::with_parts(config, connector.chain(TlsConnector(tls)), DefaultResolver::default())
}

impl JavaProxy {
    fn parse(all: &Properties, url: &str) -> Result<Option<JavaProxy>, String> {
        let (scheme, usual_port) =
            if url.starts_with("https") { ("https", 443) } else { ("http", 80) };
        let Some(host) = property(all, &format!("{scheme}.proxyHost")) else { return Ok(None) };
        let port = property(all, &format!("{scheme}.proxyPort")).map_or(Ok(usual_port), str::parse);
        Ok(Some(JavaProxy {
            host: host.into(),
            port: port.map_err(|_| format!("-D{scheme}.proxyPort in KAFKA_OPTS is no port"))?,
            exceptions: property(all, "http.nonProxyHosts").unwrap_or("").into(),
        }))
    }
}

fn body(response: Result<Response<Body>, ureq::Error>) -> Result<Bytes, String> {
    let mut response = response.map_err(|why| why.to_string())?;
    let body = response.body_mut().with_config().limit(FILE_BYTES_MAX as u64).read_to_vec();
    match response.status().as_u16() {
        200 | 201 => body.map(Bytes::new).map_err(|why| why.to_string()),
        status => {
            let text = quoted(&String::from_utf8_lossy(&body.unwrap_or_default()));
            Err(format!("the response has status {status}: {text}"))
        }
    }
}

#[derive(Debug)]
struct TlsConnector(TlsSettings);

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        below: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(below) = below else { return Ok(None) };
        if !details.needs_tls() || below.is_tls() {
            return Ok(Some(Either::A(below)));
        }
        let config = self.0.client().map_err(io::Error::other)?;
        let mut session = tls::connect(config.into(), details.uri.host().unwrap_or(""))?;
        let below: Box<dyn Transport> = Box::new(below);
        let mut socket = TransportAdapter::new(below, details.current_time.clone());
        socket.set_timeout(details.timeout);
        session.complete_io(&mut socket).map_err(crate::tls_error::described)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Either::B(TlsTransport { buffers, stream: StreamOwned::new(session, socket) })))
    }
}

struct TlsTransport {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, len: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..len])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let len = match self.stream.read(self.buffers.input_append_buf()) {
            // Many servers close without TLS's notice. A response that was cut short is not JSON.
            Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        self.buffers.input_appended(len);
        Ok(len > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}
