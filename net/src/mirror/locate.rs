//! Finds the leaders of mirror partitions at the source, and checks that it is still the same cluster and topic.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use engine::env::Queue;
use engine::ids::{LeaderEpoch, TopicId};
use futures_lite::future;
use wire::ErrorCode;
use wire::metadata::{MetadataRequest, MetadataResponse, RequestTopic};

use super::Source;
use super::connection::{Answer, Connection, Problem};
use super::entry::{Entry, Leader};
use crate::env::NetEnv;

/// Version 7 has leader epochs.
const VERSIONS: (i16, i16) = (7, i16::MAX);
/// The pause after each lookup, in which further entries collect.
const PAUSE: Duration = Duration::from_millis(20);

/// A topic's id and the leaders of its partitions, or its error.
type Found = Result<(TopicId, BTreeMap<i32, Leader>), ErrorCode>;

impl<E: NetEnv> Source<E> {
    pub(super) async fn locate(self: Rc<Self>) {
        let (env, mut connection) = (self.shard.env(), None);
        while !self.is_over.get() {
            let (seen, now) = (self.news.value(), env.now());
            let due = self.select(|entry| entry.wants_leader_at().is_some_and(|at| at <= now));
            if due.is_empty() {
                let next =
                    self.entries.borrow().values().filter_map(|it| it.wants_leader_at()).min();
                let news = async { _ = self.news.reach(seen + 1).await };
                match next {
                    Some(at) => future::or(news, env.sleep_until(at)).await,
                    None => news.await,
                }
                continue;
            }
            let answer = self.ask_any_broker(&mut connection, &due).await;
            if let Err(problem) = answer.and_then(|answer| self.assign(&answer, &due)) {
                connection = None;
                due.iter().for_each(|entry| entry.back_off(problem.clone(), env.now()));
            }
            self.publish(&due);
            self.notify();
            self.sleep(PAUSE).await;
        }
    }

    async fn ask_any_broker(
        &self,
        kept: &mut Option<Connection<E>>,
        entries: &[Rc<Entry<E>>],
    ) -> Result<Answer, Problem> {
        let names = BTreeSet::from_iter(entries.iter().map(|entry| &*entry.topic));
        let topics =
            names.into_iter().map(|it| RequestTopic { name: Some(it), ..Default::default() });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        if let Some(connection) = kept.as_mut()
            && connection.is_usable().await
        {
            return connection.call(&request, VERSIONS).await;
        }
        let bootstrap = self.link.borrow().bootstrap.clone();
        let mut addresses = BTreeSet::from_iter(bootstrap.split(',').map(String::from));
        addresses.extend(self.brokers.borrow().values().cloned());
        let mut addresses = Vec::from_iter(addresses);
        // A broker that hangs, or has stale metadata, must not be asked each time.
        let first = self.shard.env().random() as usize % addresses.len();
        addresses.rotate_left(first);
        let mut outcome = Err(Problem::default());
        for address in addresses {
            outcome = self.connect(&address).await;
            if outcome.is_ok() || self.is_over.get() {
                break;
            }
        }
        kept.insert(outcome?).call(&request, VERSIONS).await
    }

    /// Gives each entry to the fetcher of its leader.
    fn assign(self: &Rc<Self>, answer: &Answer, entries: &[Rc<Entry<E>>]) -> Result<(), Problem> {
        let response: MetadataResponse<'_> = answer.decode()?;
        let (found, wanted) = (response.cluster_id.as_deref(), self.link.borrow().source.clone());
        if found != Some(&wanted) {
            let found = found.unwrap_or_default();
            return Err(
                format!("the source's address leads to the cluster {found}, not {wanted}").into()
            );
        }
        let address = |host: &str, port| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        let brokers = response.brokers.iter().map(|it| (it.node_id, address(&it.host, it.port)));
        self.brokers.replace(brokers.collect());
        let topics = topics_of(&response);
        for entry in entries.iter().filter(|entry| entry.is_active()) {
            let problem = match topics.get(&*entry.topic) {
                None | Some(Err(ErrorCode::UnknownTopicOrPartition)) => {
                    "the source has no such topic".into()
                }
                Some(Err(code)) => format!("the source refuses to describe the topic ({code})"),
                Some(Ok((id, _))) if entry.source != TopicId::ZERO && *id != entry.source => {
                    entry.fail(super::RECREATED.into());
                    continue;
                }
                Some(Ok((_, leaders))) => match leaders.get(&entry.id.partition.0) {
                    Some(leader) if self.brokers.borrow().contains_key(&leader.broker) => {
                        entry.on_leader(*leader);
                        if self.fetchers.borrow_mut().insert(leader.broker) {
                            self.shard
                                .env()
                                .spawn(Queue::Replication, self.clone().fetch_from(leader.broker));
                        }
                        continue;
                    }
                    _ => "the partition has no leader at the source".into(),
                },
            };
            entry.back_off(problem.into(), self.shard.env().now());
        }
        Ok(())
    }
}

fn topics_of(response: &MetadataResponse<'_>) -> BTreeMap<String, Found> {
    let topics = response.topics.iter().map(|topic| {
        let leaders = topic.partitions.iter().map(|it| {
            (
                it.partition_index,
                Leader { broker: it.leader_id, epoch: LeaderEpoch(it.leader_epoch) },
            )
        });
        let found = match topic.error_code {
            ErrorCode::None => Ok((topic.topic_id, leaders.collect())),
            code => Err(code),
        };
        (topic.name.as_deref().unwrap_or_default().to_owned(), found)
    });
    topics.collect()
}
