//! The two ends of a connection, with their files loaded, and the threads that load them again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use rustls::{ClientConfig, CommonState, Connection, ServerConfig, ServerConnection};

use crate::bearer::Tokens;
use crate::certificate::Certificate;
use crate::keystore::read_file;
use crate::mapping::Rules;
use crate::oauth::Validator;
use crate::sasl::{self, Identity, Mechanism, Method};
use crate::settings::{
    ExternalLogin, Inbound, Login, Outbound, Properties, RECEIVE_BYTES_DEFAULT, Settings, Wrong,
};
use crate::tls::{self, TlsSettings};
use crate::{Principal, Protocol, kerberos, scram, sha256, stores};

/// Time between two looks at the files.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// The listeners of a node and its ways to other nodes. By default all are plain.
#[derive(Debug, Default)]
pub struct Security {
    acceptors: BTreeMap<String, Arc<Acceptor>>,
    plain: Arc<Acceptor>,
    to_brokers: Arc<Connector>,
    to_controllers: Arc<Connector>,
    /// The dynamic settings of [`stores`] that are in use.
    stores: Mutex<Properties>,
    on_stores: OnceLock<Observer>,
}

struct Observer(Box<dyn Fn(Properties) + Send + Sync>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Security {
    /// Reads key stores, trust stores and JWKS, and hashes the passwords of the settings.
    pub fn load(settings: &Settings) -> Result<Security, String> {
        Security::of_node(settings, None, None)
    }

    /// The same for a node of a cluster, with the listeners on which it serves other nodes. By SCRAM, each also
    /// lets in this node's own login for it: the cluster's users can only be created once its nodes have met.
    pub fn of_node(
        settings: &Settings,
        for_brokers: Option<&str>,
        for_controllers: Option<&str>,
    ) -> Result<Security, String> {
        Security::with_stores(settings, (for_brokers, for_controllers), Properties::new())
    }

    /// The same with dynamic settings that have passed [`stores::check`]. The files that they replace are not read.
    pub fn with_stores(
        settings: &Settings,
        (for_brokers, for_controllers): (Option<&str>, Option<&str>),
        stores: Properties,
    ) -> Result<Security, String> {
        let own =
            [(for_brokers, &settings.to_brokers), (for_controllers, &settings.to_controllers)];
        let mut acceptors = BTreeMap::new();
        for (name, inbound) in &settings.listeners {
            let own = own.iter().find(|(of, _)| of.is_some_and(|it| it.eq_ignore_ascii_case(name)));
            let own = own.and_then(|(_, outbound)| outbound.login.as_ref());
            let acceptor = Acceptor::load(
                inbound,
                settings.token_secret.is_some(),
                own,
                (Some(name), &stores),
            );
            let acceptor = acceptor.map_err(|why| format!("listener {name}: {why}"))?;
            acceptors.insert(name.clone(), acceptor.into());
        }
        Ok(Security {
            acceptors,
            plain: Arc::default(),
            to_brokers: Connector::with_stores(&settings.to_brokers, (for_brokers, &stores))?
                .into(),
            to_controllers: Connector::with_stores(
                &settings.to_controllers,
                (for_controllers, &stores),
            )?
            .into(),
            stores: stores.into(),
            on_stores: OnceLock::new(),
        })
    }

    /// Tells the advertised host of each listener. From now on, a certificate that names it is replaced only by another that does.
    pub fn guard_hosts(&self, hosts: &BTreeMap<String, String>) {
        self.acceptors.values().flat_map(|it| &it.tls).for_each(|it| it.guard(hosts));
        self.to_brokers.tls.iter().chain(&self.to_controllers.tls).for_each(|it| it.guard(hosts));
    }

    /// By listener, why its changed files are not in use.
    pub fn refused_renewals(&self) -> BTreeMap<String, String> {
        let servers = self.acceptors.values().flat_map(|it| &it.tls).filter_map(Watched::refusal);
        let clients = self.to_brokers.tls.iter().chain(&self.to_controllers.tls);
        clients.filter_map(Watched::refusal).chain(servers).collect()
    }

    /// Has `observer` called with each change of the dynamic settings. Only the first one counts.
    pub fn on_stores(&self, observer: impl Fn(Properties) + Send + Sync + 'static) {
        _ = self.on_stores.set(Observer(Box::new(observer)));
    }

    /// Whether [`Security::set_stores`] would succeed.
    pub fn check_stores(&self, stores: &Properties) -> Result<(), String> {
        self.load_stores(stores).map(drop)
    }

    /// Has new connections use these dynamic settings, which have passed [`stores::check`]. An error changes nothing.
    pub fn set_stores(&self, stores: Properties) -> Result<(), String> {
        if *lock(&self.stores) != stores {
            self.load_stores(&stores)?.into_iter().for_each(|switch| switch());
            *lock(&self.stores) = stores.clone();
            tracing::info!("new connections use the changed key and trust stores");
            self.on_stores.get().inspect(|observer| (observer.0)(stores));
        }
        Ok(())
    }

    fn load_stores(&self, stores: &Properties) -> Result<Vec<Switch<'_>>, String> {
        let servers = self.acceptors.values().flat_map(|it| &it.tls).map(|it| it.prepare(stores));
        let clients = self.to_brokers.tls.iter().chain(&self.to_controllers.tls);
        servers.chain(clients.map(|it| it.prepare(stores))).filter_map(Result::transpose).collect()
    }

    /// Starts a thread that reloads certificates and JWKS, if there are any. It ends with `self`.
    pub fn watch(self: &Arc<Self>) -> io::Result<()> {
        let has_files = self.acceptors.values().any(|it| it.tls.is_some() || it.oauth.is_some());
        if has_files || self.to_brokers.tls.is_some() || self.to_controllers.tls.is_some() {
            let weak = Arc::downgrade(self);
            thread::Builder::new().name("certificates".into()).spawn(move || {
                while weak.upgrade().map(|security| security.reload(Instant::now())).is_some() {
                    thread::sleep(WATCH_PERIOD);
                }
            })?;
        }
        Ok(())
    }

    /// Reloads the files that have changed, without waiting for the next look at them.
    pub fn reload_now(&self) {
        self.reload(Instant::now());
    }

    pub(crate) fn reload(&self, now: Instant) {
        self.to_brokers.tls.iter().chain(&self.to_controllers.tls).for_each(Watched::reload);
        self.acceptors.values().flat_map(|it| &it.tls).for_each(Watched::reload);
        self.acceptors.values().flat_map(|it| &it.oauth).for_each(|it| it.keys.refresh(now));
    }

    /// By listener, when the first of the node's own certificates that are in use there expires, in seconds since 1970.
    pub fn expiries(&self) -> BTreeMap<String, i64> {
        let servers = self.acceptors.values().flat_map(|it| &it.tls).filter_map(Watched::expiry);
        let clients = self.to_brokers.tls.iter().chain(&self.to_controllers.tls);
        let mut all = BTreeMap::new();
        for (listener, at) in servers.chain(clients.filter_map(Watched::expiry)) {
            let first = all.entry(listener.to_owned()).or_insert(at);
            *first = at.min(*first);
        }
        all
    }

    /// The acceptor of a listener; a plain one if the settings do not name it.
    pub fn acceptor(&self, listener: &str) -> Arc<Acceptor> {
        self.acceptors.get(&listener.to_ascii_uppercase()).unwrap_or(&self.plain).clone()
    }

    /// The way to `inter.broker.listener.name`.
    pub fn to_brokers(&self) -> Arc<Connector> {
        self.to_brokers.clone()
    }

    /// The way to the first of `controller.listener.names`.
    pub fn to_controllers(&self) -> Arc<Connector> {
        self.to_controllers.clone()
    }
}

/// The server's end of the connections of one listener.
#[derive(Default)]
pub struct Acceptor {
    protocol: Protocol,
    tls: Option<Watched<ServerConfig>>,
    rules: Rules,
    methods: Vec<(Mechanism, Method)>,
    oauth: Option<Arc<Validator>>,
    reauth_max: Option<Duration>,
    receive_bytes_max: Option<usize>,
}

impl Acceptor {
    fn load(
        inbound: &Inbound,
        has_tokens: bool,
        own: Option<&Login>,
        stores: Stores<'_>,
    ) -> Result<Acceptor, String> {
        let oauth = inbound.oauth.as_ref().map(Validator::load).transpose()?.map(Arc::new);
        let kerberos = inbound.kerberos.as_ref().map(kerberos::Acceptor::load).transpose()?;
        let kerberos = kerberos.map(Arc::new);
        let methods = inbound.mechanisms.iter().filter_map(|(mechanism, users)| {
            let method = match *mechanism {
                Mechanism::Plain => Method::plain(users),
                Mechanism::Scram(hash) => {
                    Method::Scram(scram::Realm::new(hash, users, has_tokens).admitting(own).into())
                }
                Mechanism::OauthBearer => Method::Oauth(oauth.clone()?),
                Mechanism::Gssapi => Method::Kerberos(kerberos.clone()?),
            };
            Some((*mechanism, method))
        });
        let tls = inbound.tls.as_ref();
        Ok(Acceptor {
            protocol: inbound.protocol,
            tls: tls.map(|tls| Watched::load(tls, stores, TlsSettings::server)).transpose()?,
            rules: Rules::parse(tls.map_or("", |tls| &tls.rules))?,
            methods: methods.collect(),
            oauth,
            reauth_max: inbound.reauth_max,
            receive_bytes_max: inbound.receive_bytes_max,
        })
    }

    /// The listener's protocol.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// A new TLS session with the current certificate, if the protocol has TLS.
    pub fn tls(&self) -> io::Result<Option<Connection>> {
        let Some(tls) = &self.tls else { return Ok(None) };
        Ok(Some(ServerConnection::new(tls.current()).map_err(io::Error::other)?.into()))
    }

    /// The current configuration, for a library that creates its TLS sessions itself.
    pub fn tls_config(&self) -> Option<Arc<ServerConfig>> {
        self.tls.as_ref().map(Watched::current)
    }

    /// The principal of a finished handshake; anonymous if the client showed no certificate.
    pub fn principal_of(&self, tls: &CommonState) -> Result<Principal, String> {
        if tls.is_handshaking() {
            return Err("the TLS handshake is not finished".into());
        }
        let Some([own, ..]) = tls.peer_certificates() else { return Ok(Principal::anonymous()) };
        let own = Certificate::parse(own).map_err(|why| format!("the certificate: {why}"))?;
        Ok(Principal::of_user(&self.rules.apply(&own.subject)?))
    }

    /// The names of the enabled SASL mechanisms.
    pub fn mechanisms(&self) -> Vec<&'static str> {
        self.methods.iter().map(|(mechanism, _)| mechanism.name()).collect()
    }

    /// A new SASL exchange, if the mechanism is enabled.
    pub fn sasl(&self, mechanism: &str) -> Option<sasl::Server> {
        let (_, method) = self.methods.iter().find(|(known, _)| known.name() == mechanism)?;
        Some(sasl::Server::new(method.clone()))
    }

    /// The longest time between two logins of a connection (KIP-368).
    pub fn reauth_max(&self) -> Option<Duration> {
        self.reauth_max
    }

    /// The longest request with a token, in bytes: `sasl.server.max.receive.size`.
    pub fn receive_bytes_max(&self) -> usize {
        self.receive_bytes_max.unwrap_or(RECEIVE_BYTES_DEFAULT)
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.protocol, self.mechanisms())
    }
}

/// The client's end of connections. By default it is plain.
#[derive(Debug, Default)]
pub struct Connector {
    tls: Option<Watched<ClientConfig>>,
    identity: Option<Identity>,
    /// Whether a [`StepPermit`] exists.
    is_stepping: Arc<AtomicBool>,
}

/// The right to give a step of a login to a shared thread. Dropping it passes that on.
#[derive(Debug)]
pub struct StepPermit(Option<Arc<AtomicBool>>);

impl Drop for StepPermit {
    fn drop(&mut self) {
        self.0.iter().for_each(|is_stepping| is_stepping.store(false, Ordering::Release));
    }
}

impl Connector {
    /// Reads the files that the settings name.
    pub fn load(outbound: &Outbound) -> Result<Connector, String> {
        Connector::with_stores(outbound, (None, &Properties::new()))
    }

    fn with_stores(outbound: &Outbound, stores: Stores<'_>) -> Result<Connector, String> {
        let tls = outbound.tls.as_ref().map(|tls| Watched::load(tls, stores, TlsSettings::client));
        let identity = match &outbound.external {
            None => outbound.login.clone().map(Identity::Password),
            Some(ExternalLogin::Bearer(it)) => Some(Identity::Bearer(Tokens::new(it).into())),
            Some(ExternalLogin::Kerberos(it)) => {
                Some(Identity::Kerberos(kerberos::Initiator::load(it)?.into()))
            }
        };
        Ok(Connector { tls: tls.transpose()?, identity, is_stepping: Arc::default() })
    }

    /// Reads `security.protocol`, `ssl.*` and `sasl.*` of a Kafka client, and ignores other properties.
    /// The keys of [`crate::java_options::parse`] may be among them. It opens whatever they name: properties
    /// from the wire go to [`crate::allowlist::Allowlist::connector`].
    pub fn of_client(properties: &BTreeMap<String, String>) -> Result<Connector, String> {
        let all =
            properties.iter().map(|(key, text)| (key.clone(), text.as_str().into())).collect();
        let outbound = Outbound::of_client(&all);
        Connector::load(&outbound.map_err(|Wrong { key, why }| format!("{key}: {why}"))?)
    }

    /// A new TLS session with `host`, if the protocol has TLS.
    pub fn tls(&self, host: &str) -> io::Result<Option<Connection>> {
        self.tls.as_ref().map(|tls| Ok(tls::connect(tls.current(), host)?.into())).transpose()
    }

    /// Logins that ask a KDC or a token provider have one permit, so that a silent one occupies one thread
    /// and not one for each retry. Other logins always get a permit.
    pub fn try_step_permit(&self) -> Option<StepPermit> {
        if matches!(self.identity, None | Some(Identity::Password(_))) {
            return Some(StepPermit(None));
        }
        let is_free = !self.is_stepping.swap(true, Ordering::Acquire);
        is_free.then(|| StepPermit(Some(self.is_stepping.clone())))
    }

    /// A new SASL exchange with `host`, if the protocol has SASL.
    pub fn sasl(&self, host: &str) -> Option<sasl::Client> {
        Some(sasl::Client::new(self.identity.clone()?, host.trim_matches(['[', ']'])))
    }
}

/// A configuration of rustls that follows its files. Open connections keep the one they began with.
#[derive(Debug)]
struct Watched<T> {
    /// Its listener, and its settings from the start.
    listener: Option<String>,
    configured: TlsSettings,
    build: Build<T>,
    /// With the earliest expiry in the chain of its own certificate.
    current: Mutex<(Arc<T>, Option<i64>)>,
    /// Held while files are read, so that an older configuration cannot overtake a newer one.
    source: Mutex<Source>,
    /// The advertised host, and whether the certificate in use names it.
    host: Mutex<Option<(String, bool)>>,
    /// Why the files' present content is not in use.
    refusal: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Source {
    settings: TlsSettings,
    /// The files' digests at the last attempt. Unlike times, they also notice a swapped link.
    seen: Vec<Option<[u8; 32]>>,
}

type Build<T> = fn(&TlsSettings) -> Result<T, String>;
/// A listener, and the dynamic settings of all.
type Stores<'s> = (Option<&'s str>, &'s Properties);
/// Puts a loaded configuration into use.
type Switch<'w> = Box<dyn FnOnce() + 'w>;

impl<T> Watched<T> {
    fn load(
        configured: &TlsSettings,
        (listener, given): Stores<'_>,
        build: Build<T>,
    ) -> Result<Watched<T>, String> {
        let settings = stores::applied(configured, listener, given)?;
        let seen = digests(&settings);
        let current =
            Mutex::new((build(&settings)?.into(), listener.and_then(|_| expiry(&settings))));
        let (listener, source) = (listener.map(String::from), Source { settings, seen }.into());
        let (host, refusal) = Default::default();
        Ok(Watched {
            listener,
            configured: configured.clone(),
            build,
            current,
            source,
            host,
            refusal,
        })
    }

    fn guard(&self, hosts: &BTreeMap<String, String>) {
        let Some(host) = self.listener.as_ref().and_then(|name| hosts.get(name)) else { return };
        let is_named = lock(&self.source).settings.names_host(host) == Some(true);
        *lock(&self.host) = Some((host.clone(), is_named));
    }

    fn refusal(&self) -> Option<(String, String)> {
        self.listener.clone().zip(lock(&self.refusal).clone())
    }

    /// Loads the configuration that is to replace the one in use. Clients would refuse another host's certificate.
    fn renewal(&self, settings: &TlsSettings) -> Result<Switch<'_>, String> {
        let config = ((self.build)(settings)?.into(), expiry(settings));
        let mut guarded = lock(&self.host).clone();
        if let Some((host, is_named)) = &mut guarded {
            let stays_named = settings.names_host(host) == Some(true);
            if *is_named && !stays_named {
                return Err(format!(
                    "the new certificate does not name the advertised host {host}"
                ));
            }
            *is_named = stays_named;
        }
        Ok(Box::new(move || {
            (*lock(&self.current), *lock(&self.host), *lock(&self.refusal)) =
                (config, guarded, None);
        }))
    }

    fn current(&self) -> Arc<T> {
        lock(&self.current).0.clone()
    }

    fn expiry(&self) -> Option<(&str, i64)> {
        self.listener.as_deref().zip(lock(&self.current).1)
    }

    /// Loads the configuration for these dynamic settings, unless it is in use.
    fn prepare(&self, given: &Properties) -> Result<Option<Switch<'_>>, String> {
        let settings = stores::applied(&self.configured, self.listener.as_deref(), given)?;
        if lock(&self.source).settings == settings {
            return Ok(None);
        }
        let seen = digests(&settings);
        let switch = self.renewal(&settings)?;
        Ok(Some(Box::new(move || {
            let mut source = lock(&self.source);
            *source = Source { settings, seen };
            switch();
        })))
    }

    fn reload(&self) {
        let mut source = lock(&self.source);
        let now = digests(&source.settings);
        if std::mem::replace(&mut source.seen, now.clone()) == now {
            return;
        }
        match self.renewal(&source.settings) {
            Ok(switch) => {
                switch();
                let files: Vec<_> = source.settings.files().collect();
                tracing::info!(?files, "new connections use the changed certificates");
            }
            Err(why) => {
                tracing::warn!("the old certificates stay in use: {why}");
                *lock(&self.refusal) = Some(why);
            }
        }
    }
}

fn expiry(settings: &TlsSettings) -> Option<i64> {
    settings.chain().ok()?.iter().map(|certificate| certificate.not_after).min()
}

fn digests(settings: &TlsSettings) -> Vec<Option<[u8; 32]>> {
    settings.files().map(|path| Some(sha256(&read_file(path).ok()?))).collect()
}

/// These locks guard values that are assigned whole, so no panic leaves one half done.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
