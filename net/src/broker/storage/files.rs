//! Removing the files of partitions so that a crash leaves nothing that looks like a log.

use std::io;
use std::path::{Path, PathBuf};

use engine::env::{Env, patiently};

/// The name of a partition's directory while its files are being removed.
pub(crate) fn discarded(dir: &Path) -> PathBuf {
    dir.with_extension("discarded")
}

/// Removes the files of a partition that may come back. Files left by a crash are under another
/// name: a log without its oldest segments would look like one whose records were deleted.
pub(crate) async fn discard<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    let discarded = discarded(dir);
    remove_files(env, &discarded).await?;
    rename(env, dir, &discarded).await?;
    remove_files(env, &discarded).await
}

/// The name of a damaged copy while its replica is rebuilt.
pub(crate) fn damaged(dir: &Path) -> PathBuf {
    dir.with_extension("damaged")
}

/// Frees the place of a damaged copy. The other replicas may yet fail, or be damaged elsewhere. So its files stay,
/// unless the new copy needs their room, or an earlier copy is there that the rebuild has not made up for.
pub(crate) async fn set_aside<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    if let Some(bytes) = size(env, dir).await? {
        let space = env.space(dir).await?;
        if space.usable_bytes < 2 * space.reserved_bytes() + bytes {
            return discard(env, dir).await;
        }
    }
    keep(env, dir).await
}

/// The same where the new copy is on another volume.
pub(crate) async fn keep<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    match size(env, &damaged(dir)).await? {
        Some(_) => discard(env, dir).await,
        None => rename(env, dir, &damaged(dir)).await,
    }
}

/// The bytes of a directory's files, if it is there.
pub(crate) async fn size<E: Env>(env: &E, dir: &Path) -> io::Result<Option<u64>> {
    match patiently(env, async || env.list(dir).await).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        entries => Ok(Some(entries?.iter().map(|it| it.len).sum())),
    }
}

/// Renames a directory durably, if it is there.
async fn rename<E: Env>(env: &E, from: &Path, to: &Path) -> io::Result<()> {
    match env.rename(from, to).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    let Some(above) = from.parent() else { return Ok(()) };
    patiently(env, async || env.sync_dir(above).await).await
}

/// Removes a directory of files (one level deep). A missing directory is not an error.
pub(crate) async fn remove_files<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    let entries = match env.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        env.remove(&dir.join(entry.name)).await?;
        env.turn().await;
    }
    env.remove_dir(dir).await
}

#[cfg(test)]
mod tests {
    use engine::env::Open;
    use engine::env::sim::{Cut, End, Side, Sim};

    use super::*;

    #[test]
    fn a_crash_leaves_a_copy_whole_or_not_at_all() {
        let dir = Path::new("/t/3");
        let (mut whole, mut gone) = (0, 0);
        for (seed, step) in (0..10).flat_map(|seed| (0..7).map(move |step| (seed, step))) {
            let sim = Sim::new(seed);
            let node = sim.node();
            let env = node.env();
            let made = node.run(async {
                env.create_dir(dir).await?;
                for name in ["0.log", "1.log", "2.log"] {
                    env.open(&dir.join(name), Open::Create)?;
                }
                for dir in ["/t/3", "/t", "/"] {
                    env.sync_dir(Path::new(dir)).await?;
                }
                io::Result::Ok(())
            });
            made.expect("it runs").expect("a healthy disk");
            let step = node.disk().steps() + step;
            node.disk().cut_at(Cut { step, side: Side::After, end: End::PowerCut });
            node.run(async { discard(&env, dir).await });
            node.end(End::PowerCut);
            let env = node.env();
            match node.run(async { env.list(dir).await }).expect("it runs") {
                Ok(entries) if entries.len() == 3 => whole += 1,
                Err(error) if error.kind() == io::ErrorKind::NotFound => gone += 1,
                other => panic!("seed {seed}, step {step}: {other:?}"),
            }
        }
        assert!(whole > 3 && gone > 3, "{whole} whole, {gone} gone");
    }
}
