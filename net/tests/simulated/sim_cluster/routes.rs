//! Connections to coordinators and leaders, for clients that keep no metadata.

use std::cell::Cell;
use std::net::SocketAddr;

use wire::ErrorCode;
use wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, GROUP};
use wire::metadata::{MetadataRequest, MetadataResponse, RequestTopic};

use super::client::ClusterClient;
use super::line::{Client, Come, Line, gone};
use super::oracle::{Broken, Invariant, Kept};

/// Takes an error that may pass for a lost connection, and any other for a broken promise.
pub fn check(what: &str, error: ErrorCode) -> Come {
    match error {
        ErrorCode::None => Ok(()),
        error if error.is_retriable() => gone(format!("{what}: {error}")),
        error => Err(Broken(Invariant::ErrorsHaveCauses, format!("{what}: {error:?}")).into()),
    }
}

impl ClusterClient {
    /// Repeats `attempt` until it succeeds, or a promise is broken.
    pub async fn insist<T>(&self, mut attempt: impl AsyncFnMut() -> Come<T>) -> Kept<T> {
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(stop) => _ = self.client.ended(&stop),
            }
            self.client.oracle.verdict()?;
            self.client.pause().await;
        }
    }

    async fn connect_to(&self, host: &str, port: i32) -> Come<Line> {
        let Ok(ip) = host.parse() else { return gone(format!("{host} is no address")) };
        let broker = SocketAddr::new(ip, port as u16);
        Client { broker, ..self.client.clone() }.try_connect().await
    }

    pub async fn to_coordinator(&self, group: &str) -> Come<Line> {
        let message = FindCoordinatorRequest { key: group, key_type: GROUP, ..Default::default() };
        let answer = self.any().await?.call(&message, 3).await?;
        let response: FindCoordinatorResponse<'_> = answer.read()?;
        check("FindCoordinator", response.error_code)?;
        self.connect_to(&response.host, response.port).await
    }

    /// To the leader of a topic's first partition.
    pub async fn to_leader(&self, topic: &str) -> Come<Line> {
        self.to_leader_since(topic, &Cell::new(-1)).await
    }

    /// The same, but never in an epoch before the newest that it has `seen`, like Kafka's clients (KIP-320). A leader
    /// that is cut off needs a session to find out that it has a successor.
    pub async fn to_leader_since(&self, topic: &str, seen: &Cell<i32>) -> Come<Line> {
        let topics = [RequestTopic { name: Some(topic), ..Default::default() }];
        let message = MetadataRequest {
            topics: Some((&topics).into()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let answer = self.any().await?.call(&message, 12).await?;
        let response: MetadataResponse<'_> = answer.read()?;
        let first = response.topics.first().and_then(|it| it.partitions.first());
        let first = first.filter(|it| it.leader_epoch >= seen.get());
        let leader = first.inspect(|it| seen.set(it.leader_epoch)).map(|it| it.leader_id);
        match response.brokers.iter().find(|it| Some(it.node_id) == leader) {
            Some(broker) => self.connect_to(&broker.host, broker.port).await,
            None => gone(format!("{topic} has no leader")),
        }
    }
}
