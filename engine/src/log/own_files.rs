//! Small files in a log's directory that are replaced as a whole.

use std::io;

use super::{Inner, Log};
use crate::env::{Env, File, Open, Unsynced};

/// The suffix of a file that may be incomplete.
pub(super) const TEMPORARY: &str = ".tmp";

impl<E: Env> Log<E> {
    /// Gives a file in the log's directory this content, durably. After a crash it has the old content or the new one.
    /// Calls for one name must not overlap.
    pub async fn replace_file(&self, name: &str, content: Vec<u8>) -> io::Result<()> {
        let _pass = self.0.gate.enter().ok_or_else(|| io::Error::other("the log is closed"))?;
        self.0.replace_file(name, content).await
    }
}

impl<E: Env> Inner<E> {
    pub(super) async fn replace_file(&self, name: &str, content: Vec<u8>) -> io::Result<()> {
        let (env, temporary) = (&self.env, self.dir.join(format!("{name}{TEMPORARY}")));
        let replaced = async {
            env.remove_if_there(&temporary).await?;
            let file = env.open_file(&temporary, Open::Create).await?;
            file.write_at(content, 0).await?;
            self.journal().sync(&[Unsynced::File(&file)]).await?;
            env.rename(&temporary, &self.dir.join(name)).await
        };
        if let Err(error) = replaced.await {
            // It only takes room.
            let _ = env.remove_if_there(&temporary).await;
            return Err(error);
        }
        // The new content is visible, and a crash could take it back.
        self.sync_names().await.inspect_err(|error| self.fail("replacing a file in", error))
    }
}
