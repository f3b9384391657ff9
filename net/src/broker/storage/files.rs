//! Removing the files of partitions so that a crash leaves nothing that looks like a log.

use std::io;
use std::path::{Path, PathBuf};

use engine::env::{Env, retry_on_emfile};
use engine::ids::{LeaderEpoch, Offset, PartitionIndex};

/// The name of a partition's directory while its files are being removed.
pub(crate) fn discarded(dir: &Path) -> PathBuf {
    dir.with_extension("discarded")
}

/// Removes the files of a partition that may come back. Files left by a crash are under another
/// name: a log without its oldest segments would look like one whose records were deleted.
pub(crate) async fn discard<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    let discarded = discarded(dir);
    env.remove_tree(&discarded).await?;
    rename(env, dir, &discarded).await?;
    env.remove_tree(&discarded).await
}

/// A copy that was set aside while its replica is rebuilt. The name of its directory says all this, because a full
/// volume takes no new file: `PARTITION.END-EPOCH.damaged`, or `PARTITION.damaged`. A further one of the same name has
/// a number before its extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub partition: PartitionIndex,
    /// `None`: its records were not compared with another replica's.
    pub proven: Option<Proven>,
}

/// The log of the replica that proved to be a substitute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proven {
    pub end: Offset,
    /// None of its records has a later leader epoch.
    pub epoch: LeaderEpoch,
}

impl Kept {
    pub(crate) fn parse(name: &str) -> Option<Kept> {
        let mut parts = name.strip_suffix(".damaged")?.split('.');
        let partition = PartitionIndex(parts.next()?.parse().ok()?);
        let proven = parts.next().and_then(|part| {
            let (end, epoch) = part.split_once('-')?;
            let end = Offset::from_wire(end.parse().ok()?)?;
            Some(Proven { end, epoch: LeaderEpoch(epoch.parse().ok()?) })
        });
        Some(Kept { partition, proven })
    }
}

/// Frees the place of a copy, and keeps all its files. The other replicas may yet fail.
pub(crate) async fn set_aside<E: Env>(
    env: &E,
    dir: &Path,
    proven: Option<Proven>,
) -> io::Result<()> {
    let state = proven.map_or(String::new(), |it| format!("{}-{}.", it.end.value(), it.epoch.0));
    keep_as(env, dir, &state, "damaged").await.map(drop)
}

/// Gives a copy a name that is still free and ends with `kind`. Returns its path.
pub(crate) async fn keep_as<E: Env>(
    env: &E,
    dir: &Path,
    state: &str,
    kind: &str,
) -> io::Result<PathBuf> {
    let (mut kept, mut number) = (dir.with_extension(format!("{state}{kind}")), 1);
    while size(env, &kept).await?.is_some() {
        number += 1;
        kept = dir.with_extension(format!("{state}{number}.{kind}"));
    }
    rename(env, dir, &kept).await.map(|()| kept)
}

/// The bytes of a directory's files, if it is there.
pub(crate) async fn size<E: Env>(env: &E, dir: &Path) -> io::Result<Option<u64>> {
    match retry_on_emfile(env, async || env.list(dir).await).await {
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
    retry_on_emfile(env, async || env.sync_dir(above).await).await
}

#[cfg(test)]
mod tests {
    use engine::env::Open;
    use engine::env::sim::{Cut, End, Side, Sim};

    use super::*;

    #[test]
    fn no_kept_copy_replaces_another() {
        let sim = Sim::new(1);
        let (node, dir) = (sim.node(), Path::new("/t/3"));
        let env = node.env();
        let noted = Some(Proven { end: Offset::new(120), epoch: LeaderEpoch(7) });
        let names = node.run(async {
            for proven in [None, None, noted, noted] {
                env.create_dir(dir).await.unwrap();
                set_aside(&env, dir, proven).await.unwrap();
            }
            Vec::from_iter(env.list(Path::new("/t")).await.unwrap().into_iter().map(|it| it.name))
        });
        let mut names = names.unwrap();
        names.sort();
        assert_eq!(names, ["3.120-7.2.damaged", "3.120-7.damaged", "3.2.damaged", "3.damaged"]);
        let parsed = Vec::from_iter(names.iter().map(|name| Kept::parse(name).unwrap().proven));
        assert_eq!(parsed, [noted, noted, None, None]);
    }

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
