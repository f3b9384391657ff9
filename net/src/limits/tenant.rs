//! The one identity that limits know.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr};

use engine::env::Env;
use security::Principal;

/// The principal of a client that has not logged in.
const ANONYMOUS: &str = "User:ANONYMOUS";
/// Most characters of a principal that a warning shows.
const NAME_CHARS_MAX: usize = 200;

/// A client as limits see it: its principal, or its host if it has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tenant(u64);

impl Tenant {
    /// The broker itself, and all work whose client is not known.
    pub const BROKER: Tenant = Tenant(0);
    /// The work that coordinators do for all their clients, such as writing markers. Unlike the broker's own
    /// work, it shares a busy shard with the clients.
    pub const COORDINATORS: Tenant = Tenant(1);

    /// The tenant of a connection.
    pub fn of(principal: &Principal, from: IpAddr) -> Tenant {
        match &*principal.name {
            ANONYMOUS => Tenant::of_host(from),
            name => Tenant::hashed(name),
        }
    }

    /// The tenant of a connection before its login.
    pub fn of_host(from: IpAddr) -> Tenant {
        Tenant::hashed(host_of(from))
    }

    /// A tenant for work that no connection asks for.
    pub fn of_key(key: &str) -> Tenant {
        Tenant::hashed((0u8, key))
    }

    fn hashed(identity: impl Hash) -> Tenant {
        let mut hasher = DefaultHasher::new();
        identity.hash(&mut hasher);
        Tenant(hasher.finish())
    }

    /// The name of [`Tenant::of`] these, for warnings. Clients choose principals, so it is short and has one line.
    pub fn name_of(principal: &Principal, from: IpAddr) -> String {
        match &*principal.name {
            ANONYMOUS => host_of(from).to_string(),
            name => {
                name.chars().take(NAME_CHARS_MAX).collect::<String>().replace(char::is_control, "?")
            }
        }
    }

    /// The tenant that the calling task works for.
    pub fn of_task(env: &impl Env) -> Tenant {
        Tenant(env.task_group())
    }

    /// From now on the calling task works for this tenant, and shares its part of the shard's time.
    pub fn adopt_task(self, env: &impl Env) {
        env.set_task_group(self.0);
    }

    /// As a request to the controller names it.
    pub fn to_wire(self) -> i64 {
        self.0.cast_signed()
    }
}

/// The address that identifies a host. An IPv6 host has all addresses of a 64-bit network.
pub fn host_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    }
}

#[test]
fn a_tenant_is_a_principal_or_a_host() {
    let of = |user: &str, address: &str| {
        let (principal, from) = (Principal::of_user(user), address.parse().expect("an address"));
        (Tenant::of(&principal, from), Tenant::name_of(&principal, from))
    };
    assert_eq!(of("a", "10.0.0.1"), of("a", "10.0.0.2"));
    assert_ne!(of("ANONYMOUS", "10.0.0.1").0, of("ANONYMOUS", "10.0.0.2").0);
    assert_eq!(of("ANONYMOUS", "fd00::1"), of("ANONYMOUS", "fd00::2"));
    assert_eq!([of("a\nb", "::1").1, of("ANONYMOUS", "10.0.0.1").1], ["User:a?b", "10.0.0.1"]);
}
