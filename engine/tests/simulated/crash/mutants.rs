//! The crash test must catch each mutant of the log. `scripts/mutants` prints the seeds.

use engine::env::sim::{End, seeds};
use engine::log::Mutant;
use engine::store::StoreMutant;

use super::promise::Kept;
use super::workload::World;
use super::{crash_each, crash_everywhere, faults};

/// Runs one seed with a mutant.
type Scenario = fn(u64) -> Kept;

/// The scenario that should catch a mutant.
fn scenario(mutant: Mutant) -> Scenario {
    match mutant {
        Mutant::SkipSync
        | Mutant::AnswerEarly
        | Mutant::ForgetDirSync
        | Mutant::ForgetNothing
        | Mutant::ReuseUnsettled
        | Mutant::ReplayTwice
        | Mutant::ReplayTorn
        | Mutant::ReplayOtherDevice
        | Mutant::ReviveJournal
        | Mutant::TakeGoneForNew
        | Mutant::IgnoreLostFiles
        | Mutant::CheckpointEarly
        | Mutant::RemoveEarly
        | Mutant::KeepCutBytes
        | Mutant::ForgetProducers
        | Mutant::CheckpointBeyondCut
        | Mutant::KeepCutProducers
        | Mutant::ForgetOpen
        | Mutant::ExpireOpen
        | Mutant::KeepCutMarkers
        | Mutant::AnswerUnwritten
        | Mutant::FlushUnwritten
        | Mutant::JournalOvertakesBulk
        | Mutant::ForgetAborted => |seed| crash_everywhere(seed).map(drop),
        Mutant::SwapUnsynced
        | Mutant::SwapForwards
        | Mutant::RemoveMarksEarly
        | Mutant::CleanUnknown
        | Mutant::CleanActive
        | Mutant::ForgetHoles => |seed| crash_each(seed, &|seed| World::compacting(seed)).map(drop),
        // These need many rounds of compaction, and no crash at a certain step.
        Mutant::RemoveMarkersEarly | Mutant::ForgetLateAborts | Mutant::CleanForAborted => |seed| {
            let world = World::compacting(seed);
            world.live(5 * world.steps)?;
            world.after(End::Kill)
        },
        // It shows only in a truncation that removes three segments.
        Mutant::CutForwards => |seed| {
            let make = |seed| {
                let mut world = World::truncating(seed);
                (world.steps, world.config.segment_bytes) = (20, 300);
                world
            };
            crash_each(seed, &make).map(drop)
        },
        Mutant::ForgetCut => |seed| {
            let make = |seed| {
                let mut world = World::truncating(seed);
                world.closes_journal = true;
                world
            };
            crash_each(seed, &make).map(drop)
        },
        Mutant::CutUnsynced | Mutant::KeepCutEpochs => {
            |seed| crash_each(seed, &|seed| World::truncating(seed)).map(drop)
        }
        Mutant::SplitUnannounced => {
            |seed| crash_each(seed, &|seed| World::splitting(seed)).map(drop)
        }
        Mutant::IgnoreFailedSync => faults::fail,
        Mutant::BlameDevice => faults::starve,
        Mutant::CutDamage | Mutant::TrustIndex => faults::rot,
    }
}

#[test]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        let run = scenario(mutant);
        seeds::catch(mutant, |seed| run(seed).map_err(|broken| broken.to_string()));
    }
    for &wanted in StoreMutant::OF_CRASHES {
        seeds::catch(wanted, |seed| {
            let make = |seed| match wanted {
                StoreMutant::ForgetUnsynced => World::deferring_replica(seed),
                _ => World::deferring(seed),
            };
            crash_each(seed, &make).map_err(|broken| broken.to_string())
        });
    }
    for &mutant in StoreMutant::OF_ROUTES {
        seeds::catch(mutant, |seed| {
            crash_each(seed, &|seed| World::rerouting(seed)).map_err(|broken| broken.to_string())
        });
    }
    seeds::catch(StoreMutant::TrustPageCache, |seed| {
        faults::fail_to_recover(seed, World::new(seed)).map_err(|broken| broken.to_string())
    });
}
