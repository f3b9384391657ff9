//! Compares the index with a list that is searched from end to end.

use core::net::IpAddr;
use std::collections::BTreeSet;

use super::Operation::*;
use super::*;

/// A host of a rule, and the clients that it matches.
const HOSTS: [(&str, &[&str]); 6] = [
    ("*", &["10.0.0.1", "10.0.0.2", "::1"]),
    ("10.0.0.1", &["10.0.0.1"]),
    ("10.0.0.2/31", &["10.0.0.2"]),
    ("0.0.0.0/0", &["10.0.0.1", "10.0.0.2"]),
    ("0:0:0:0:0:0:0:1", &["::1"]),
    ("localhost", &[]),
];
const PRINCIPALS: [&str; 3] = ["User:a", "User:a-much-longer-name", EVERY_USER];
const OPERATIONS: [Operation; 5] = [All, Write, Describe, AlterConfigs, DescribeConfigs];

struct Dice(u64);

impl Dice {
    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        of[(self.0 >> 33) as usize % of.len()].clone()
    }

    fn name(&mut self) -> String {
        (0..self.pick(&[1, 1, 2, 4])).map(|_| self.pick(&["a", "ab", "ä", "ö", "*"])).collect()
    }

    fn acl(&mut self) -> Acl {
        Acl {
            principal: self.pick(&PRINCIPALS).into(),
            resource_type: self.pick(&[ResourceType::Topic, ResourceType::Group]),
            name: self.name(),
            pattern: self.pick(&[PatternType::Literal, PatternType::Prefixed]),
            host: self.pick(&HOSTS).0.into(),
            operation: self.pick(&OPERATIONS),
            permission: self.pick(&[Permission::Allow, Permission::Deny]),
        }
    }
}

/// All decisions that are right: any of the deciding rules may be named.
fn naive<'a>(
    all: &'a [Acl],
    asker: (&str, &str),
    asked: Operation,
    topic: &str,
) -> Vec<Decision<'a>> {
    let rules =
        || all.iter().filter(|acl| acl.resource_type == ResourceType::Topic && acl.covers(topic));
    let with = |permission, implied| {
        rules().filter(move |acl| {
            acl.permission == permission
                && [All, asked, implied].contains(&acl.operation)
                && [asker.0, EVERY_USER].contains(&&*acl.principal)
                && HOSTS.iter().any(|host| host.0 == acl.host && host.1.contains(&asker.1))
        })
    };
    let implied = match asked {
        Describe => Write,
        DescribeConfigs => AlterConfigs,
        _ => All,
    };
    let steps: [Vec<_>; 3] = [
        with(Permission::Deny, All).map(Decision::Denied).collect(),
        with(Permission::Allow, implied).map(Decision::Allowed).collect(),
        rules().map(|_| Decision::NoMatch).collect(),
    ];
    steps.into_iter().find(|step| !step.is_empty()).unwrap_or(vec![Decision::NoAcl])
}

#[test]
fn the_index_decides_as_a_plain_list_does() {
    let (mut dice, mut seen) = (Dice(1), BTreeSet::new());
    let (mut acls, mut list) = (Acls::default(), Vec::new());
    for round in 0..3_000 {
        // The copy is checked after the change, which must not reach it.
        let (copy, model) = (acls.clone(), list.clone());
        if list.len() > round / 30 {
            let gone = dice.pick(&list);
            acls.remove(&gone);
            list.retain(|acl| *acl != gone);
        } else {
            list.push(dice.acl());
            acls.insert(&list[list.len() - 1]);
        }
        let asker = (dice.pick(&PRINCIPALS), dice.pick(HOSTS[0].1));
        let (host, asked): (IpAddr, _) = (asker.1.parse().unwrap(), dice.pick(&OPERATIONS[1..]));
        for topic in [dice.name(), dice.name(), String::new()] {
            let decision = copy.decide(asker.0, host, asked, Resource::Topic(&topic));
            assert!(naive(&model, asker, asked, &topic).contains(&decision), "round {round}");
            seen.insert(format!("{:?}", std::mem::discriminant(&decision)));
        }
        if round % 10 == 0 {
            let names = model.iter().flat_map(|acl| [acl.name.clone(), format!("{}?", acl.name)]);
            let is_allowed = |name: String| {
                matches!(naive(&model, asker, asked, &name)[0], Decision::Allowed(_))
            };
            let any = names.chain(["?".into()]).any(is_allowed);
            assert_eq!(copy.allows_any_topic(asker.0, host, asked), any, "round {round}");
            seen.insert(any.to_string());
        }
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
    list.iter().for_each(|acl| acls.remove(acl));
    assert_eq!(format!("{acls:?}"), format!("{:?}", Acls::default()), "no node is left");
}

#[test]
fn a_resource_may_have_many_rules() {
    let rule = |user: u32, host: u32| Acl {
        principal: format!("User:{user}"),
        resource_type: ResourceType::Topic,
        name: "t".into(),
        pattern: PatternType::Literal,
        host: core::net::Ipv4Addr::from_bits(host).to_string(),
        operation: Write,
        permission: Permission::Allow,
    };
    // One user has more rules than a chunk holds.
    let pairs = Vec::from_iter((0..1_000).flat_map(|number| [(number + 1, 1), (0, number)]));
    let mut acls = Acls::default();
    pairs.iter().for_each(|&(user, host)| acls.insert(&rule(user, host)));
    let allows = |acls: &Acls, user: u32, host: u32| {
        let (user, host) = (format!("User:{user}"), core::net::Ipv4Addr::from_bits(host).into());
        matches!(acls.decide(&user, host, Write, Resource::Topic("t")), Decision::Allowed(_))
    };
    assert!(pairs.iter().all(|&(user, host)| allows(&acls, user, host)));
    for &(user, host) in &pairs {
        assert!(allows(&acls, user, host));
        acls.remove(&rule(user, host));
        assert!(!allows(&acls, user, host));
    }
    assert_eq!(format!("{acls:?}"), format!("{:?}", Acls::default()), "no node is left");
}
