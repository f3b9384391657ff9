//! The first step of a run: it finds out what each system is, with a topic that it creates and deletes. So a user who
//! may not delete topics learns that before any load.

use super::layout;
use super::metrics::Source;
use super::promise::DEFAULTS;
use super::system::System;
use super::turns::Bench;
use crate::error::{PerfError, during};
use crate::recording::{Layout, SystemFacts};
use crate::topic;

/// Fills in the facts of the systems and the promises, and finds the metrics. `urls` are those of each system.
pub fn run(bench: &mut Bench, urls: Vec<Vec<String>>) -> Result<(), PerfError> {
    for (system, urls) in bench.systems.iter().zip(urls) {
        let (facts, metrics) = examine(bench, system, &urls).map_err(during(&system.name))?;
        bench.recording.systems.push(facts);
        bench.metrics.push(metrics);
    }
    let run = &mut bench.recording;
    run.promises = bench.promises.iter().map(|promise| promise.facts(&run.systems)).collect();
    if let Some(first) =
        run.systems.first().filter(|it| it.is_running || bench.replication.0.is_some())
    {
        run.load.replicas = first.layout.as_ref().map_or(1, |it| it.replicas);
    }
    Ok(())
}

fn examine(
    bench: &Bench,
    system: &System,
    urls: &[String],
) -> Result<(SystemFacts, Option<Source>), PerfError> {
    let (mut client, topic) = bench.create_topic(system, &DEFAULTS, 1, &[])?;
    // A yardstick may answer little but Produce.
    let layout = match layout::ask(&mut system.admin(), &topic) {
        Err(error) if system.is_running() => return Err(error),
        layout => layout.ok(),
    };
    let has_workers = bench.hosts.load_count() + bench.hosts.broker_count() > 0;
    let brokers = has_workers.then(|| topic::brokers(&mut client)).transpose()?;
    let network =
        brokers.map(|all| bench.hosts.measure_network(all.into_values().collect(), &topic.name));
    let network = network.transpose()?;
    system.delete(&mut client, &[topic])?;
    let metrics = match (system.metrics(), &layout) {
        (own, _) if !own.is_empty() => Ok(Source::Pages(own)),
        (_, Some(layout)) if system.is_running() => Source::find(urls, &bench.hosts, layout)?,
        _ => Err(String::new()),
    };
    let scrape = metrics.as_ref().ok().map(|it| it.scrape(&bench.hosts)).transpose()?;
    let counted = scrape.and_then(Result::ok).map(|it| it.shards()).filter(|count| *count > 0);
    let told = |layout: &Layout| layout.shards.iter().copied().max();
    let facts = SystemFacts {
        name: system.name.clone(),
        about: system.about.clone(),
        shards: layout.as_ref().and_then(told).or(counted),
        warm_up: None,
        is_running: system.is_running(),
        layout,
        network,
        no_cpu: metrics.as_ref().err().filter(|_| system.pids().is_empty()).cloned(),
    };
    Ok((facts, metrics.ok()))
}
