//! Finds the steps after which the user of the command could not repair the cluster's rights. Pure.
//!
//! No API tells a client its principal, or whether that is a super user. Only a login by password gives away the first.

use std::collections::BTreeSet;

use client::admin::acls::Rule;
use coordinator::cluster::acl::{Operation, Permission, ResourceType};

use super::plan::Step;

const EVERYBODY: &str = "User:*";

/// Whether a rule allows or denies changes of ACLs to this principal.
fn governs(rule: &Rule, principal: &str, permission: Permission) -> bool {
    rule.resource_type == ResourceType::Cluster as i8
        && [Operation::Alter as i8, Operation::All as i8].contains(&rule.operation)
        && rule.permission == permission as i8
        && [principal, EVERYBODY].contains(&&*rule.principal)
}

/// Moves the steps that may lock out `user` to the end, where they keep no other step from being taken, and returns a
/// sentence for each. If the user is unknown, any administrator may be the one.
pub(crate) fn defer(steps: &mut [Step], acls: &BTreeSet<Rule>, user: Option<&str>) -> Vec<String> {
    let mut after = acls.clone();
    for step in &*steps {
        match step {
            Step::AddAcl(rule) => _ = after.insert(rule.clone()),
            Step::RemoveAcl(rule) => _ = after.remove(rule),
            _ => {}
        }
    }
    let own = user.map(|name| format!("User:{name}"));
    let locks_out = |step: &Step| match step {
        Step::AddAcl(rule) => {
            governs(rule, own.as_ref().unwrap_or(&rule.principal), Permission::Deny)
        }
        Step::RemoveAcl(rule) => {
            let principal = own.as_ref().unwrap_or(&rule.principal);
            let allows = |rule: &Rule| governs(rule, principal, Permission::Allow);
            allows(rule) && !after.iter().any(allows)
        }
        Step::RemovePassword { user: name, .. } => user == Some(name),
        _ => false,
    };
    steps.sort_by_key(locks_out);
    let sentence = |step: &Step| {
        let effect = match (step, user) {
            (Step::RemovePassword { .. }, _) => "This command has logged in as that user.",
            (_, Some(_)) => "Afterwards you cannot change ACLs, unless you are a super user.",
            (_, None) => {
                "If that includes you, you cannot change ACLs afterwards, unless you are a super user."
            }
        };
        format!("{step}. {effect}")
    };
    steps.iter().filter(|step| locks_out(step)).map(sentence).collect()
}
