//! Executes a plan in waves: reassignments (KIP-455), moves between directories (KIP-113), elections.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin;
use client::admin::{Admin, Election, Error};
use config::admin::BalanceConfig;
use config::units;
use wire::ErrorCode;

use super::layout::{Layout, Partition, Replica};
use super::plan::{Move, Plan};
use super::{BalanceError, observe, throttle};

/// Most partitions in a wave that only changes leaders.
pub(crate) const ELECTIONS_MAX: usize = 200;
/// A wave that gets no closer to its end for this long is cancelled.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(120);

/// One line for a move: `hits-3: brokers 1,2 → 4,2, leader 1 → 4, 1.2 GiB`.
pub(crate) fn describe(plan: &Plan, step: Move<'_>) -> String {
    let list = |it: &Partition| Vec::from_iter(it.brokers().iter().map(i32::to_string)).join(",");
    let (from, to) = (list(step.from), list(step.to));
    let mut parts = Vec::from_iter((from != to).then(|| format!("brokers {from} → {to}")));
    let leaders = step.from.leader.zip(step.to.leader).filter(|(from, to)| from != to);
    parts.extend(leaders.map(|(from, to)| format!("leader {from} → {to}")));
    for copy in step.copies() {
        let (bytes, id) = (units::bytes(step.to.bytes), copy.broker);
        parts.extend(plan.after.disk(copy).map(|disk| format!("{bytes} to {id}:{}", disk.path)));
    }
    format!("{}: {}", step.to, parts.join(", "))
}

/// Splits a plan into waves that copy at most `moves_max` replicas, or one partition. Moves that
/// copy nothing come first.
pub(crate) fn waves(plan: &Plan, moves_max: usize) -> Vec<Vec<Move<'_>>> {
    let (light, heavy): (Vec<_>, Vec<_>) =
        plan.moves().into_iter().partition(|step| step.copies().count() == 0);
    let mut waves = Vec::from_iter(light.chunks(ELECTIONS_MAX).map(<[_]>::to_vec));
    let mut room = 0;
    for step in heavy {
        let copies = step.copies().count();
        match waves.last_mut().filter(|_| copies <= room) {
            Some(wave) => wave.push(step),
            None => {
                waves.push(vec![step]);
                room = moves_max;
            }
        }
        room = room.saturating_sub(copies);
    }
    waves
}

/// Notices that the remaining work has stopped falling.
#[derive(Default)]
pub(super) struct Stall(Option<(u64, Duration)>);

impl Stall {
    /// Whether `left` has reached no new low for [`STALL_MAX`].
    pub(super) fn at(&mut self, left: u64, now: Duration) -> bool {
        let low = self.0.filter(|low| low.0 <= left).unwrap_or((left, now));
        now.saturating_sub(self.0.insert(low).1) > STALL_MAX
    }
}

/// Pauses between two looks at something that `began` earlier: briefly at first, at most 3 s.
pub(crate) fn pause(began: Instant) {
    std::thread::sleep(
        (began.elapsed() / 4).clamp(Duration::from_millis(50), Duration::from_secs(3)),
    );
}

/// Runs one wave to its end, and tells `progress` how many of its bytes are copied. It does not start
/// if the plan is out of date or, where it `needs_health`, if the cluster has any trouble.
pub(crate) fn wave(
    admin: &mut Admin,
    (plan, wave): (&Plan, &[Move<'_>]),
    config: &BalanceConfig,
    needs_health: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<(), BalanceError> {
    let now = observe::layout(admin)?;
    if let Some(trouble) = now.trouble().filter(|_| needs_health) {
        return Err(BalanceError::Unhealthy(trouble));
    }
    outdated(plan, wave, &now).map_or(Ok(()), |what| Err(BalanceError::Changed(what)))?;
    let ended = start(admin, plan, wave, config).and_then(|()| finish(admin, wave, progress));
    let restored = match wave.iter().any(|step| step.copies().count() > 0) {
        true => observe::layout(admin).and_then(|now| throttle::restore(admin, &now)).map(drop),
        false => Ok(()),
    };
    ended.and(restored.map_err(BalanceError::from))
}

/// The partition, broker or disk that no longer is as the wave expects.
pub(super) fn outdated(plan: &Plan, wave: &[Move<'_>], now: &Layout) -> Option<String> {
    let mut arriving: BTreeMap<_, u64> = BTreeMap::new();
    for step in wave {
        let is_same = |it: &&Partition| !it.is_moving && it.brokers() == step.from.brokers();
        let Some(it) = now.find(step.from).filter(is_same) else {
            return Some(step.from.to_string());
        };
        let has_closed = |id: &i32| plan.before.is_open(*id) && !now.is_open(*id);
        if let Some(id) = step.to.brokers().into_iter().find(has_closed) {
            return Some(format!("broker {id}"));
        }
        for copy in step.copies() {
            let bytes = arriving.entry((copy.broker, copy.disk)).or_default();
            *bytes = bytes.saturating_add(it.bytes);
            let disks = now.disk(copy).zip(plan.before.disk(copy));
            let max = plan.before.fill_max;
            if !disks.is_some_and(|(now, then)| now.path == then.path && *bytes < now.room(max)) {
                return Some(format!("the room on broker {}", copy.broker));
            }
        }
    }
    None
}

fn start(
    admin: &mut Admin,
    plan: &Plan,
    wave: &[Move<'_>],
    config: &BalanceConfig,
) -> Result<(), BalanceError> {
    throttle::set(admin, &plan.before, wave, config.throttle_bytes)?;
    for step in wave {
        // A broker remembers the directory for a replica that it does not have yet.
        for (copy, disk) in step.copies().filter_map(|it| Some((it, plan.before.disk(it)?))) {
            to_dir(admin, step.to, copy.broker, &disk.path)?;
        }
    }
    let changed = wave.iter().filter(|step| step.from.brokers() != step.to.brokers());
    reassign(admin, changed.map(|step| (step.to, Some(step.to.brokers()))))
}

/// Waits for the copies, and elects the planned leaders.
fn finish(
    admin: &mut Admin,
    wave: &[Move<'_>],
    progress: &mut dyn FnMut(u64),
) -> Result<(), BalanceError> {
    let (began, mut stall) = (Instant::now(), Stall::default());
    loop {
        pause(began);
        let now = observe::layout(admin)?;
        // A deleted topic needs nothing more.
        let all = wave.iter().filter_map(|step| Some((step, now.find(step.to)?)));
        let (copying, copied): (Vec<_>, Vec<_>) = all.partition(|(step, it)| {
            let is_astray =
                |copy: Replica| step.from.on(copy.broker).is_some() && !it.replicas.contains(&copy);
            it.is_moving || it.brokers() != step.to.brokers() || step.copies().any(is_astray)
        });
        let unled = copied.iter().filter(|(step, it)| {
            let can_lead = |id| now.is_open(id) && it.isr.contains(&id);
            // A leader also steps down to change its directory.
            let is_preferred = it.brokers().first().copied() == step.to.leader;
            is_preferred && it.leader != step.to.leader && step.to.leader.is_some_and(can_lead)
        });
        let unled = Vec::from_iter(unled.map(|(_, it)| *it));
        let waiting = Vec::from_iter(copying.iter().map(|(_, it)| *it).chain(unled.clone()));
        let lacks = |(step, it): &(&Move<'_>, &Partition)| {
            if it.is_moving { it.lacking } else { step.bytes() }
        };
        let left: u64 = copying.iter().map(lacks).sum();
        progress(wave.iter().map(Move::bytes).sum::<u64>().saturating_sub(left));
        let Some(first) = waiting.first() else { return Ok(()) };
        if stall.at(left + waiting.len() as u64, began.elapsed()) {
            // Another target is somebody else's reassignment.
            let ours =
                copying.iter().filter(|(step, it)| it.brokers().starts_with(&step.to.brokers()));
            ours.into_iter().try_for_each(|(_, it)| cancel(admin, &now, it))?;
            return Err(BalanceError::Stalled(first.to_string()));
        }
        if !unled.is_empty() {
            // The next look repeats an election that failed.
            admin.elect(Election::Preferred, &Vec::from_iter(unled.iter().map(|it| it.id())))?;
        }
    }
}

/// Ends the reassignment of a partition and its moves between directories, if there are any.
pub(crate) fn cancel(admin: &mut Admin, now: &Layout, it: &Partition) -> Result<(), BalanceError> {
    for (one, disk) in it.replicas.iter().filter_map(|one| Some((one, now.disk(*one)?))) {
        to_dir(admin, it, one.broker, &disk.path)?;
    }
    reassign(admin, [(it, None)].into_iter())
}

fn to_dir(admin: &mut Admin, it: &Partition, broker: i32, path: &str) -> Result<(), Error> {
    match admin.alter_log_dir(broker, &it.id(), path) {
        Err(Error::Refused(ErrorCode::ReplicaNotAvailable, _)) => Ok(()),
        outcome => outcome.map_err(|error| error.of(it)),
    }
}

fn reassign<'p>(
    admin: &mut Admin,
    targets: impl Iterator<Item = (&'p Partition, Option<Vec<i32>>)>,
) -> Result<(), BalanceError> {
    let mut each = admin.reassign(&Vec::from_iter(targets.map(|(it, to)| (it.id(), to))))?;
    each.retain(|_, it| !matches!(it, Err(Error::Refused(ErrorCode::NoReassignmentInProgress, _))));
    Ok(admin::all(each).map(drop)?)
}
