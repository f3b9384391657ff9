//! The web console: pages that the server renders, one style sheet and one small script.
//!
//! Each request connects to the cluster anew, as the client that [`access`] chooses. So the console
//! keeps no session, no password and no data of one visitor that another could get.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::admin::{Admin, Error, Result, Target};
use config::admin::{CONSOLE_CLIENT_ID, Console as Mode};
use maud::html;
use net::api::authorizer::AUDIT_DENIED;
use net::process::Node;
use security::Connector;
use security::settings::Outbound;
use wire::ErrorCode;

use crate::http::{Request, Response};
use access::Identity;
use view::Page;

pub(crate) mod access;
mod brokers;
mod charts;
mod cluster_traffic;
mod configs;
mod consumers;
mod groups;
mod lifecycle;
mod links;
mod messages;
mod needle;
mod once;
mod overview;
pub(crate) mod payload;
mod principals;
mod produce;
mod reset;
mod runbook;
mod search;
mod subjects;
mod tail;
mod top;
mod topics;
mod traffic;
mod turns;
mod view;
mod write;

/// The time for a broker to greet, and for the retries of a call.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for a broker that has greeted to respond.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest name, in bytes: the limit of a string in Kafka's protocol.
const NAME_BYTES_MAX: usize = i16::MAX as usize;
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const ICON: &str = "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 18 18' fill='none' \
    stroke='#3b82d9' stroke-width='2'><circle cx='9' cy='9' r='2.8'/><path d='M9 1l7 4v8l-7 4-7-4V5z'/></svg>";

/// The console of one broker.
pub(crate) struct Console {
    node: Arc<Node>,
    may_write: bool,
    started: Instant,
    traffic: Arc<Mutex<traffic::Traffic>>,
    cluster_traffic: Arc<Mutex<cluster_traffic::ClusterTraffic>>,
    turns: turns::Turns,
    decoders: Arc<crate::schemas::Places>,
    /// The built-in schema registry, if this broker runs it.
    #[cfg(feature = "registry")]
    registry: Option<Arc<registry::Registry>>,
    /// The partition and the offset of each record that the form has just produced.
    produced: once::Submissions<(i32, i64)>,
}

/// One request that was let in.
struct Visit<'v> {
    console: &'v Console,
    request: &'v Request,
    admin: Admin,
    /// The visitor's name in the audit trail.
    principal: String,
    /// The reason why the form that is shown again has failed.
    refusal: Option<Error>,
    _turn: turns::Turn<'v>,
}

/// The function behind a path.
type Route<T> = fn(&mut Visit<'_>) -> Result<T>;

impl Console {
    /// The console for a listener on `address`; `None`: it is off.
    pub(crate) fn new(node: &Arc<Node>, address: SocketAddr) -> Option<Console> {
        let mode = access::mode(&node.config, address.ip().is_loopback());
        let started = Instant::now();
        (mode != Mode::Off).then(|| Console {
            node: node.clone(),
            may_write: mode == Mode::Write,
            started,
            traffic: traffic::record(node, started),
            cluster_traffic: cluster_traffic::record(node, started),
            turns: turns::Turns::default(),
            decoders: crate::schemas::Places::of_node(&node.config),
            #[cfg(feature = "registry")]
            registry: None,
            produced: once::Submissions::default(),
        })
    }

    /// The same console, which shows this built-in registry and decodes through it.
    #[cfg(feature = "registry")]
    pub(crate) fn with_registry(self, registry: Option<Arc<registry::Registry>>) -> Console {
        Console { registry, ..self }
    }

    /// Answers one request. It blocks while it asks the cluster.
    pub(crate) fn answer(&self, request: &Request) -> Response {
        self.route(request)
            .unwrap_or_else(|error| self.failure(request, &error))
            .with("Content-Security-Policy", POLICY)
            .with("Cross-Origin-Resource-Policy", "same-origin")
            .with("Referrer-Policy", "same-origin")
            .with("Cache-Control", "no-store")
    }

    fn route(&self, request: &Request) -> Result<Response> {
        if request.field("name").len() > NAME_BYTES_MAX {
            return Ok(Response::text(400, "No group or topic has so long a name."));
        }
        if request.method == "POST" {
            return self.post(request);
        }
        let asset = |kind, text| Ok(Response::new(200, &format!("{kind}; charset=utf-8"), text));
        let page = match request.path.as_str() {
            "/assets/console.css" => return asset("text/css", include_str!("console/console.css")),
            "/assets/console.js" => {
                return asset("text/javascript", include_str!("console/console.js"));
            }
            "/assets/icon.svg" => return asset("image/svg+xml", ICON),
            "/runbook" => return Ok(self.show(request, 200, None, &runbook::page())),
            "/" => overview::page,
            "/brokers" => brokers::list,
            "/brokers/replicas" => brokers::replicas,
            "/brokers/configs" => configs::of_broker,
            "/topics" => topics::list,
            "/topics/partitions" => topics::partitions,
            "/topics/messages" => messages::page,
            "/topics/configs" => configs::of_topic,
            "/topics/tail" => tail::page,
            "/topics/consumers" => consumers::page,
            "/topics/produce" => produce::form,
            "/topics/create" => lifecycle::create_form,
            "/topics/delete" => lifecycle::delete_form,
            "/groups" => groups::list,
            "/groups/offsets" => groups::offsets,
            "/groups/members" => groups::members,
            "/groups/reset" => reset::preview,
            "/schemas" => subjects::list,
            "/schemas/version" => subjects::version,
            "/top" => top::page,
            "/links" => links::page,
            "/access" => principals::acls,
            "/access/users" => principals::users,
            "/access/quotas" => principals::quotas,
            _ => return Ok(self.refuse(request, 404, "No such page", "Choose one above.")),
        };
        let mut visit = self.admit(request)?;
        let page = page(&mut visit)?;
        Ok(self.show(request, 200, Some(&visit.principal), &page))
    }

    /// Makes a change. If that fails, its form comes back with the visitor's input.
    fn post(&self, request: &Request) -> Result<Response> {
        let (change, form): (Route<Response>, Option<Route<Page>>) = match request.path.as_str() {
            "/groups/reset" => (reset::confirm, None),
            "/topics/configs" => (configs::alter, Some(configs::of_topic)),
            "/topics/create" => (lifecycle::create, Some(lifecycle::create_form)),
            "/topics/delete" => (lifecycle::delete, Some(lifecycle::delete_form)),
            "/topics/produce" => (produce::submit, Some(produce::form)),
            _ => return Ok(Response::wrong_method("GET, HEAD")),
        };
        if !access::is_same_origin(request) {
            let why = "This form does not come from the console: see its Origin header.";
            return Ok(Response::text(403, why));
        } else if !self.may_write {
            return Ok(Response::text(403, "This console only reads. Set admin.console=write."));
        }
        let mut visit = self.admit(request)?;
        change(&mut visit).or_else(|error| {
            visit.refusal = Some(error.clone());
            let (status, ..) = explain(&error);
            let page = form.and_then(|form| form(&mut visit).ok()).ok_or(error)?;
            Ok(self.show(request, status, Some(&visit.principal), &page))
        })
    }

    /// Logs in to the cluster. No page is made before the cluster has accepted that.
    fn admit<'v>(&'v self, request: &'v Request) -> Result<Visit<'v>> {
        let config = &self.node.config;
        // A change waits for a commit, and may have to outlast an election.
        let timeout = if request.method == "POST" { PATIENCE } else { TIMEOUT };
        let visit = |target: Target, principal: &str| {
            let target = Target { client_id: CONSOLE_CLIENT_ID.into(), timeout, ..target };
            let mut admin = Admin::short_lived(target, PATIENCE).frugal();
            admin.cluster().map(|_| Visit {
                console: self,
                request,
                admin,
                principal: principal.into(),
                refusal: None,
                _turn: self.turns.take(principal, request.peer.ip()),
            })
        };
        // This listener takes no identity from a certificate, so the node's own grants nothing.
        let target = |at, login| -> Result<Target> {
            let connector = Connector::load(&Outbound {
                tls: access::inbound(config, at).tls,
                login,
                external: None,
            });
            let connector = connector.map_err(Error::Invalid)?.into();
            Ok(Target { connector, ..crate::own_target::of_listener(&self.node, at) })
        };
        match Identity::of(config) {
            Identity::Anonymous(at) => visit(target(at, None)?, "User:ANONYMOUS"),
            Identity::Configured => visit(crate::own_target::of_node(&self.node)?, "admin.client.config"),
            Identity::Visitor(at) => {
                for login in access::logins(request, &access::inbound(config, at)).unwrap_or_default() {
                    let principal = format!("User:{}", login.user);
                    match visit(target(at, Some(login))?, &principal) {
                        Err(Error::Refused(ErrorCode::SaslAuthenticationFailed, _)) => {
                            let peer = request.peer;
                            tracing::info!(target: AUDIT_DENIED, "a login from {peer} on the console failed");
                        }
                        outcome => return outcome,
                    }
                }
                Err(ErrorCode::SaslAuthenticationFailed.into())
            }
            Identity::Missing => Err(Error::Refused(
                ErrorCode::ClusterAuthorizationFailed,
                "This cluster wants a certificate or a token, and the console does not lend out the \
                 node's. Add a listener with SCRAM or PLAIN, so that visitors log in. Or set \
                 `admin.console` to read or write, and `admin.client.config` to a client's properties file, \
                 whose rights every visitor then has without a login"
                    .into(),
            )),
        }
    }

    fn failure(&self, request: &Request, error: &Error) -> Response {
        let asks = matches!(Identity::of(&self.node.config), Identity::Visitor(_));
        let (status, title, advice) = match error.code() {
            Some(ErrorCode::SaslAuthenticationFailed) if asks => {
                let advice = "Reload, and give the name and password of a user of this cluster.";
                let challenge = "Basic realm=\"Ringbolt\", charset=\"UTF-8\"";
                return self
                    .refuse(request, 401, "Log in", advice)
                    .with("WWW-Authenticate", challenge);
            }
            _ => explain(error),
        };
        self.refuse(request, status, title, &format!("{error}. {advice}"))
    }

    fn refuse(&self, request: &Request, status: u16, title: &str, text: &str) -> Response {
        let note = view::note("bad", &format!("{title}:"), runbook::with_code(text));
        // The script keeps asking while the trouble may pass.
        let body = html! { div #failure data-passing[status == 503 && request.method != "POST"] { (note) } };
        self.show(request, status, None, &Page { title: title.into(), body })
    }

    fn show(
        &self,
        request: &Request,
        status: u16,
        principal: Option<&str>,
        page: &Page,
    ) -> Response {
        let node = format!("broker {}", self.node.config.node_id);
        let who = [
            Some(&*node),
            principal.filter(|it| *it != "User:ANONYMOUS"),
            (!self.may_write).then_some("read only"),
        ];
        let who = Vec::from_iter(who.into_iter().flatten()).join(" · ");
        Response::new(status, "text/html; charset=utf-8", view::frame(&request.path, &who, page))
    }
}

/// The status, the title and the advice for an error.
fn explain(error: &Error) -> (u16, &'static str, &'static str) {
    match error.code() {
        Some(ErrorCode::SaslAuthenticationFailed) => {
            (403, "Not allowed", "Check `admin.client.config`.")
        }
        Some(code) if code.name().ends_with("AUTHORIZATION_FAILED") => (403, "Not allowed", ""),
        Some(
            ErrorCode::UnknownTopicOrPartition
            | ErrorCode::GroupIdNotFound
            | ErrorCode::ResourceNotFound,
        ) => (404, "Not found", ""),
        Some(ErrorCode::UnknownMemberId) => (409, "Nothing was reset", "Stop its consumers first."),
        _ if matches!(error, Error::NoBroker(_)) => (
            503,
            "This broker does not serve",
            "A broker that starts waits for the controllers: see Lost quorum in the runbook. With \
                 TLS, `ssl.truststore.location` must trust the brokers' certificates.",
        ),
        _ if error.is_retriable() => (503, "No answer", "The overview shows what is down."),
        _ => (400, "That did not work", ""),
    }
}
