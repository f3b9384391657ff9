//! Keeps the findings about bad objects of the bucket over a restart, in a file of each log directory. Runs on shard 0.

use std::io;
use std::path::Path;

use engine::env::{Env, File, Open};

use crate::broker::shard::Shard;
use crate::env::NetEnv;

const FILE: &str = "bad-objects.state";

/// The text of the files. `None`: they have not been read yet.
#[derive(Default)]
pub(super) struct Stored(Option<String>);

impl Stored {
    /// Takes over the findings of the last run at the first call, and then stores the present ones if they have changed.
    pub(super) async fn update<E: NetEnv>(&mut self, shard: &Shard<E>) -> io::Result<()> {
        let (env, archive) = (shard.env(), shard.partitions().archive());
        if shard.options().remote.bucket().is_none() {
            return Ok(());
        }
        if self.0.is_none() {
            let mut all = String::new();
            for dir in shard.stores.paths() {
                all += &read(env, dir).await?;
            }
            archive.restore_bad_objects(&all);
            self.0 = Some(all);
        }
        let text = archive.bad_objects();
        if self.0.as_ref() != Some(&text) {
            for dir in shard.stores.paths() {
                write(env, dir, &text).await?;
            }
            self.0 = Some(text);
        }
        Ok(())
    }
}

async fn read(env: &impl Env, dir: &Path) -> io::Result<String> {
    let file = match env.open_file(&dir.join(FILE), Open::Read).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        file => file?,
    };
    let bytes = file.read_at(0, file.size().await? as usize).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

async fn write(env: &impl Env, dir: &Path, text: &str) -> io::Result<()> {
    let (path, unfinished) = (dir.join(FILE), dir.join(FILE).with_added_extension("tmp"));
    if text.is_empty() {
        env.remove_if_there(&path).await?;
    } else {
        env.remove_if_there(&unfinished).await?;
        let file = env.open_file(&unfinished, Open::Create).await?;
        file.write_at(text.as_bytes().to_vec(), 0).await?;
        file.sync().await?;
        env.rename(&unfinished, &path).await?;
    }
    env.sync_dir(dir).await
}
