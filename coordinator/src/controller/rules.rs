//! The topic settings that the controller uses.

use super::{Defaults, USUAL_REPLICAS};
use crate::cluster::{Cluster, Overrides, Partition, Topic};
use crate::config::Config;
use engine::config::setting;

/// A topic's rules for its partitions' metadata, with the cluster's defaults filled in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// In-sync replicas that a commit needs; see [`crate::cluster::Partition::min_isr`] for the
    /// effective value.
    pub min_insync_replicas: u32,
    /// Whether acks=all needs two of three or more replicas, although a commit needs only one.
    pub needs_two_copies: bool,
    /// Whether a replica that may lack committed records becomes leader when no other is left.
    pub unclean_election: bool,
    /// Whether a replica acknowledges only synced records, so that a power cut loses none. This
    /// must also hold for earlier acknowledgements: when syncing is switched on, a broker syncs its
    /// existing data before it continues.
    pub synced: bool,
}

impl Rules {
    /// The rules of a topic: its overrides, else the dynamic cluster-wide settings, else the
    /// nodes' start-up settings. Overrides were validated when they were set.
    pub fn of(topic: &Topic, cluster: &Cluster, config: &Config) -> Rules {
        Rules::under(topic, cluster.broker_overrides(None), cluster, config)
    }

    /// Whether each record that acks=all has acknowledged in this partition is on two replicas, though none is ever eligible.
    pub(super) fn keeps_second_copy(&self, partition: &Partition) -> bool {
        let replicas = partition.replicas.len() - partition.adding.len();
        self.needs_two_copies && replicas >= USUAL_REPLICAS as usize
    }

    /// The same, with `usual` as the cluster-wide settings.
    pub(super) fn under(
        topic: &Topic,
        usual: Option<&Overrides>,
        cluster: &Cluster,
        config: &Config,
    ) -> Rules {
        let own = |name: &str| override_of(name, &topic.overrides, usual);
        let number = |name: &str| own(name).and_then(|text| text.trim().parse::<u64>().ok());
        let minimum = number("min.insync.replicas").and_then(|number| u32::try_from(number).ok());
        Rules {
            min_insync_replicas: minimum
                .unwrap_or_else(|| Defaults::of(cluster, config).min_insync_replicas()),
            needs_two_copies: minimum.is_none() && Defaults::of(cluster, config).need_two_copies(),
            unclean_election: own("unclean.leader.election.enable")
                .map_or(config.unclean_election, |text| text.trim().eq_ignore_ascii_case("true")),
            synced: number("flush.messages").unwrap_or(config.flush_messages) == 1,
        }
    }
}

/// A topic's `own` value of a setting, else the cluster's `usual` one.
pub(super) fn override_of<'o>(
    name: &str,
    own: &'o Overrides,
    usual: Option<&'o Overrides>,
) -> Option<&'o String> {
    own.get(name).or_else(|| usual?.get(setting(name)?.synonyms.first()?.name))
}
