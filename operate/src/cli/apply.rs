//! `ringbolt apply`: gives a cluster the topics, ACLs, quotas, users and settings of a file.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use client::admin::{Admin, Loss};
use config::units::plural;
use security::sasl::Mechanism;
use serde_json::json;

use super::balance::{Pace, tell};
use super::output::{self, list, printable, progress};
use super::{Connection, Exit, Outcome};
use crate::declared::execute::{self, Passwords};
use crate::declared::file::{self, Declared};
use crate::declared::model::State;
use crate::declared::plan::{self, Step};
use crate::declared::{lockout, observe};
use crate::schemas::ClientSettings;

/// The exit code of `--dry-run` if the cluster differs from the file.
const DRIFT: u8 = 3;
const QUESTION: &str = "Deleted records do not come back. Go on?";

#[derive(clap::Args, Debug)]
#[command(
    after_help = "A section that the file leaves out stays as it is. With --dry-run, the exit code is 3 if anything would change.

Examples:
  ringbolt export > cluster.yaml
  ringbolt apply -f cluster.yaml --dry-run
  ringbolt apply -f cluster.yaml --prune"
)]
pub(super) struct Line {
    /// The file of YAML, or - for standard input
    #[arg(short, long)]
    file: PathBuf,
    /// Also remove what the file's sections do not list: topics, settings, replicas, ACLs, quotas and users
    #[arg(long)]
    prune: bool,
    /// Set the passwords of existing users, even where they cannot be compared
    #[arg(long)]
    reset_passwords: bool,
    #[command(flatten)]
    pace: Pace,
    #[command(flatten)]
    connection: Connection,
}

/// The outcome of comparing a cluster with a file.
struct Comparison {
    steps: Vec<Step>,
    /// The removals that only `--prune` makes.
    kept: Vec<Step>,
    /// The users whose passwords could not be compared.
    unchecked: Vec<String>,
    /// A sentence for each step that may lock out the command's user.
    lockouts: Vec<String>,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let file = Declared::parse(&self.file, file::read(&self.file)?)?;
        let passwords = self.passwords(&file)?;
        let admin = &mut self.connection.admin()?;
        let comparison = progress("Comparing", |_| self.compare(admin, &file, &passwords))?;
        let steps = &comparison.steps;
        let losses = progress("Checking the plan", |_| -> Outcome<Vec<Loss>> {
            steps.iter().try_for_each(|step| execute::check(admin, &self.pace, &file, step))?;
            Ok(execute::losses(admin, steps))
        })?;
        for step in steps {
            tell(&self.connection, printable(&step.to_string()))?;
        }
        if !self.pace.dry_run && !steps.is_empty() {
            self.confirm(&losses, &comparison.lockouts)?;
            self.take(admin, &passwords, steps)?;
            progress("Waiting for the brokers", |_| self.settle(admin, &file, steps))
                .map_err(|error| format!("the changes are made, but cannot be seen: {error}"))?;
        }
        self.report(&comparison, &losses)?;
        if self.pace.dry_run && !steps.is_empty() { Err(Exit(DRIFT).into()) } else { Ok(()) }
    }

    /// A job that only looks for drift need not have the passwords.
    fn passwords(&self, file: &Declared) -> Outcome<Passwords> {
        let mut passwords = Passwords::new();
        for (name, user) in file.state.users.iter().flatten() {
            match user.password.as_ref().map(|source| execute::password(name, source)) {
                Some(Ok(password)) => drop(passwords.insert(name.clone(), password)),
                Some(Err(fault)) if self.pace.dry_run => output::note(file.explain(&fault)),
                Some(Err(fault)) => return Err(file.explain(&fault).into()),
                None => {}
            }
        }
        Ok(passwords)
    }

    fn compare(
        &self,
        admin: &mut Admin,
        file: &Declared,
        passwords: &Passwords,
    ) -> Outcome<Comparison> {
        let found = observe::state(admin, &file.state.sections())?;
        if !self.pace.dry_run
            && let Err(error) = execute::unthrottle(admin, &self.pace, &found)
        {
            output::note(format!("The throttles of an earlier move stay: {error}"));
        }
        let own = ClientSettings::read(self.connection.file())?.outbound()?;
        let (mut outdated, mut unchecked) = (BTreeSet::new(), Vec::new());
        for (name, user) in file.state.users.iter().flatten().filter(|it| it.1.password.is_some()) {
            let Some(old) = found.users.as_ref().and_then(|all| all.get(name)?.mechanisms.as_ref())
            else {
                continue;
            };
            let compared = user.mechanisms.as_ref().map_or(old.clone(), |wanted| wanted & old);
            let verdict = passwords.get(name).and_then(|password| match self.reset_passwords {
                true => Some(false),
                false => execute::has_password(admin, &own, (name, password), &compared),
            });
            match verdict {
                Some(true) => {}
                Some(false) => drop(outdated.insert(name.clone())),
                None => unchecked.push(name.clone()),
            }
        }
        let (kept, mut steps) = self.plan(file, &found, &outdated)?;
        let login = own.login.as_ref().filter(|it| {
            !it.by_token && matches!(it.mechanism, Mechanism::Plain | Mechanism::Scram(_))
        });
        let lockouts =
            lockout::defer(&mut steps, &found.acls.unwrap_or_default(), login.map(|it| &*it.user));
        let is_set = |name: &String| {
            steps.iter().any(|it| matches!(it, Step::SetPassword { user, .. } if user == name))
        };
        unchecked.retain(|name| !is_set(name));
        Ok(Comparison { steps, kept, unchecked, lockouts })
    }

    /// The removals that are left out, and the steps to take.
    fn plan(
        &self,
        file: &Declared,
        found: &State,
        outdated: &BTreeSet<String>,
    ) -> Outcome<(Vec<Step>, Vec<Step>)> {
        let all =
            plan::steps(&file.state, found, outdated).map_err(|fault| file.explain(&fault))?;
        Ok(all.into_iter().partition(|step| step.is_removal() && !self.prune))
    }

    fn confirm(&self, losses: &[Loss], lockouts: &[String]) -> Outcome {
        let warnings = Vec::from_iter(losses.iter().map(Loss::to_string).chain(lockouts.to_vec()));
        let question = if losses.is_empty() { "Go on?" } else { QUESTION };
        let shown = self.pace.confirm.ask_about(&warnings, question)?;
        shown.lines().filter(|line| !line.is_empty()).for_each(output::note);
        Ok(())
    }

    fn take(&self, admin: &mut Admin, passwords: &Passwords, steps: &[Step]) -> Outcome {
        for (done, step) in steps.iter().enumerate() {
            execute::take(admin, &self.pace, passwords, step).map_err(|error| {
                let error = error.to_string().replace("nothing was changed", "it was not made");
                let state = format!("{done} of {} are made", plural(steps.len(), "change"));
                format!("{step}: {error}\n  {state}. Run the command again for the rest.")
            })?;
        }
        Ok(())
    }

    /// Waits until a second run would find nothing to do.
    fn settle(&self, admin: &mut Admin, file: &Declared, steps: &[Step]) -> Outcome {
        steps.iter().try_for_each(|step| execute::settle(admin, &file.state, step))?;
        let deadline = Instant::now() + admin.target().timeout;
        loop {
            let found = observe::state(admin, &file.state.sections())?;
            match self.plan(file, &found, &BTreeSet::new())?.1.first() {
                None => return Ok(()),
                Some(step) if Instant::now() > deadline => {
                    return Err(format!("it still needs {step}").into());
                }
                Some(_) => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    fn report(
        &self,
        Comparison { steps, kept, unchecked, lockouts }: &Comparison,
        losses: &[Loss],
    ) -> Outcome {
        /// Most removals that are named without `--prune`.
        const KEPT_SHOWN_MAX: usize = 10;
        let mut lines = Vec::new();
        if self.pace.dry_run {
            lines.extend(losses.iter().map(|it| format!("Warning: {it}")));
            lines.extend(lockouts.iter().map(|it| format!("Warning: {it}")));
        }
        lines.push(match (steps.len(), self.pace.dry_run) {
            (0, _) => "The cluster needs no changes.".into(),
            (count, true) => {
                format!("The file needs {}. {}", plural(count, "change"), output::DRY_RUN)
            }
            (count, false) => format!("Made {}.", plural(count, "change")),
        });
        if !kept.is_empty() {
            lines.push(format!("With --prune there would be {}:", plural(kept.len(), "removal")));
            lines.extend(kept.iter().take(KEPT_SHOWN_MAX).map(|step| format!("  {step}")));
            lines.extend((kept.len() > KEPT_SHOWN_MAX).then(|| "  …".into()));
        }
        if !unchecked.is_empty() {
            lines.push(format!(
                "The passwords of {} were not compared, which needs them and a listener with SCRAM. --reset-passwords sets them.",
                list(unchecked)
            ));
        }
        let as_json = |steps: &[Step]| {
            Vec::from_iter(steps.iter().map(Step::words).map(|(sign, kind, name, details)| {
                let action = if sign == '+' {
                    "add"
                } else if sign == '-' {
                    "remove"
                } else {
                    "change"
                };
                json!({ "action": action, "kind": kind, "name": name, "details": details })
            }))
        };
        let value = json!({
            "changes": as_json(steps), "applied": !self.pace.dry_run, "not_pruned": as_json(kept),
            "unchecked_passwords": unchecked, "losses": Vec::from_iter(losses.iter().map(Loss::to_string)),
            "lockouts": lockouts,
        });
        self.connection
            .show(&value, Vec::from_iter(lines.iter().map(|it| printable(it))).join("\n"))
    }
}
