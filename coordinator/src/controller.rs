//! The controller: the machine that owns the cluster's metadata.
//!
//! Its replicated state is a [`Cluster`] and its records are [`Record`]s. Its volatile state is the time of
//! the last contact with each broker, and its last [`Report`] ([`Volatile`]). Rules and messages follow Kafka's controller
//! (`ReplicationControlManager`, `ClusterControlManager`, `BrokerHeartbeatManager`,
//! `ConfigurationControlManager`, `ControllerApis`). Refusals are domain values that `net` maps to
//! error codes. One request's records are appended together, so a request is stored whole or not at
//! all.
//!
//! Every change of a partition goes through one function, `change::Target::settle`. Only that
//! function elects leaders, tracks eligible replicas, ends reassignments and raises epochs. Every
//! broker event reaches it as "leaves", "has lost" or "is back".
//!
//! The controller knows nothing of the wire protocol, authorization (which happens earlier) or the
//! storage of its log. An event of one broker costs a scan of all partitions of the cluster, in bounded steps (`sweeps`).

use std::convert::Infallible;

use engine::ids::Offset;
use engine::time::Instant;

use crate::cluster::{Cluster, Record};
use crate::config::Config;
use crate::machine::{Machine, Observed, Outcome, Token};
use changes::Changes;
use sweeps::{Cursor, Task};

mod access;
mod brokers;
mod change;
mod changes;
mod clocks;
mod comparison;
mod configs;
mod defaults;
mod durability;
mod elections;
mod features;
mod isr;
mod links;
mod liveness;
mod mutant;
mod past;
mod placement;
mod producer_ids;
mod random;
mod reassignments;
pub(crate) mod rebuild;
mod refusal;
mod relocation;
mod report;
mod reports;
mod request;
mod rules;
mod sweeps;
mod tiers;
mod topics;
pub(crate) mod wire;

pub use access::edit::{AccessEdit, Edited};
pub use access::{ITERATIONS_MIN, admit_access};
pub use defaults::{Defaults, USUAL_REPLICAS};
pub use links::{CLIENT_BYTES_MAX, LinkChange, SourceTopic, Transition};
pub use liveness::Volatile;
pub use mutant::{HealingMutant, Mutant};
pub use past::{Incarnations, RUNS_MAX};
pub use refusal::{Refusal, RefusalKind};
pub use relocation::EPOCH_LEAP_MIN;
pub use report::{DirReport, DirState, LogEnd, LogReport, Report};
pub use request::*;
pub use rules::Rules;
pub use tiers::TierChange;

/// The controller machine. See [`Machine`].
pub enum Controller {}

impl Machine for Controller {
    type Config = Config;
    type Replicated = Cluster;
    type Volatile = Volatile;
    type Request = Request;
    type Reply = Reply;
    type Record = Record;
    type Effect = Infallible;

    fn decide(
        seen: Observed<'_, Self>,
        volatile: &mut Volatile,
        from: Token,
        request: Request,
        out: &mut Outcome<Self>,
    ) {
        volatile.begin(seen);
        let records = &mut out.records;
        let reply = match request {
            Request::RegisterBroker(registration) => {
                let task = Task::Register(from, Box::new(registration));
                return step(seen, volatile, (task, Cursor::default()), out);
            }
            Request::Heartbeat(heartbeat) => {
                configs::publish_minimum(seen, records);
                Reply::Heartbeat(liveness::heartbeat(seen, volatile, heartbeat, records))
            }
            Request::AlterPartitions { broker, epoch, partitions } => {
                let altered =
                    isr::alter(seen, &volatile.reports, broker, epoch, partitions, records);
                Reply::AlteredPartitions(altered)
            }
            Request::BumpLeaderEpoch { broker, epoch, partitions } => Reply::BumpLeaderEpoch(
                isr::renew_leaderships(seen, broker, epoch, &partitions, records),
            ),
            Request::LostReplicas { broker, epoch, partitions, are_gone } => {
                Reply::LostReplicas(isr::lose(seen, (broker, epoch), partitions, are_gone, records))
            }
            Request::ElectLeaders { kind, partitions } => {
                let elected = elections::elect(seen, &volatile.reports, kind, partitions, records);
                Reply::ElectedLeaders(elected)
            }
            Request::AlterReassignments { partitions, keep_factor } => {
                let altered = reassignments::alter(seen, partitions, keep_factor, records);
                Reply::AlteredReassignments(altered)
            }
            Request::UnregisterBroker { broker } => {
                return step(
                    seen,
                    volatile,
                    (Task::Unregister(from, broker), Cursor::default()),
                    out,
                );
            }
            Request::UpdateFeatures { updates, validate_only } => {
                Reply::UpdatedFeatures(features::update(seen, updates, validate_only, records))
            }
            Request::CreateTopics { topics, validate_only, .. } => Reply::CreatedTopics(
                topics::create(seen, &mut volatile.position, topics, validate_only, records),
            ),
            Request::DeleteTopics { topics } => {
                Reply::DeletedTopics(topics::delete(seen, topics, records))
            }
            Request::CreatePartitions { topics, validate_only, .. } => {
                Reply::CreatedPartitions(topics::widen(seen, topics, validate_only, false, records))
            }
            Request::AlterConfigs { topics, validate_only, .. } => {
                Reply::AlteredConfigs(configs::alter(seen, topics, validate_only, records))
            }
            Request::AlterGroupConfigs { groups, validate_only, .. } => {
                Reply::AlteredConfigs(configs::alter_groups(seen, groups, validate_only, records))
            }
            Request::AlterAccess { edits, validate_only } => {
                volatile.plan_token_sweep(seen);
                Reply::AlteredAccess(access::alter(seen, edits, validate_only, records))
            }
            Request::AlterLink { name, change } => Reply::AlteredLink(links::alter(
                seen,
                &mut volatile.position,
                name,
                change,
                records,
            )),
            Request::AlterTier(change) => {
                Reply::AlteredTier(tiers::alter(seen, &mut volatile.position, *change, records))
            }
            Request::AllocateProducerIds { broker, epoch } => Reply::AllocatedProducerIds(
                producer_ids::allocate(seen.replicated, broker, epoch, records),
            ),
            Request::PurgedTopics { broker, topics } => {
                topics::purged(seen.replicated, broker, topics, records);
                Reply::PurgedTopics
            }
        };
        if !out.records.is_empty() {
            volatile.plan_rebalance(seen);
        }
        if matches!(reply, Reply::Heartbeat(_)) && seen.config.session_timeout.is_none() {
            // A standalone broker is ready only when it leads everything.
            volatile.sweeps.hold(from, reply);
            return out.replies.extend(volatile.sweeps.release());
        }
        out.reply(from, reply);
    }

    /// Only a broker's own requests concern its session.
    fn changes_volatile(request: &Request) -> bool {
        use Request::{Heartbeat, RegisterBroker, UnregisterBroker};
        matches!(request, RegisterBroker(_) | Heartbeat(_) | UnregisterBroker { .. })
    }

    fn expire(seen: Observed<'_, Self>, volatile: &mut Volatile, out: &mut Outcome<Self>) {
        // All dead brokers are excluded first, so that none of them inherits from another.
        if !liveness::expire(seen, volatile, &mut out.records)
            && let Some(sweep) = volatile.sweeps.next()
        {
            step(seen, volatile, sweep, out);
        }
        if !out.records.is_empty() {
            volatile.plan_rebalance(seen);
        }
    }

    fn deadline(volatile: &Volatile) -> Option<Instant> {
        volatile.deadline()
    }

    fn apply(replicated: &mut Cluster, at: Offset, record: &Record) {
        replicated.apply(at, record);
    }
}

/// Takes the next step of a sweep.
fn step(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    (task, from): (Task, Cursor),
    out: &mut Outcome<Controller>,
) {
    let (records, mut changes) = (&mut out.records, Changes::new(seen));
    let unfenced =
        |id| seen.replicated.broker(id).filter(|it| !it.fenced).expect("else it was cancelled");
    match task {
        Task::Fence(id) => _ = liveness::fence(seen, volatile, &from, unfenced(id), records),
        Task::Stop(id) => _ = liveness::stop(seen, volatile, &from, unfenced(id), records),
        Task::Register(token, registration) => {
            let done = brokers::register(seen, volatile, (token, &from), *registration, records);
            out.replies.extend(done.transpose().map(|it| (token, Reply::Registered(it))));
        }
        Task::Unregister(token, id) => {
            let done = brokers::unregister(seen, volatile, (token, &from), id, records);
            out.replies.extend(done.transpose().map(|it| (token, Reply::UnregisteredBroker(it))));
        }
        Task::Welcome(id) => {
            volatile.sweeps.resume_later(task, changes.welcome(&from, id, false));
            out.replies.extend(volatile.sweeps.release());
        }
        Task::StepAside(id) => {
            let rest = volatile.reports.step_aside(seen, &from, id, &mut changes);
            volatile.sweeps.resume_later(task, rest);
        }
        Task::Rebalance => liveness::rebalance(seen, volatile, &from, records),
    }
    changes.record(&mut out.records);
    if !out.records.is_empty() {
        volatile.plan_rebalance(seen);
    }
}
