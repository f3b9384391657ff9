//! Decides whether a principal may do an operation on a resource, and writes the audit trail.
//!
//! Without `authorizer.class.name` everything is allowed. With it, the first rule that applies decides:
//! `super.users`, an ACL that denies, an ACL that allows, `allow.everyone.if.no.acl.found`. If none
//! applies, the operation is denied. Source: Kafka's `StandardAuthorizer` (KIP-801).
//!
//! Handlers call `RequestContext::authorize` themselves, because most APIs refuse single topics or
//! groups of a request and serve the others.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Decision, Operation, Resource};
use coordinator::cluster::usage::Owner;
use coordinator::group::consumer::topics::Visible;
use coordinator::image::Image;
use security::{Principal, Settings};
use wire::ErrorCode;
use wire::metadata::OPERATIONS_UNKNOWN;

use super::context::{Client, Policy, RequestContext, Role};
use crate::broker::admission::usage::Meter;
use crate::broker::errors;
use crate::broker::options::Options;
use crate::limits::Limit;

/// The log target of denied requests and failed logins. Its lines have a rate limit of their own, so
/// that a flood of them cannot hide a change.
pub const AUDIT_DENIED: &str = "audit::denied";
/// The log target of administrative changes. None of its lines is left out: a client that has used up
/// its part of the trail is refused further changes for a while.
pub const AUDIT_CHANGE: &str = "audit::change";
/// The log target of changes through the console. Its lines have a rate limit of their own.
pub const AUDIT_CONSOLE: &str = "audit::console";

/// How far a client may be ahead of `audit.log.bytes.per.second`: about 30,000 lines.
const TRAIL_AHEAD_MAX: Duration = Duration::from_secs(100);
/// Bytes that the log adds to each line.
const STAMP_BYTES: usize = 50;

/// Whether a client may do the operation, and the rule that says so.
pub(crate) fn decide<'i>(
    settings: &Settings,
    image: &'i Image,
    (principal, peer): (&Principal, SocketAddr),
    operation: Operation,
    resource: Resource<'_>,
) -> (bool, &'i dyn fmt::Display) {
    if !settings.authorizer {
        return (true, &"no authorizer");
    }
    if settings.super_users.contains(&principal.name) {
        return (true, &"super.users");
    }
    match image.cluster().acls().decide(
        &principal.name,
        peer.ip().to_canonical(),
        operation,
        resource,
    ) {
        Decision::Allowed(acl) => (true, acl),
        Decision::Denied(acl) => (false, acl),
        Decision::TooMany => (false, &"too many ACLs apply to this client and resource"),
        Decision::NoAcl if settings.allow_if_no_acl => (true, &"allow.everyone.if.no.acl.found"),
        Decision::NoAcl | Decision::NoMatch => (false, &"no ACL allows it"),
    }
}

impl Policy<'_> {
    /// Whether the client is another broker on the listener for those.
    pub(crate) fn is_peer(&self, Client { listener, peer, principal, .. }: &Client) -> bool {
        let (operation, who) = (Operation::ClusterAction, (principal, *peer));
        listener.role == Role::Replica
            && decide(self.settings, &self.image.borrow(), who, operation, Resource::Cluster).0
    }
}

impl RequestContext<'_> {
    /// Whether ACLs are enforced.
    pub(crate) fn has_authorizer(&self) -> bool {
        self.policy.settings.authorizer
    }

    fn decide<'i>(
        &self,
        image: &'i Image,
        operation: Operation,
        resource: Resource<'_>,
    ) -> (bool, &'i dyn fmt::Display) {
        let settings = self.policy.settings;
        // A controller listens before it has the metadata, so its ACLs may be missing or out of date.
        if self.listener.role == Role::Controller
            && settings.authorizer
            && !settings.super_users.contains(&self.principal.name)
        {
            return (false, &"a controller listener admits only super.users");
        }
        decide(settings, image, (self.principal, self.peer), operation, resource)
    }

    /// Checks an operation that the client asked for. The audit trail gets the first denial of a request,
    /// and each administrative operation that is allowed.
    ///
    /// # Errors
    /// The `…_AUTHORIZATION_FAILED` of the resource's type. THROTTLING_QUOTA_EXCEEDED if the client
    /// has used up its part of the audit trail.
    pub(crate) fn authorize(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorCode> {
        use Operation::{Alter, AlterConfigs, Create, CreateTokens, Delete};
        let image = self.policy.image.borrow();
        let (is_allowed, rule) = self.decide(&image, operation, resource);
        if is_allowed {
            if matches!(operation, Create | Delete | Alter | AlterConfigs | CreateTokens) {
                self.announce(format_args!("allowed {operation:?} on {resource:?} by {rule}"))?;
            }
            return Ok(());
        }
        if !self.policy.is_denied.replace(true) {
            let what = format_args!("denied {operation:?} on {resource:?}: {rule}");
            tracing::info!(target: AUDIT_DENIED, "{}", self.audit_line(what));
        }
        Err(errors::of_denial(resource))
    }

    /// Checks the creation or deletion of a topic. The same right on the cluster covers all topics.
    pub(super) fn authorize_topic_or_cluster(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<(), ErrorCode> {
        let topic = Resource::Topic(name);
        match self.decide(&self.policy.image.borrow(), operation, Resource::Cluster) {
            (true, rule) => {
                self.announce(format_args!("allowed {operation:?} on {topic:?} by {rule}"))
            }
            (false, _) => self.authorize(operation, topic),
        }
    }

    /// The test for topics that the client may describe, for use on another shard. `None`: all topics.
    pub(super) fn visible_topics(&self, options: &Arc<Options>) -> Option<Arc<Visible>> {
        if !self.has_authorizer() {
            return None;
        }
        let (options, principal, peer) = (options.clone(), self.principal.clone(), self.peer);
        Some(Arc::new(move |image: &Image, name: &str| {
            let (settings, topic) = (&options.broker.security, Resource::Topic(name));
            decide(settings, image, (&principal, peer), Operation::Describe, topic).0
        }))
    }

    /// Checks an operation without an audit line, for a handler that filters a list.
    pub(crate) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.decide(&self.policy.image.borrow(), operation, resource).0
    }

    /// The sender of a change. `None`: an operator, whom the authorizer lets alter the cluster.
    pub(super) fn owner(&self) -> Option<Owner> {
        let is_operator = self.has_authorizer() && self.may(Operation::Alter, Resource::Cluster);
        (!is_operator).then(|| Owner(self.tenant().to_wire()))
    }

    /// Whether the operation is allowed on at least one topic name (KIP-679).
    pub(crate) fn may_any_topic(&self, operation: Operation) -> bool {
        let image = self.policy.image.borrow();
        let (acls, host) = (image.cluster().acls(), self.peer.ip().to_canonical());
        // No topic has this name, so only the rules for all topics apply to it.
        self.may(operation, Resource::Topic("?"))
            || acls.allows_any_topic(&self.principal.name, host, operation)
    }

    /// The operations that are allowed on a resource, one bit each (`authorized_operations`, KIP-430).
    pub(crate) fn operations(&self, resource: Resource<'_>) -> i32 {
        let allowed =
            resource.operations().iter().filter(|&&operation| self.may(operation, resource));
        allowed.map(|&operation| 1 << operation as i8).sum()
    }

    /// The same if the client has asked for them. Those of the cluster need the right to describe it.
    pub(crate) fn operations_if(&self, is_asked: bool, resource: Resource<'_>) -> i32 {
        match resource {
            _ if !is_asked => OPERATIONS_UNKNOWN,
            Resource::Cluster if !self.may(Operation::Describe, resource) => 0,
            _ => self.operations(resource),
        }
    }

    /// Writes an administrative change to the audit trail.
    pub(crate) fn audit(&self, change: fmt::Arguments<'_>) {
        if self.has_trail() {
            let line = self.audit_line(change);
            self.charge_trail(STAMP_BYTES + line.len());
            tracing::info!(target: AUDIT_CHANGE, "{line}");
        }
    }

    /// The same before the change is made. It must not be made if the trail has no room for it.
    fn announce(&self, change: fmt::Arguments<'_>) -> Result<(), ErrorCode> {
        self.may_change().map(|()| self.audit(change))
    }

    /// Refuses with THROTTLING_QUOTA_EXCEEDED while the client has used up its part of the trail.
    pub(super) fn may_change(&self) -> Result<(), ErrorCode> {
        if !self.has_trail() || self.charge_trail(0).is_zero() {
            return Ok(());
        }
        self.policy.hits.record(Limit::AuditRate, self.tenant(), self.begun_at);
        Err(ErrorCode::ThrottlingQuotaExceeded)
    }

    /// A node keeps an audit trail if it has an authorizer or an `audit.log.file`.
    fn has_trail(&self) -> bool {
        self.has_authorizer() || self.policy.settings.audit_file.is_some()
    }

    /// Returns how long the client then has to pause.
    fn charge_trail(&self, bytes: usize) -> Duration {
        let rate = self.policy.limits.audit_bytes_per_second as f64;
        let meter = Meter::new((AUDIT_CHANGE, self.tenant()), rate, TRAIL_AHEAD_MAX);
        self.policy.usage.charge(meter, bytes as f64, self.begun_at)
    }

    /// Names come from clients: they stand last, where a long one hides nothing, and cannot start a line.
    fn audit_line(&self, what: fmt::Arguments<'_>) -> String {
        let RequestContext { principal, peer, listener, api, .. } = self;
        let line =
            format!("{} from {peer} on {}, {}: {what}", principal.name, listener.name, api.name);
        line.replace(char::is_control, "?")
    }
}
