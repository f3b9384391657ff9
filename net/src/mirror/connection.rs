//! A connection to a broker of the source: a [`Link`] that has agreed on versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use wire::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use wire::{Message, Request};

use super::{Source, allowed_connector};
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError, ResponseFrame};

/// How long a broker may take to accept a connection and a login.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How long it may be silent while a response is due: the default `request.timeout.ms` of clients.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Why a question to the source has no answer, in words for the operator.
pub(super) type Problem = Arc<str>;

pub(super) struct Connection<E: NetEnv> {
    link: Link<E>,
    pub address: String,
    /// The first and last version of each API.
    versions: BTreeMap<i16, (i16, i16)>,
}

/// A response with its version.
pub(super) struct Answer {
    pub frame: ResponseFrame,
    version: i16,
}

impl Answer {
    pub(super) fn decode<'a, M: Message<'a>>(&'a self) -> Result<M, Problem> {
        self.frame.decode(self.version).map_err(|error| format!("the source: {error}").into())
    }
}

fn problem(address: &str, error: &LinkError) -> Problem {
    format!("{address}: {error}").into()
}

impl<E: NetEnv> Source<E> {
    pub(super) async fn connect(&self, address: &str) -> Result<Connection<E>, Problem> {
        let env = self.shard.env();
        let loaded = self.connector.borrow().clone();
        let loaded = match loaded {
            Some(loaded) => loaded,
            None => {
                let link = self.link.borrow().clone();
                let allowlist = self.shard.options().broker.security.link_allowlist.clone();
                Arc::new(
                    env.spawn_blocking(move || allowed_connector(&link.client.0, &allowlist))
                        .await?,
                )
            }
        };
        self.connector.take();
        let connecting = async {
            let mut link = Link::connect(env, &loaded, address, CONNECT_MAX).await?;
            // Every broker has version 0.
            let frame = link.call(&ApiVersionsRequest::default(), 0, CONNECT_MAX).await?;
            let response: ApiVersionsResponse<'_> = frame.decode(0)?;
            let versions = response.api_keys.iter();
            let versions = versions.map(|it| (it.api_key, (it.min_version, it.max_version)));
            Ok(Connection { link, address: address.into(), versions: versions.collect() })
        };
        let connection = connecting.await.map_err(|error| problem(address, &error))?;
        self.connector.replace(Some(loaded));
        Ok(connection)
    }
}

impl<E: NetEnv> Connection<E> {
    /// Whether it is still open, and its login is not about to expire.
    pub(super) async fn is_usable(&self) -> bool {
        self.link.is_quiet().await
    }

    /// Whether its login is about to expire.
    pub(super) fn is_stale(&self) -> bool {
        self.link.is_stale()
    }

    /// Sends a request in the highest common version within `min..=max`.
    pub(super) async fn call<'q, R: Request<'q>>(
        &mut self,
        request: &R,
        (min, max): (i16, i16),
    ) -> Result<Answer, Problem> {
        let (first, last) = self.versions.get(&R::KEY).copied().unwrap_or((0, -1));
        let version = last.min(max).min(R::VERSION_MAX);
        if version < first.max(min) {
            return Err(format!("{} is too old: a source needs Kafka 2.5", self.address).into());
        }
        let frame = self.link.download(request, version, SILENCE_MAX).await;
        Ok(Answer { frame: frame.map_err(|error| problem(&self.address, &error))?, version })
    }
}
