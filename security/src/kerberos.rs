//! GSSAPI: both sides of a Kerberos login (RFC 4752), through the system's MIT library.
//!
//! ```text
//! client                         server
//! ticket                      ─►
//!                             ◄─ proof of the server   (these two only if the client asks
//! empty                       ─►                        for mutual authentication)
//!                             ◄─ signed offer of security layers
//! signed choice               ─►
//! ```
//! As in Kafka, the only security layer is none: SASL_SSL encrypts. Steps read files, and a client's may
//! wait for the KDC.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::allowlist::Resource;
use crate::endpoints::lock;
use crate::jaas::Entry;
use crate::sasl::{Step, quoted};
use crate::settings::{Scope, Wrong};
use crate::{Principal, token};

mod gss;
pub(crate) mod names;

use gss::{Context, Credential, Name};

const RULES: &str = "sasl.kerberos.principal.to.local.rules";
/// The bit for no security layer, and a longest message of 0 bytes.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The Kerberos identity of a listener or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosSettings {
    /// Without one, a listener is each principal of its keytab, and a client that of its tickets.
    pub principal: Option<String>,
    /// Without one, a listener takes the system's keytab, and a client the tickets of `kinit`.
    pub keytab: Option<PathBuf>,
    ticket_cache: Option<String>,
    service: String,
    rules: String,
}

impl KerberosSettings {
    pub(crate) fn parse(scope: &Scope<'_>, jaas: &Entry) -> Result<KerberosSettings, Wrong> {
        // Only a client may do without a module, as with librdkafka.
        if !jaas.is_kerberos && scope.listener.is_some() {
            return Err(jaas.wrong(
                "GSSAPI needs Krb5LoginModule required useKeyTab=true keyTab=\"…\" principal=\"…\";",
            ));
        }
        scope.parse(RULES, names::Rules::parse)?;
        let keytab = jaas.text("keyTab").filter(|_| jaas.is_on("useKeyTab"));
        let keytab = keytab.or(scope.text("sasl.kerberos.keytab"));
        let principal = jaas.text("principal").or(scope.text("sasl.kerberos.principal"));
        let service = jaas.text("serviceName").or(scope.text("sasl.kerberos.service.name"));
        Ok(KerberosSettings {
            principal: principal.filter(|name| *name != "*").map(String::from),
            keytab: keytab.map(|path| path.strip_prefix("file:").unwrap_or(path).into()),
            ticket_cache: jaas.text("ticketCache").map(String::from),
            service: service.unwrap_or("kafka").into(),
            rules: scope.text(RULES).unwrap_or("DEFAULT").into(),
        })
    }

    /// The principal that this identity has at a listener with these settings.
    pub fn own_principal(&self) -> Result<Principal, String> {
        let name = self.principal.as_deref().ok_or("the Krb5LoginModule names no principal")?;
        let user = names::Rules::parse(&self.rules)?.apply(name, &gss::default_realm()?)?;
        Ok(Principal::of_user(&user))
    }

    /// Those of a client. Without a keytab, the library fills even a named cache from the process's client keytab.
    pub(crate) fn resources(&self) -> Vec<Resource<'_>> {
        let KerberosSettings { keytab, ticket_cache, principal: _, service: _, rules: _ } = self;
        let cache = ticket_cache.iter().map(|name| Resource::File(name.as_ref()));
        match keytab {
            Some(keytab) => vec![Resource::File(keytab)],
            None => cache.chain([Resource::DefaultKerberos]).collect(),
        }
    }

    fn name(&self) -> Result<Option<Name>, String> {
        self.principal.as_deref().map(Name::principal).transpose()
    }

    fn keytab(&self) -> Option<&str> {
        self.keytab.as_deref().and_then(Path::to_str)
    }
}

/// A listener's identity and rules.
pub(crate) struct Acceptor {
    settings: KerberosSettings,
    rules: names::Rules,
    default_realm: String,
}

impl Acceptor {
    /// Checks that the keytab has the principal's key.
    pub(crate) fn load(settings: &KerberosSettings) -> Result<Acceptor, String> {
        let acceptor = Acceptor {
            settings: settings.clone(),
            rules: names::Rules::parse(&settings.rules)?,
            default_realm: gss::default_realm()?,
        };
        acceptor.credential().map_err(|why| format!("GSSAPI: {why}"))?;
        Ok(acceptor)
    }

    /// Each login reads the keytab, so a new key needs no restart.
    fn credential(&self) -> Result<Credential, String> {
        Credential::to_accept(self.settings.name()?.as_ref(), self.settings.keytab())
    }
}

/// The server's side of one exchange.
pub(crate) struct Server {
    acceptor: Arc<Acceptor>,
    context: Context,
    /// The client's name, once its ticket is accepted.
    client: Option<String>,
    has_offered: bool,
}

impl Server {
    pub(crate) fn new(acceptor: Arc<Acceptor>) -> Server {
        Server { acceptor, context: Context::new(), client: None, has_offered: false }
    }

    pub(crate) fn step(&mut self, token: &[u8]) -> Result<Step, String> {
        match &self.client {
            None => {
                let reply;
                (reply, self.client) = self.context.accept(&self.acceptor.credential()?, token)?;
                if self.client.is_none() || !reply.is_empty() {
                    return Ok(Step::Challenge(reply));
                }
            }
            Some(_) if !self.has_offered => {}
            Some(client) => {
                // A name to act as may follow. Kafka ignores it, and clients send various ones.
                if !matches!(self.context.unwrap(token)?[..], [1, _, _, _, ..]) {
                    return Err(format!("{} asks for a security layer", quoted(client)));
                }
                let user = self.acceptor.rules.apply(client, &self.acceptor.default_realm)?;
                let principal = Principal::of_user(&user);
                return Ok(Step::Done { token: Vec::new(), principal, expires_ms: None });
            }
        }
        self.has_offered = true;
        Ok(Step::Challenge(self.context.wrap(&NO_LAYER)?))
    }
}

/// A client's identity. Its connections share their tickets.
#[derive(Debug)]
pub(crate) struct Initiator {
    settings: KerberosSettings,
    /// The cache for the tickets that the keytab yields; the library renews them. The lock keeps two
    /// logins from initializing it at once.
    own_cache: Mutex<String>,
}

impl Initiator {
    pub(crate) fn load(settings: &KerberosSettings) -> Result<Initiator, String> {
        gss::default_realm()?;
        if let Some(path) = &settings.keytab {
            std::fs::File::open(path)
                .map_err(|why| format!("the keytab {}: {why}", path.display()))?;
        }
        let own_cache = format!("MEMORY:{}", token::new_id()).into();
        Ok(Initiator { settings: settings.clone(), own_cache })
    }

    fn initiate(&self, context: &mut Context, host: &str, token: &[u8]) -> gss::Initiated {
        let settings = &self.settings;
        let own_cache = lock(&self.own_cache);
        let keytab = settings.keytab();
        let cache = keytab.map(|_| own_cache.as_str()).or(settings.ticket_cache.as_deref());
        let credential = Credential::to_initiate(settings.name()?.as_ref(), keytab, cache)?;
        context.initiate(&credential, &Name::host_based(&settings.service, host)?, token)
    }
}

/// The client's side of one exchange.
pub(crate) struct Client {
    initiator: Arc<Initiator>,
    host: String,
    context: Context,
    is_established: bool,
}

impl Client {
    pub(crate) fn new(initiator: Arc<Initiator>, host: &str) -> Client {
        Client { initiator, host: host.into(), context: Context::new(), is_established: false }
    }

    /// The answer to a challenge, and whether it is the last one.
    pub(crate) fn step(&mut self, challenge: &[u8]) -> Result<(Vec<u8>, bool), String> {
        if !self.is_established {
            let token;
            (token, self.is_established) =
                self.initiator.initiate(&mut self.context, &self.host, challenge)?;
            return Ok((token, false));
        }
        match self.context.unwrap(challenge)?[..] {
            [layers, _, _, _] if layers & NO_LAYER[0] != 0 => {
                Ok((self.context.wrap(&NO_LAYER)?, true))
            }
            _ => Err("the server demands a security layer".into()),
        }
    }
}
