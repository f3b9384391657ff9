//! Files of a partition that an operator or fsck removes, shortens or replaces while their broker is down.

use std::path::{Path, PathBuf};

use engine::env::Open;
use engine::env::sim::{End, Node};
use engine::ids::{BrokerId, TopicPartition};
use net::broker::storage::log_dirs::partition_dir;

use super::machine::Role;
use super::world::{TOPICS, World};

/// The files of a directory with their content, by name.
pub struct Backup {
    dir: PathBuf,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl Backup {
    pub fn of(node: &Node, dir: &Path) -> Backup {
        let paths = node.disk().files().into_iter().map(PathBuf::from);
        let files = paths.filter(|path| path.starts_with(dir)).map(|path| {
            let bytes = node.disk().bytes(&path).expect("it is listed");
            (path, bytes)
        });
        Backup { dir: dir.to_owned(), files: files.collect() }
    }
}

/// One way to lose records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Harm {
    OldestRemoved,
    MiddleRemoved,
    NewestRemoved,
    MiddleShortened,
    NewestShortened,
    OlderCopy,
    DirectoryRemoved,
}

impl Harm {
    /// Those that leave a part of the log.
    pub const PARTIAL: [Harm; 6] = [
        Harm::OldestRemoved,
        Harm::MiddleRemoved,
        Harm::NewestRemoved,
        Harm::MiddleShortened,
        Harm::NewestShortened,
        Harm::OlderCopy,
    ];

    /// Harms the directory of which `older` is a backup. The node's process must have ended.
    pub fn apply(self, node: &Node, older: &Backup) {
        if self == Harm::DirectoryRemoved {
            assert!(node.disk().orphan(&older.dir));
            return node.end(End::Kill);
        }
        let mut files = Backup::of(node, &older.dir).files;
        let env = node.env();
        if self == Harm::OlderCopy {
            files.iter().for_each(|(path, _)| assert!(node.disk().orphan(path)));
            for (path, bytes) in &older.files {
                env.open(path, Open::Create)
                    .and_then(|it| it.put(bytes, 0))
                    .expect("a healthy disk");
            }
            return node.end(End::Kill);
        }
        files.retain(|(path, _)| path.extension().is_some_and(|it| it == "log"));
        let (path, bytes) = match self {
            Harm::OldestRemoved => &files[0],
            Harm::MiddleRemoved | Harm::MiddleShortened => &files[files.len() / 2],
            _ => &files[files.len() - 1],
        };
        if matches!(self, Harm::MiddleShortened | Harm::NewestShortened) {
            let file = env.open(path, Open::Write).expect("it is listed");
            // Zeros may follow the batches.
            let batches = engine::batch::batches(bytes).map_while(Result::ok);
            file.truncate(batches.map(|it| it.size() as u64).sum::<u64>() * 3 / 4)
                .expect("a healthy disk");
        } else {
            assert!(node.disk().orphan(path));
        }
        node.end(End::Kill);
    }
}

impl World {
    /// Stops the broker that also gets emptied, and harms each of its replicas. Where the quorum can spare the other
    /// brokers, it is the last to stop and the first to start, and so is elected. Later faults hit the rebuild.
    pub async fn lose_files(&self, harms: &[Harm]) {
        let victim = self.machines.last().expect("there are some");
        self.pause(300, 600).await;
        let mut backups = Vec::new();
        let image = self.image();
        for topic in TOPICS.iter().filter_map(|topic| image.topic(topic.name)) {
            for (partition, _) in topic.partitions() {
                let id = TopicPartition { topic: topic.id, partition };
                let dir = partition_dir(Path::new(&victim.data()), id);
                backups.push((id, Backup::of(&victim.node, &dir)));
            }
        }
        self.pause(300, 900).await;
        for other in self.machines.iter().filter(|it| it.role == Role::Broker && it.id != victim.id)
        {
            self.event(&other.name(), format_args!("ended by Kill"));
            other.end(End::Kill);
        }
        self.pause(1_000, 1_500).await;
        victim.stop_and_stay_down();
        while !victim.has_ended() {
            self.pause(5, 10).await;
        }
        victim.end(End::Kill);
        let image = self.image();
        for (id, backup) in backups.iter().filter(|(_, backup)| !backup.files.is_empty()) {
            let known = image.partition(id.topic, id.partition).expect("topics stay");
            if known.isr.iter().chain(&*known.elr).any(|one| *one != BrokerId(victim.id)) {
                let harm = harms[self.random.below(harms.len() as u64) as usize];
                self.event(&victim.name(), format_args!("{id}: {harm:?}"));
                harm.apply(&victim.node, backup);
            }
        }
        self.begin_one(victim);
        self.pause(1, 1_000).await;
        self.begin();
    }
}
