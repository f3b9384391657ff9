//! Divides a limit among clients, so that none of them can use it up.
//!
//! The lower half of a limit is open to all. Of the upper half, a client may take half as much as is
//! still free. One client thus stops at two thirds of the limit, and all others go on.
//!
//! Requests are charged by an estimate. Each count of the real use corrects the latest charges, so a
//! client whose state comes and goes owes nothing.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr};

use coordinator::cluster::usage::{Owner, Part};
use coordinator::image::Image;
use engine::env::Env;
use engine::ids::TopicId;
use security::Principal;

/// Most clients with an account of their own. Further ones share one.
const TENANTS_MAX: usize = 10_000;
/// A count raises a charge at most this many times. More growth has another cause, such as a failover.
const CORRECTION_MAX: i64 = 16;

/// A client as limits see it: its principal, or its host if it has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tenant(u64);

impl Tenant {
    /// The broker itself, and all work whose client is not known.
    pub const BROKER: Tenant = Tenant(0);

    /// The tenant of a connection.
    pub fn of(principal: &Principal, from: IpAddr) -> Tenant {
        let mut hasher = DefaultHasher::new();
        match &*principal.name {
            "User:ANONYMOUS" => host_of(from).hash(&mut hasher),
            name => name.hash(&mut hasher),
        }
        Tenant(hasher.finish())
    }

    /// The tenant that the calling task works for.
    pub fn of_task(env: &impl Env) -> Tenant {
        Tenant(env.tenant())
    }

    /// From now on the calling task works for this tenant, and shares its part of the shard's time.
    pub fn adopt_task(self, env: &impl Env) {
        env.set_tenant(self.0);
    }

    /// As one broker names it to another.
    pub fn to_wire(self) -> i64 {
        self.0.cast_signed()
    }

    /// The reverse. `None` from a release that names none.
    pub fn from_wire(wire: i64) -> Option<Tenant> {
        (wire != -1).then_some(Tenant(wire.cast_unsigned()))
    }

    /// Stands for the unknown client that uses a transactional id.
    pub fn of_key(key: &str) -> Tenant {
        let mut hasher = DefaultHasher::new();
        (0u8, key).hash(&mut hasher);
        Tenant(hasher.finish())
    }
}

/// The payer of the background work on a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Account {
    Client(Owner),
    /// The topics of an operator have no owner.
    Topic(TopicId),
}

impl Account {
    pub fn of(image: &Image, topic: TopicId) -> Account {
        let owner = image.cluster().usage().owner(&Part::Topic(topic));
        owner.map_or(Account::Topic(topic), Account::Client)
    }

    /// As the engine knows it: [`LogConfig::owner`](engine::config::LogConfig::owner).
    pub fn number(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// The address that identifies a host. An IPv6 host has all addresses of a 64-bit network.
pub fn host_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    }
}

/// The use of one limit.
#[derive(Debug, Default)]
pub struct Shares {
    /// The use at the last count, and all charges since.
    counted: i64,
    charged: i64,
    /// The same for each client, in the upper half.
    tenants: BTreeMap<Tenant, (i64, i64)>,
    /// The use that the last count left out.
    ignored: i64,
}

impl Shares {
    /// Charges `units` of `max` to a client. False: it has had its share.
    pub fn take(&mut self, tenant: Tenant, units: usize, max: usize) -> bool {
        let (units, max) = (units as i64, max as i64);
        let used = self.counted + self.charged + units;
        if used > max / 2 {
            let has_own = self.tenants.len() < TENANTS_MAX || self.tenants.contains_key(&tenant);
            let (counted, charged) =
                self.tenants.entry(if has_own { tenant } else { Tenant::BROKER }).or_default();
            if *counted + *charged + units > (max - used) / 2 {
                return false;
            }
            *charged += units;
        }
        self.charged += units;
        true
    }

    /// Whether a client that takes `units` can still grow by a quarter of its part of the upper half.
    pub fn has_spare(&self, tenant: Tenant, units: usize, max: usize) -> bool {
        let own = self.tenants.get(&tenant).map_or(0, |(counted, charged)| counted + charged);
        Shares::would_take(
            (self.counted + self.charged, own),
            units + (own as usize + units) / 4,
            max,
        )
    }

    fn would_take((counted, own): (i64, i64), units: usize, max: usize) -> bool {
        Shares { counted, tenants: [(Tenant::BROKER, (own, 0))].into(), ..Shares::default() }.take(
            Tenant::BROKER,
            units,
            max,
        )
    }

    /// Whether a client could take `units` if the next count found no growth.
    pub fn may_fit_later(&self, tenant: Tenant, units: usize, max: usize) -> bool {
        let own = self.tenants.get(&tenant).map_or(0, |(counted, _)| *counted);
        Shares::would_take((self.counted, own), units, max)
    }

    /// Takes note of each client's real use. The upper half is divided in proportion.
    ///
    /// A client counts for at most three quarters of the limit. Estimates that were too low then cost
    /// memory, but they do not lock the other clients out.
    pub fn count_each(&mut self, held: &BTreeMap<Tenant, usize>, max: usize) {
        let most = |tenant| if tenant == Tenant::BROKER { usize::MAX } else { max / 4 * 3 };
        let held = BTreeMap::from_iter(held.iter().map(|(&it, &units)| (it, units.min(most(it)))));
        let used: usize = held.values().sum();
        let upper = used.saturating_sub(max / 2) as u128;
        let part = |units: usize| (upper * units as u128 / used.max(1) as u128) as i64;
        let large = held.iter().filter(|(_, units)| **units > used / (TENANTS_MAX / 2));
        self.tenants = large.map(|(tenant, units)| (*tenant, (part(*units), 0))).collect();
        (self.counted, self.charged) = (used as i64, 0);
    }

    /// Whether a client has been charged in the upper half.
    pub fn knows(&self, tenant: Tenant) -> bool {
        self.tenants.contains_key(&tenant)
    }

    /// Takes note of the real use, where charges are exact. `most` tells how much a client can still have,
    /// if that is known.
    ///
    /// Use that nobody was charged for, such as that of partitions taken over, counts only up to three
    /// quarters of the limit: it must not lock all clients out.
    pub fn count_exact(&mut self, used: usize, most: impl Fn(Tenant) -> Option<usize>, max: usize) {
        let (used, max) = (used as i64, max as i64);
        let charged = self.counted + std::mem::take(&mut self.charged);
        self.ignored = self.ignored.max(used - charged).min(used - max / 4 * 3).max(0);
        self.counted = used - self.ignored;
        let upper = self.counted - max / 2;
        self.tenants.retain(|tenant, (counted, charged)| {
            let most = most(*tenant).map_or(upper, |most| upper.min(most as i64));
            *counted = most.min(*counted + std::mem::take(charged));
            *counted > 0
        });
    }

    /// Takes note of the real use, where it is not known whose it is.
    pub fn count(&mut self, used: usize, max: usize) {
        let (used, upper) = (used as i64, used.saturating_sub(max / 2) as i64);
        let all = std::mem::take(&mut self.charged).max(1);
        let growth = used - std::mem::replace(&mut self.counted, used);
        let growth = growth.min(all * CORRECTION_MAX);
        self.tenants.retain(|_, (counted, charged)| {
            let part = i128::from(growth) * i128::from(std::mem::take(charged)) / i128::from(all);
            *counted = upper.min(*counted + part as i64);
            *counted > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs store tenants, and Rust does not promise its hash. These values are SipHash-1-3 with a key of zeros.
    #[test]
    fn a_client_is_the_same_tenant_with_every_compiler() {
        let of = |user| Tenant::of(&Principal::of_user(user), [10, 0, 0, 1].into()).0;
        assert_eq!([of("a"), of("ANONYMOUS")], [6759337740114777390, 3514507090375589212]);
    }

    #[test]
    fn use_that_was_taken_over_leaves_room_but_not_without_end() {
        let (mut shares, mut used) = (Shares::default(), 16_000);
        shares.count_exact(used, |_| None, 12_000);
        while shares.take(Tenant(1), 1, 12_000) && used < 99_000 {
            used += 1;
            shares.count_exact(used, |_| None, 12_000);
        }
        assert_eq!(used, 17_000);
        // Another client's use comes and goes.
        for _ in 0..10 {
            assert!(shares.take(Tenant(2), 600, 12_000));
            shares.count_exact(used + 600, |_| None, 12_000);
            shares.count_exact(used, |tenant| (tenant == Tenant(2)).then_some(0), 12_000);
        }
        assert!(!shares.take(Tenant(1), 1, 12_000));
    }

    #[test]
    fn one_client_stops_at_two_thirds_however_wrong_the_estimates_are() {
        for real in [1, 4, 40] {
            let (mut shares, mut used) = (Shares::default(), 0);
            while shares.take(Tenant(1), 4, 9_000) {
                used += real;
                shares.count(used, 9_000);
            }
            assert!((5_900..6_100).contains(&used), "{used}");
            // State that comes and goes uses up no share.
            for _ in 0..100 {
                assert!(shares.take(Tenant(2), 500, 9_000));
                shares.count(used, 9_000);
            }
            assert!(!shares.take(Tenant(1), 4, 9_000));
            shares.count(0, 9_000);
            assert!(shares.tenants.is_empty() && shares.take(Tenant(1), 4, 9_000));
        }
    }

    #[test]
    fn a_busy_client_is_not_blamed_for_the_growth_of_a_slow_one() {
        let (mut shares, mut held) = (Shares::default(), BTreeMap::from([(Tenant(2), 10)]));
        while shares.take(Tenant(1), 1, 9_000) {
            assert!(shares.take(Tenant(2), 500, 9_000));
            *held.entry(Tenant(1)).or_default() += 1;
            shares.count_each(&held, 9_000);
        }
        assert!((5_900..6_000).contains(&held[&Tenant(1)]), "{held:?}");
    }

    #[test]
    fn a_client_beyond_the_whole_limit_locks_out_only_itself() {
        let mut shares = Shares::default();
        shares.count_each(&BTreeMap::from([(Tenant(1), 20_000)]), 9_000);
        assert_eq!([1, 2].map(|it| shares.take(Tenant(it), 1, 9_000)), [false, true]);
    }

    #[test]
    fn only_a_count_makes_a_refusal_final() {
        let mut shares = Shares::default();
        while shares.take(Tenant(1), 100, 9_000) {}
        assert!(shares.may_fit_later(Tenant(1), 100, 9_000));
        shares.count_each(&BTreeMap::from([(Tenant(1), 6_000)]), 9_000);
        assert!(!shares.may_fit_later(Tenant(1), 100, 9_000));
    }

    #[test]
    fn any_number_of_clients_keeps_the_limit() {
        let mut shares = Shares::default();
        let taken = (0..3 * TENANTS_MAX).filter(|n| shares.take(Tenant(*n as u64), 1, 100)).count();
        assert_eq!((taken, shares.tenants.len()), (98, TENANTS_MAX + 1));
    }
}
