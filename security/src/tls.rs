//! Kafka's `ssl.*` settings as configurations of rustls, which follow their files.
//!
//! Sessions are never resumed: connections are long, and each is checked against today's trust store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, SupportedCipherSuite, version};

use crate::allowlist::Resource;
use crate::certificate::Certificate;
use crate::keystore::{Store, read_file};
use crate::mapping::Rules;
use crate::settings::{Scope, Wrong, items};
use crate::verifier::{Clients, Servers, Trusted};
use crate::{Principal, Secret, p521};

/// The authorities of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_TRUST: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// `ssl.client.auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    None,
    /// A client may show a certificate, which must then be valid.
    Requested,
    /// Every client shows a valid certificate.
    Required,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    File { path: PathBuf, password: Option<Secret> },
    Inline(Secret),
}

impl Origin {
    /// `kind` is `keystore` or `truststore`; `inline` are the settings that may hold its PEM.
    fn parse(scope: &Scope<'_>, kind: &str, inline: &[&str]) -> Result<Option<Origin>, Wrong> {
        scope.choice(&format!("ssl.{kind}.type"), &[("PEM", ()), ("PKCS12", ()), ("JKS", ())])?;
        let location = format!("ssl.{kind}.location");
        let pem: Vec<&str> = inline.iter().filter_map(|name| scope.text(name)).collect();
        let password = scope.text(&format!("ssl.{kind}.password")).map(Secret::from);
        match (scope.text(&location), pem.is_empty()) {
            (Some(_), false) => Err(scope.wrong(&location, format!("{} is set, too", inline[0]))),
            (None, false) => Ok(Some(Origin::Inline(pem.join("\n").into()))),
            (path, true) => Ok(path.map(|path| Origin::File { path: path.into(), password })),
        }
    }

    /// The store that `scope` makes of `before`. It keeps the password or the path that is not given.
    fn changed(
        before: &Option<Origin>,
        scope: &Scope<'_>,
        kind: &str,
    ) -> Result<Option<Origin>, Wrong> {
        let given = Origin::parse(scope, kind, &[])?;
        let password =
            scope.find(&format!("ssl.{kind}.password")).map(|(_, it)| it.expose_text().trim());
        let password = match (password, before) {
            (None, Some(Origin::File { password, .. })) => password.clone(),
            (given, _) => given.filter(|it| !it.is_empty()).map(Secret::from),
        };
        let path = given.as_ref().or(before.as_ref()).and_then(Origin::path);
        Ok(path.map(|path| Origin::File { path: path.into(), password }).or_else(|| before.clone()))
    }

    fn path(&self) -> Option<&Path> {
        if let Origin::File { path, .. } = self { Some(path) } else { None }
    }

    fn open<T>(&self, kind: &str, take: impl Fn(Store) -> Result<T, String>) -> Result<T, String> {
        let store = match self {
            Origin::Inline(pem) => Store::parse(pem.expose(), None),
            Origin::File { path, password } => read_file(path)
                .and_then(|bytes| Store::parse(&bytes, password.as_ref().map(Secret::expose_text))),
        };
        let place = self.path().unwrap_or("in the settings".as_ref()).display();
        store.and_then(take).map_err(|why| format!("the {kind} store {place}: {why}"))
    }
}

/// The `ssl.*` settings of one listener or client.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsSettings {
    /// Whether a listener asks for certificates.
    pub client_auth: ClientAuth,
    /// Whether a client checks that the server's certificate is for the host that it called.
    pub checks_host: bool,
    pub(crate) rules: String,
    keys: Option<Origin>,
    key_password: Secret,
    trust: Option<Origin>,
    suites: Vec<SupportedCipherSuite>,
}

impl Eq for TlsSettings {}

impl TlsSettings {
    pub(crate) fn of_client(scope: &Scope<'_>) -> Result<TlsSettings, Wrong> {
        const HOST: &str = "ssl.endpoint.identification.algorithm";
        const RULES: &str = "ssl.principal.mapping.rules";
        let inline = ["ssl.keystore.key", "ssl.keystore.certificate.chain"];
        let password = scope.text("ssl.key.password").or(scope.text("ssl.keystore.password"));
        scope.parse(RULES, Rules::parse)?;
        let checks_host = scope.choice(HOST, &[("https", true), ("none", false)])?;
        Ok(TlsSettings {
            client_auth: ClientAuth::None,
            checks_host: checks_host.unwrap_or(scope.find(HOST).is_none()),
            rules: scope.text(RULES).unwrap_or("DEFAULT").into(),
            keys: Origin::parse(scope, "keystore", &inline)?,
            key_password: password.unwrap_or("").into(),
            trust: Origin::parse(scope, "truststore", &["ssl.truststore.certificates"])?,
            suites: suites(scope)?,
        })
    }

    pub(crate) fn of_listener(scope: &Scope<'_>, has_sasl: bool) -> Result<TlsSettings, Wrong> {
        const AUTH: &str = "ssl.client.auth";
        let mut tls = TlsSettings::of_client(scope)?;
        let choices = [
            ("none", ClientAuth::None),
            ("requested", ClientAuth::Requested),
            ("required", ClientAuth::Required),
        ];
        // KIP-684: beside SASL the setting counts only with the listener's prefix.
        let counts = !has_sasl || scope.find(AUTH).is_some_and(|(key, _)| key != AUTH);
        tls.client_auth =
            scope.choice(AUTH, &choices)?.filter(|_| counts).unwrap_or(ClientAuth::None);
        if tls.keys.is_none() {
            return Err(scope.wrong("ssl.keystore.location", "TLS needs a key and a certificate"));
        }
        if tls.trust.is_none() && tls.client_auth != ClientAuth::None {
            return Err(scope.wrong(AUTH, "name the clients' authority in ssl.truststore.location"));
        }
        Ok(tls)
    }

    /// These settings with the stores of `scope`.
    pub(crate) fn with_stores(&self, scope: &Scope<'_>) -> Result<TlsSettings, Wrong> {
        let follows_store = match &self.keys {
            Some(Origin::File { password: Some(password), .. }) => *password == self.key_password,
            _ => self.key_password.expose().is_empty(),
        };
        let of_store = scope.text("ssl.keystore.password").filter(|_| follows_store);
        let key_password = scope.text("ssl.key.password").or(of_store);
        Ok(TlsSettings {
            keys: Origin::changed(&self.keys, scope, "keystore")?,
            trust: Origin::changed(&self.trust, scope, "truststore")?,
            key_password: key_password.map_or_else(|| self.key_password.clone(), Secret::from),
            ..self.clone()
        })
    }

    /// The file that holds the private key.
    pub fn key_file(&self) -> Option<&Path> {
        self.keys.as_ref()?.path()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        self.keys.iter().chain(&self.trust).filter_map(Origin::path)
    }

    pub(crate) fn resources(&self) -> impl Iterator<Item = Resource<'_>> {
        let TlsSettings {
            keys,
            trust,
            client_auth: _,
            checks_host: _,
            rules: _,
            key_password: _,
            suites: _,
        } = self;
        keys.iter().chain(trust).filter_map(Origin::path).map(Resource::File)
    }

    /// Reads the key store, if it is a file.
    pub(crate) fn key_file_as_pem(&self) -> Result<Option<Secret>, String> {
        let file = self.keys.as_ref().filter(|keys| keys.path().is_some());
        file.map(|file| file.open("key", |store| Ok(store.to_pem()))).transpose()
    }

    /// Reads the trusted certificates, if the trust store is a file. A key in it is left out.
    pub(crate) fn trust_file_as_pem(&self) -> Result<Option<Secret>, String> {
        let file = self.trust.as_ref().and_then(Origin::path);
        file.map(|_| Ok(Store::of_trusted(self.trusted()?).to_pem())).transpose()
    }

    /// Reads the own certificate, followed by its chain.
    pub fn chain(&self) -> Result<Vec<Certificate>, String> {
        let chain = self.identity()?.into_iter().flat_map(|identity| identity.cert);
        chain.map(|der| Ok(Certificate::parse(&der)?)).collect()
    }

    /// Whether the own certificate names a host. `None` if there is none, or it cannot be read.
    pub fn names_host(&self, host: &str) -> Option<bool> {
        let identity = self.identity().ok()??;
        Some(crate::verifier::names_host(identity.cert.first()?, host))
    }

    /// Reads the certificates of the trust store, if one is named.
    pub fn authorities(&self) -> Result<Vec<Certificate>, String> {
        let all = if self.trust.is_some() { self.trusted()? } else { Vec::new() };
        Ok(all.iter().flat_map(|der| Certificate::parse(der)).collect())
    }

    /// The principal that the own certificate has at a listener with these settings.
    pub fn own_principal(&self) -> Result<Principal, String> {
        let Some(own) = self.chain()?.into_iter().next() else { return Ok(Principal::anonymous()) };
        Ok(Principal::of_user(&Rules::parse(&self.rules)?.apply(&own.subject)?))
    }

    fn identity(&self) -> Result<Option<CertifiedKey>, String> {
        let identity = |store: Store| store.identity(self.key_password.expose_text());
        self.keys.as_ref().map(|keys| keys.open("key", identity)).transpose()
    }

    fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let origin = self.trust.clone().or_else(|| {
            let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
            let usual = || SYSTEM_TRUST.into_iter().map(PathBuf::from).find(|path| path.exists());
            let path = named.map(PathBuf::from).or_else(usual)?;
            Some(Origin::File { path, password: None })
        });
        let origin = origin.ok_or(
            "this system trusts no authority; set ssl.truststore.location or SSL_CERT_FILE",
        )?;
        origin.open("trust", |store| {
            let mut all = store.trusted();
            all.retain(|der| Certificate::parse(der).is_ok());
            if all.is_empty() { Err("it holds no usable certificate".into()) } else { Ok(all) }
        })
    }

    #[allow(deprecated, reason = "ring lacks post-quantum key exchange; aws-lc is slow to compile")]
    fn provider(&self) -> (Arc<CryptoProvider>, Vec<&'static rustls::SupportedProtocolVersion>) {
        let provider = CryptoProvider {
            cipher_suites: self.suites.clone(),
            signature_verification_algorithms: *p521::ALGORITHMS,
            ..crypto::ring::default_provider()
        };
        (provider.into(), self.suites.iter().map(SupportedCipherSuite::version).collect())
    }

    pub(crate) fn server(&self) -> Result<ServerConfig, String> {
        let (provider, versions) = self.provider();
        let mut verifier = WebPkiClientVerifier::no_client_auth();
        if self.client_auth != ClientAuth::None {
            let trusted = Trusted::new(self.trusted()?, &provider);
            let is_required = self.client_auth == ClientAuth::Required;
            verifier = Arc::new(Clients::new(trusted, provider.clone(), is_required));
        }
        let identity = SingleCertAndKey::from(self.identity()?.ok_or("there is no key store")?);
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|why| why.to_string())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(identity));
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    pub(crate) fn client(&self) -> Result<ClientConfig, String> {
        let (provider, versions) = self.provider();
        let trusted = Trusted::new(self.trusted()?, &provider);
        let verifier = Servers { trusted, checks_host: self.checks_host };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|why| why.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.identity()?.map(SingleCertAndKey::from) {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// The enabled suites of the enabled versions, the preferred one first. Both settings are permissions,
/// so they may also name something older, which is never offered.
fn suites(scope: &Scope<'_>) -> Result<Vec<SupportedCipherSuite>, Wrong> {
    let name = |it: &SupportedCipherSuite| format!("{:?}", it.suite()).replace("TLS13_", "TLS_");
    let mut suites = crypto::ring::ALL_CIPHER_SUITES.to_vec();
    // AES-128-GCM takes the least processor time.
    suites.sort_by_key(|suite| !name(suite).contains("AES_128"));
    scope.parse("ssl.enabled.protocols", |text| {
        let known = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];
        suites.retain(|suite| {
            let name = if suite.version() == &version::TLS13 { "TLSv1.3" } else { "TLSv1.2" };
            items(text).any(|item| item == name)
        });
        let is_fine = !suites.is_empty() && items(text).all(|item| known.contains(&item));
        is_fine.then_some(()).ok_or("name TLSv1.2, TLSv1.3 or both".into())
    })?;
    let chosen = scope.parse("ssl.cipher.suites", |text| {
        let find = |item| suites.iter().copied().find(|suite| name(suite) == item);
        let chosen: Vec<_> = items(text).filter_map(find).collect();
        let all: Vec<_> = suites.iter().map(name).collect();
        if chosen.is_empty() { Err(format!("name some of {}", all.join(", "))) } else { Ok(chosen) }
    })?;
    Ok(chosen.unwrap_or(suites))
}

/// A new session with `host`.
pub(crate) fn connect(config: Arc<ClientConfig>, host: &str) -> io::Result<ClientConnection> {
    let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    ClientConnection::new(config, host.map_err(io::Error::other)?).map_err(io::Error::other)
}
