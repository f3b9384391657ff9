//! Asks a cluster for its [`State`]. A part that cannot be read is an error, and never an empty section.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::{Admin, Config, Resource, Result, acls, all, principals};
use wire::ErrorCode;

use super::model::{Mechanism, Section, Settings, State, Topic, User};

/// The state of these sections. That of the ACLs is left out if the cluster has no authorizer.
pub(crate) fn state(admin: &mut Admin, sections: &[Section]) -> Result<State> {
    let mut state = State::default();
    for section in sections {
        match section {
            Section::Cluster => {
                state.cluster = Some(own(admin.configs(&Resource::Cluster)?, "cluster"))
            }
            Section::Topics => state.topics = Some(admin.retry(|admin| topics(admin, None))?),
            Section::Users => state.users = Some(users(admin).map_err(|it| it.of("the users"))?),
            Section::Acls => match acls::describe(admin, &[acls::ALL]) {
                Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {}
                rules => state.acls = Some(rules.map_err(|it| it.of("the ACLs"))?),
            },
            Section::Quotas => {
                let all = state.quotas.insert(BTreeMap::new());
                for mut quota in principals::quotas(admin).map_err(|it| it.of("the quotas"))? {
                    quota.entity.sort();
                    all.entry(quota.entity).or_default().insert(quota.name, quota.value);
                }
            }
        }
    }
    Ok(state)
}

/// The settings from this source. A secret has no value.
fn own(configs: Vec<Config>, source: &str) -> Settings {
    let own = configs.into_iter().filter(|it| it.source == source && !it.sensitive);
    own.filter_map(|it| Some((it.name, it.value?))).collect()
}

/// These topics, or all that the client may describe.
pub(crate) fn topics(admin: &mut Admin, names: Option<&[&str]>) -> Result<BTreeMap<String, Topic>> {
    let found = all(admin.metadata(names)?)?;
    let resources = Vec::from_iter(found.keys().cloned().map(Resource::Topic));
    let mut configs = admin.configs_of(&resources, None)?;
    let mut topics = BTreeMap::new();
    for (resource, (name, topic)) in resources.into_iter().zip(found) {
        let config = match configs.remove(&resource) {
            // It has just been deleted.
            Some(Err(error)) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                continue;
            }
            configs => configs
                .ok_or_else(client::admin::Error::left_out)?
                .map_err(|it| it.of(&resource))?,
        };
        let counts = topic.partitions.iter().map(|it| it.replicas.len() as i16);
        let (partitions, replicas) =
            (topic.partitions.len() as i32, counts.clone().min().zip(counts.max()));
        topics.insert(
            name,
            Topic { partitions: Some(partitions), replicas, config: own(config, "topic") },
        );
    }
    Ok(topics)
}

fn users(admin: &mut Admin) -> Result<BTreeMap<String, User>> {
    let mut users = BTreeMap::<String, User>::new();
    for credential in principals::credentials(admin)? {
        let mechanisms = &mut users.entry(credential.user).or_default().mechanisms;
        let known = Mechanism::ALL.into_iter().filter(|it| *it as i8 == credential.code);
        mechanisms.get_or_insert_with(BTreeSet::new).extend(known);
    }
    Ok(users)
}
