//! The cluster that has restored topics cleans its bucket, and is put back from a backup.

use std::time::Duration;

use coordinator::cluster::tiers::READ_ONLY;
use engine::batch::batches;
use engine::env::sim::End;
use engine::ids::TopicId;
use tiering::keys::{Area, Keys};
use tiering::restore::Seal;
use wire::alter_configs::{
    Change, ChangedEntry, DELETE, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use wire::restore::{
    CleanBucketRequest, CleanBucketResponse, ListStoredTopicsRequest, ListStoredTopicsResponse,
    RestoreTopicRequest, RestoreTopicResponse,
};
use wire::{ErrorCode, list_offsets};

use super::bucket::State;
use super::client::ClusterClient;
use super::keeper::{Fetched, KEPT};
use super::line::{Come, gone};
use super::oracle::{Invariant, Kept, broken};
use super::outages::causes;
use super::routes::check;
use super::tiers::{Tiers, write};
use super::world::{HEALTHY_MAX, World};

/// These requests read all seals of the bucket.
const PATIENCE: Duration = Duration::from_secs(10);

/// Cleans the topics with these names, and returns the number of deleted objects.
async fn clean(heir: &ClusterClient, cluster: &str, names: &[&str]) -> Come<i64> {
    let mut request = CleanBucketRequest::default();
    (request.cluster, request.names) =
        (Some(cluster.into()), names.iter().map(|it| (*it).into()).collect());
    let mut deleted = 0;
    for _ in 0..2 {
        let answer = heir.any().await?.call_within(PATIENCE, &request, 0).await?;
        let response = answer.read::<CleanBucketResponse<'_>>()?;
        if response.error_code != ErrorCode::None {
            return gone(format!("CleanBucket: {:?}", response.error_message));
        }
        deleted = response.topics.iter().map(|it| it.needless).sum();
        request.confirmed = response.topics.iter().map(|it| it.topic_id).collect();
    }
    Ok(deleted)
}

/// Replaces the topic whose bucket is ahead.
async fn replace(heir: &ClusterClient, id: TopicId) -> Come {
    let mut list = ListStoredTopicsRequest::default();
    (list.cluster, list.includes_ahead) = (Some("heir".into()), true);
    let answer = heir.any().await?.call_within(PATIENCE, &list, 0).await?;
    let listed = answer.read::<ListStoredTopicsResponse<'_>>()?;
    check("ListStoredTopics", listed.error_code)?;
    if !listed.topics.iter().any(|it| it.topic_id == id) {
        return gone("the bucket's newer state is not offered");
    }
    let mut request = RestoreTopicRequest::default();
    (request.cluster, request.topic_id, request.replaces) = ("heir".into(), id, true);
    match heir
        .any()
        .await?
        .call_within(PATIENCE, &request, 0)
        .await?
        .read::<RestoreTopicResponse<'_>>()?
        .error_code
    {
        ErrorCode::TopicAlreadyExists => Ok(()),
        error => check("RestoreTopic", error),
    }
}

/// Lets the cluster write to its bucket again.
async fn unset_read_only(heir: &ClusterClient) -> Come {
    let configs = vec![ChangedEntry { name: READ_ONLY, config_operation: DELETE, value: None }];
    let all_brokers = Change { resource_type: 4, resource_name: "", configs: configs.into() };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![all_brokers].into(),
        validate_only: false,
    };
    let answer = heir.any().await?.call(&request, 1).await?;
    let response = answer.read::<IncrementalAlterConfigsResponse<'_>>()?;
    check("AlterConfigs", response.responses.first().expect("it was asked").error_code)
}

async fn offset(heir: &ClusterClient, at: i64) -> Kept<i64> {
    heir.insist(async || heir.to_leader(KEPT).await?.offset_at(KEPT, at).await).await
}

/// All batches of the topic. Like a consumer, it goes on where it was after a slow Fetch.
async fn read(heir: &ClusterClient) -> Kept<Vec<u8>> {
    let (mut from, mut all) = (offset(heir, list_offsets::EARLIEST).await?, Vec::new());
    let rest = async || {
        let line = heir.to_leader(KEPT).await?;
        loop {
            let Fetched { bytes, stable, .. } = line.read_from(KEPT, from, 1 << 20).await?;
            if from >= stable {
                return Ok(());
            }
            let Some(last) = batches(&bytes).flatten().last() else { return gone("it is slow") };
            from = last.next_offset().to_wire();
            all.extend(bytes);
        }
    };
    heir.insist(rest).await.map(|()| all)
}

async fn until(
    world: &World,
    invariant: Invariant,
    what: &str,
    holds: impl AsyncFn() -> Kept<bool>,
) -> Kept {
    let end = world.sim.now().after(HEALTHY_MAX / 2);
    while !holds().await? {
        if world.sim.now() > end {
            return broken(invariant, format!("it has waited in vain for {what}"));
        }
        world.pause(100, 200).await;
    }
    Ok(())
}

impl Tiers {
    /// The origin of the restored topics still runs, so nothing of it may go.
    pub async fn clean_beside_origin(&self, world: &World, heir: &ClusterClient) -> Kept {
        if self.random.chance(1, 8) {
            // Its seals are then too old to speak for it.
            world.sim.sleep(self.interval * 61).await;
        }
        match heir.insist(async || clean(heir, "simulated", &[]).await).await? {
            0 => Ok(()),
            count => broken(
                Invariant::LastCopyStays,
                format!("{count} objects of a running cluster are cleaned"),
            ),
        }
    }

    /// The id of the restored topic, and the end of its newest seal.
    fn sealed_by_heir(&self) -> Option<(TopicId, i64)> {
        let (keys, all) = (Keys::new("", "heir"), self.store.objects.borrow());
        let dir = format!("{}heir/", keys.area(Area::Seals));
        let seals = all.iter().filter(|(key, _)| key.starts_with(&dir));
        let seals = seals.map(|(key, bytes)| {
            (
                keys.sealed(key).expect("it is a seal").1.topic,
                Seal::decode(bytes).expect("it is intact"),
            )
        });
        seals
            .filter(|(_, it)| it.0.name == KEPT)
            .map(|(id, it)| (id, it.1.end.to_wire()))
            .max_by_key(|it| it.1)
    }

    /// Writes, and waits until the records are sealed and have left the disk.
    async fn write_through(&self, world: &World, heir: &ClusterClient) -> Kept {
        let end = write(heir, KEPT, self.random.between(1, 12)).await? + 1;
        until(world, Invariant::Restorable, "an upload of the restored topic", async || {
            let is_sealed = self.sealed_by_heir().is_some_and(|it| it.1 >= end);
            Ok(is_sealed && offset(heir, list_offsets::EARLIEST_LOCAL).await? >= end)
        })
        .await
    }

    /// The backup's records are readable at once, and the bucket's newer ones stay until an operator has chosen.
    pub async fn put_backup_back(&self, world: &World, heir: &ClusterClient) -> Kept {
        let restart = |change: &dyn Fn()| {
            self.heir.end(End::Kill);
            change();
            self.heir.begin(&world.net);
        };
        let expect = async |wanted: &[u8], what: &str| match read(heir).await? == wanted {
            true => Ok(()),
            false => broken(Invariant::Restorable, format!("{KEPT} has other records {what}")),
        };
        self.write_through(world, heir).await?;
        let backed_up = read(heir).await?;
        world.event("heir", format_args!("is backed up"));
        restart(&|| self.heir.copy());
        for _ in 0..self.random.between(1, 3) {
            self.write_through(world, heir).await?;
        }
        let (newer, (id, _)) = (read(heir).await?, self.sealed_by_heir().expect("it was awaited"));
        world.sim.sleep(self.interval * self.random.below(4) as u32).await;
        world.event("heir", format_args!("is put back"));
        restart(&|| assert!(self.heir.restore()));
        self.set(world, State::FailingSlowly(30));
        expect(&backed_up, "after the backup was put back").await?;
        self.set(world, State::Well);
        write(heir, KEPT, self.random.below(2) * self.random.between(1, 30)).await?;
        let own = read(heir).await?;
        // Its disk does not tell that it is an older one. The mark of the later run does.
        let is_read_only = async || Ok(causes(heir, KEPT).await?.contains(&"read-only".into()));
        until(world, Invariant::LastCopyStays, "a read-only bucket", is_read_only).await?;
        heir.insist(async || unset_read_only(heir).await).await?;
        let is_ahead = async || Ok(causes(heir, KEPT).await?.contains(&"ahead".into()));
        until(world, Invariant::Restorable, "the finding of a bucket that is ahead", is_ahead)
            .await?;
        world.sim.sleep(self.interval * 4).await;
        let is_replaced = self.random.chance(1, 2);
        match is_replaced {
            true => heir.insist(async || replace(heir, id).await).await?,
            false => _ = heir.insist(async || clean(heir, "heir", &[KEPT]).await).await?,
        }
        let chosen = if is_replaced { newer } else { own };
        expect(&chosen, "after the operator's choice").await?;
        self.write_through(world, heir).await?;
        let all = read(heir).await?;
        if is_replaced {
            // Its former self is in use for a while, and then leaves only the objects that the topic still reads.
            let is_cleaned =
                async || Ok(heir.insist(async || clean(heir, "heir", &[]).await).await? > 0);
            world.sim.sleep(self.interval * 60).await;
            until(world, Invariant::DeletedStaysDeleted, "a clean-up", is_cleaned).await?;
        }
        world.sim.sleep(self.interval * 3).await;
        restart(&|| ());
        let late = async {
            world.sim.sleep(HEALTHY_MAX / 2).await;
            broken(Invariant::LastCopyStays, format!("{KEPT} cannot be read after the clean-up"))
        };
        futures_lite::future::or(late, expect(&all, "after the clean-up")).await?;
        match all.starts_with(&chosen) && causes(heir, KEPT).await?.is_empty() {
            true => Ok(()),
            false => broken(
                Invariant::Restorable,
                format!("{KEPT} does not go on from the chosen records"),
            ),
        }
    }
}
