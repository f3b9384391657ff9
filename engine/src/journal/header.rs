//! A journal's header file. Its parts count only while it exists, and its lock keeps a second journal of
//! the same name, and any recovery, away.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::DIR;
use super::frame::{Header, Kind};
use crate::env::{Env, File, Open, Trouble};
use crate::mutants::{Mutant, armed};
use crate::wait::Turns;

/// The pause before a step is tried again that has lacked space, descriptors or memory.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct HeaderFile<E: Env> {
    pub env: E,
    pub data: PathBuf,
    /// The directory of the journals, and this one's name.
    pub dir: PathBuf,
    pub name: String,
    file: E::File,
    stored: Cell<Header>,
    turns: Turns,
    /// `None` once the file is removed: the name may be another journal's then.
    path: RefCell<Option<PathBuf>>,
}

impl<E: Env> HeaderFile<E> {
    /// Durable when it returns.
    pub async fn create(
        env: &E,
        data: &Path,
        index: usize,
        mutant: Option<Mutant>,
    ) -> io::Result<HeaderFile<E>> {
        let (dir, name) = (data.join(DIR), index.to_string());
        let session = if armed(mutant) == Some(Mutant::ReplayTwice) { 0 } else { env.random() };
        let (path, header) = (dir.join(&name), Header { session, live_from: [1, 1] });
        env.create_dir(&dir).await?;
        let file = env.open_file(&path, Open::Create).await?;
        if !file.try_lock() {
            return Err(in_use(&path));
        }
        let stored = async {
            file.write_synced(header.encode(), 0).await?;
            env.sync_dir(&dir).await?;
            env.sync_dir(data).await
        };
        if let Err(error) = stored.await {
            env.remove(&path).await?;
            return Err(error);
        }
        Ok(HeaderFile {
            env: env.clone(),
            data: data.to_owned(),
            dir,
            name,
            file,
            stored: header.into(),
            turns: Turns::default(),
            path: Some(path).into(),
        })
    }

    pub fn file(&self) -> &E::File {
        &self.file
    }

    pub fn session(&self) -> u64 {
        self.stored.get().session
    }

    /// The first frame that a recovery would replay.
    pub fn live_from(&self, kind: Kind) -> u64 {
        self.stored.get().live_from[kind as usize]
    }

    /// Gives up the frames below `number`, durably.
    pub async fn advance(&self, kind: Kind, number: u64) -> io::Result<()> {
        let _turn = self.turns.take().await;
        let mut header = self.stored.get();
        assert!(number >= header.live_from[kind as usize], "no frame comes back");
        header.live_from[kind as usize] = number;
        insist(&self.env, async || self.file.write_synced(header.encode(), 0).await).await?;
        self.stored.set(header);
        Ok(())
    }

    /// Ends the journal, durably.
    pub async fn remove(&self) -> io::Result<()> {
        let Some(path) = self.path.take() else { return Ok(()) };
        self.env.remove(&path).await?;
        insist(&self.env, async || self.env.sync_dir(&self.dir).await).await
    }
}

/// Repeats a step until it has what it needs. On a copy-on-write file system even an overwrite needs space.
pub(super) async fn insist<E: Env, T>(
    env: &E,
    step: impl AsyncFn() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match step().await {
            Err(error) if Trouble::of(&error) != Trouble::Device => {}
            done => return done,
        }
        env.sleep_until(env.now().after(RETRY_PAUSE)).await;
    }
}

pub(super) fn in_use(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, format!("{} is in use", path.display()))
}
