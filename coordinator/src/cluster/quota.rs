//! Client quotas (KIP-13, KIP-55, KIP-546): their entities, keys and precedence.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::map::SharedMap;

/// The key of the only quota that an address can have, in connections per second (KIP-612).
pub const CONNECTION_RATE: &str = "connection_creation_rate";
/// Kafka's entity types, in the order of [`Entity::names`].
pub const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];
/// The name of the default entity of a type. No other entity has an empty name.
pub const DEFAULT: &str = "";

/// A quota of users and client ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Bytes per second that a client produces (KIP-13).
    Produce,
    /// Bytes per second that a client fetches (KIP-13).
    Fetch,
    /// Percent of one thread's time (KIP-124).
    RequestPercentage,
    /// Partitions per second that a client creates or deletes (KIP-599).
    ControllerMutations,
}

impl Kind {
    /// Kafka's name of it.
    pub fn key(self) -> &'static str {
        match self {
            Kind::Produce => "producer_byte_rate",
            Kind::Fetch => "consumer_byte_rate",
            Kind::RequestPercentage => "request_percentage",
            Kind::ControllerMutations => "controller_mutation_rate",
        }
    }
}

/// The quota that applies to a client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota {
    /// The limit: finite and above 0.
    pub value: f64,
    /// Whether each user has a counter of its own.
    pub by_user: bool,
    /// Whether each client id has a counter of its own.
    pub by_client: bool,
}

/// A limit. Two are equal if their bits are.
#[derive(Clone, Copy, Debug)]
pub struct Value(pub f64);

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Value {}

/// The clients that a quota is set for. Each part is absent, [`DEFAULT`] or a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entity {
    /// The user, without `User:`.
    pub user: Option<String>,
    /// The client id.
    pub client_id: Option<String>,
    /// The address, as [`address`] spells it. It excludes the other parts.
    pub ip: Option<String>,
}

impl Entity {
    /// Its parts, in the order of [`ENTITY_TYPES`].
    pub fn names(&self) -> [Option<&str>; 3] {
        [self.user.as_deref(), self.client_id.as_deref(), self.ip.as_deref()]
    }

    /// The type and name of each part that it has. A default has no name.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let parts = ENTITY_TYPES.into_iter().zip(self.names());
        parts.filter_map(|(kind, name)| Some((kind, Some(name?).filter(|name| *name != DEFAULT))))
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.parts().map(|(kind, name)| (kind, name.unwrap_or("<default>")));
        f.debug_map().entries(parts).finish()
    }
}

/// The one spelling of an IP address; `None` if `text` is no address.
pub fn address(text: &str) -> Option<String> {
    text.parse::<IpAddr>().ok().map(|address| address.to_canonical().to_string())
}

/// The limits of one entity, by key; never empty.
pub type Values = BTreeMap<String, Value>;

/// All quotas of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Quotas(SharedMap<Arc<Entity>, Arc<Values>>);

impl Quotas {
    /// Whether no quota is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of entities.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// All entities with their limits.
    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &Values)> {
        self.0.iter().map(|(entity, values)| (&**entity, &**values))
    }

    /// The limits of the entity with exactly these [`Entity::names`].
    pub fn of(&self, names: [Option<&str>; 3]) -> Option<&Values> {
        let (entity, values) = self.0.iter_after(|entity| entity.names() < names).next()?;
        (entity.names() == names).then_some(values)
    }

    /// The most specific quota of a client: the user counts before the client id, and a name before
    /// a default (KIP-55). An empty client id gets the default's quota.
    pub fn find(&self, user: &str, client_id: &str, kind: Kind) -> Option<Quota> {
        let choices = |name| [Some(name), Some(DEFAULT), None].into_iter();
        choices(user).find_map(|user| {
            choices(client_id).find_map(|client| {
                let value = self.of([user, client, None])?.get(kind.key())?.0;
                Some(Quota { value, by_user: user.is_some(), by_client: client.is_some() })
            })
        })
    }

    /// The connections per second that an address may open (KIP-612).
    pub fn connection_rate(&self, from: IpAddr) -> Option<f64> {
        let of = |ip: &str| Some(self.of([None, None, Some(ip)])?.get(CONNECTION_RATE)?.0);
        of(&from.to_canonical().to_string()).or_else(|| of(DEFAULT))
    }

    pub(super) fn set(&mut self, entity: &Entity, values: &Values) {
        match values.is_empty() {
            true => self.0.remove(entity),
            false => self.0.insert(Arc::new(entity.clone()), Arc::new(values.clone())),
        };
    }
}
