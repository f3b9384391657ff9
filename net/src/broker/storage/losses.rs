//! The notes of lost records, which outlast restarts.
//!
//! A note is an empty file `lost-records/TOPIC_ID.N.FIRST-END.CAUSE` in a log directory. Its name says everything, so it
//! is never torn, and needs no block of a full volume. A note that cannot be written waits in memory for another attempt.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use engine::env::{Env, Open};
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

const DIR: &str = "lost-records";

/// How records were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// They were missing from the files, and the log goes on with a gap.
    Gap,
    /// The files of the only replica were gone, so its offsets may be given out again.
    Emptied,
    /// The broker of the only replica came back with a directory that may lack any records.
    Replaced,
    /// A replica that was not known to be complete became the leader.
    Unclean,
}

const CAUSES: [(&str, Cause); 4] = [
    ("gap", Cause::Gap),
    ("emptied", Cause::Emptied),
    ("replaced", Cause::Replaced),
    ("unclean", Cause::Unclean),
];

/// Records that a partition has lost, or may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Loss {
    pub id: TopicPartition,
    /// The first offset, if it is known.
    pub first: Option<Offset>,
    /// The offset behind the last one, if it is known.
    pub end: Option<Offset>,
    pub cause: Cause,
}

impl Loss {
    /// The name of its note.
    pub(crate) fn name(&self) -> String {
        let [first, end] =
            [self.first, self.end].map(|it| it.map_or(String::new(), |it| it.value().to_string()));
        let cause = CAUSES.iter().find(|it| it.1 == self.cause).map_or("", |it| it.0);
        format!("{}.{}.{first}-{end}.{cause}", self.id.topic, self.id.partition)
    }

    pub(crate) fn parse(name: &str) -> Option<Loss> {
        let [topic, partition, offsets, cause] = name.split('.').collect::<Vec<_>>()[..] else {
            return None;
        };
        let partition = PartitionIndex(partition.parse().ok()?);
        let offset = |text: &str| Offset::from_wire(text.parse().ok()?);
        let (first, end) = offsets.split_once('-')?;
        let loss = Loss {
            id: TopicPartition { topic: TopicId::parse(topic)?, partition },
            first: offset(first),
            end: offset(end),
            cause: CAUSES.iter().find(|it| it.0 == cause)?.1,
        };
        (loss.name() == name).then_some(loss)
    }

    /// A sentence for operators, without its full stop.
    pub(crate) fn describe(&self) -> String {
        let offsets = match (self.first, self.end) {
            (Some(first), Some(end)) => {
                format!("the records at offsets {first} to {}", end.value().saturating_sub(1))
            }
            (Some(first), None) => format!("any records from offset {first} on"),
            (None, _) => "acknowledged records".into(),
        };
        match self.cause {
            Cause::Gap => format!("{offsets} are lost: they were missing from its files"),
            Cause::Emptied => format!(
                "{offsets} are lost: the files of its only replica were gone, and new records may \
                 get the same offsets"
            ),
            Cause::Replaced => format!(
                "{offsets} may be lost: its only replica came back with an empty or older \
                 directory, a damaged journal, or without its unsynced writes"
            ),
            Cause::Unclean => format!(
                "{offsets} may be lost: this replica was elected although it was not known to be \
                 complete"
            ),
        }
    }
}

/// The notes of a broker, for all its shards.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    unsaved: Mutex<BTreeSet<Loss>>,
}

impl Losses {
    fn unsaved(&self) -> MutexGuard<'_, BTreeSet<Loss>> {
        self.unsaved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a loss in memory, until [`Losses::save`].
    pub(crate) fn add(&self, loss: Loss) {
        self.unsaved().insert(loss);
    }

    /// Makes the notes durable in the log directory `data`. After a failure they stay in memory.
    pub(crate) async fn save<E: Env>(&self, env: &E, data: &Path) {
        let (losses, dir) = (self.unsaved().clone(), data.join(DIR));
        if losses.is_empty() {
            return;
        }
        let saved = async {
            env.create_dir(&dir).await?;
            for loss in &losses {
                match env.open_file(&dir.join(loss.name()), Open::Create).await {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                        return Err(error);
                    }
                    _ => env.maybe_yield().await,
                }
            }
            env.sync_dir(&dir).await?;
            env.sync_dir(data).await
        };
        match saved.await {
            Ok(()) => self.unsaved().retain(|it| !losses.contains(it)),
            Err(error) => tracing::warn!(dir = %dir.display(), %error,
                "a note of lost records is not saved yet: a restart would forget it"),
        }
    }

    /// The notes in memory and in these log directories.
    pub(crate) async fn all<E: Env>(&self, env: &E, dirs: &[&Path]) -> io::Result<BTreeSet<Loss>> {
        let mut all = self.unsaved().clone();
        for data in dirs {
            match env.list(&data.join(DIR)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                entries => all.extend(entries?.iter().filter_map(|it| Loss::parse(&it.name))),
            }
        }
        Ok(all)
    }

    /// Removes notes from memory and from these log directories, durably.
    pub(crate) async fn remove<E: Env>(
        &self,
        env: &E,
        dirs: &[&Path],
        losses: &[Loss],
    ) -> io::Result<()> {
        if losses.is_empty() {
            return Ok(());
        }
        for loss in losses {
            self.unsaved().remove(loss);
        }
        for dir in dirs.iter().map(|data| data.join(DIR)) {
            for loss in losses {
                env.remove_if_there(&dir.join(loss.name())).await?;
                env.maybe_yield().await;
            }
            match env.sync_dir(&dir).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                synced => synced?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::env::sim::{End, Fault, OpKind, Sim};

    use super::*;

    fn losses() -> BTreeSet<Loss> {
        let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(7) };
        let (first, end) = (Some(Offset::new(5)), Some(Offset::new(9)));
        BTreeSet::from([
            Loss { id, first, end, cause: Cause::Gap },
            Loss { id, first, end: None, cause: Cause::Unclean },
            Loss { id, first: None, end: None, cause: Cause::Replaced },
        ])
    }

    #[test]
    fn a_note_outlasts_a_full_volume_and_a_power_cut_until_it_is_removed() {
        let (node, data) = (Sim::new(1).node(), Path::new("/data"));
        let (env, notes) = (node.env(), Losses::default());
        let noted = node.run(async {
            env.create_dir(data).await.unwrap();
            env.sync_dir(Path::new("/")).await.unwrap();
            losses().into_iter().for_each(|loss| notes.add(loss));
            node.disk().fail(Fault::enospc(OpKind::Create).times(1));
            notes.save(&env, data).await;
            assert_eq!(*notes.unsaved(), losses());
            assert_eq!(notes.all(&env, &[data]).await.unwrap(), losses());
            notes.save(&env, data).await;
        });
        noted.expect("it runs");
        let after_power_cut = |removed: &[Loss]| {
            node.end(End::PowerCut);
            let (env, notes) = (node.env(), Losses::default());
            let found = node.run(async {
                let all = notes.all(&env, &[data]).await.unwrap();
                notes.remove(&env, &[data, Path::new("/other")], removed).await.unwrap();
                all
            });
            found.expect("it runs")
        };
        let all = Vec::from_iter(losses());
        assert_eq!(after_power_cut(&all[1..]), losses());
        assert_eq!(after_power_cut(&[]), BTreeSet::from([all[0]]));
    }

    #[test]
    fn no_other_name_is_a_note() {
        let topic = TopicId::random(1, 2);
        for rest in ["0.1-x.gap", "0.01-2.gap", "0.1-2.later", "0.1-2.gap.bak", "../0.1-2.gap"] {
            assert_eq!(Loss::parse(&format!("{topic}.{rest}")), None, "{rest}");
        }
    }
}
