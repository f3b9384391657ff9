//! `ringbolt quorum rebuild`: makes a stopped controller the only voter of a new quorum.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use config::units;
use config::units::plural;
use coordinator::cluster::{Cluster, Partition};
use coordinator::metadata::rebuild::Survivor;
use coordinator::quorum::Options;
use engine::env::real::{self, RealEnv, Runtime};
use engine::ids::BrokerId;
use net::process::checks::{DataLock, metadata_holder};
use nix::unistd::{self, Gid, Uid};
use security::Connector;

use crate::cli::Outcome;
use crate::cli::output::{self, Confirm, DRY_RUN, list};
use crate::cli::settings::Flags;

/// Most partitions that are named in one list.
const NAMED_MAX: usize = 20;

#[derive(clap::Args, Debug)]
pub(super) struct Rebuild {
    /// Say what may be lost, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    flags: Flags,
}

impl Rebuild {
    pub(super) fn run(self) -> Outcome {
        let config = self.flags.of_any_node()?.config;
        let cluster = config.cluster.as_ref().filter(|it| it.votes);
        let cluster =
            cluster.ok_or("these settings (see --config) are not those of a controller")?;
        let holder = metadata_holder(&config.log_dirs()).unwrap_or(config.data_dir.clone());
        let dir = coordinator::metadata::directory(&holder);
        let owner = fs::metadata(dir.join("log"))
            .map_err(|error| format!("{} holds no controller's log: {error}", dir.display()))?;
        let way = Connector::load(&config.security.to_controllers)?;
        become_user(Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()))?;
        let _lock =
            DataLock::take(&holder).map_err(|error| format!("stop this node first: {error}"))?;
        let me = config.node_id;
        let (id, voters) = (Some(cluster.id.clone()), cluster.voters.clone());
        let options = Options { cluster: id, voters, ..Options::alone(me) };
        real::run(Runtime::Epoll, async |env: RealEnv| {
            let survivor = Survivor::open(&env, &dir, &options).await?;
            if survivor.voters() == [me] {
                return Err(format!("node {me} is the only voter already: start it").into());
            }
            output::say(output::escaped(&losses(&survivor, me)))?;
            if self.dry_run {
                return output::say(DRY_RUN);
            }
            refuse_running(&way, &options)?;
            self.confirm.ask(format!("Make node {me} the only voter of a new quorum?"))?;
            let copy = keep_copy(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
            survivor.rebuild().await?;
            output::say(format!(
                "Node {me} is the only voter now. Its former log is kept in {}.\n\
                 Start all nodes, the lost controllers without their `metadata` directories. A partition waits for its brokers.\n\
                 Then give the controllers their votes: ringbolt quorum add HOST:PORT HOST:PORT\n\
                 Then `ringbolt cluster status` names the directories that may have the only copy of some records.",
                copy.display()
            ))
        })?
    }
}

/// The node could not write to files that another user has created.
fn become_user(user: Uid, group: Gid) -> Outcome {
    if unistd::geteuid() != user {
        let changed = unistd::setgid(group).and_then(|()| unistd::setuid(user));
        changed.map_err(|_| format!("run this as root, or as user {user}, who owns the log"))?;
    }
    Ok(())
}

/// Another controller with a log may have more of it, or a majority with this one.
fn refuse_running(way: &Connector, options: &Options) -> Outcome {
    for (id, address) in options.voters.iter().filter(|it| it.0 != options.me) {
        if super::view(way, address).is_ok_and(|it| it.members.iter().any(|it| it.votes)) {
            return Err(format!(
                "nothing was changed: controller {id} runs at {address}, and has a log. If you have a \
                 majority of the directories, start those nodes instead. Otherwise stop it, run this \
                 with --dry-run on each, and rebuild on the one with the highest term and then the longest log"
            )
            .into());
        }
    }
    Ok(())
}

/// All that the operator has to know before the rebuild.
fn losses(survivor: &Survivor<RealEnv>, me: BrokerId) -> String {
    let (cluster, (term, end)) = (survivor.cluster(), survivor.progress());
    let lost = Vec::from_iter(survivor.voters().into_iter().filter(|id| *id != me));
    let changed_at = survivor.changed_at().map(|at| units::time(at.0));
    let mut text = format!(
        "Node {me} has the metadata up to offset {end} in term {term}: {} with {}.{}\n\
         The voters {} are given up, and cannot return with their old directories.\n\n\
         Changes that those had committed without node {me} are lost:\n\
         - Topics and partitions that were created since are unknown. Their files stay on the brokers.\n\
         - Deleted topics, removed users, old passwords, ACLs and settings may be back.\n\
         - A partition that was moved since is back on its former brokers, and may be empty there.\n",
        plural(cluster.topic_count(), "topic"),
        plural(cluster.partition_count(), "partition"),
        changed_at.map_or(String::new(), |at| format!(" Its last change is of {at}.")),
        list(&lost),
    );
    if survivor.protects_bucket() {
        text += "- Uploads since are unknown, so the bucket becomes read-only: see docs/tiered-storage.md.\n";
    }
    let brokers = Vec::from_iter(lost.into_iter().filter(|id| cluster.broker(*id).is_some()));
    if brokers.is_empty() {
        return text;
    }
    let are_lost = |ids: &[BrokerId]| ids.iter().all(|id| brokers.contains(id));
    let is_gone = |it: &Partition| are_lost(&it.replicas);
    let is_behind = |it: &Partition| !is_gone(it) && are_lost(&it.isr) && are_lost(&it.elr);
    let lines = [
        named(cluster, "lose all records", is_gone),
        named(
            cluster,
            "have only a replica that is behind, and need an unclean election",
            is_behind,
        ),
    ];
    let lines = String::from_iter(lines.into_iter().flatten());
    let is_safe =
        "- Each partition has a replica elsewhere that was complete at that last change.\n";
    let lines = if lines.is_empty() { is_safe } else { &lines };
    text + &format!("\nIf the brokers {} have lost their records too:\n{lines}", list(&brokers))
}

/// A line about the partitions for which something holds, if there are any.
fn named(cluster: &Cluster, fate: &str, holds: impl Fn(&Partition) -> bool) -> Option<String> {
    let mut names = Vec::new();
    for topic in cluster.topics() {
        let found = topic.partitions().filter(|(_, it)| holds(it));
        names.extend(found.map(|(index, _)| format!("{}-{index}", topic.name)));
    }
    let more = names.len().checked_sub(NAMED_MAX + 1).map(|n| format!(" and {} more", n + 1));
    let (first, more) = (list(names.iter().take(NAMED_MAX)), more.unwrap_or_default());
    (!names.is_empty()).then(|| format!("- These partitions {fate}: {first}{more}.\n"))
}

/// Copies the controller's files into a new directory below `dir`.
fn keep_copy(dir: &Path) -> io::Result<PathBuf> {
    let copy = dir.join(format!("before-rebuild-{}", units::now()));
    for (from, to) in [(dir.to_owned(), copy.clone()), (dir.join("log"), copy.join("log"))] {
        fs::DirBuilder::new().mode(real::permissions::DIR_MODE).create(&to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                fs::copy(entry.path(), to.join(entry.file_name()))?;
                File::open(to.join(entry.file_name()))?.sync_all()?;
            }
        }
    }
    for dir in [&copy.join("log"), &copy, dir] {
        File::open(dir)?.sync_all()?;
    }
    Ok(copy)
}
