//! Faults of the bucket that last: one kind of request fails, or requests fail slowly.

use tiering::bucket::Operation;
use tiering::keys::Area;
use wire::health::{DescribeHealthRequest, DescribeHealthResponse};

use super::bucket::{LATE_MAX, State};
use super::client::ClusterClient;
use super::keeper::{AGED, KEPT, RETAINED_BYTES, batch};
use super::line::Line;
use super::oracle::{Invariant, Kept, broken};
use super::stored::keys;
use super::tiers::{Tiers, await_upload, eventually, first_of, write};
use super::world::{HEALTHY_MAX, World};

/// The causes of the faults that a broker tells of.
pub async fn causes(member: &ClusterClient, topic: &str) -> Kept<Vec<String>> {
    let of = async |line: Line| {
        let answer = line.call(&DescribeHealthRequest::default(), 0).await?;
        let faults = answer.read::<DescribeHealthResponse<'_>>()?.bucket_faults;
        Ok(faults.iter().map(|it| it.cause.into_owned()).collect())
    };
    member.insist(async || of(member.to_leader(topic).await?).await).await
}

impl Tiers {
    /// The fault is a finding for as long as it lasts, and no longer. Retention goes on meanwhile.
    pub async fn fail_one_kind(&self, world: &World, member: &ClusterClient) -> Kept {
        let kind = self.random.below(4) as usize;
        let (name, is_shown) = (Operation::KINDS[kind], async || {
            Kept::Ok(causes(member, KEPT).await?.contains(&"unreachable".into()))
        });
        let wait_until = async |wanted: bool| {
            let until = world.sim.now().after(HEALTHY_MAX / 2);
            while is_shown().await? != wanted {
                if world.sim.now() > until {
                    return broken(
                        Invariant::BucketFaultIsShown,
                        format!("failing {name}s: shown is not {wanted}"),
                    );
                }
                if wanted {
                    write(member, KEPT, 1).await?;
                }
                world.pause(100, 300).await;
            }
            Ok(())
        };
        let leader = || {
            let id = first_of(world, KEPT);
            world.image().partition(id.topic, id.partition).map(|it| it.leader_epoch)
        };
        // The requests of an earlier fault come to their end.
        world.sim.sleep(LATE_MAX).await;
        wait_until(false).await?;
        self.set(world, State::Failing(kind));
        wait_until(true).await?;
        let before = leader();
        let end =
            write(member, AGED, 4 * RETAINED_BYTES as u64 / batch(0, None).len() as u64).await?;
        for _ in 0..15 {
            world.sim.sleep(self.interval / 2).await;
            if !is_shown().await? && leader() == before {
                return broken(
                    Invariant::BucketFaultIsShown,
                    format!("{name}s fail, and no finding says so"),
                );
            }
        }
        let start = || {
            world.image().cluster().tiers().get(first_of(world, AGED)).map(|it| it.start.to_wire())
        };
        // Only whole segments go. This timestamp ends that of the last write.
        member
            .insist(async || member.to_leader(AGED).await?.write(AGED, &batch(5_000, None)).await)
            .await?;
        write(member, AGED, 2 * RETAINED_BYTES as u64 / batch(0, None).len() as u64).await?;
        eventually(world, || match start() > Some(end) {
            true => Ok(()),
            false => broken(
                Invariant::CountedOnce,
                format!("{name}s fail, and {AGED} starts at {:?}, before {end}", start()),
            ),
        })
        .await?;
        self.set(world, State::Well);
        wait_until(false).await
    }

    /// Uploads come to an end, and do not begin anew.
    pub async fn fail_slowly(&self, world: &World, member: &ClusterClient) -> Kept {
        let dir = keys().partition(Area::Records, first_of(world, KEPT));
        let stored = || {
            self.store
                .ever
                .borrow()
                .iter()
                .filter(|it| it.0.starts_with(&dir))
                .map(|it| it.1.len())
                .sum::<usize>()
        };
        await_upload(world, KEPT, write(member, KEPT, 1).await? + 1).await?;
        let (before, count) = (stored(), 40);
        self.set(world, State::FailingSlowly(10));
        let end = write(member, KEPT, count).await? + 1;
        // Dozens of tiny objects and pages take two requests each, and each failure takes seconds.
        if await_upload(world, KEPT, end).await.is_err() {
            await_upload(world, KEPT, end).await?;
        }
        self.set(world, State::Well);
        let (put, written) = (stored() - before, count as usize * batch(0, None).len());
        match put <= 2 * written {
            true => Ok(()),
            false => {
                broken(Invariant::NoGapNoOverlap, format!("{put} bytes were put for {written}"))
            }
        }
    }
}
