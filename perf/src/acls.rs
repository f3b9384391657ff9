//! Times one ACL check among many rules, in this process.

use std::hint::black_box;
use std::time::Instant;

use coordinator::cluster::acl::{
    Acl, Acls, Decision, Operation, PatternType, Permission, Resource, ResourceType,
};

use crate::error::PerfError;

/// Checks in one round.
const CHECKS: usize = 100_000;
/// The median of so many rounds counts.
const ROUNDS: usize = 9;

/// The options of `perf acls`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// How many rules: half literal, half prefixed, ten for each principal
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(100..))]
    rules: u32,
}

/// Prints the time of a check, for few and for all of the topics that have rules.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let rules = args.rules as usize;
    let principal = |n| format!("User:application-{}", n / 10);
    let prefix = |n| format!("team-{}.service-{}.", n / 100, n / 2 % 50);
    let topic = |n| format!("{}events-{}", prefix(n), n % 2);
    let mut acls = Acls::default();
    for n in 0..rules {
        let (name, pattern) = match n % 2 {
            0 => (prefix(n), PatternType::Prefixed),
            _ => (topic(n), PatternType::Literal),
        };
        acls.insert(&Acl {
            principal: principal(n),
            resource_type: ResourceType::Topic,
            name,
            pattern,
            host: "*".into(),
            operation: Operation::Write,
            permission: Permission::Allow,
        });
    }
    println!("One check among {} rules (goal: 200 ns among 10,000)", acls.count());
    for (topics, is_allowed) in [(100, true), (rules, true), (rules, false)] {
        let scattered = (0..CHECKS).map(|n| crc32c::crc32c(&n.to_le_bytes()) as usize % topics);
        let asked: Vec<_> = scattered
            .map(|n| n * (rules / topics))
            .map(|n| (principal(if is_allowed { n } else { n + 10 }), topic(n)))
            .collect();
        let mut rounds = [(); ROUNDS].map(|()| {
            let begun = Instant::now();
            for (principal, topic) in black_box(&asked) {
                let (host, topic) = ([10, 0, 0, 1].into(), Resource::Topic(topic));
                let decision = acls.decide(principal, host, Operation::Write, topic);
                assert_eq!(matches!(decision, Decision::Allowed(_)), is_allowed);
            }
            begun.elapsed().as_nanos() / CHECKS as u128
        });
        rounds.sort_unstable();
        let outcome = if is_allowed { "allowed" } else { "denied" };
        println!("{:>6} ns  {outcome}, on {topics} topics in random order", rounds[ROUNDS / 2]);
    }
    Ok(())
}
