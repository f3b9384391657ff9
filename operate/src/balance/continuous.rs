//! The balancer inside brokers (`balance.*`).
//!
//! Only the live broker with the lowest id acts, by its own settings. Should two believe that for a
//! moment, each one's waves find the other's moves and stop. While it is off, the thread reads its
//! node's image once a second and has no connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::admin::Admin;
use config::admin::{BalanceConfig, BalanceMode};
use config::units;
use net::process::Node;

use super::layout::FillMax;
use super::observe::{self, Sample};
use super::plan::{Move, Plan};
use super::{BalanceError, execute, throttle};

/// Time between two looks at the settings.
const TICK: Duration = Duration::from_secs(1);
/// Moves of a plan that are logged with it. Every move is logged when it starts.
const MOVES_LOGGED: usize = 20;

/// Starts the thread. It ends with the process.
pub(crate) fn start(node: &Arc<Node>) {
    let node = node.clone();
    if let Err(error) = std::thread::Builder::new().name("balance".into()).spawn(move || run(&node))
    {
        tracing::error!(%error, "the balancer cannot start");
    }
}

/// The settings in force, if this broker is to balance.
fn settings(node: &Node) -> Option<BalanceConfig> {
    let (image, me) = (node.metrics.image(), node.config.node_id);
    let live = image.brokers().filter(|broker| !broker.fenced && broker.stopping.is_none());
    live.map(|broker| broker.id).min().filter(|first| *first == me)?;
    let dynamic =
        [None, Some(me)].into_iter().filter_map(|of| image.broker_overrides(of)).flatten();
    let config = node.config.balance.with(dynamic.map(|(name, text)| (&**name, &**text)));
    (config.mode != BalanceMode::Off).then_some(config)
}

fn run(node: &Node) {
    let (mut last, mut sample): (Option<Instant>, _) = (None, None);
    loop {
        std::thread::sleep(TICK);
        match settings(node) {
            None => (last, sample) = (None, None),
            Some(config) if last.is_none_or(|last| last.elapsed() >= config.interval) => {
                if let Err(why) = round(node, &config, &mut sample) {
                    tracing::warn!("{why}");
                }
                last = Some(Instant::now());
            }
            Some(_) => {}
        }
    }
}

/// Plans and executes once. The load is the growth since the last round, so the first only measures.
fn round(
    node: &Node,
    config: &BalanceConfig,
    sample: &mut Option<Sample>,
) -> Result<(), BalanceError> {
    let admin = &mut Admin::new(crate::own_target::of_node(node)?);
    let (mut layout, earlier) = (observe::layout(admin)?, sample.take());
    layout.fill_max = FillMax(config.fill_percent_max);
    if config.mode == BalanceMode::On {
        throttle::restore(admin, &layout)?;
    }
    layout.trouble().map_or(Ok(()), |trouble| Err(BalanceError::Unhealthy(trouble)))?;
    let sample = sample.insert(Sample::take(admin, &layout)?);
    let Some(earlier) = earlier else {
        tracing::info!(interval = ?config.interval, "this broker balances; it measures the load first");
        return Ok(());
    };
    sample.fill_loads(&earlier, &mut layout);
    let plan = Plan::balance(layout, config.threshold_percent);
    let moves = plan.moves();
    if moves.is_empty() {
        return Ok(());
    }
    let bytes = units::bytes(moves.iter().map(Move::bytes).sum());
    tracing::info!("plan: {} partitions change, {bytes} to copy", moves.len());
    for step in moves.iter().take(MOVES_LOGGED) {
        tracing::info!("plan: {}", execute::describe(&plan, *step));
    }
    for wave in execute::waves(&plan, config.moves_max) {
        let Some(config) = settings(node).filter(|now| now.mode == BalanceMode::On) else {
            return Ok(());
        };
        wave.iter().for_each(|step| tracing::info!("moving {}", execute::describe(&plan, *step)));
        execute::wave(admin, (&plan, &wave), &config, true, &mut |_| ())?;
    }
    tracing::info!("the plan is done");
    Ok(())
}
