//! Has the cluster check the steps of a plan, and takes them.

use std::collections::{BTreeMap, BTreeSet};

use client::ClientError;
use client::admin::{Admin, Alter, Error, Loss, NewTopic, Resource, Result, Target};
use client::admin::{acls, losses_of_new_topic, principals};
use security::Connector;
use security::scram::ITERATIONS_MIN;
use security::settings::{Login, Outbound};

use super::file::{Declared, Fault};
use super::model::{Mechanism, PasswordSource, State, Topic};
use super::plan::{Edits, Step};
use crate::balance::plan::Plan;
use crate::balance::throttle;
use crate::cli::balance::Pace;
use crate::cli::{Outcome, user};

/// The passwords of a file's users.
pub(crate) type Passwords = BTreeMap<String, String>;

/// Reads a user's password. An error does not name the variable or the file: a template may have put the password there.
pub(crate) fn password(name: &String, source: &PasswordSource) -> Result<String, Fault> {
    let (key, text) = match source {
        PasswordSource::Variable(variable) => {
            ("password-variable", std::env::var(variable).map_err(|_| "it is not set".into()))
        }
        PasswordSource::File(path) => {
            ("password-file", client::admin::read_settings(path).map_err(|error| error.to_string()))
        }
    };
    let checked = text.and_then(|text| {
        match Vec::from_iter(
            text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).lines(),
        )[..]
        {
            [line] if line.contains('\0') => {
                Err("it has a NUL byte, as UTF-16 has; save it as UTF-8".into())
            }
            [line] if line.len() <= user::PASSWORD_BYTES_MAX => Ok(line.to_owned()),
            _ => Err(format!("it is not one line of 1 to {} bytes", user::PASSWORD_BYTES_MAX)),
        }
    });
    checked.map_err(|why| Fault::at(&[&"users", name, &key], format!("the {key} of {name}: {why}")))
}

/// Whether a user has this password. No API gives one out, so it logs in on the command's own listener. `None`: that does
/// not have the user's mechanisms.
pub(crate) fn has_password(
    admin: &Admin,
    own: &Outbound,
    (user, password): (&str, &str),
    mechanisms: &BTreeSet<Mechanism>,
) -> Option<bool> {
    // A listener without SASL would not know the request.
    admin.target().connector.sasl("")?;
    let verdicts = mechanisms.iter().filter_map(|mechanism| {
        let mechanism = security::sasl::Mechanism::Scram(mechanism.hash());
        let login = Some(Login {
            mechanism,
            user: user.into(),
            password: password.into(),
            by_token: false,
        });
        let connector = Connector::load(&Outbound { tls: own.tls.clone(), login, external: None });
        let target = Target { connector: connector.ok()?.into(), ..admin.target().clone() };
        target.bootstrap.iter().find_map(|address| match target.connect(address) {
            Ok(_) => Some(true),
            Err(ClientError::Login(why)) if !why.contains("the listener offers") => Some(false),
            Err(_) => None,
        })
    });
    verdicts.min()
}

fn alterations(edits: &Edits<String>) -> Vec<(&str, Alter<'_>)> {
    edits
        .iter()
        .map(|(name, it)| (&**name, it.1.as_deref().map_or(Alter::Delete, Alter::Set)))
        .collect()
}

fn create(admin: &mut Admin, name: &str, topic: &Topic, is_check: bool) -> Result<()> {
    let configs = Vec::from_iter(topic.config.clone());
    let replication_factor = topic.replicas.map(|it| it.0);
    let new =
        NewTopic { name, partitions: topic.partitions, replication_factor, configs: &configs };
    if is_check { admin.check_topic(&new) } else { admin.create_topic(&new) }
}

fn replicate(admin: &mut Admin, pace: &Pace, topic: &str, to: i16) -> Outcome<Plan> {
    let mut plan = Plan::new(pace.layout(admin)?);
    plan.set_replication_factor(topic, to as usize)
        .map_err(|why| Error::Invalid(why.to_string()))?;
    Ok(plan)
}

/// The records that the steps would delete.
pub(crate) fn losses(admin: &mut Admin, steps: &[Step]) -> Vec<Loss> {
    let (mut settings, mut others) = (Vec::new(), Vec::new());
    for step in steps {
        match step {
            Step::Settings(resource, edits) => settings.push((resource, alterations(edits))),
            Step::CreateTopic(name, topic) => {
                others.extend(losses_of_new_topic(name, &Vec::from_iter(topic.config.clone())));
            }
            Step::DeleteTopic(name) => {
                others.push(Loss {
                    subject: name.clone(),
                    effect: "all its records are deleted".into(),
                });
            }
            _ => {}
        }
    }
    let requests = Vec::from_iter(settings.iter().map(|(resource, all)| (*resource, &all[..])));
    [admin.losses_in_turn(&requests), others].concat()
}

/// Takes back the throttles that an interrupted run has left on these topics, once their moves have ended.
pub(crate) fn unthrottle(admin: &mut Admin, pace: &Pace, found: &State) -> Outcome {
    let mut values = found.topics.iter().flatten().flat_map(|(_, topic)| topic.config.values());
    if values.any(|value| throttle::is_our_list(value)) {
        let layout = pace.layout(admin)?;
        throttle::restore(admin, &layout)?;
    }
    Ok(())
}

/// Asks the cluster whether it would take a step. A refusal names the line of the file.
pub(crate) fn check(admin: &mut Admin, pace: &Pace, file: &Declared, step: &Step) -> Outcome {
    let checked = match step {
        Step::Quota(entity, edits) => principals::alter_quotas(admin, entity, &limits(edits), true),
        Step::Settings(resource, edits) => admin.check_configs(resource, &alterations(edits)),
        Step::CreateTopic(name, topic) => create(admin, name, topic, true),
        Step::Partitions { topic, to, .. } => admin.add_partitions(topic, *to, true),
        Step::Replicas { topic, to, .. } => {
            match replicate(admin, pace, topic, *to).map_err(|it| it.downcast()) {
                Ok(_) => Ok(()),
                Err(Ok(error)) => Err(*error),
                Err(Err(other)) => return Err(other),
            }
        }
        _ => Ok(()),
    };
    match checked {
        Err(error) if !error.is_retriable() && !matches!(error, Error::NoBroker(_)) => {
            let why = format!("{}: {error}", &step.to_string()[2..]);
            Err(file.explain(&Fault { path: path_of(file, step, &error.to_string()), why }).into())
        }
        checked => Ok(checked?),
    }
}

/// The place of a step in the file, and within it the setting that a refusal names.
fn path_of(file: &Declared, step: &Step, refusal: &str) -> Vec<String> {
    let named = |names: Vec<&String>| {
        names.into_iter().filter(|it| refusal.contains(*it)).max_by_key(|it| it.len()).cloned()
    };
    let (within, setting): (Vec<String>, _) = match step {
        Step::Quota(entity, edits) => {
            let item = file.quota_items.get(entity).map(usize::to_string);
            (
                Vec::from_iter(["quotas".into()].into_iter().chain(item)),
                named(edits.keys().collect()),
            )
        }
        Step::Settings(Resource::Topic(name), edits) => {
            (vec!["topics".into(), name.clone(), "config".into()], named(edits.keys().collect()))
        }
        Step::Settings(_, edits) => (vec!["cluster".into()], named(edits.keys().collect())),
        Step::CreateTopic(name, topic) => match named(topic.config.keys().collect()) {
            Some(setting) => (vec!["topics".into(), name.clone(), "config".into()], Some(setting)),
            None => (vec!["topics".into(), name.clone()], None),
        },
        Step::Partitions { topic, .. } => {
            (vec!["topics".into(), topic.clone()], Some("partitions".into()))
        }
        Step::Replicas { topic, .. } => {
            (vec!["topics".into(), topic.clone()], Some("replicas".into()))
        }
        _ => (Vec::new(), None),
    };
    within.into_iter().chain(setting).collect()
}

fn limits(edits: &Edits<f64>) -> BTreeMap<String, Option<f64>> {
    edits.iter().map(|(name, it)| (name.clone(), it.1)).collect()
}

/// Takes one step.
pub(crate) fn take(admin: &mut Admin, pace: &Pace, passwords: &Passwords, step: &Step) -> Outcome {
    match step {
        Step::SetPassword { user, mechanisms, .. } => {
            for mechanism in mechanisms {
                user::set_password(admin, user, &passwords[user], *mechanism, ITERATIONS_MIN)?;
            }
        }
        Step::RemovePassword { user, mechanisms, .. } => {
            mechanisms.iter().try_for_each(|it| user::delete_password(admin, user, *it as i8))?;
        }
        Step::AddAcl(rule) => acls::create(admin, [rule].into_iter())?,
        Step::RemoveAcl(rule) => acls::delete(admin, [rule].into_iter())?,
        Step::Quota(entity, edits) => {
            principals::alter_quotas(admin, entity, &limits(edits), false)?
        }
        Step::Settings(resource, edits) => admin.alter_configs(resource, &alterations(edits))?,
        Step::CreateTopic(name, topic) => create(admin, name, topic, false)?,
        Step::Partitions { topic, to, .. } => admin.add_partitions(topic, *to, false)?,
        Step::Replicas { topic, to, .. } => {
            pace.resume(admin)?;
            let plan = replicate(admin, pace, topic, *to)?;
            pace.execute(admin, &plan, false)?;
        }
        Step::DeleteTopic(name) => admin.delete_topic(name)?,
    }
    Ok(())
}

/// Waits until the new topics and partitions have leaders, so that a client can follow at once.
pub(crate) fn settle(admin: &mut Admin, wanted: &State, step: &Step) -> Result<()> {
    let (Step::CreateTopic(name, _) | Step::Partitions { topic: name, .. }) = step else {
        return Ok(());
    };
    let partitions = wanted.topics.as_ref().and_then(|all| all[name].partitions).unwrap_or(1);
    admin.await_leaders(name, partitions as usize).map(drop)
}
