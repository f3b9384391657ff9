//! All rules of a cluster, indexed for the check that each request pays.
//!
//! Each resource type has a radix tree of names. One walk along a resource's name passes all its
//! prefixed rules and ends at its literal ones. The rules of a node are sorted by principal and
//! network, so a check skips those of other users and hosts. It allocates nothing. Copies share their nodes; a change copies one path.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::{
    Acl, EVERY_USER, Filter, Operation, PatternType, Permission, Resource, ResourceType, WILDCARD,
};
use crate::cluster::map::SharedMap;

/// The result of a check, as in Kafka's `StandardAuthorizer` (KIP-801).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// This rule allows the operation, and none denies it.
    Allowed(&'a Acl),
    /// This rule denies it.
    Denied(&'a Acl),
    /// The resource has rules, but none for this principal, host and operation.
    NoMatch,
    /// The resource has no rules (see `allow.everyone.if.no.acl.found`).
    NoAcl,
    /// About a thousand rules apply to this one client and resource, or over sixty nested prefixes and lengths of
    /// networks. An unread one may deny the operation, so it is denied. Kafka has no such limit.
    TooMany,
}

/// Most steps of a check: some microseconds. A request may need 100,000 checks. Reading a rule is one step.
const STEPS_MAX: usize = 1 << 10;
/// The steps of a search among the rules of a node.
const SEARCH_STEPS: usize = 8;

/// A set of rules.
#[derive(Clone, Debug, Default)]
pub struct Acls {
    /// Each with its principal's name, of which there is one copy.
    all: SharedMap<Arc<Acl>, Arc<str>>,
    /// By the code of the resource type.
    trees: [Option<Arc<Node>>; 8],
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// The bytes that follow the one by which the parent found this node.
    label: Box<[u8]>,
    /// The byte that leads to `children[0]`.
    lowest: u8,
    children: Vec<Option<Arc<Node>>>,
    prefixed: Rules,
    literal: Rules,
}

/// Rules in order, in chunks: a change moves the rules of one chunk. No chunk is empty.
#[derive(Clone, Debug, Default)]
struct Rules(Vec<Vec<Rule>>);

/// Most rules of a chunk.
const CHUNK_RULES_MAX: usize = 256;

impl Rules {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The chunk and the place in it of the first rule that is not `before`, or of the end.
    fn find(&self, before: impl Fn(&Rule) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.0.split_last() else { return (0, 0) };
        let chunk = others.partition_point(|chunk| chunk.last().is_some_and(&before));
        (chunk, self.0[chunk].partition_point(before))
    }

    /// Visits the rules that may apply to a client: one search for each length of network that the
    /// principals with this hash have. Stops once `steps` is beyond [`STEPS_MAX`].
    fn visit<'a>(
        &'a self,
        principal: u32,
        client: IpAddr,
        steps: &mut usize,
        mut visit: impl FnMut(&'a Rule),
    ) {
        let mut key = Key { principal, bits: 0, network: 0 };
        while *steps <= STEPS_MAX {
            *steps += SEARCH_STEPS;
            let (chunk, at) = self.find(|rule| rule.key < key);
            let mut rules = self.0[chunk..].iter().flatten().skip(at);
            let other = rules.find(|rule| {
                if rule.key == key {
                    *steps += 1;
                    visit(rule);
                }
                rule.key != key || *steps > STEPS_MAX
            });
            let Some(other) = other.filter(|other| other.key.principal == principal) else {
                return;
            };
            key = Key::new(principal, Host::Network(client, other.key.bits.max(key.bits + 1)));
        }
    }

    /// Calls `change` with the chunk that `acl` belongs to, and its place there.
    fn change(&mut self, acl: &Acl, change: impl FnOnce(&mut Vec<Rule>, usize)) {
        let key = (Key::of(acl), acl);
        let (chunk, at) = self.find(|rule| (rule.key, &*rule.acl) < key);
        if self.is_empty() {
            self.0 = vec![Vec::new()];
        }
        let rules = &mut self.0[chunk];
        change(rules, at);
        if rules.is_empty() {
            self.0.remove(chunk);
        } else if rules.len() > CHUNK_RULES_MAX {
            let upper = rules.split_off(CHUNK_RULES_MAX / 2);
            self.0.insert(chunk + 1, upper);
        }
    }
}

/// The place of a rule among those of its node. Rules with the same key may still differ in all three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// See [`hash`].
    principal: u32,
    /// How many bits of the client's address count. 0 for any host, 129 for none.
    bits: u8,
    /// A hash of those bits.
    network: u32,
}

impl Key {
    fn new(principal: u32, host: Host) -> Key {
        let (address, bits) = match host {
            Host::Any => (0, 0),
            Host::Network(IpAddr::V4(own), bits) => (u128::from(own.to_bits()) << 96, bits),
            Host::Network(IpAddr::V6(own), bits) => (own.to_bits(), bits),
            Host::None => (0, 129),
        };
        let network = address & !u128::MAX.checked_shr(bits.into()).unwrap_or(0);
        let network = mix(mix(0, (network >> 64) as u64), network as u64);
        Key { principal, bits, network: (network >> 32) as u32 }
    }

    fn of(acl: &Acl) -> Key {
        Key::new(hash(&acl.principal), Host::parse(&acl.host))
    }
}

/// All that a check needs of a rule. Reading the [`Acl`] would cost two more cache misses.
#[derive(Clone, Debug)]
struct Rule {
    key: Key,
    name: Arc<str>,
    /// A bit for each operation that it decides on, by the operation's code.
    operations: u32,
    permission: Permission,
    host: Host,
    acl: Arc<Acl>,
}

#[derive(Clone, Copy, Debug)]
enum Host {
    Any,
    /// An address, and how many of its first bits count.
    Network(IpAddr, u8),
    None,
}

impl Host {
    fn parse(text: &str) -> Host {
        let network = || {
            let (address, bits) = text.split_once('/').unzip();
            let address = address.unwrap_or(text).parse::<IpAddr>().ok()?.to_canonical();
            let all = if address.is_ipv4() { 32 } else { 128 };
            let bits = bits.map_or(Ok(all), str::parse).ok()?;
            (bits <= all).then_some(Host::Network(address, bits))
        };
        if text == WILDCARD { Host::Any } else { network().unwrap_or(Host::None) }
    }

    fn contains(self, client: IpAddr) -> bool {
        match (self, client) {
            (Host::Any, _) => true,
            (Host::Network(IpAddr::V4(own), bits), IpAddr::V4(client)) => {
                (own.to_bits() ^ client.to_bits()).leading_zeros() >= bits.into()
            }
            (Host::Network(IpAddr::V6(own), bits), IpAddr::V6(client)) => {
                (own.to_bits() ^ client.to_bits()).leading_zeros() >= bits.into()
            }
            _ => false,
        }
    }
}

impl Acl {
    /// Whether any client can match its host.
    pub fn has_valid_host(&self) -> bool {
        !matches!(Host::parse(&self.host), Host::None)
    }
}

fn mix(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// 0 for [`EVERY_USER`] only, so that its rules come first. A collision costs one comparison.
fn hash(principal: &str) -> u32 {
    let (words, rest) = principal.as_bytes().as_chunks();
    let last = match principal.as_bytes().last_chunk() {
        Some(last) => u64::from_le_bytes(*last),
        None if principal == EVERY_USER => return 0,
        None => rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let all = words.iter().map(|word| u64::from_le_bytes(*word)).fold(mix(0, last), mix);
    (all >> 32) as u32 | 1
}

impl Node {
    /// Calls `change` with the node of `name` below `slot`. Creates that node, and removes those that have
    /// no rules and do not branch.
    fn change(slot: &mut Option<Arc<Node>>, name: &[u8], change: impl FnOnce(&mut Node)) {
        let labelled = |label: &[u8]| Node { label: label.into(), ..Node::default() };
        let node = Arc::make_mut(slot.get_or_insert_with(|| Arc::new(labelled(name))));
        let common = node.label.iter().zip(name).take_while(|(a, b)| a == b).count();
        if let Some(&byte) = node.label.get(common) {
            let mut lower = std::mem::replace(node, labelled(&name[..common]));
            lower.label = lower.label[common + 1..].into();
            *node.slot(byte) = Some(Arc::new(lower));
        }
        match name[common..].split_first() {
            Some((byte, rest)) => Node::change(node.slot(*byte), rest, change),
            None => change(node),
        }
        if !node.prefixed.is_empty() || !node.literal.is_empty() {
            return;
        }
        let each = (node.lowest..=u8::MAX).zip(&mut node.children);
        let mut children = each.filter(|(_, child)| child.is_some());
        match (children.next(), children.next()) {
            (None, _) => *slot = None,
            (Some((byte, only)), None) => {
                let lower = Arc::unwrap_or_clone(only.take().expect("it is there"));
                let label = [&node.label[..], &[byte], &lower.label].concat().into();
                *node = Node { label, ..lower };
            }
            _ => {}
        }
    }

    fn slot(&mut self, byte: u8) -> &mut Option<Arc<Node>> {
        if self.children.is_empty() {
            self.lowest = byte;
        }
        self.children.splice(..0, (byte..self.lowest).map(|_| None));
        self.lowest = self.lowest.min(byte);
        let at = usize::from(byte - self.lowest);
        self.children.resize(self.children.len().max(at + 1), None);
        &mut self.children[at]
    }
}

impl Acls {
    /// The number of rules.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Whether it has this very rule.
    pub fn contains(&self, acl: &Acl) -> bool {
        self.all.contains(acl)
    }

    /// The rules of one principal, or all rules.
    pub fn of(&self, principal: Option<&str>) -> impl Iterator<Item = &Acl> {
        let from = self.all.iter_after(move |acl| Some(&*acl.principal) < principal);
        from.map(|(acl, _)| &**acl)
            .take_while(move |acl| principal.is_none_or(|principal| acl.principal == principal))
    }

    /// The rules that a filter selects.
    pub fn matching(&self, filter: &Filter) -> impl Iterator<Item = &Acl> {
        self.of(filter.principal.as_deref()).filter(|acl| filter.matches(acl))
    }

    /// Adds a rule, unless it is there.
    pub fn insert(&mut self, acl: &Acl) {
        let same = self.all.iter_after(|it| it.principal < acl.principal).next();
        let same = same.map(|(_, name)| name).filter(|name| ***name == *acl.principal);
        let operations = (0..32).filter_map(Operation::of_code).filter(|it| acl.concerns(*it));
        let rule = Rule {
            key: Key::of(acl),
            name: same.cloned().unwrap_or_else(|| acl.principal.as_str().into()),
            operations: operations.map(|it| 1 << it as u32).sum(),
            permission: acl.permission,
            host: Host::parse(&acl.host),
            acl: Arc::new(acl.clone()),
        };
        if self.all.insert(rule.acl.clone(), rule.name.clone()).is_none() {
            self.change(acl, |rules, at| rules.insert(at, rule));
        }
    }

    /// Removes a rule, if it is there.
    pub fn remove(&mut self, acl: &Acl) {
        if self.all.remove(acl).is_some() {
            self.change(acl, |rules, at| drop(rules.remove(at)));
        }
    }

    /// Calls `change` with the chunk that `acl` belongs to, and its place there.
    fn change(&mut self, acl: &Acl, change: impl FnOnce(&mut Vec<Rule>, usize)) {
        let (name, pattern) = place(acl);
        Node::change(&mut self.trees[acl.resource_type as usize], name.as_bytes(), |node| {
            let rules = match pattern {
                PatternType::Literal => &mut node.literal,
                PatternType::Prefixed => &mut node.prefixed,
            };
            rules.change(acl, change);
        });
    }

    /// Checks an operation of `principal` (`User:name`) from `host`. A denial wins.
    pub fn decide(
        &self,
        principal: &str,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'_> {
        let (kind, name) = resource.type_and_name();
        self.walk(principal, host, operation, kind, (name, PatternType::Literal))
    }

    /// Whether a rule allows the operation on topics that no single denial covers (KIP-679).
    pub fn allows_any_topic(&self, principal: &str, host: IpAddr, operation: Operation) -> bool {
        let topic = ResourceType::Topic;
        let own = self.of(Some(principal)).chain(self.of(Some(EVERY_USER)));
        let allows = |acl: &&Acl| {
            (acl.resource_type, acl.permission) == (topic, Permission::Allow)
                && acl.concerns(operation)
                && Host::parse(&acl.host).contains(host.to_canonical())
        };
        let mut tried = BTreeSet::new();
        own.filter(allows).map(place).filter(|place| tried.insert(*place)).any(|place| {
            matches!(self.walk(principal, host, operation, topic, place), Decision::Allowed(_))
        })
    }

    /// Decides by the rules that cover all names of a pattern.
    fn walk<'a>(
        &'a self,
        principal: &str,
        host: IpAddr,
        operation: Operation,
        kind: ResourceType,
        (name, pattern): (&str, PatternType),
    ) -> Decision<'a> {
        let (hash, host) = (hash(principal), host.to_canonical());
        let (mut decision, mut steps) = (Decision::NoAcl, 0);
        let mut consult = |rules: &'a Rules| {
            if let Decision::NoAcl = decision {
                decision = Decision::NoMatch;
            }
            for hash in [0, hash] {
                rules.visit(hash, host, &mut steps, |rule| {
                    let acl = &*rule.acl;
                    if rule.host.contains(host)
                        && rule.operations & 1 << operation as u32 != 0
                        && (hash == 0 || *rule.name == *principal)
                    {
                        decision = match (rule.permission, decision) {
                            (_, Decision::Denied(_)) => return,
                            (Permission::Deny, _) => Decision::Denied(acl),
                            (Permission::Allow, _) => Decision::Allowed(acl),
                        };
                    }
                });
            }
        };
        let (mut rest, mut next) = (name.as_bytes(), self.trees[kind as usize].as_deref());
        while let Some(node) = next {
            // Most labels are empty, and the comparison is a call.
            if !node.label.is_empty() {
                let Some(behind) = rest.strip_prefix(&*node.label) else { break };
                rest = behind;
            }
            if !node.prefixed.is_empty() {
                consult(&node.prefixed);
            }
            let Some((byte, behind)) = rest.split_first() else {
                if pattern == PatternType::Literal && !node.literal.is_empty() {
                    consult(&node.literal);
                }
                break;
            };
            let at = usize::from(*byte).wrapping_sub(node.lowest.into());
            (rest, next) = (behind, node.children.get(at).and_then(Option::as_deref));
        }
        if steps > STEPS_MAX { Decision::TooMany } else { decision }
    }
}

/// A rule's place in its tree. The wildcard is the empty prefix.
fn place(acl: &Acl) -> (&str, PatternType) {
    match (&*acl.name, acl.pattern) {
        (WILDCARD, PatternType::Literal) => ("", PatternType::Prefixed),
        place => place,
    }
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_check_reads_only_the_rules_for_its_host() {
        let mut acls = Acls::default();
        let networks = (0..3_000).flat_map(|number| [(number, 32), (number << 8, 24)]);
        let hosts = networks.map(|(own, bits)| format!("{}/{bits}", Ipv4Addr::from_bits(own)));
        for host in hosts.chain(["*", "nowhere", "::/64"].map(String::from)) {
            acls.insert(&Acl {
                principal: EVERY_USER.into(),
                resource_type: ResourceType::Topic,
                name: "t".into(),
                pattern: PatternType::Literal,
                host,
                operation: Operation::Write,
                permission: Permission::Allow,
            });
        }
        let node = acls.trees[ResourceType::Topic as usize].as_ref().unwrap();
        let mut read = Vec::new();
        node.literal.visit(0, [0, 0, 7, 9].into(), &mut 0, |rule| read.push(&rule.acl.host));
        assert_eq!(read, ["*", "0.0.7.0/24", "0.0.7.9/32"]);
    }
}

#[test]
fn a_name_that_comes_and_goes_leaves_no_node() {
    let mut root = None;
    Node::change(&mut root, b"orders", |node| node.literal.0.push(Vec::new()));
    Node::change(&mut root, b"or!", |_| ());
    assert_eq!(*root.expect("it has a rule").label, *b"orders");
}

#[test]
fn a_check_that_would_read_too_many_rules_denies() {
    let (mut acls, operation) = (Acls::default(), Operation::Write);
    for count in 1..=STEPS_MAX {
        acls.insert(&Acl {
            principal: EVERY_USER.into(),
            resource_type: ResourceType::Topic,
            name: "t".into(),
            pattern: PatternType::Literal,
            host: format!("{}/0", core::net::Ipv4Addr::from_bits(count as u32)),
            operation,
            permission: Permission::Allow,
        });
        let decision = acls.decide("User:a", [1; 4].into(), operation, Resource::Topic("t"));
        assert_eq!(decision == Decision::TooMany, count + 2 * SEARCH_STEPS > STEPS_MAX);
    }
}
