//! A broker that is cut off from the cluster sends the clients of its leaderships away.
//!
//! Once the controller has been silent for a session, the broker asks the other replicas of the partitions that it leads.
//!
//! | the other replicas | the partition |
//! |---|---|
//! | one names a later leader epoch | is given up, and clients are told that leader |
//! | one answers and knows of no successor | is served: only the quorum is gone |
//! | none answers, and one that could be elected is silent for another session | is given up until one answers |
//!
//! A refused or closed connection counts as silence: firewalls and proxies do that for live brokers, too.
//!
//! A broker that has lost all its [lifelines](super::lifelines) may have been taken for dead, long before its session ends.
//! It is then in doubt, and acknowledges a write with acks=1 only when the followers have it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::cluster::Partition;
use coordinator::cluster::names::is_internal;
use coordinator::controller::HealingMutant;
use engine::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;
use futures_lite::future;
use wire::metadata::{MetadataRequest, MetadataResponse, RequestTopic};

use crate::broker::concurrency::together;
use crate::broker::context::{Resignation, Resignations};
use crate::broker::deadline::in_time;
use crate::broker::shard::Shard;
use crate::cluster::lifelines::Lifelines;
use crate::env::NetEnv;
use crate::transport::link::LinkError;

/// The first version of Metadata that takes topic ids.
const METADATA_VERSION: i16 = 12;
/// A replica that fails at once is asked so often in a session.
const ATTEMPTS_PER_SESSION: u32 = 8;

/// The last contact with the controller. It counts once this broker has the metadata of that moment.
pub(super) struct Contact {
    at: Cell<Instant>,
    pending: Cell<Option<(Offset, Instant)>>,
}

/// Another broker's answer.
enum Peer {
    Silent,
    /// It was not asked: the last metadata has it fenced, or not at all.
    Down,
    /// The leaders and epochs that it knows, if it takes this broker for fenced, or this one has resigned.
    Answers(BTreeMap<TopicPartition, (Option<BrokerId>, LeaderEpoch)>),
}

impl Contact {
    pub(super) fn new(now: Instant) -> Contact {
        Contact { at: Cell::new(now), pending: Cell::new(None) }
    }

    /// A heartbeat has been answered with this metadata offset.
    pub(super) fn on_answer<E: NetEnv>(&self, shard: &Shard<E>, offset: Offset) {
        self.last(shard);
        self.pending.update(|known| known.or(Some((offset, shard.env().now()))));
    }

    fn last<E: NetEnv>(&self, shard: &Shard<E>) -> Instant {
        if let Some((offset, at)) = self.pending.get()
            && shard.published().value() >= offset.value()
        {
            self.pending.take();
            self.at.set(at);
        }
        self.at.get()
    }
}

/// Watches the contact with the controller, for ever. Runs on shard 0.
pub(super) async fn watch<E: NetEnv>(shard: &Shard<E>, contact: &Contact) {
    let (env, broker) = (shard.env(), &shard.options().broker);
    let Some(session) = broker.topics.session_timeout else { return };
    let session = session.max(3 * broker.heartbeat);
    let mut resigned = Resignations::new();
    while !is_active(HealingMutant::CutOffLeaderServes) {
        let is_silent = || env.now().since(contact.last(shard)) >= session;
        let mut now = Resignations::new();
        if is_silent() {
            let heard = async {
                while is_silent() {
                    env.sleep_until(env.now().after(broker.heartbeat)).await;
                }
                Resignations::new()
            };
            now = future::or(Box::pin(survey(shard, session, &resigned)), heard).await;
        }
        if !is_silent() {
            now.clear();
        }
        // After a pause of this process, the image may have overtaken the survey.
        let image = shard.image();
        now.retain(|id, it| {
            image
                .partition(id.topic, id.partition)
                .is_some_and(|known| known.leader_epoch == it.epoch)
        });
        drop(image);
        if now != resigned {
            publish(shard, &resigned, &now);
            resigned = now;
        }
        let next = contact.last(shard).after(session).max(env.now().after(broker.heartbeat));
        env.sleep_until(next).await;
    }
}

/// Watches the lifelines, for ever. The doubt ends with a contact that is clearly later than the return of a lifeline. It also
/// ends after a session, when the loss has become an ordinary silence.
pub(super) async fn doubt<E: NetEnv>(
    shard: &Shard<E>,
    contact: &Contact,
    lifelines: &Lifelines<E>,
) {
    let (env, broker) = (shard.env(), &shard.options().broker);
    let Some(session) = broker.topics.session_timeout else { return };
    let set = |is_in_doubt| {
        shard.metadata.is_in_doubt.set(is_in_doubt);
        shard.call_others(move |shard| shard.metadata.is_in_doubt.set(is_in_doubt));
    };
    let mut seen = 0;
    while lifelines.losses.reach(seen + 1).await.is_ok() {
        seen = lifelines.losses.value();
        if lifelines.up_since().is_some() || is_active(HealingMutant::NeverInDoubt) {
            continue;
        }
        tracing::info!(
            "all connections to the other controllers have ended: acks=1 waits for followers"
        );
        set(true);
        let mut until = env.now().after(session);
        let is_later = |back: Instant| contact.last(shard) > back.after(broker.heartbeat);
        while env.now() < until && !lifelines.up_since().is_some_and(is_later) {
            env.sleep_until(env.now().after(broker.heartbeat / 2)).await;
            if std::mem::replace(&mut seen, lifelines.losses.value()) != seen {
                until = env.now().after(session);
            }
        }
        set(false);
    }
}

fn publish<E: NetEnv>(shard: &Shard<E>, before: &Resignations, now: &Resignations) {
    match (before.is_empty(), now.is_empty()) {
        (true, _) => tracing::error!(
            partitions = now.len(),
            "this broker is cut off and sends its clients away; see `ringbolt help incidents cut-off-broker`"
        ),
        (_, true) => tracing::info!("this broker reaches the cluster again"),
        _ => {}
    }
    shard.options().metrics.health.resigned.store(now.len() as u64, Ordering::Relaxed);
    let now = (!now.is_empty()).then(|| Arc::new(now.clone()));
    resign(shard, now.clone());
    shard.call_others(|shard| resign(shard, now));
}

/// Also answers the writes that wait on this shard, because their clients do not move before.
fn resign<E: NetEnv>(shard: &Shard<E>, now: Option<Arc<Resignations>>) {
    shard.metadata.resignations.replace(now.clone());
    if is_active(HealingMutant::ResignedLeaderHolds) {
        return;
    }
    let image = shard.image();
    // A coordinator's own writes must end with its leadership, and no sooner.
    let is_of_clients = |id: &&TopicPartition| {
        image.topic_by_id(id.topic).is_some_and(|topic| !is_internal(&topic.name))
    };
    let ids = now.iter().flat_map(|it| it.keys()).filter(is_of_clients);
    for partition in ids.filter_map(|id| shard.partitions().opened(*id)) {
        partition.abandon_tickets();
    }
}

/// Asks the other replicas, and returns the leaderships to give up.
async fn survey<E: NetEnv>(
    shard: &Shard<E>,
    patience: Duration,
    before: &Resignations,
) -> Resignations {
    let (image, me) = (shard.image(), shard.options().me);
    let mut led = Vec::new();
    for topic in image.topics() {
        let own =
            topic.partitions().filter(|(_, it)| it.leader == Some(me) && it.replicas.len() > 1);
        led.extend(own.map(|(partition, it)| (TopicPartition { topic: topic.id, partition }, it)));
        shard.env().maybe_yield().await;
    }
    let mut topics = BTreeMap::<BrokerId, BTreeSet<TopicId>>::new();
    for (id, partition) in &led {
        for other in partition.replicas.iter().filter(|it| **it != me) {
            topics.entry(*other).or_default().insert(id.topic);
        }
    }
    let until = Some(shard.env().now().after(patience));
    let each = topics.iter().map(|(&other, topics)| async move {
        (
            other,
            in_time(shard, until, ask(shard, other, topics, patience, !before.is_empty()))
                .await
                .unwrap_or(Peer::Silent),
        )
    });
    let peers = BTreeMap::from_iter(together(each.collect()).await);
    let decide = |(id, partition): (TopicPartition, &Partition)| {
        let known = before.get(&id).filter(|it| it.epoch == partition.leader_epoch);
        Some((id, resignation(id, partition, &peers, known.and_then(|it| it.successor))?))
    };
    led.into_iter().filter_map(decide).collect()
}

/// Applies the table. A successor that is `known` stays known.
fn resignation(
    id: TopicPartition,
    partition: &Partition,
    peers: &BTreeMap<BrokerId, Peer>,
    known: Option<(Option<BrokerId>, LeaderEpoch)>,
) -> Option<Resignation> {
    let epoch = partition.leader_epoch;
    let others = || partition.replicas.iter().filter_map(|one| Some((one, peers.get(one)?)));
    let answers = || {
        others().filter_map(|(_, peer)| if let Peer::Answers(it) = peer { Some(it) } else { None })
    };
    let named = answers().filter_map(|leaders| leaders.get(&id).copied()).chain(known);
    let successor =
        named.filter(|it| it.1 > epoch && it.0 != partition.leader).max_by_key(|it| it.1);
    let may_lead = |(one, peer): (&BrokerId, &Peer)| {
        matches!(peer, Peer::Silent) && (partition.isr.contains(one) || partition.elr.contains(one))
    };
    let is_cut_off = answers().next().is_none() && others().any(may_lead);
    (successor.is_some() || is_cut_off).then_some(Resignation { epoch, successor })
}

async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    other: BrokerId,
    topics: &BTreeSet<TopicId>,
    patience: Duration,
    has_resigned: bool,
) -> Peer {
    let call = async |topics: &[RequestTopic<'_>]| {
        let request = MetadataRequest {
            topics: Some(topics.into()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        shard.partitions().peers.call(shard, other, &request, METADATA_VERSION, patience).await
    };
    if shard.peer_address(other).is_none() {
        return Peer::Down;
    }
    let frame = loop {
        match call(&[]).await {
            Ok(frame) => break frame,
            Err(LinkError::TimedOut(_)) => return Peer::Silent,
            Err(_) if is_active(HealingMutant::RefusalIsDeath) => return Peer::Down,
            Err(_) => {}
        }
        shard.env().sleep_until(shard.env().now().after(patience / ATTEMPTS_PER_SESSION)).await;
    };
    let is_listed =
        |it: MetadataResponse<'_>| it.brokers.iter().any(|it| it.node_id == shard.options().me.0);
    let mut leaders = BTreeMap::new();
    // A heartbeat may have unfenced this broker before its metadata names the successors.
    if !has_resigned && !frame.decode(METADATA_VERSION).is_ok_and(|it| !is_listed(it)) {
        return Peer::Answers(leaders);
    }
    // A successor is likely, so half an answer is none.
    let topics = topics.iter().map(|&topic_id| RequestTopic { topic_id, name: None });
    let Ok(frame) = call(&Vec::from_iter(topics)).await else { return Peer::Silent };
    let Ok(response) = frame.decode::<MetadataResponse<'_>>(METADATA_VERSION) else {
        return Peer::Silent;
    };
    for topic in response.topics.iter() {
        for it in topic.partitions.iter() {
            let partition = PartitionIndex(it.partition_index);
            let leader = (it.leader_id >= 0).then_some(BrokerId(it.leader_id));
            let id = TopicPartition { topic: topic.topic_id, partition };
            leaders.insert(id, (leader, LeaderEpoch(it.leader_epoch)));
        }
    }
    Peer::Answers(leaders)
}

#[test]
fn a_leader_resigns_only_if_another_may_lead() {
    let id = TopicPartition { topic: TopicId::from_bytes([1; 16]), partition: PartitionIndex(0) };
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
    let partition = Partition::with_isr(ids(&[1, 2, 3]), ids(&[1, 2]));
    let decide = |two, three, known| {
        let peers = BTreeMap::from([(BrokerId(2), two), (BrokerId(3), three)]);
        resignation(id, &partition, &peers, known).map(|it| it.successor)
    };
    let (later, knows_nothing) = ((Some(BrokerId(2)), LeaderEpoch(1)), || Peer::Answers([].into()));
    assert_eq!(decide(Peer::Silent, Peer::Down, None), Some(None));
    assert_eq!(decide(Peer::Down, Peer::Silent, None), None);
    assert_eq!(decide(Peer::Silent, knows_nothing(), None), None);
    assert_eq!(decide(Peer::Silent, Peer::Answers([(id, later)].into()), None), Some(Some(later)));
    assert_eq!(decide(Peer::Down, knows_nothing(), Some(later)), Some(Some(later)));
}
