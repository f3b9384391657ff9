//! Keeps a client from writing under the producer id of another principal.
//!
//! Every reader sees producer ids. In Kafka, a client that may write to a topic can use one to take its producer's next
//! sequence, so that the real batch is acknowledged as a duplicate and lost. It can also fence that producer, or
//! write into its transaction.
//!
//! With an authorizer and `producer.id.ownership.enable`, an id carries a tag of the principal that it was given to. So every leader knows the owner
//! without any state. The tag needs no secret, because a client chooses neither its principal nor the other's id.
//! It fits another principal for one id in a million.
//!
//! ```text
//! bit 62: set · bits 42 to 61: the tag · bits 0 to 41: the number from the controller's block, plus the cluster's base
//! ```
//!
//! Each cluster has another base. So a producer that keeps running through a failover does not meet its id in the standby.
//!
//! A transactional id keeps its producer id when another principal takes it over. Its coordinator confirms that.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::transaction::request::Producer;
use engine::ids::ProducerId;
use wire::ErrorCode;

use super::context::RequestContext;
use super::group_offsets::Known;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::transactions::{Confirm, confirm};
use crate::limits::Tenant;

const TAGGED: i64 = 1 << 62;
const NUMBER: i64 = (1 << 42) - 1;

/// Most confirmations that a shard remembers. Then it forgets all, and asks again.
const CONFIRMED_MAX: usize = 10_000;

/// Most numbers of one cluster that get a tag.
const NUMBERS_MAX: i64 = 1 << 40;
/// The lowest base. Releases without one gave out the numbers below.
const BASE_MIN: i64 = 1 << 32;

/// Logs and clients keep ids, so this must never change: FNV-1a, with the finalizer of MurmurHash3.
fn hash(text: &str, number: i64) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325, step) ^ number.cast_unsigned();
    let hash = (hash ^ hash >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    (hash ^ hash >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53)
}

/// The id for a principal.
fn tagged(number: i64, principal: &str) -> ProducerId {
    ProducerId(TAGGED | (hash(principal, number) >> 2).cast_signed() & !NUMBER | number)
}

/// The first number of a cluster's tagged ids.
fn base(cluster: &str) -> i64 {
    BASE_MIN + (hash(cluster, 0) >> 1).cast_signed() % (NUMBER - NUMBERS_MAX - BASE_MIN)
}

impl RequestContext<'_> {
    /// Whether producer ids belong to principals.
    pub(super) fn has_producer_owners(&self) -> bool {
        self.has_authorizer() && self.policy.settings.producer_owners
    }

    /// The client's id for a number from a block. No two numbers become the same id.
    ///
    /// An id without an owner gets 20 random bits, and fits a number of JavaScript. So no client can write under the
    /// ids that come next.
    pub(super) fn producer_id(
        &self,
        ProducerId(number): ProducerId,
        cluster: &str,
        random: u64,
    ) -> ProducerId {
        match number {
            ..NUMBERS_MAX if self.has_producer_owners() => {
                tagged(base(cluster) + number, &self.principal.name)
            }
            ..=0xffff_ffff => ProducerId(1 << 52 | (random >> 44 << 32).cast_signed() | number),
            _ => ProducerId(number),
        }
    }

    /// Whether the id was given to another principal. A client with a broker's rights may use any.
    pub(super) fn is_foreign(&self, id: ProducerId) -> bool {
        id.0 >= TAGGED
            && self.has_producer_owners()
            && id != tagged(id.0 & NUMBER, &self.principal.name)
            && !self.may(Operation::ClusterAction, Resource::Cluster)
    }
}

/// The foreign ids that clients have taken over, with a hash of the transactional id: a client may lose its right to that.
#[derive(Default)]
struct Confirmed(RefCell<BTreeSet<(Tenant, u64, ProducerId)>>);

impl Confirmed {
    fn insert(&self, key: (Tenant, u64, ProducerId)) {
        let mut all = self.0.borrow_mut();
        if all.len() >= CONFIRMED_MAX {
            all.clear();
        }
        all.insert(key);
    }
}

/// Checks that a foreign producer is that of `transactional_id`, which the client must have the right to use.
/// A coordinator answers only by partition, so the question names one of `topic`. It changes nothing.
///
/// # Errors
/// The coordinator's. INVALID_PRODUCER_ID_MAPPING: the producer is another's.
pub(super) async fn check_taken_over<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    (transactional_id, producer): (&str, Producer),
    topic: &Known,
) -> Result<(), ErrorCode> {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(transactional_id);
    let (confirmed, key) = (shard.state::<Confirmed>(), (context.tenant(), hash, producer.id));
    if !confirmed.0.borrow().contains(&key) {
        let ask = Confirm {
            tenant: context.tenant(),
            transactional_id: transactional_id.to_owned(),
            producer,
            partitions: vec![(topic.name.to_string(), topic.id, vec![0])],
            adds: false,
            coordinator_epoch_min: 0,
        };
        confirm(shard, ask).await?;
        confirmed.insert(key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_never_change_and_seldom_fit_another_principal() {
        assert_eq!(tagged(7, "User:alice"), ProducerId(0x517a_8000_0000_0007));
        assert_eq!(tagged(NUMBER, "User:alice").0 & NUMBER, NUMBER);
        let fits = (0..1 << 22).filter(|&it| tagged(it, "User:app1") == tagged(it, "User:app2"));
        assert!(fits.count() < 16, "4 are expected");
    }

    #[test]
    fn clusters_give_out_numbers_far_from_each_other() {
        let mut bases = Vec::from_iter((0..100).map(|number| base(&format!("cluster-{number}"))));
        bases.sort_unstable();
        assert!(bases[0] >= BASE_MIN && bases[99] + NUMBERS_MAX <= NUMBER);
        assert!(bases.windows(2).all(|pair| pair[1] - pair[0] > 1 << 20), "{bases:?}");
    }

    #[test]
    fn confirmations_have_a_limit() {
        let confirmed = Confirmed::default();
        let counts = (0..=CONFIRMED_MAX as i64).map(|id| {
            confirmed.insert((Tenant::BROKER, 0, ProducerId(id)));
            confirmed.0.borrow().len()
        });
        assert_eq!(counts.max(), Some(CONFIRMED_MAX));
    }
}
