//! The security settings of a node, checked and typed. A listener looks for a name under
//! `listener.name.LISTENER.MECHANISM.`, then under `listener.name.LISTENER.`, then alone (KIP-103).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::allowlist::Allowlist;
use crate::bearer::BearerSettings;
use crate::jaas::Entry;
use crate::kerberos::KerberosSettings;
use crate::oauth::OauthSettings;
use crate::sasl::Mechanism;
use crate::tls::TlsSettings;
use crate::{Protocol, Secret};

/// Values by their names. Those of [`crate::java_options`] may be among them.
pub type Properties = BTreeMap<String, Secret>;

pub(crate) const JAAS: &str = "sasl.jaas.config";
const ENABLED: &str = "sasl.enabled.mechanisms";

/// The default of `sasl.server.max.receive.size`.
pub(crate) const RECEIVE_BYTES_DEFAULT: usize = 512 << 10;

/// The security settings of a node. By default everything is plain and allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether ACLs are enforced: `authorizer.class.name` (KIP-801).
    pub authorizer: bool,
    /// `super.users`, each as `User:name`.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allow_if_no_acl: bool,
    /// `producer.id.ownership.enable`.
    pub producer_owners: bool,
    /// `audit.log.file`; `None`: the audit trail goes to the log.
    pub audit_file: Option<PathBuf>,
    /// `connection.failed.authentication.delay.ms` (KIP-306).
    pub failed_authentication_delay: Duration,
    /// `delegation.token.secret.key`; `None`: there are no tokens (KIP-48).
    pub token_secret: Option<Secret>,
    /// `delegation.token.max.lifetime.ms`.
    pub token_lifetime_max: Duration,
    /// `delegation.token.expiry.time.ms`.
    pub token_expiry: Duration,
    /// The files that dynamic settings may name as key stores and trust stores, separated by commas.
    pub allowed_store_files: String,
    /// The files, addresses and credentials that links may use.
    pub link_allowlist: Allowlist,
    /// The listeners that are not PLAINTEXT, by their names in upper case.
    pub listeners: BTreeMap<String, Inbound>,
    /// How this node connects to brokers.
    pub to_brokers: Outbound,
    /// How this node connects to controllers.
    pub to_controllers: Outbound,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            authorizer: false,
            super_users: Vec::new(),
            allow_if_no_acl: false,
            producer_owners: false,
            audit_file: None,
            failed_authentication_delay: Duration::from_millis(100),
            token_secret: None,
            token_lifetime_max: Duration::from_hours(7 * 24),
            token_expiry: Duration::from_hours(24),
            allowed_store_files: String::new(),
            link_allowlist: Allowlist::default(),
            listeners: BTreeMap::new(),
            to_brokers: Outbound::default(),
            to_controllers: Outbound::default(),
        }
    }
}

/// A setting that cannot be honoured. It never holds a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wrong {
    /// The setting, with the prefix under which it was given.
    pub key: String,
    /// The reason.
    pub why: String,
}

/// The settings of one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inbound {
    /// Its protocol.
    pub protocol: Protocol,
    /// Its TLS, if the protocol has that.
    pub tls: Option<TlsSettings>,
    /// Its SASL mechanisms, each with the passwords of the `user_NAME` options.
    pub mechanisms: Vec<(Mechanism, Properties)>,
    /// The check of tokens, if OAUTHBEARER is among the mechanisms.
    pub oauth: Option<OauthSettings>,
    /// `connections.max.reauth.ms` (KIP-368): the shortest of all mechanisms.
    pub reauth_max: Option<Duration>,
    /// Its Kerberos identity, if GSSAPI is among the mechanisms.
    pub kerberos: Option<KerberosSettings>,
    /// `sasl.server.max.receive.size`; `None`: Kafka's default.
    pub receive_bytes_max: Option<usize>,
}

impl Inbound {
    /// Reads the settings of the listener `name`.
    pub fn parse(all: &Properties, name: &str, protocol: Protocol) -> Result<Inbound, Wrong> {
        let scope = Scope::of(all, Some(name));
        let tls = protocol.has_tls().then(|| TlsSettings::of_listener(&scope, protocol.has_sasl()));
        let mut inbound = Inbound { protocol, tls: tls.transpose()?, ..Inbound::default() };
        if !protocol.has_sasl() {
            return Ok(inbound);
        }
        let enabled = scope.parse(ENABLED, |text| items(text).map(Mechanism::parse).collect())?;
        let enabled: Vec<Mechanism> = match enabled {
            Some(enabled) => enabled,
            None => scope.default_mechanism()?.into_iter().collect(),
        };
        let bytes_max = scope.number("sasl.server.max.receive.size")?.map(|bytes| bytes as usize);
        inbound.receive_bytes_max = bytes_max.filter(|bytes| *bytes != RECEIVE_BYTES_DEFAULT);
        if enabled.is_empty() {
            return Err(scope.wrong(ENABLED, "SASL needs a mechanism, such as SCRAM-SHA-512"));
        }
        for mechanism in enabled {
            let scope = scope.under(mechanism.name());
            let jaas = Entry::find(&scope, mechanism)?;
            let users: Properties = jaas
                .options
                .iter()
                .filter_map(|(name, value)| {
                    Some((name.strip_prefix("user_")?.into(), value.clone()))
                })
                .collect();
            if users.iter().any(|(name, password)| name.is_empty() || password.expose().is_empty())
            {
                return Err(jaas.wrong("a user's name or password is empty"));
            }
            if mechanism == Mechanism::Plain && users.is_empty() {
                return Err(jaas.wrong("PLAIN needs users, each as user_NAME=\"PASSWORD\""));
            }
            if mechanism == Mechanism::OauthBearer {
                inbound.oauth = Some(OauthSettings::parse(&scope, &jaas)?);
            }
            if mechanism == Mechanism::Gssapi {
                inbound.kerberos = Some(KerberosSettings::parse(&scope, &jaas)?);
            }
            let reauth = scope.number("connections.max.reauth.ms")?.filter(|ms| *ms > 0);
            let reauth = reauth.map(Duration::from_millis);
            inbound.reauth_max = reauth.into_iter().chain(inbound.reauth_max).min();
            inbound.mechanisms.push((mechanism, users));
        }
        Ok(inbound)
    }
}

/// The settings of a client, or of a node as the client of others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outbound {
    /// Its TLS, if the protocol has that.
    pub tls: Option<TlsSettings>,
    /// Its login, if the protocol has SASL and the mechanism a password.
    pub login: Option<Login>,
    /// Its login, if the protocol has SASL and the mechanism a third party.
    pub external: Option<ExternalLogin>,
}

/// A client's side of a mechanism in which a third party vouches for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalLogin {
    /// OAUTHBEARER.
    Bearer(Box<BearerSettings>),
    /// GSSAPI.
    Kerberos(KerberosSettings),
}

/// A client's side of PLAIN or SCRAM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The user, or the id of a delegation token.
    pub user: String,
    /// The password.
    pub password: Secret,
    /// The option `tokenauth` (KIP-48).
    pub by_token: bool,
}

impl Outbound {
    /// Reads the properties of a Kafka client.
    pub fn of_client(all: &Properties) -> Result<Outbound, Wrong> {
        let protocol = Scope::of(all, None).parse("security.protocol", Protocol::parse)?;
        Outbound::parse(all, None, protocol.unwrap_or_default(), "sasl.mechanism")
    }

    /// Reads the settings for connections to `listener`, which this node need not have itself. `setting`
    /// names the mechanism. Without it, a node takes GSSAPI as in Kafka, or the first one that is enabled.
    pub fn parse(
        all: &Properties,
        listener: Option<&str>,
        protocol: Protocol,
        setting: &str,
    ) -> Result<Outbound, Wrong> {
        let scope = Scope::of(all, listener);
        let tls = protocol.has_tls().then(|| TlsSettings::of_client(&scope)).transpose()?;
        let mut outbound = Outbound { tls, ..Outbound::default() };
        if !protocol.has_sasl() {
            return Ok(outbound);
        }
        let enabled = || items(scope.text(ENABLED).unwrap_or("")).flat_map(Mechanism::parse);
        let usual = enabled().find(|it| *it == Mechanism::Gssapi).or(enabled().next());
        let mechanism = match scope.parse(setting, Mechanism::parse)?.or(usual) {
            Some(mechanism) => mechanism,
            None => scope.default_mechanism()?.ok_or_else(|| {
                scope.wrong(setting, format!("name one of {}", Mechanism::all_names()))
            })?,
        };
        let scope = scope.under(mechanism.name());
        let jaas = Entry::find(&scope, mechanism)?;
        match mechanism {
            Mechanism::OauthBearer => {
                let settings = BearerSettings::parse(&scope, &jaas)?;
                outbound.external = Some(ExternalLogin::Bearer(settings.into()));
            }
            Mechanism::Gssapi => {
                let settings = KerberosSettings::parse(&scope, &jaas)?;
                outbound.external = Some(ExternalLogin::Kerberos(settings));
            }
            Mechanism::Plain | Mechanism::Scram(_) => {
                outbound.login = Some(Login::parse(&scope, &jaas, mechanism)?);
            }
        }
        Ok(outbound)
    }
}

impl Login {
    fn parse(scope: &Scope<'_>, jaas: &Entry, mechanism: Mechanism) -> Result<Login, Wrong> {
        // `sasl.username` and `sasl.password` are librdkafka's names.
        let option = |name: &str| jaas.text(name).or(scope.text(&format!("sasl.{name}")));
        let (Some(user), Some(password)) = (option("username"), option("password")) else {
            return Err(jaas.wrong("logging in needs username=\"…\" and password=\"…\""));
        };
        let by_token = option("tokenauth").is_some_and(|text| text.eq_ignore_ascii_case("true"));
        Ok(Login { mechanism, user: user.into(), password: password.into(), by_token })
    }
}

/// The properties as one listener or mechanism sees them.
pub(crate) struct Scope<'a> {
    pub all: &'a Properties,
    /// In lower case; `None` for a client.
    pub listener: Option<String>,
    /// The longest first.
    prefixes: Vec<String>,
}

impl<'a> Scope<'a> {
    pub(crate) fn of(all: &'a Properties, listener: Option<&str>) -> Scope<'a> {
        let prefixes = vec![String::new()];
        let top = Scope { all, listener: listener.map(str::to_ascii_lowercase), prefixes };
        listener.map(|name| top.under(&format!("listener.name.{name}"))).unwrap_or(top)
    }

    fn under(&self, part: &str) -> Scope<'a> {
        let longer = format!("{}{}.", self.prefixes[0], part.to_ascii_lowercase());
        let prefixes = [&[longer], &self.prefixes[..]].concat();
        Scope { all: self.all, listener: self.listener.clone(), prefixes }
    }

    /// Kafka's default, GSSAPI, if there is a login module for it.
    fn default_mechanism(&self) -> Result<Option<Mechanism>, Wrong> {
        let jaas = Entry::find(&self.under(Mechanism::Gssapi.name()), Mechanism::Gssapi)?;
        Ok(jaas.is_kerberos.then_some(Mechanism::Gssapi))
    }

    /// The key that counts, and its value, even an empty one.
    pub(crate) fn find(&self, name: &str) -> Option<(&'a String, &'a Secret)> {
        self.prefixes.iter().find_map(|prefix| self.all.get_key_value(&format!("{prefix}{name}")))
    }

    pub(crate) fn text(&self, name: &str) -> Option<&'a str> {
        Some(self.find(name)?.1.expose_text().trim()).filter(|text| !text.is_empty())
    }

    pub(crate) fn wrong(&self, name: &str, why: impl Into<String>) -> Wrong {
        Wrong { key: self.find(name).map_or(name, |(key, _)| key).into(), why: why.into() }
    }

    pub(crate) fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Wrong> {
        self.text(name).map(parse).transpose().map_err(|why| self.wrong(name, why))
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, Wrong> {
        self.parse(name, |text| text.parse().map_err(|_| format!("`{text}` is not 0 or more")))
    }

    pub(crate) fn choice<T: Copy>(
        &self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, Wrong> {
        self.parse(name, |text| {
            let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
            let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
            Ok(found.ok_or_else(|| format!("`{text}` is not one of {}", names.join(", ")))?.1)
        })
    }
}

/// The items of a list that is separated by commas.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}
