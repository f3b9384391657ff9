//! `ringbolt acl`: lists, adds and removes access rules (KIP-140, KIP-290).

use std::collections::BTreeSet;

use client::admin::acls::{ANY, Rule, name};
use client::admin::{Admin, acls};
use config::units::plural;
use coordinator::cluster::acl::{CLUSTER_NAME, Operation, PatternType, Permission, ResourceType};
use serde_json::{Value, json};
use wire::alter_acls::AclFilter;

use super::output::{Confirm, list, progress, table};
use super::{Connection, Outcome};

/// The pattern type that matches every rule that applies to a name.
const MATCH: i8 = 2;

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  ringbolt acl add --principal alice --producer --topic hits
  ringbolt acl add --principal bob --consumer --topic logs. --group bob. --prefixed
  ringbolt acl list --topic logs.web
  ringbolt acl remove --principal alice")]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List rules. For a named resource, those with a wildcard or prefix that covers it are listed too.
    #[command(alias = "ls")]
    List(Rules),
    /// Add rules.
    #[command(alias = "create")]
    Add(Rules),
    /// Remove the rules that match the flags. Rules that deny go only with --deny.
    #[command(alias = "delete")]
    Remove {
        #[command(flatten)]
        rules: Rules,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args, Debug)]
struct Rules {
    /// The principal: alice stands for User:alice, and * for every user
    #[arg(long, alias = "user", value_parser = principal)]
    principal: Option<String>,
    /// A topic, or *
    #[arg(short, long)]
    topic: Vec<String>,
    /// A group, or *
    #[arg(short, long)]
    group: Vec<String>,
    /// A transactional id, or *
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster itself
    #[arg(long)]
    cluster: bool,
    /// The names are prefixes
    #[arg(long)]
    prefixed: bool,
    /// Operations, such as read, write, describe, alter-configs or all
    #[arg(short, long, value_delimiter = ',', value_parser = operation)]
    operation: Vec<Operation>,
    /// Write, describe and create for the topics; write and describe for the transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// Read and describe for the topics; read for the groups
    #[arg(long, requires_all = ["topic", "group"])]
    consumer: bool,
    /// The client's IP address [default: any]
    #[arg(long)]
    host: Option<String>,
    /// Deny instead of allow
    #[arg(long)]
    deny: bool,
}

pub(crate) fn principal(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("the principal is empty"),
        _ if text.contains(':') => Ok(text.into()),
        _ => Ok(format!("User:{text}")),
    }
}

pub(crate) fn operation(text: &str) -> Result<Operation, String> {
    let all = || (0..i8::MAX).filter_map(Operation::of_code);
    let found = all().find(|it| name(Some(it)).eq_ignore_ascii_case(&text.replace(['-', '_'], "")));
    found.ok_or_else(|| format!("expected one of {}", list(all().map(Some).map(name))))
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let admin = &mut self.connection.admin()?;
        let (literal, allow) = (PatternType::Literal as i8, Permission::Allow as i8);
        let (values, text) = match self.verb {
            Verb::List(rules) => show(&acls::describe(admin, &rules.filters(MATCH, ANY)?)?),
            Verb::Add(rules) => {
                let filters = rules.filters(literal, allow)?;
                // A client may have the right to add rules, but not to see them.
                let before = acls::describe(admin, &filters).unwrap_or_default();
                let asked = add(admin, &filters)?;
                let (values, table) = show(&asked);
                let added = format!("Added {}.", plural(asked.difference(&before).count(), "rule"));
                let known = match asked.intersection(&before).count() {
                    0 => String::new(),
                    count => format!(" The cluster had {} already.", plural(count, "rule")),
                };
                (values, format!("{table}\n\n{added}{known}"))
            }
            Verb::Remove { rules, confirm } => {
                let filters = rules.filters(literal, allow)?;
                if rules.principal.is_none()
                    && filters.iter().any(|it| it.resource_type_filter == ANY)
                {
                    return Err("name a --principal, or a resource such as --topic".into());
                }
                let found = acls::describe(admin, &filters)?;
                if found.is_empty() {
                    return Err(
                        "no rule matches: see `ringbolt acl list`, and mind --prefixed and --deny"
                            .into(),
                    );
                }
                let ((values, table), rules) = (show(&found), plural(found.len(), "rule"));
                let table = confirm.ask_below(table, format!("Remove {rules}?"))?;
                progress("Removing", |_| acls::delete(admin, found.iter()))?;
                (values, format!("{table}Removed {rules}."))
            }
        };
        self.connection.show(&values, text)
    }
}

impl Rules {
    /// A filter for each resource and operation. `pattern` and `permission` apply where no flag does.
    fn filters(&self, pattern: i8, permission: i8) -> Outcome<Vec<AclFilter<'_>>> {
        use {Operation::*, ResourceType::*};
        let named =
            [(Topic, &self.topic), (Group, &self.group), (TransactionalId, &self.transactional_id)];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())));
        let mut resources =
            Vec::from_iter(named.chain(self.cluster.then_some((Cluster, CLUSTER_NAME))).map(Some));
        resources.extend(resources.is_empty().then_some(None));
        let mut filters = Vec::new();
        for (kind, name) in resources.into_iter().map(Option::unzip) {
            let roles: [(_, _, &[Operation]); 4] = [
                (self.producer, Topic, &[Write, Describe, Create]),
                (self.producer, TransactionalId, &[Write, Describe]),
                (self.consumer, Topic, &[Read, Describe]),
                (self.consumer, Group, &[Read]),
            ];
            let of_roles = roles.iter().filter(|it| it.0 && Some(it.1) == kind).flat_map(|it| it.2);
            let mut operations =
                BTreeSet::from_iter(of_roles.chain(&self.operation).map(|it| *it as i8));
            if operations.is_empty() && (self.producer || self.consumer) {
                return Err(format!(
                    "this role has no operation on a {}: use --operation",
                    acls::name(kind)
                )
                .into());
            }
            operations.extend(operations.is_empty().then_some(ANY));
            filters.extend(operations.into_iter().map(|operation| AclFilter {
                resource_type_filter: kind.map_or(ANY, |kind| kind as i8),
                resource_name_filter: name,
                pattern_type_filter: match kind {
                    _ if self.prefixed && kind != Some(Cluster) => PatternType::Prefixed as i8,
                    Some(_) => pattern,
                    None => ANY,
                },
                principal_filter: self.principal.as_deref(),
                host_filter: self.host.as_deref(),
                operation,
                permission_type: if self.deny { Permission::Deny as i8 } else { permission },
            }));
        }
        Ok(filters)
    }
}

fn add(admin: &mut Admin, filters: &[AclFilter<'_>]) -> Outcome<BTreeSet<Rule>> {
    let mut rules = BTreeSet::new();
    for it in filters {
        rules.insert(Rule {
            principal: it.principal_filter.ok_or("a rule needs --principal")?.into(),
            resource_type: it.resource_type_filter,
            name: it
                .resource_name_filter
                .ok_or("a rule needs --topic, --group, --transactional-id or --cluster")?
                .into(),
            pattern: it.pattern_type_filter,
            host: it.host_filter.unwrap_or("*").into(),
            operation: Some(it.operation)
                .filter(|it| *it != ANY)
                .ok_or("a rule needs --operation, --producer or --consumer")?,
            permission: it.permission_type,
        });
    }
    progress("Adding", |_| acls::create(admin, rules.iter()))?;
    Ok(rules)
}

fn show(rules: &BTreeSet<Rule>) -> (Vec<Value>, String) {
    let heads = ["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "NAME", "PATTERN", "HOST"];
    let rows = rules.iter().map(Rule::words);
    let value = |row: [String; 7]| {
        heads.iter().zip(row).map(|(head, cell)| (head.to_lowercase(), json!(cell))).collect()
    };
    (rows.clone().map(value).collect(), table(heads, rows))
}
