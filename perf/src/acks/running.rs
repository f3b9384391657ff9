//! The options that name running clusters, and the start of a run on them.

use std::path::PathBuf;

use super::metrics;
use super::system::Wanted;
use crate::access::Access;
use crate::broker::reach;
use crate::error::PerfError;
use crate::hosts::{HostArgs, Hosts};
use crate::topic::owned;

/// The name of a cluster that was given none.
const UNNAMED: &str = "broker";

/// Options for running clusters.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "A running cluster")]
pub struct RunningArgs {
    /// Measure the running cluster at these addresses instead; repeat it with names to compare clusters in turns
    #[arg(short, long, alias = "bootstrap-server", value_name = "[NAME=]HOST:PORT,…", conflicts_with_all = ["against", "nodes"])]
    bootstrap: Vec<String>,
    /// A Kafka client's properties: bootstrap.servers, security.protocol, ssl.*, sasl.*
    /// [default with --bootstrap: $RINGBOLT_COMMAND_CONFIG]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["against", "nodes"])]
    command_config: Option<PathBuf>,
    /// That broker's process id, if it runs on this machine, to measure its processor time
    #[arg(long, value_name = "PID", conflicts_with = "hosts")]
    pid: Vec<u32>,
    /// Each broker's metrics, for its CPU time; one URL on loopback is read on each of --broker-hosts
    /// [default with --broker-hosts: 127.0.0.1:9644]
    #[arg(long, value_name = "[NAME=]URL,…")]
    metrics: Vec<String>,
    #[command(flatten)]
    pub hosts: HostArgs,
}

/// The running clusters of a run.
pub struct Running {
    /// Each cluster, with the URLs of its metrics.
    pub clusters: Vec<(Wanted, Vec<String>)>,
    /// The workers.
    pub hosts: Hosts,
}

impl RunningArgs {
    /// Reaches the clusters, and starts the workers. `None`: the run starts brokers of its own.
    pub fn open(&self) -> Result<Option<Running>, PerfError> {
        let refuse = |why: &str| Err(PerfError::Usage(why.into()));
        if self.bootstrap.is_empty() && self.command_config.is_none() {
            let lengths = [
                self.pid.len(),
                self.metrics.len(),
                self.hosts.hosts.len(),
                self.hosts.broker_hosts.len(),
            ];
            return match lengths == [0; 4] {
                true => Ok(None),
                false => refuse(
                    "--pid, --metrics, --hosts and --broker-hosts need a running cluster: add --bootstrap",
                ),
            };
        }
        let access = Access::open(self.command_config.as_deref())?;
        let lists = if self.bootstrap.is_empty() {
            vec![access.bootstrap()?]
        } else {
            self.bootstrap.clone()
        };
        let lists = Vec::from_iter(lists.iter().map(|it| split_name(it)));
        if lists
            .iter()
            .enumerate()
            .any(|(at, (name, _))| lists[..at].iter().any(|it| it.0 == *name))
        {
            return refuse("each cluster needs a name of its own: --bootstrap NAME=HOST:PORT");
        } else if lists.len() > 1 && !self.pid.is_empty() {
            return refuse("--pid is for one cluster: use --metrics NAME=URL,…");
        }
        let mut urls = vec![Vec::new(); lists.len()];
        for (name, list) in self.metrics.iter().map(|it| split_name(it)) {
            let is_its = |it: &(&str, &str)| it.0 == name || name == UNNAMED && lists.len() == 1;
            let Some(at) = lists.iter().position(is_its) else {
                return refuse("--metrics NAME=URL,… needs the name of a cluster of --bootstrap");
            };
            for text in list.split(',') {
                urls[at].push(metrics::url(text.trim()).map_err(PerfError::Usage)?);
            }
        }
        let mut clusters = Vec::new();
        for ((name, list), urls) in lists.into_iter().zip(urls) {
            let (name, address, pids) = (name.to_owned(), reach(list)?, self.pid.clone());
            clusters.push((Wanted::Running { name, address, pids }, urls));
        }
        owned::remove_at_signals()?;
        Ok(Some(Running { clusters, hosts: Hosts::start(&self.hosts, &access)? }))
    }
}

/// Splits `NAME=REST`. A name has only letters, digits, dots, dashes and underscores, since files are called by it.
fn split_name(text: &str) -> (&str, &str) {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
    };
    text.split_once('=').filter(|(name, _)| is_name(name)).unwrap_or((UNNAMED, text))
}

#[test]
fn only_a_plain_word_before_the_sign_is_a_name() {
    assert_eq!(split_name("old-1=a:1,b:1"), ("old-1", "a:1,b:1"));
    assert_eq!(split_name("http://a/?x=1"), (UNNAMED, "http://a/?x=1"));
}
