//! Takes a node's directories at its start, and keeps their record of the run until it ends.
//!
//! The order of `log.dirs` means nothing. Each log directory has the node's identity, its [session](super::session) and
//! the [list](super::log_dirs) of all directories, so any one of them can be lost. Only the metadata is stored once,
//! and it is found where it is. A node that would begin a new cluster beside its old data does not start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use config::BrokerConfig;
use coordinator::cluster::ClusterId;
use coordinator::metadata::directory;
use engine::env::real::permissions;
use engine::ids::TopicId;
use engine::journal;

use super::data_dir::{check_identity, keep_identity, stored_identity};
use super::log_dirs::DirList;
use super::metadata_dir::{is_same, metadata_holder, metadata_home, place_metadata};
use super::{DataLock, Failed, Identity, Reserve, Session};
use crate::broker::storage::log_dirs::{LogDir, LogDirs};

/// The directories of a running node.
pub(crate) struct Directories {
    pub identity: Identity,
    pub session: Session,
    list: DirList,
    /// The directory in which `metadata` is; `None`: this node is no controller.
    pub metadata_home: Option<PathBuf>,
    _metadata_lock: Option<DataLock>,
}

impl Directories {
    /// Locks and checks the directories, and records the run in them. Durable before this returns.
    pub(crate) fn open(
        config: &BrokerConfig,
        random: impl Fn() -> [u64; 2],
    ) -> Result<Directories, Failed> {
        let log_dirs = config.log_dirs();
        let has_metadata = config.cluster.as_ref().is_none_or(|cluster| cluster.votes);
        let wanted = config.metadata_dir.as_deref().filter(|_| has_metadata);
        let mut list = DirList::read(&log_dirs, &random)?;
        let usable = list.usable();
        let stored = stored_identities(config, usable.iter().map(PathBuf::as_path).chain(wanted))?;
        if config.cluster.is_none()
            && list.is_new()
            && wanted.is_some_and(|dir| directory(dir).is_dir())
        {
            // The metadata has outlived all log directories, and no other broker has the partitions.
            list.add_unknown(random());
        }
        let holder = has_metadata.then(|| choose_holder(config, &mut list)).transpose()?;

        let lock = list.lock();
        let reserves = Vec::from_iter(usable.iter().map(|dir| Reserve::open(lock, dir)));
        let named = config.cluster.as_ref().map(|cluster| cluster.id.as_str());
        let fresh = || stored.unwrap_or_else(|| ClusterId::random(random()).to_string());
        let identity = check_identity(lock, &usable[0], named, config.node_id, fresh)?;
        for dir in &usable[1..] {
            check_identity(lock, dir, Some(&identity.cluster), identity.node, String::new)?;
        }
        let is_alone = config.cluster.is_none();
        let mut session =
            Session::begin(lock, &list.session_source(), &log_dirs, is_alone, &random)?;
        drop(reserves);
        list.begin(session.run, holder.as_deref())?;
        // After the list, which remembers that a directory is an older copy although it gets the newest session.
        session.copy_to(list.lock(), &usable)?;
        if list.is_old() {
            (session.previous, session.succeeds) = (Some(Vec::new()), false);
        }

        let mut metadata_lock = None;
        if let Some(holder) = &holder {
            metadata_lock = place_metadata(list.lock(), holder, &log_dirs, wanted, &identity)?;
        }
        let metadata_home = holder.map(|holder| metadata_home(&holder));
        usable.iter().chain(&metadata_home).for_each(|dir| restrict_contents(dir));
        Ok(Directories { identity, session, list, metadata_home, _metadata_lock: metadata_lock })
    }

    /// The log directories that can be written. Never empty at the start.
    pub(crate) fn usable(&self) -> Vec<PathBuf> {
        self.list.usable()
    }

    /// The directories as the shards see them, in the order of `log.dirs`.
    pub(crate) fn for_shards(&self) -> LogDirs {
        let mut dirs = self.list.for_shards();
        let home = self.metadata_home.as_deref();
        dirs.metadata_at =
            dirs.all.iter().position(|it| home.is_some_and(|h| is_same(h, &it.path)));
        dirs.metadata =
            home.filter(|_| dirs.metadata_at.is_none()).map(|home| LogDir::new(home, false));
        dirs
    }

    /// Notes that the controller has taken this run's registration.
    pub(crate) fn registered(&mut self) -> io::Result<()> {
        self.session.registered(self.list.lock())
    }

    /// The broker has joined its cluster, and has scanned the directories that came back.
    pub(crate) fn ready(&mut self) -> Result<(), Failed> {
        for dir in self.list.usable() {
            keep_identity(self.list.lock(), &dir, &self.identity)?;
        }
        self.list.ready()
    }

    /// Notes in the other directories that the device of the one at this place of `log.dirs` has failed.
    pub(crate) fn fail(&mut self, at: usize) {
        self.session.leave(self.list.path(at));
        self.list.fail(at);
    }

    /// The process ends because of a failed device: that of the metadata, or the last one. The failed directories get a
    /// mark of their own, because no other may be left to tell.
    pub(crate) fn fail_node(&mut self, dirs: &LogDirs) {
        dirs.metadata_at.into_iter().for_each(|at| self.fail(at));
        for (at, dir) in dirs.all.iter().enumerate() {
            if self.list.was_usable(at) && dirs.metadata_at.is_none_or(|holder| holder == at) {
                self.session.fail(&dir.path);
            }
        }
    }

    /// Records a clean stop. If the broker `is_whole`, it has rebuilt the partitions of missing directories.
    pub(crate) fn end(mut self, is_whole: bool) -> Result<(), Box<dyn std::error::Error>> {
        if is_whole {
            self.list.forget()?;
        }
        Ok(self.session.end(self.list.lock())?)
    }
}

/// Checks that the directories which have an owner belong to this node, and returns their cluster. Writes nothing.
fn stored_identities<'d>(
    config: &BrokerConfig,
    dirs: impl Iterator<Item = &'d Path>,
) -> Result<Option<String>, Failed> {
    let mut cluster = config.cluster.as_ref().map(|cluster| cluster.id.clone());
    for dir in dirs {
        if let Some(stored) = stored_identity(dir, cluster.as_deref(), config.node_id)? {
            cluster = Some(stored.cluster);
        }
    }
    Ok(cluster)
}

/// The log directory that has `metadata`, or that gets it now. Fails where new metadata would hide a mistake.
fn choose_holder(config: &BrokerConfig, list: &mut DirList) -> Result<PathBuf, Failed> {
    let (usable, wanted) = (list.usable(), config.metadata_dir.as_deref());
    let holder = metadata_holder(&usable);
    let home = holder.as_deref().map(metadata_home);
    if let Some(error) = home.as_deref().or(wanted).and_then(|home| list.take_error(home)) {
        return Err(error);
    }
    if let Some(holder) = holder {
        return Ok(holder);
    }
    let first = usable[0].clone();
    if wanted.is_some_and(|dir| directory(dir).is_dir()) {
        return Ok(first);
    }
    // One of several voters gets the metadata from the others. The only one would begin a new cluster.
    let is_only_voter = config
        .cluster
        .as_ref()
        .is_none_or(|cluster| cluster.voters.iter().all(|(id, _)| *id == config.node_id));
    let empty = directory(wanted.unwrap_or(&first));
    match list.lost_holder() {
        Some(lost) if is_only_voter || !usable.iter().any(|dir| dir == lost) => {
            Err(Failed::MetadataAway { dir: lost.to_owned(), empty })
        }
        _ => match usable.iter().find(|dir| is_only_voter && topic_dirs(dir).next().is_some()) {
            Some(dir) => Err(Failed::PartitionsWithoutMetadata { dir: dir.clone(), empty }),
            None => Ok(first),
        },
    }
}

fn topic_dirs(log_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(log_dir).into_iter().flatten().flatten();
    let topics = entries.filter(|it| it.file_name().to_str().and_then(TopicId::parse).is_some());
    topics.map(|entry| entry.path()).filter(|path| path.is_dir())
}

/// Closes the directories with records or secrets that a release before 0.4 has left open to all users. `dir` itself
/// stays as it is: it may be a shared place, or a mount point of another owner.
fn restrict_contents(dir: &Path) {
    for inner in topic_dirs(dir).chain([dir.join(journal::DIR), directory(dir)]) {
        if let Err(error) = permissions::restrict(&inner) {
            tracing::warn!(dir = %inner.display(), %error,
                "every user of this machine can read a directory; let its owner run `chmod go= DIR`");
        }
    }
}

#[cfg(test)]
mod tests;
