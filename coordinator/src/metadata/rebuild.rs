//! The metadata of a stopped controller whose quorum has lost its majority for good, and the new quorum that it can begin.

use std::io;
use std::path::Path;
use std::sync::Arc;

use engine::env::Env;
use engine::ids::{BrokerId, Offset};
use engine::time::Timestamp;

use crate::cluster::{Cluster, Record};
use crate::controller;
use crate::image::Image;
use crate::observer::{ObserveError, Observer};
use crate::quorum::rebuild::StoredLog;
use crate::quorum::{OpenError, Options};
use crate::records::snapshot;

/// Why a controller's directory cannot begin a quorum.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// Its files cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its records cannot be read.
    #[error(transparent)]
    Records(#[from] ObserveError),
    /// It has never had any.
    #[error("this controller has no metadata of a cluster")]
    Empty,
}

/// The controller that is left.
pub struct Survivor<E: Env> {
    log: StoredLog<E>,
    image: Arc<Image>,
}

impl<E: Env> Survivor<E> {
    /// Reads the metadata in `dir`. No controller may run on it.
    pub async fn open(env: &E, dir: &Path, options: &Options) -> Result<Self, SurvivorError> {
        let log = StoredLog::open(env, dir, options).await?;
        let (mut observer, mut image) = (Observer::default(), None);
        for part in &log.contents {
            image = observer.on_since(part)?.or(image);
        }
        let image = image.filter(|it| it.cluster_id().is_some()).ok_or(SurvivorError::Empty)?;
        Ok(Survivor { log, image })
    }

    /// The cluster as of its last entry.
    pub fn cluster(&self) -> &Cluster {
        self.image.cluster()
    }

    /// The voters of the old quorum.
    pub fn voters(&self) -> Vec<BrokerId> {
        self.log.voters()
    }

    /// The term of its last entry, and the end of its log. Of two survivors, the greater pair has more.
    pub fn progress(&self) -> (u64, Offset) {
        (self.log.term(), self.image.offset())
    }

    /// The time of its last change, unless only a snapshot has that.
    pub fn changed_at(&self) -> Option<Timestamp> {
        self.log.changed_at
    }

    /// Whether the rebuild makes a bucket read-only.
    pub fn protects_bucket(&self) -> bool {
        let is_setting = |it: &Record| matches!(it, Record::GroupOverridesChanged { .. });
        controller::rebuild::records(self.cluster()).iter().any(is_setting)
    }

    /// Makes it the only voter of a new quorum.
    pub async fn rebuild(self) -> io::Result<()> {
        let (mut cluster, start) = (self.cluster().clone(), self.log.next_start());
        for record in controller::rebuild::records(self.cluster()) {
            cluster.apply(Offset::new(start.value() - 1), &record);
        }
        self.log.rebuild(&snapshot::encode(&cluster, start)).await
    }
}
