//! A controller's network side: serves other nodes on the controller listener, and delivers the
//! quorum's messages to the other controllers.
//!
//! Each connection is a conversation: one request, one response. A node opens another connection
//! for a concurrent request.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{Report, Request};
use coordinator::journal;
use coordinator::metadata::Metadata;
use coordinator::quorum::outbox::Outbound;
use coordinator::quorum::types::{self, Directory};
use coordinator::quorum::{Progress, ProposeError};
use coordinator::runtime::RequestError;
use engine::env::Queue;
use engine::ids::{BrokerId, Offset};
use engine::time::Instant;
use engine::wait::{Gate, Watch};
use futures_lite::future;
use security::Connector;
use wire::apis::API_VERSIONS;
use wire::control::{ControlRequest, ControlResponse};
use wire::health::DescribeHealthRequest;
use wire::lifeline::{LifelineRequest, LifelineResponse};
use wire::metadata_fetch::{MetadataFetchRequest, MetadataFetchResponse};
use wire::quorum::{QuorumRequest, QuorumResponse};
use wire::quorum_change::{QuorumChangeRequest, QuorumChangeResponse};
use wire::{Encoded, ErrorCode, Message, Reader, RequestHeader};

use crate::api::context::{Client, Policy, RequestContext, Role};
use crate::api::credentials::Stored;
use crate::broker::admission::queues::Handshakes;
use crate::broker::concurrency::together;
use crate::broker::errors;
use crate::broker::options::Options;
use crate::cluster::controller_client::DECIDE_MAX;
use crate::cluster::deaths::Deaths;
use crate::cluster::{controller_admin, upgrade};
use crate::env::{Listener, NetEnv, Stream};
use crate::limits::host_of;
use crate::server::authentication::{
    Authentication, Intercepted, STRANGER_FRAME_BYTES_MAX, STRANGER_TIME_MAX,
};
use crate::transport::channel::Channel;
use crate::transport::frame::Frame;
use crate::transport::inbox::Inbox;
use crate::transport::link::{Link, LinkError};

/// Longest request of another node, in bytes: a piece of a snapshot with its envelope.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// How long a message to another controller may take.
const DELIVERY_MAX: Duration = Duration::from_secs(5);
/// The least time between two warnings that a controller is unreachable.
const WARN_EVERY: Duration = Duration::from_secs(30);
/// Most idle connections kept to one controller.
const IDLE_LINKS_MAX: usize = 4;
/// Connections of other nodes at the same time.
const CONVERSATIONS_MAX: u64 = 4_096;
/// A stranger is closed when this many newer connections have come from its host's bucket. So
/// strangers can neither lock nodes out nor end their logins.
const STRANGERS_MAX: u64 = 48;
/// Buckets of hosts. All strangers together leave a quarter of [`CONVERSATIONS_MAX`] to the nodes.
const BUCKETS: usize = 64;
/// Pause after an accept that failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Longest wait for new metadata.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The state that the conversations share.
struct Server<E: NetEnv> {
    env: E,
    metadata: Metadata<E>,
    stopping: Watch,
    gate: Gate,
    options: Arc<Options>,
    /// The queue of TLS handshakes.
    handshakes: Handshakes,
    /// The number of connections so far, by bucket.
    accepted: [Watch; BUCKETS],
    /// Random, so that a stranger cannot choose an address in a node's bucket.
    key: u64,
    deaths: Rc<Deaths<E>>,
    /// The number of the next connection.
    connections: Cell<u64>,
}

/// The node at the other end of a conversation, as far as its requests have shown.
#[derive(Default)]
struct Caller {
    /// The number of the connection.
    connection: u64,
    /// The node whose lifeline it is.
    lifeline: Cell<Option<BrokerId>>,
    /// Whether the other end has closed it in good order.
    has_closed: Cell<bool>,
}

/// The name of the node's first controller listener.
pub(crate) fn first_name(options: &Options) -> String {
    let listener = options.broker.cluster.as_ref().and_then(|cluster| cluster.control.as_ref());
    listener.expect("a controller has a listener").name.clone()
}

/// Accepts other nodes on named listeners until `stopping` is raised to 1, then waits for pending responses.
pub(crate) async fn serve<E: NetEnv>(
    env: E,
    options: Arc<Options>,
    listeners: Vec<(String, E::Listener)>,
    metadata: Metadata<E>,
    stopping: Watch,
) {
    let server = Rc::new(Server {
        deaths: Deaths::begin(&env, &metadata, &options),
        key: env.random(),
        env,
        metadata,
        stopping,
        gate: Gate::default(),
        options,
        handshakes: Handshakes::default(),
        accepted: std::array::from_fn(|_| Watch::new(0)),
        connections: Cell::new(0),
    });
    together(listeners.iter().map(|(name, it)| accept(&server, name, it)).collect()).await;
    server.gate.close().await;
}

/// Starts a conversation for each connection to one listener, until the node stops.
async fn accept<E: NetEnv>(server: &Rc<Server<E>>, name: &str, listener: &E::Listener) {
    loop {
        let stopped = async {
            let _ = server.stopping.reach(1).await;
            None
        };
        let stream = match future::or(stopped, async { Some(listener.accept().await) }).await {
            None => break,
            Some(Ok(stream)) => stream,
            Some(Err(error)) => {
                tracing::warn!(%error, "a node was not accepted");
                server.env.sleep_until(server.env.now().after(ACCEPT_PAUSE)).await;
                continue;
            }
        };
        if server.gate.inside() >= CONVERSATIONS_MAX {
            tracing::warn!(peer = %stream.peer(), "too many nodes; this one is closed");
            continue;
        }
        let Some(pass) = server.gate.enter() else { break };
        let connection = server.connections.replace(server.connections.get() + 1);
        let (talking, name) = (server.clone(), name.to_owned());
        server.env.spawn(Queue::Replication, async move {
            let (peer, caller) = (stream.peer(), Caller { connection, ..Caller::default() });
            if let Err(why) = talking.converse(&name, &Channel::new(stream), &caller).await {
                tracing::debug!(%peer, why, "the conversation with a node ended");
            }
            if let Some(node) = caller.lifeline.get().filter(|_| talking.stopping.value() == 0) {
                talking.deaths.on_ended(node, connection, caller.has_closed.get());
            }
            drop(pass);
        });
        server.env.maybe_yield().await;
    }
}

impl<E: NetEnv> Server<E> {
    /// Serves one connection to the listener `name`, a request at a time, until it ends.
    async fn converse(
        &self,
        name: &str,
        channel: &Channel<E>,
        caller: &Caller,
    ) -> Result<(), String> {
        let Options { broker, security, .. } = &*self.options;
        let mut authentication =
            Authentication::new(security, name, Role::Controller, channel.socket.peer());
        let host = (self.key, host_of(channel.socket.peer().ip()));
        let bucket = BuildHasherDefault::<DefaultHasher>::new().hash_one(host) as usize % BUCKETS;
        let accepted = &self.accepted[bucket];
        accepted.raise(accepted.value() + 1);
        let stranger_until =
            (self.env.now().after(STRANGER_TIME_MAX), accepted, accepted.value() + STRANGERS_MAX);
        let handshake = authentication.handshake(&self.env, channel, &self.handshakes);
        self.before(Some(stranger_until), handshake).await?;
        let mut inbox = Inbox::new(REQUEST_BYTES_MAX);
        loop {
            // A user who is no node keeps the limits of a stranger.
            let is_super =
                broker.security.super_users.contains(&authentication.client().principal.name);
            let is_node =
                !authentication.is_stranger() && (is_super || !broker.security.authorizer);
            let deadline = (!is_node).then_some(stranger_until);
            inbox.limit(authentication.frame_bytes_max(if is_node {
                REQUEST_BYTES_MAX
            } else {
                STRANGER_FRAME_BYTES_MAX
            }));
            inbox.expect_bare_tokens(authentication.expects_bare_token());
            let frame = loop {
                if let Some(frame) = inbox.take().map_err(|error| error.to_string())? {
                    break frame;
                }
                match self.before(deadline, channel.receive(&mut inbox)).await? {
                    0 => {
                        caller.has_closed.set(true);
                        return Ok(());
                    }
                    count => inbox.filled(count),
                }
            };
            let (now, image) = (self.env.now(), self.metadata.image());
            let stored = Stored(&|| image.clone(), &broker.security);
            let intercept = authentication.intercept(&self.env, &self.handshakes, &frame, &stored);
            let intercepted = self.before(deadline, async { Ok(intercept.await) }).await?;
            drop(image);
            let is_last = matches!(intercepted, Some(Intercepted::Close(_)));
            let response = match intercepted {
                None => self.answer(authentication.client(), caller, &frame).await?,
                Some(intercepted) => {
                    frame.wipe();
                    inbox.wipe();
                    match intercepted {
                        Intercepted::Respond(response) | Intercepted::Close(Some(response)) => {
                            response
                        }
                        Intercepted::Continue => continue,
                        Intercepted::Close(None) => return Ok(()),
                    }
                }
            };
            if is_last {
                self.env.sleep_until(now.after(broker.security.failed_authentication_delay)).await;
            }
            if response.is_too_large() {
                return Err(format!("a response of {} bytes is too large", response.len()));
            }
            self.before(deadline, channel.write_frames(&[response.into()])).await?;
            if is_last {
                return Ok(());
            }
            self.env.maybe_yield().await;
        }
    }

    /// Waits for the socket, until the node stops or a stranger reaches its `deadline`: a time, and a
    /// value of `accepted`.
    async fn before<T>(
        &self,
        deadline: Option<(Instant, &Watch, u64)>,
        work: impl Future<Output = io::Result<T>>,
    ) -> Result<T, String> {
        let stopped = async {
            let _ = self.stopping.reach(1).await;
            Err("the node is stopping".to_owned())
        };
        let late = async {
            let Some((time, accepted, count)) = deadline else { return future::pending().await };
            future::or(self.env.sleep_until(time), async { _ = accepted.reach(count).await }).await;
            Err("the peer did not authenticate in time".to_owned())
        };
        future::or(
            async { work.await.map_err(|error| error.to_string()) },
            future::or(stopped, late),
        )
        .await
    }

    /// Everything here except ApiVersions is for super users, if there is an authorizer.
    fn authorize(&self, client: &Client, header: &RequestHeader<'_>) -> Result<(), String> {
        let image = self.metadata.image().into();
        let policy = Policy::new(&self.options, &image);
        let context = RequestContext::new(header, client, &policy, self.env.now());
        if header.api.key != API_VERSIONS {
            context
                .authorize(Operation::ClusterAction, Resource::Cluster)
                .map_err(|code| format!("{code:?}"))?;
        }
        if header.api.key == QuorumChangeRequest::KEY {
            context.audit(format_args!("asks to change the quorum's voters"));
        }
        Ok(())
    }

    async fn answer(
        &self,
        client: &Client,
        caller: &Caller,
        frame: &Frame,
    ) -> Result<Encoded, String> {
        let mut reader = Reader::new(frame);
        let header = match reader.clone().i16() {
            Ok(DescribeHealthRequest::KEY) => RequestHeader::decode(&mut reader),
            _ => RequestHeader::decode_from_peer(&mut reader),
        };
        let header = header.map_err(|error| error.to_string())?;
        self.authorize(client, &header)?;
        let (version, number) = (header.version, header.correlation_id);
        let malformed = |error: wire::DecodeError| format!("{}: {error}", header.api.name);
        match header.api.key {
            QuorumRequest::KEY => {
                let request = QuorumRequest::decode(&mut reader, version).map_err(malformed)?;
                let message = self.metadata.receive(request.message).await;
                Ok(QuorumResponse { message: message.into() }.encode(version, number))
            }
            ControlRequest::KEY => {
                let request = ControlRequest::decode(&mut reader, version).map_err(malformed)?;
                let decided =
                    async { Ok(self.decide(request.request).await.encode(version, number)) };
                let abandoned = async {
                    self.env.sleep_until(self.env.now().after(DECIDE_MAX)).await;
                    Err("the broker has stopped waiting for the decision".to_owned())
                };
                future::or(decided, abandoned).await
            }
            MetadataFetchRequest::KEY => {
                let request =
                    MetadataFetchRequest::decode(&mut reader, version).map_err(malformed)?;
                Ok(self.news(&request).await.encode(version, number))
            }
            QuorumChangeRequest::KEY => {
                let request =
                    QuorumChangeRequest::decode(&mut reader, version).map_err(malformed)?;
                Ok(self.change(&request).await.encode(version, number))
            }
            LifelineRequest::KEY => {
                let request = LifelineRequest::decode(&mut reader, version).map_err(malformed)?;
                // A connection has one owner, so that its end removes all that it has left.
                let node = caller.lifeline.get().unwrap_or(BrokerId(request.node_id));
                caller.lifeline.set(Some(node));
                self.deaths.on_lifeline(node, caller.connection);
                Ok(LifelineResponse { node_id: self.options.me.0 }.encode(version, number))
            }
            key if controller_admin::SERVED.contains(&key) => {
                let image = self.metadata.image().into();
                let policy = Policy::new(&self.options, &image);
                let context = RequestContext::new(&header, client, &policy, self.env.now());
                let answer = controller_admin::answer(
                    &self.env,
                    (&self.options, &self.metadata),
                    context,
                    reader,
                );
                Box::pin(answer).await.map_err(malformed)
            }
            _ => Err(format!("{} is not for controllers", header.api.name)),
        }
    }

    async fn decide(&self, bytes: &[u8]) -> ControlResponse<'static> {
        let request = match Request::decode(bytes) {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!(%error, "a node's request cannot be decoded");
                let error_code = ErrorCode::InvalidRequest;
                return ControlResponse { error_code, ..Default::default() };
            }
        };
        if let Request::Heartbeat(heartbeat) = &request {
            self.deaths.on_heartbeat(heartbeat.broker);
            Report::behind(bytes).into_iter().for_each(|report| self.metadata.on_report(report));
        }
        let failed = |error_code| ControlResponse { error_code, ..Default::default() };
        match upgrade::decide(
            &self.env,
            &self.options.security.to_controllers(),
            &self.metadata,
            request,
        )
        .await
        {
            Ok(answer) => ControlResponse {
                error_code: ErrorCode::None,
                leader_id: self.leader(),
                answer: answer.reply.encode().into(),
                at: answer.at.to_wire(),
            },
            Err(RequestError::NotController { leader }) => ControlResponse {
                leader_id: leader.map_or(-1, |leader| leader.0),
                ..failed(ErrorCode::NotController)
            },
            Err(RequestError::Refused(journal::ProposeError::TooLarge { .. })) => {
                failed(ErrorCode::MessageTooLarge)
            }
            Err(RequestError::Refused(journal::ProposeError::NoSpace)) => {
                failed(ErrorCode::KafkaStorageError)
            }
            Err(error) => {
                tracing::debug!(%error, "nothing was decided for a node");
                failed(ErrorCode::CoordinatorNotAvailable)
            }
        }
    }

    /// Changes the voters, if this controller leads.
    async fn change(&self, request: &QuorumChangeRequest<'_>) -> QuorumChangeResponse<'static> {
        let add: Vec<(BrokerId, types::Voter)> = request
            .add
            .iter()
            .map(|new| {
                let directory = Some(Directory(new.directory));
                let endpoint = new.endpoint.to_owned();
                (BrokerId(new.node_id), types::Voter { directory, endpoint })
            })
            .collect();
        let remove: Vec<BrokerId> = request.remove.iter().map(BrokerId).collect();
        let status = self.metadata.status();
        let stays = |voter: &&Progress| !remove.contains(&voter.id);
        let silence = |voter: &&Progress| voter.heard.unwrap_or(Duration::MAX);
        let changed = match status.voters.iter().filter(stays).min_by_key(silence) {
            // A leader hands over before it goes; the new leader is asked again.
            Some(other) if status.leader == Some(status.me) && remove.contains(&status.me) => {
                let leader = Some(other.id);
                let handed = self.metadata.transfer(other.id).await;
                handed.and(Err(ProposeError::NotLeader { leader }.into()))
            }
            _ => self.metadata.change_voters(&add, &remove).await,
        };
        if let Err(error) = &changed {
            tracing::info!(%error, ?remove, "the change of the voters was not completed");
        }
        let error_code = changed.as_ref().err().map_or(ErrorCode::None, errors::of_quorum_change);
        QuorumChangeResponse {
            error_code,
            error_message: changed.err().map(|error| error.to_string().into()),
            leader_id: self.leader(),
        }
    }

    fn leader(&self) -> i32 {
        self.metadata.controller().map_or(-1, |leader| leader.0)
    }

    async fn news(&self, request: &MetadataFetchRequest) -> MetadataFetchResponse<'static> {
        let error = |error_code| MetadataFetchResponse { error_code, since: (&[]).into() };
        let Some(from) = Offset::from_wire(request.from) else {
            return error(ErrorCode::InvalidRequest);
        };
        if !self.metadata.gets_entries() {
            return error(ErrorCode::CoordinatorNotAvailable);
        }
        let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
        let late = self.env.sleep_until(self.env.now().after(wait));
        let stopped = async {
            let _ = self.stopping.reach(1).await;
        };
        let there = async {
            let _ = self.metadata.newer_than(from).await;
        };
        future::or(there, future::or(late, stopped)).await;
        let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0);
        match self.metadata.committed_since(from, bytes_max).await {
            Ok(since) => {
                let since = since.encode().into();
                MetadataFetchResponse { error_code: ErrorCode::None, since }
            }
            Err(why) => {
                tracing::debug!(%why, "cannot send metadata to a node");
                error(ErrorCode::CoordinatorNotAvailable)
            }
        }
    }
}

/// Idle connections to the other controllers, by `host:port`.
type Idle<E> = RefCell<BTreeMap<String, Vec<Link<E>>>>;

/// Delivers the quorum's messages until it has ended. Messages do not wait for each other.
pub(crate) async fn deliver_all<E: NetEnv>(
    env: E,
    connector: Arc<Connector>,
    metadata: Metadata<E>,
) {
    let idle: Rc<Idle<E>> = Rc::default();
    let told: Rc<RefCell<BTreeMap<_, Instant>>> = Rc::default();
    let outbox = metadata.outbox();
    while let Some(outbound) = outbox.next().await {
        let (env, connector, idle) = (env.clone(), connector.clone(), idle.clone());
        let told = told.clone();
        env.clone().spawn(Queue::Replication, async move {
            let (to, endpoint) = (outbound.to, outbound.endpoint.clone());
            if let Err(error) = deliver(&env, &connector, &idle, outbound).await
                && told.borrow().get(&to).is_none_or(|at| env.now().since(*at) >= WARN_EVERY)
            {
                told.borrow_mut().insert(to, env.now());
                tracing::warn!(%to, endpoint, %error, "a controller is unreachable");
            }
        });
    }
}

async fn deliver<E: NetEnv>(
    env: &E,
    connector: &Connector,
    idle: &Idle<E>,
    outbound: Outbound,
) -> Result<(), LinkError> {
    let within = DELIVERY_MAX + outbound.transfer_time();
    let Outbound { endpoint, message, reply, .. } = outbound;
    let known = idle.borrow_mut().get_mut(&endpoint).and_then(Vec::pop);
    let mut link = match known {
        Some(link) if !link.is_stale() => link,
        _ => Link::connect(env, connector, &endpoint, DELIVERY_MAX).await?,
    };
    let request = QuorumRequest { message: &message };
    let answer = match link.call(&request, 0, within).await {
        Ok(answer) => answer,
        Err(error) => {
            // The other idle connections are most likely dead too.
            idle.borrow_mut().remove(&endpoint);
            return Err(error);
        }
    };
    reply.send(answer.decode::<QuorumResponse<'_>>(0)?.message.into_owned());
    let mut idle = idle.borrow_mut();
    let links = idle.entry(endpoint).or_default();
    if links.len() < IDLE_LINKS_MAX {
        links.push(link);
    }
    Ok(())
}
