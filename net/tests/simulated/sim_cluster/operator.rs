//! An operator that changes settings while the cluster runs: for one broker, for all, and for
//! topics. It throttles replicas and finally removes the throttles, as `kafka-reassign-partitions`
//! does. After the last fault, the agreed settings must be in force on every broker, whatever the
//! broker was doing when they changed.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use engine::env::sim::{End, Random};
use engine::ids::BrokerId;
use wire::alter_configs::{
    Change, ChangedEntry, DELETE, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    SET,
};
use wire::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResponse, RESOURCE_BROKER, RESOURCE_TOPIC,
    RequestResource,
};
use wire::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse, TopicPartitions};
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records};

use super::client::ClusterClient;
use super::line::{Come, Stop, gone};
use super::oracle::{Broken, Invariant, Kept, broken};
use super::world::{HEALTHY_MAX, TOPICS, World};

/// The operator's own topic, so that its settings harm no other client. Each broker is the
/// preferred leader of one partition.
pub const TOPIC: &str = "told";
pub const PARTITIONS: i32 = 3;
/// Longest batches that it takes: none, or any.
const BATCH_MAX: [&str; 2] = ["60", "100000"];
const LONGEST: &str = "max.message.bytes";
/// The broker-wide default of that setting, with a value that never matters.
const LONGEST_OF_ALL: &str = "message.max.bytes";
const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const THROTTLED: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

pub struct Operator {
    pub member: ClusterClient,
    pub random: Random,
}

impl Operator {
    /// After something went wrong; `false` if that was a broken promise.
    pub async fn again(&self, stop: &Stop) -> bool {
        self.member.lose_all();
        self.member.again(stop).await
    }

    /// Changes one setting; `None` takes it back. A broker's is changed on that broker.
    pub async fn set(&self, kind: i8, of: &str, name: &str, value: Option<&str>) -> Come {
        let line = match of.parse() {
            Ok(broker) if kind == RESOURCE_BROKER => self.member.line(broker).await?,
            _ => self.member.any().await?.into(),
        };
        let config_operation = if value.is_some() { SET } else { DELETE };
        let configs = [ChangedEntry { name, config_operation, value }];
        let resources =
            [Change { resource_type: kind, resource_name: of, configs: (&configs).into() }];
        let resources = (&resources).into();
        let message = IncrementalAlterConfigsRequest { resources, validate_only: false };
        let answer = line.call(&message, 1).await?;
        let response: IncrementalAlterConfigsResponse<'_> = answer.read()?;
        match response.responses.first().map(|outcome| outcome.error_code) {
            Some(ErrorCode::None) => {
                self.member.client.event(format_args!("{name} of {of:?} is {value:?}"));
                Ok(())
            }
            Some(error) if error.is_retriable() => gone(format!("{name}: {error}")),
            error => {
                let how = format!("{name} of {of:?} to {value:?} is answered {error:?}");
                Err(Broken(Invariant::ErrorsHaveCauses, how).into())
            }
        }
    }

    /// Some change that clients do not notice.
    async fn change(&self) -> Come {
        let random = &self.random;
        let broker = ["", "1", "2", "3"][random.below(4) as usize];
        let side = random.below(2) as usize;
        let is_set = random.chance(3, 4);
        match random.below(4) {
            0 => {
                let rate = random.between(10_000, 200_000).to_string();
                let rate = is_set.then_some(&*rate);
                self.set(RESOURCE_BROKER, broker, RATES[side], rate).await
            }
            1 => {
                let topic = TOPICS[random.below(2) as usize].name;
                self.set(RESOURCE_TOPIC, topic, THROTTLED[side], is_set.then_some("*")).await
            }
            2 => {
                let longest = random.between(1_000_000, 2_000_000).to_string();
                let longest = is_set.then_some(&*longest);
                self.set(RESOURCE_BROKER, broker, LONGEST_OF_ALL, longest).await
            }
            _ => self.change_own().await,
        }
    }

    async fn change_own(&self) -> Come {
        let longest = BATCH_MAX[self.random.below(2) as usize];
        self.set(RESOURCE_TOPIC, TOPIC, LONGEST, Some(longest)).await
    }

    /// Takes all throttles back.
    async fn unthrottle(&self) -> Come {
        for name in RATES {
            for broker in ["", "1", "2", "3"] {
                self.set(RESOURCE_BROKER, broker, name, None).await?;
            }
        }
        for name in THROTTLED {
            for topic in &TOPICS {
                self.set(RESOURCE_TOPIC, topic.name, name, None).await?;
            }
        }
        Ok(())
    }

    /// Elects the preferred leaders.
    async fn elect(&self) -> Come {
        let partitions = (0..PARTITIONS).collect::<Vec<_>>().into();
        let topics = [TopicPartitions { topic: TOPIC, partitions }];
        let topic_partitions = Some((&topics).into());
        let message = ElectLeadersRequest { topic_partitions, ..Default::default() };
        let answer = self.member.any().await?.call(&message, 2).await?;
        let response: ElectLeadersResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::None => Ok(()),
            error => gone(format!("no election: {error}")),
        }
    }

    /// The leader's response to a batch that is longer than the lower size limit.
    pub async fn produce(&self, leader: i32, index: i32) -> Come<ErrorCode> {
        let value = [7; 200];
        let mut builder = BatchBuilder::new(1 << 20);
        let record = NewRecord { value: Some(&value), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
        let bytes = builder.build().expect("uncompressed");
        let partitions = [RequestPartition { index, records: Some(Records::Here(&bytes)) }];
        let (name, partitions) = (TOPIC, (&partitions).into());
        let topics = [RequestTopic { name, partitions, ..Default::default() }];
        let topics = (&topics).into();
        let message = ProduceRequest { acks: -1, timeout_ms: 1_000, topics, ..Default::default() };
        let line = self.member.line(leader).await?;
        let answer = line.call(&message, 9).await?;
        let response: ProduceResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        match part.map(|part| part.error_code) {
            Some(error) if !error.is_retriable() => Ok(error),
            other => gone(format!("{TOPIC}-{index}: {other:?}")),
        }
    }

    /// The described value of the setting for one broker, or for all.
    async fn described(&self, broker: i32) -> Come<Option<String>> {
        let (keys, name) = ([LONGEST_OF_ALL], broker.to_string());
        let resources = [RequestResource {
            resource_type: RESOURCE_BROKER,
            resource_name: &name,
            configuration_keys: Some((&keys).into()),
        }];
        let resources = (&resources).into();
        let message = DescribeConfigsRequest { resources, ..Default::default() };
        let answer = self.member.line(broker).await?.call(&message, 4).await?;
        let response: DescribeConfigsResponse<'_> = answer.read()?;
        let entry = response.results.first().and_then(|result| result.configs.first());
        let value = entry.and_then(|entry| entry.value.as_deref().map(str::to_owned));
        Ok(value)
    }
}

impl World {
    /// Changes while things go wrong.
    pub async fn operate(&self) {
        let Some(operator) = &self.operator else { return };
        let random = &operator.random;
        for _ in 0..random.between(5, 12) {
            let millis = random.between(10, 300);
            self.sim.sleep(Duration::from_millis(millis)).await;
            let changed = if random.chance(1, 4) {
                // A broker that begins hears of it while it opens its logs.
                let mut serving = self.machines.iter().filter(|machine| machine.role.serves());
                let machine = serving.nth(random.below(3) as usize).expect("three");
                self.event(&machine.name(), format_args!("begins anew while settings change"));
                machine.end(End::Kill);
                self.begin_one(machine);
                self.sim.sleep(Duration::from_millis(random.below(150))).await;
                operator.change_own().await
            } else {
                operator.change().await
            };
            if let Err(stop) = changed
                && !operator.again(&stop).await
            {
                return;
            }
        }
    }

    /// Checks that the agreed settings are in force on all brokers.
    pub async fn check_settings(&self) -> Kept {
        let Some(operator) = &self.operator else { return Ok(()) };
        let until = self.sim.now().after(HEALTHY_MAX);
        while let Err(stop) = operator.elect().await {
            if !operator.again(&stop).await {
                return self.oracle.verdict();
            }
            if self.sim.now() > until {
                return broken(Invariant::EverythingIsAcknowledged, "nobody is elected");
            }
        }
        self.sim.sleep(Duration::from_millis(500)).await;
        let image = self.image();
        let topic = image.topic(TOPIC).expect("it was created");
        let longest = topic.overrides.get(LONGEST).map(String::as_str);
        let expected = match longest {
            Some(longest) if longest == BATCH_MAX[0] => ErrorCode::MessageTooLarge,
            _ => ErrorCode::None,
        };
        let mut leaders = Vec::new();
        for (index, _) in topic.partitions() {
            let (leader, told) = loop {
                let partition = self.image().partition(topic.id, index).cloned();
                let leader = partition.and_then(|partition| partition.leader).map_or(-1, |of| of.0);
                match operator.produce(leader, index.0).await {
                    Ok(told) => break (leader, told),
                    Err(stop) if !operator.again(&stop).await => return self.oracle.verdict(),
                    Err(_) if self.sim.now() > until => {
                        let how = format!("{TOPIC}-{index} takes nothing");
                        return broken(Invariant::EverythingIsAcknowledged, how);
                    }
                    Err(_) => {}
                }
            };
            leaders.push(leader);
            if told != expected {
                let how = format!("{LONGEST} is {longest:?}, and {leader} says {told:?}");
                return broken(Invariant::SettingsAreInForce, how);
            }
        }
        for leader in leaders {
            let given = |of| image.broker_overrides(of)?.get(LONGEST_OF_ALL).cloned();
            let agreed = given(Some(BrokerId(leader))).or_else(|| given(None));
            let agreed = agreed.unwrap_or_else(|| "1048588".to_owned());
            let told = operator.described(leader).await;
            if let Ok(Some(told)) = told
                && told != agreed
            {
                let how = format!("{LONGEST_OF_ALL} is {agreed}, and {leader} says {told}");
                return broken(Invariant::SettingsAreInForce, how);
            }
        }
        // The new records must reach all replicas before these are compared.
        self.in_sync().await
    }

    /// Takes the throttles back, for as long as it takes.
    pub async fn unthrottle(&self) -> Kept {
        let Some(operator) = &self.operator else { return Ok(()) };
        let until = self.sim.now().after(HEALTHY_MAX);
        while let Err(stop) = operator.unthrottle().await {
            if !operator.again(&stop).await {
                return self.oracle.verdict();
            }
            if self.sim.now() > until {
                let how = "throttles cannot be taken back";
                return broken(Invariant::EverythingIsAcknowledged, how);
            }
        }
        Ok(())
    }
}
