//! The cluster's metadata in this process. Shard 0 keeps it and gives every shard its images. It
//! sends requests to the controller in this process if there is one ([`coordinator::metadata`]),
//! otherwise to the other controllers ([`crate::cluster::controller_client`]).
//!
//! A controller's reply is returned only when every shard has an image that shows its effect. So a
//! client that learns that a topic exists can use it on any connection.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::listeners;
use coordinator::controller::{Reply, Report, Request};
use coordinator::image::Image;
use coordinator::metadata::{Metadata, MetadataError};
use coordinator::observer::{ObserveError, Observer};
use coordinator::quorum;
use coordinator::runtime::{Answer, RequestError};
use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::wait::{Closed, Watch};
use futures_lite::future;
use security::Connector;

use crate::broker::context::Voters;
use crate::broker::options::{Options, QuorumOptions};
use crate::broker::shard::{Shard, background};
use crate::cluster::controller_client::Controllers;
use crate::cluster::isr_changes::IsrChanges;
use crate::cluster::{controller_server, lifelines, upgrade};
use crate::env::NetEnv;

/// Pause after a failed metadata fetch from a controller.
const NEWS_PAUSE: Duration = Duration::from_millis(100);
/// How often a broker checks that the controller in its process still receives committed metadata.
const LOOK: Duration = Duration::from_secs(1);

/// Why the metadata is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] MetadataError),
    /// The controller refuses this broker.
    #[error("this broker cannot join: {0}")]
    Refused(String),
}

/// Directory of the metadata.
pub(crate) fn metadata_dir(data: &Path) -> PathBuf {
    data.join("metadata")
}

/// This node's view of the cluster, and its way to the controller. Cloning shares it.
pub(crate) struct ControllerAccess<E: NetEnv>(Rc<Inner<E>>);

impl<E: NetEnv> Clone for ControllerAccess<E> {
    fn clone(&self) -> Self {
        ControllerAccess(self.0.clone())
    }
}

struct Inner<E: NetEnv> {
    env: E,
    connector: Arc<Connector>,
    /// Present if this node holds a vote.
    voter: Option<Metadata<E>>,
    /// The controllers of a cluster of several nodes.
    others: Option<Controllers<E>>,
    /// The fetched image, for a node that has no controller of its own in the quorum.
    seen: RefCell<Arc<Image>>,
    seen_offset: Watch,
    /// Raised to 1 if the quorum was rebuilt after this node had fetched metadata.
    rebuilt: Watch,
    isr_changes: Rc<IsrChanges>,
}

impl<E: NetEnv> ControllerAccess<E> {
    /// Opens this node's metadata and follows committed changes until `stopping`.
    pub(crate) async fn open(
        env: &E,
        options: &Options,
        stopping: Watch,
    ) -> Result<Self, StartError> {
        let quorum = options.quorum.as_ref();
        let voter = match quorum {
            Some(quorum) if !quorum.votes => None,
            _ => Some(join(env, options).await?),
        };
        let connector = options.security.to_controllers();
        let others = quorum.map(|quorum| {
            let mut others =
                Controllers::new(env, connector.clone(), options.me, quorum.voters.clone());

            if listeners::has_several_for_controllers(&options.broker) {
                others.pinned = quorum.voters.iter().map(|(id, _)| *id).collect();
            }
            others
        });
        let access = ControllerAccess(Rc::new(Inner {
            env: env.clone(),
            connector: connector.clone(),
            voter,
            others,
            seen: RefCell::new(Arc::new(Image::empty())),
            seen_offset: Watch::new(0),
            rebuilt: Watch::new(0),
            isr_changes: Rc::default(),
        }));
        match &access.0.voter {
            Some(metadata) if quorum.is_some() => {
                env.spawn(
                    Queue::Replication,
                    controller_server::deliver_all(env.clone(), connector, metadata.clone()),
                );
            }
            _ => {}
        }
        if quorum.is_some() {
            env.spawn(Queue::Replication, follow(access.clone(), stopping));
        }
        Ok(access)
    }

    /// The controller in this process.
    pub(crate) fn voter(&self) -> Option<&Metadata<E>> {
        self.0.voter.as_ref()
    }

    /// The voters with their addresses, as far as this node knows.
    pub(super) fn voters(&self) -> Voters {
        match &self.0.voter {
            Some(own) if own.gets_entries() => lifelines::voters_of(own),
            _ => self.0.others.as_ref().map(Controllers::voters).unwrap_or_default(),
        }
    }

    /// Sends a request to the controller, wherever it is. `None`: the outcome is unknown.
    pub(crate) async fn request(&self, request: Request) -> Option<Answer<Reply>> {
        self.request_with(request, None).await
    }

    /// The same for a heartbeat with its report.
    pub(super) async fn request_with(
        &self,
        request: Request,
        report: Option<&Report>,
    ) -> Option<Answer<Reply>> {
        if let Some(metadata) = &self.0.voter {
            report.into_iter().for_each(|report| metadata.on_report(report.clone()));
            let decided =
                upgrade::decide(&self.0.env, &self.0.connector, metadata, request.clone()).await;
            match (decided, &self.0.others) {
                (Ok(answer), _) => return Some(answer),
                (Err(RequestError::NotController { leader }), Some(others)) => {
                    // The settings may name none of the voters that are left.
                    let voters = lifelines::voters_of(metadata).into_iter();
                    let known = voters.filter(|it| Some(it.0) == leader && !it.1.is_empty());
                    known.for_each(|(id, address)| others.meet(id, address));
                    others.hint(leader);
                }
                (Err(error), _) => {
                    tracing::warn!(%error, "the controller did not decide");
                    return None;
                }
            }
        }
        let mut bytes = request.encode();
        report.into_iter().for_each(|report| report.append_to(&mut bytes));
        match self.0.others.as_ref()?.send(&bytes).await {
            Ok(answer) => Some(answer),
            Err(error) => {
                tracing::warn!(%error, "nothing was decided");
                None
            }
        }
    }

    /// The newest image.
    pub(crate) fn image(&self) -> Arc<Image> {
        let seen = self.0.seen.borrow().clone();
        let own = self.0.voter.as_ref().map(Metadata::image);
        own.filter(|own| own.offset() >= seen.offset()).unwrap_or(seen)
    }

    /// Waits for an image that has reached `offset`.
    pub(crate) async fn at_least(&self, offset: Offset) -> Result<Arc<Image>, Closed> {
        let told = self.0.seen_offset.reach(offset.value());
        match &self.0.voter {
            Some(metadata) => {
                future::or(async { metadata.at_least(offset).await.map(drop) }, told).await?;
            }
            None => told.await?,
        }
        Ok(self.image())
    }

    /// Waits until the metadata that this node has seen turns out to be that of a former quorum.
    pub(crate) async fn rebuilt(&self) -> StartError {
        let _ = self.0.rebuilt.reach(1).await;
        StartError::Refused(ObserveError::Rebuilt.to_string())
    }

    /// Closes the metadata cleanly.
    pub(crate) async fn close(&self) -> std::io::Result<()> {
        self.0.seen_offset.close();
        match &self.0.voter {
            Some(metadata) => metadata.close().await,
            None => Ok(()),
        }
    }
}

/// Opens the controller in this process.
pub(crate) async fn join<E: Env>(env: &E, options: &Options) -> Result<Metadata<E>, StartError> {
    let dir = metadata_dir(&options.data);
    if options.dirs.metadata.is_some() {
        // A stall of its device must not take the threads of a log directory. An error shows again below.
        let _ = env.add_volume(&dir).await;
    }
    let mut config = options.broker.topics.clone();
    let snapshot_bytes = config.snapshot_bytes;
    // The topic defaults that the controller needs.
    let number = |name| options.log.text(name).and_then(|text| text.parse().ok());
    config.min_insync_replicas =
        number("min.insync.replicas").map_or(config.min_insync_replicas, |n: u64| n as u32);
    config.flush_messages = number("flush.messages").unwrap_or(config.flush_messages);
    let unclean = options.log.text("unclean.leader.election.enable");
    config.unclean_election = unclean.as_deref() == Some("true");
    config.cluster = options.quorum.as_ref().map(|_| options.cluster.clone());
    config.own_clock = options.broker.cluster.as_ref().is_some_and(|cluster| !cluster.serves);
    let quorum = match &options.quorum {
        Some(quorum) => voter_options(options, quorum, snapshot_bytes),
        None => {
            // This node is the whole cluster: no node could take over, and there is no other leader
            // to prefer.
            (config.session_timeout, config.leader_rebalance) = (None, None);
            quorum::Options { snapshot_bytes, ..quorum::Options::alone(options.me) }
        }
    };
    let (metadata, opened) = Metadata::join(env, &dir, quorum, config).await?;
    if listeners::has_several_for_controllers(&options.broker) {
        metadata.pin_addresses();
    }
    tracing::debug!(?opened, "metadata opened");
    Ok(metadata)
}

fn voter_options(
    options: &Options,
    quorum: &QuorumOptions,
    snapshot_bytes: u64,
) -> quorum::Options {
    let election_timeout = options.broker.election_timeout;
    quorum::Options {
        me: options.me,
        cluster: Some(options.cluster.as_str().to_string()),
        voters: quorum.voters.clone(),
        election_timeout,
        heartbeat: election_timeout / 5,
        snapshot_bytes,
    }
}

/// Fetches committed metadata from one controller after another. Pauses while the controller in
/// this process receives it.
async fn follow<E: NetEnv>(access: ControllerAccess<E>, stopping: Watch) {
    let inner = &access.0;
    let others = inner.others.as_ref().expect("without a vote, there are others");
    let (mut observer, mut link, mut nth) =
        (Observer::default(), None, others.after(inner.env.random() as usize));
    let mut unreadable = None;
    while stopping.value() == 0 && !inner.seen_offset.is_closed() {
        if let Some(own) = inner.voter.as_ref().filter(|own| own.gets_entries()) {
            if own.image().offset() >= inner.seen.borrow().offset() {
                inner.seen.replace(Arc::new(Image::empty()));
                (observer, link) = (Observer::default(), None);
            }
            let late = inner.env.sleep_until(inner.env.now().after(LOOK));
            let stopped = async {
                let _ = stopping.reach(1).await;
            };
            future::or(late, stopped).await;
            continue;
        }
        let from = observer.offset();
        let fetch = async { Ok(others.since(nth, &mut link, from).await) };
        let overtaken = async { Err(others.fresher_than(nth, from).await) };
        let fetched = match future::or(fetch, overtaken).await {
            Ok(fetched) => fetched,
            Err(fresher) => {
                tracing::debug!(%from, "a controller lags; fetching metadata from the active one");
                (link, nth) = (None, fresher);
                continue;
            }
        };
        let told = match fetched {
            Ok(since) => {
                others.hint(since.leader);
                observer.on_since(&since).map_err(|error| {
                    if matches!(error, ObserveError::Rebuilt) {
                        inner.rebuilt.raise(1);
                    } else if unreadable.replace(observer.offset()) != Some(observer.offset()) {
                        tracing::error!(%error, "this node cannot read the committed metadata");
                    }
                    error.to_string()
                })
            }
            Err(error) => Err(error.to_string()),
        };
        match told {
            Ok(None) => {}
            Ok(Some(image)) => {
                let offset = image.offset().value();
                inner.seen.replace(image);
                inner.seen_offset.raise(offset);
            }
            Err(error) => {
                tracing::debug!(error, "no metadata from a controller");
                (link, nth) = (None, others.after(nth));
                inner.env.sleep_until(inner.env.now().after(NEWS_PAUSE)).await;
            }
        }
    }
}

/// Opens the metadata on shard 0, and lets the shards ask the controller.
pub(crate) async fn start<E: NetEnv>(shard: &Shard<E>) -> Result<ControllerAccess<E>, StartError> {
    let stopping = shard.phase.stopping.clone();
    let access = ControllerAccess::open(shard.env(), shard.options(), stopping).await?;
    let control = {
        let (published, access) = (shard.published().clone(), access.clone());
        move |request| {
            let (published, access) = (published.clone(), access.clone());
            let decided: Pin<Box<dyn Future<Output = Option<Reply>>>> =
                Box::pin(async move { decide(&published, &access, request).await });
            decided
        }
    };
    *shard.metadata.control.borrow_mut() = Some(Box::new(control));
    let known = access.clone();
    *shard.metadata.voters.borrow_mut() = Some(Box::new(move || known.voters()));
    if let Some(described) = access.voter().cloned() {
        *shard.metadata.quorum_status.borrow_mut() = Some(Box::new(move || described.status()));
    }
    Ok(access)
}

/// Sends a request to the controller, and waits until every shard's image shows the result.
async fn decide<E: NetEnv>(
    published: &Watch,
    access: &ControllerAccess<E>,
    request: Request,
) -> Option<Reply> {
    let answer = match request {
        Request::AlterPartitions { broker, epoch, partitions } => {
            let (inner, access) = (&access.0, access.clone());
            let send = async move |merged| access.request(merged).await;
            inner.isr_changes.propose(&inner.env, (broker, epoch), partitions, send).await?
        }
        request => access.request(request).await?,
    };
    published.reach(answer.at.value()).await.ok()?;
    Some(answer.reply)
}

/// Gives every shard each image from `from` on; those that are overtaken meanwhile are left out.
///
/// `from` is the offset of this broker's registration, never an earlier one. Registering raises
/// every leader epoch. A partition opened in the old epoch would refuse clients that know the new
/// one, or write in an epoch that is over.
pub(crate) async fn publish_all<E: NetEnv>(
    shard: Shard<E>,
    access: ControllerAccess<E>,
    from: Offset,
) {
    let mut next = from;
    while let Ok(image) = access.at_least(next).await {
        next = image.offset().plus(1);
        let offset = image.offset().value();
        shard.publish(image).await;
        shard.metadata.published.raise(offset);
    }
}

/// Starts the tasks that shard 0 runs once this broker is registered.
pub(crate) fn begin<E: NetEnv>(shard: &Shard<E>, access: &ControllerAccess<E>, from: Offset) {
    let env = shard.env();
    env.spawn(Queue::Request, publish_all(shard.clone(), access.clone(), from));
    env.spawn(Queue::Background, background::purge(shard.clone()));
}
