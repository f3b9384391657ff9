//! The context of a request: its header, its client, and the rules that hold for that client.
//!
//! Source: Kafka's `RequestContext`. [`super::authorizer`] and [`super::quotas`] add their methods to it.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;

use config::limits::LimitsConfig;
use coordinator::image::Image;
use engine::time::Instant;
use security::{Principal, Settings};
use wire::apis::Api;
use wire::{Encoded, Message, RequestHeader, encode_response_within};

use crate::broker::admission::usage::Usage;
use crate::broker::options::Options;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::Tenant;
use crate::limits::hits::Hits;

/// The kind of peer that a listener is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// Producers, consumers and tools.
    Client,
    /// Other brokers (`inter.broker.listener.name`). Followers fetch only here. A client's connection
    /// to that listener has the role [`Role::Client`] from its first request on.
    Replica,
    /// Nodes that talk to a controller (`controller.listener.names`).
    Controller,
}

/// A listener of this node.
#[derive(Clone, Debug)]
pub(crate) struct Listener {
    /// Its name in `listeners`. Responses give the addresses that brokers advertise under this name.
    pub name: String,
    /// The kind of peer that it is for.
    pub role: Role,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The listener that accepted the connection.
    pub listener: Listener,
    /// The client's address.
    pub peer: SocketAddr,
    /// `User:ANONYMOUS`, unless a certificate or SASL has proved another name.
    pub principal: Principal,
    /// Follows `principal`: see [`Client::log_in`].
    tenant: Tenant,
}

impl Client {
    /// A client that has not logged in.
    pub(crate) fn new(listener: Listener, peer: SocketAddr) -> Client {
        Client {
            listener,
            peer,
            principal: Principal::anonymous(),
            tenant: Tenant::of_host(peer.ip()),
        }
    }

    /// Gives it the name that it has proved.
    pub(crate) fn log_in(&mut self, principal: Principal) {
        self.tenant = Tenant::of(&principal, self.peer.ip());
        self.principal = principal;
    }

    /// The client as limits see it.
    pub(crate) fn tenant(&self) -> Tenant {
        self.tenant
    }
}

/// The ACLs and quotas that one request is checked against.
pub(crate) struct Policy<'p> {
    pub(super) settings: &'p Settings,
    pub(super) usage: &'p Usage,
    pub(super) limits: &'p LimitsConfig,
    pub(super) hits: &'p Hits,
    response_bytes_max: usize,
    /// Always the newest. Thousands of requests that wait must not each keep another version.
    /// So a verdict may change at any `await`: a handler keeps those that shape its response.
    pub(super) image: &'p RefCell<Arc<Image>>,
    /// Whether the audit trail has a denial of this request already.
    pub(super) is_denied: Cell<bool>,
}

impl<'p> Policy<'p> {
    /// The rules of a node with these options and this metadata.
    pub(crate) fn new(options: &'p Options, image: &'p RefCell<Arc<Image>>) -> Policy<'p> {
        let (settings, usage) = (&options.broker.security, &*options.usage);
        let (limits, hits) = (&options.broker.limits, &options.metrics.limits);
        let response_bytes_max = options.sizing.response_bytes();
        Policy {
            settings,
            usage,
            limits,
            hits,
            response_bytes_max,
            image,
            is_denied: Cell::new(false),
        }
    }

    /// The rules of a shard.
    pub(crate) fn of<E: NetEnv>(shard: &'p Shard<E>) -> Policy<'p> {
        Policy::new(shard.options(), &shard.metadata.image)
    }
}

/// Everything that a handler knows about a request besides its body.
#[derive(Clone, Copy)]
pub(crate) struct RequestContext<'c> {
    /// The API.
    pub api: &'static Api,
    /// The version of the request, and of its response.
    pub version: i16,
    /// The client's number for the request.
    pub correlation_id: i32,
    /// The client's name for itself. Nothing proves it.
    pub client_id: Option<&'c str>,
    /// The client's authenticated name.
    pub principal: &'c Principal,
    /// The listener that accepted the connection.
    pub listener: &'c Listener,
    /// The client's address.
    pub peer: SocketAddr,
    /// When its handler began. For Produce and Fetch, when the last byte of the request arrived.
    pub begun_at: Instant,
    pub(super) tenant: Tenant,
    pub(super) policy: &'c Policy<'c>,
}

impl<'c> RequestContext<'c> {
    /// The client as limits see it.
    pub(crate) fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// The context of the request with this header.
    pub(crate) fn new(
        header: &RequestHeader<'c>,
        client: &'c Client,
        policy: &'c Policy<'c>,
        begun_at: Instant,
    ) -> Self {
        let RequestHeader { api, version, correlation_id, client_id } = *header;
        let Client { listener, peer, principal, tenant } = client;
        RequestContext {
            api,
            version,
            correlation_id,
            client_id,
            principal,
            listener,
            peer: *peer,
            begun_at,
            tenant: *tenant,
            policy,
        }
    }

    /// Encodes the response. The pipeline sets its throttle time.
    pub(crate) fn encode<'a>(&self, response: &impl Message<'a>) -> Encoded {
        encode_response_within(
            response,
            self.version,
            self.correlation_id,
            self.policy.response_bytes_max,
        )
    }

    /// The context of an anonymous Metadata request on the listener `here`.
    #[cfg(test)]
    pub(super) fn of_test(version: i16) -> RequestContext<'static> {
        let listener = Listener { name: "here".into(), role: Role::Client };
        let client = Client::new(listener, ([127, 0, 0, 1], 1).into());
        let (settings, usage, limits, hits) =
            Box::leak(Box::<(Settings, Usage, LimitsConfig, Hits)>::default());
        let policy = Policy {
            settings,
            usage,
            limits,
            hits,
            response_bytes_max: usize::MAX,
            image: Box::leak(Box::new(Arc::new(Image::empty()).into())),
            is_denied: Cell::new(false),
        };
        let api = wire::apis::lookup(3).expect("Metadata is served");
        let header = RequestHeader { api, version, correlation_id: 0, client_id: None };
        let (client, policy) = Box::leak(Box::new((client, policy)));
        RequestContext::new(&header, client, policy, Instant::ZERO)
    }
}
