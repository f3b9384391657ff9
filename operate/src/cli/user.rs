//! `ringbolt user`: SCRAM users (KIP-554). A password is never an argument, and is salted before it is sent.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use client::admin;
use client::admin::principals::credentials;
use client::admin::{Admin, To, check};
use security::scram::{Credential, ITERATIONS_MAX, ITERATIONS_MIN};
use serde_json::json;
use wire::scram_credentials::{AlterUserScramCredentialsRequest, Deletion, Upsertion};

use super::output::{Confirm, list, progress, table};
use super::{Connection, Outcome};
use crate::declared::model::Mechanism;

/// Longest password, in bytes.
pub(crate) const PASSWORD_BYTES_MAX: usize = 4096;

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the users that the cluster stores. Those in sasl.jaas.config are not among them.
    #[command(alias = "ls")]
    List,
    /// Create a user, or change a password. It is asked for, or read from standard input.
    #[command(aliases = ["create", "add"])]
    Set {
        /// The user
        user: String,
        /// Only for this mechanism [default: both]
        #[arg(long, value_enum, ignore_case = true)]
        mechanism: Option<Mechanism>,
        /// Rounds of the key derivation
        #[arg(long, value_name = "N", default_value_t = ITERATIONS_MIN)]
        #[arg(value_parser = clap::value_parser!(u32).range(ITERATIONS_MIN as i64..=ITERATIONS_MAX as i64))]
        iterations: u32,
    },
    /// Delete a user's passwords. Its ACLs, quotas and open connections stay.
    Delete {
        /// The user
        user: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (connection, admin) = (&self.connection, &mut self.connection.admin()?);
        match self.verb {
            Verb::List => {
                let all = credentials(admin)?;
                let values = all
                    .iter()
                    .map(|it| json!({ "user": it.user, "mechanism": it.mechanism, "iterations": it.iterations }));
                let rows = all
                    .iter()
                    .map(|it| [it.user.clone(), it.mechanism.into(), it.iterations.to_string()]);
                connection.show(
                    &Vec::from_iter(values),
                    table(["USER", "MECHANISM", ">ITERATIONS"], rows),
                )
            }
            Verb::Set { user, mechanism, iterations } => {
                let (password, mut names) = (password()?, Vec::new());
                for one in
                    Mechanism::ALL.into_iter().filter(|it| mechanism.is_none_or(|only| only == *it))
                {
                    progress("Changing the user", |_| {
                        set_password(admin, &user, &password, one, iterations)
                    })?;
                    names.push(one.name());
                }
                connection.show(
                    &json!({ "user": user, "mechanisms": names }),
                    format!("Set the password of {user} for {}.", list(&names)),
                )
            }
            Verb::Delete { user, confirm } => {
                let own =
                    Vec::from_iter(credentials(admin)?.into_iter().filter(|it| it.user == user));
                if own.is_empty() {
                    return Err(format!("there is no user {user}: see `ringbolt user list`").into());
                }
                confirm.ask(format!("Delete the user {user}?"))?;
                progress("Deleting", |_| {
                    own.iter().try_for_each(|it| delete_password(admin, &user, it.code))
                })?;
                connection.show(&json!({ "deleted": [user] }), format!("Deleted {user}."))
            }
        }
    }
}

/// A request may name a user only once, so each mechanism has its own.
pub(crate) fn set_password(
    admin: &mut Admin,
    name: &str,
    password: &str,
    mechanism: Mechanism,
    iterations: u32,
) -> admin::Result<()> {
    let (hash, password) = (mechanism.hash(), password.as_bytes());
    let salt = &Credential::of_password(hash, password, iterations).salt;
    let salted_password = &hash.salted(password, salt, iterations);
    let (mechanism, iterations) = (mechanism as i8, iterations as i32);
    alter(admin, &[], &[Upsertion { name, mechanism, iterations, salt, salted_password }])
}

pub(crate) fn delete_password(admin: &mut Admin, name: &str, mechanism: i8) -> admin::Result<()> {
    alter(admin, &[Deletion { name, mechanism }], &[])
}

fn alter(admin: &mut Admin, old: &[Deletion<'_>], new: &[Upsertion<'_>]) -> admin::Result<()> {
    let request =
        AlterUserScramCredentialsRequest { deletions: old.into(), upsertions: new.into() };
    admin.call(To::Controller, &request, |response| {
        response.results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
    })
}

fn password() -> Outcome<String> {
    let password = if io::stdin().is_terminal() {
        let terminal = console::Term::stderr();
        let ask = |prompt| terminal.write_str(prompt).and_then(|()| terminal.read_secure_line());
        let (first, second) = (ask("Password: ")?, ask("Once more: ")?);
        Some(first).filter(|first| *first == second).ok_or("the two passwords differ")?
    } else {
        io::stdin()
            .lock()
            .take(PASSWORD_BYTES_MAX as u64 + 2)
            .lines()
            .next()
            .transpose()?
            .unwrap_or_default()
    };
    match password.len() {
        1..=PASSWORD_BYTES_MAX => Ok(password),
        _ => {
            Err(format!("expected a password of 1 to {PASSWORD_BYTES_MAX} bytes on standard input")
                .into())
        }
    }
}
