//! A journal's header file. Its parts count only while it exists, and its lock keeps a second journal of
//! the same name, and any recovery, away.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::DIR;
use super::frame::{Header, Kind};
use crate::env::{Env, ErrorClass, File, Open};
use crate::mutants::{Mutant, is_active};
use crate::wait::Semaphore;

/// The pause before a step is tried again that has lacked space, descriptors or memory.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct HeaderFile<E: Env> {
    pub env: E,
    pub data: PathBuf,
    /// The directory of the journals, and this one's name.
    pub dir: PathBuf,
    pub name: String,
    /// Present once it is created.
    file: OnceCell<E::File>,
    stored: Cell<Header>,
    turns: Semaphore,
    /// `None` unless the file exists: the name may be another journal's then.
    path: RefCell<Option<PathBuf>>,
}

impl<E: Env> HeaderFile<E> {
    pub(super) fn new(env: &E, data: &Path, index: usize) -> HeaderFile<E> {
        let session = if is_active(Mutant::ReplayTwice) { 0 } else { env.random() };
        HeaderFile {
            env: env.clone(),
            data: data.to_owned(),
            dir: data.join(DIR),
            name: index.to_string(),
            file: OnceCell::new(),
            stored: Header { session, live_from: [1, 1] }.into(),
            turns: Semaphore::default(),
            path: None.into(),
        }
    }

    /// Creates the file, unless it has done so. Durable when it returns.
    pub(super) async fn create(&self) -> io::Result<()> {
        if self.file().is_some() {
            return Ok(());
        }
        let HeaderFile { env, data, dir, .. } = self;
        let (path, header) = (dir.join(&self.name), self.stored.get());
        env.create_dir(dir).await?;
        let file = env.open_file(&path, Open::Create).await?;
        if !file.try_lock() {
            return Err(in_use(&path));
        }
        let stored = async {
            file.write_synced(header.encode(), 0).await?;
            env.sync_dir(dir).await?;
            env.sync_dir(data).await
        };
        if let Err(error) = stored.await {
            env.remove(&path).await?;
            return Err(error);
        }
        self.file.get_or_init(|| file);
        self.path.replace(Some(path));
        Ok(())
    }

    pub(super) fn file(&self) -> Option<&E::File> {
        self.file.get()
    }

    /// The same for the tasks of the journal.
    pub(super) fn created_file(&self) -> &E::File {
        self.file().expect("a journal's tasks begin when it has a header")
    }

    pub(super) fn session(&self) -> u64 {
        self.stored.get().session
    }

    /// The first frame that a recovery would replay.
    pub(super) fn live_from(&self, kind: Kind) -> u64 {
        self.stored.get().live_from[kind as usize]
    }

    /// Gives up the frames below `number`, durably.
    pub(super) async fn advance(&self, kind: Kind, number: u64) -> io::Result<()> {
        let _turn = self.turns.take().await;
        let mut header = self.stored.get();
        assert!(number >= header.live_from[kind as usize], "no frame comes back");
        header.live_from[kind as usize] = number;
        retry_on_enospc(&self.env, async || {
            self.created_file().write_synced(header.encode(), 0).await
        })
        .await?;
        self.stored.set(header);
        Ok(())
    }

    /// Ends the journal, durably.
    pub(super) async fn remove(&self) -> io::Result<()> {
        let Some(path) = self.path.take() else { return Ok(()) };
        self.env.remove(&path).await?;
        retry_on_enospc(&self.env, async || self.env.sync_dir(&self.dir).await).await
    }
}

/// Repeats a step until it has what it needs. On a copy-on-write file system even an overwrite needs space.
pub(super) async fn retry_on_enospc<E: Env, T>(
    env: &E,
    step: impl AsyncFn() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match step().await {
            Err(error) if ErrorClass::of(&error) != ErrorClass::Device => {}
            done => return done,
        }
        env.sleep_until(env.now().after(RETRY_PAUSE)).await;
    }
}

pub(super) fn in_use(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, format!("{} is in use", path.display()))
}
