//! The whole cluster, simulated: controllers and brokers with real frames, handlers, logs, quorum
//! and replication, on a network and disks decided by one seed. Nodes are killed, or lose their
//! power, directories, disks and connections, while clients produce, fetch and create topics. The
//! cluster's promises are compared with the clients' results, and finally with the logs of every
//! replica. Every other seed adds groups of both protocols, whose members join, leave, die and
//! stall; their promises are in `sim_cluster/ledger.rs`. Every other seed, drawn independently,
//! copies a topic in transactions. On every third seed an operator changes settings and throttles
//! replicas (`sim_cluster/operator.rs`). On another third all listeners authenticate and authorize,
//! and an intruder attacks them (`sim_cluster/identities.rs`, `sim_cluster/intruder.rs`).
//!
//! A test of its own adds a link from a second cluster, and share groups (`sim_cluster/link.rs`,
//! `sim_cluster/share_worker.rs`).
//!
//! Another one has faults that last until the cluster has healed itself (`sim_cluster/lasting.rs`, `sim_cluster/rot.rs`).
//!
//! In another, all topics are tiered (`sim_cluster/tiers.rs`).
//!
//! Nodes die behind proxies, and a copy of the cluster runs beside it (`sim_cluster/surroundings.rs`).
//!
//! Firewalls refuse, proxies close and names are slow (`sim_cluster/barriers.rs`). The tests of `operate` add faults
//! that the status has to tell of.
//!
//! A quorum is rebuilt from a stale controller, or brokers start on copies (`sim_cluster/rebuilds.rs`).
//!
//! Thirty brokers lose a rack (`sim_cluster/racks.rs`).
//!
//! A single broker is a cluster of one, with a workload of its own (`sim_cluster/single.rs`).
//!
//! `scripts/sim --cluster --seed N` shows one seed, one line per event. `SEED` and `SEEDS` choose seeds.
//! `SIM_GROUPS`, `SIM_COPIES` and `SIM_IDENTITIES` add their part to every seed of a cluster, and
//! `SIM_SHOW=LEVEL` prints the events and the nodes' logs.

#[path = "sim_cluster/isolation.rs"]
mod isolation;
#[path = "sim_cluster/parts.rs"]
mod parts;
#[path = "sim_cluster/scenarios.rs"]
mod scenarios;
#[path = "sim_cluster/unclean.rs"]
mod unclean;

use std::fmt::Debug;

use engine::env::sim::seeds;
use engine::mutants::is_active;
use lost_files::Harm;
pub use parts::*;
use surroundings::Surroundings;
use world::{World, run, run_world};

fn single() -> Setup {
    Setup { is_single: true, ..Setup::default() }
}

fn with_groups() -> Setup {
    Setup { groups: true, ..Setup::default() }
}

#[test]
fn a_single_broker_keeps_its_promises() {
    let runs = run_seeds(single(), 100, &[180]);
    assert_mean(&runs, "records acknowledged", 150.0, |run| Some(run.acked));
    assert_mean(&runs, "records read", 200.0, |run| Some(run.read));
    assert_mean(&runs, "lives", 2.0, |run| Some(run.lives));
}

#[test]
fn a_cluster_keeps_its_promises() {
    let [groups, copies, identities] =
        ["SIM_GROUPS", "SIM_COPIES", "SIM_IDENTITIES"].map(|name| std::env::var_os(name).is_some());
    let runs = run_seeds(Setup { groups, copies, identities, ..Setup::default() }, 40, &[91, 138]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
    assert_mean(&runs, "records read", 30.0, |run| Some(run.read));
    assert_mean(&runs, "elections", 1.0, |run| Some(run.elections));
    assert_mean(&runs, "offset commits", 100.0, |run| Some(run.groups?.commits));
    // A broker that lost its power comes back when its last session is over, which is often too late to
    // lead again.
    assert_mean(&runs, "failovers of group coordinators", 0.5, |run| Some(run.groups?.failovers));
    assert_mean(&runs, "records copied in transactions", 20.0, |run| run.copied);
    assert_mean(&runs, "denials of the intruder", 30.0, |run| run.denied);
    assert!(runs.iter().all(|run| run.kept_files == 0), "a clean election has left a copy behind");
}

#[test]
fn deleted_records_stay_deleted() {
    let setup = Setup { deletions: true, ..Setup::default() };
    assert_mean(&run_seeds(setup, 6, &[49]), "deletions", 20.0, |run| Some(run.deletions));
}

fn with_link_and_shares() -> Setup {
    let settings = &[
        ("group.consumer.heartbeat.interval.ms", "500"),
        ("group.consumer.min.heartbeat.interval.ms", "500"),
        ("group.consumer.session.timeout.ms", "2000"),
        ("group.consumer.min.session.timeout.ms", "2000"),
        ("group.share.assignment.interval.ms", "100"),
        ("group.share.delivery.count.limit", "10"),
        ("group.share.record.lock.duration.ms", "2000"),
        ("group.share.min.record.lock.duration.ms", "2000"),
    ];
    Setup { link: true, shares: true, settings, ..Setup::default() }
}

#[test]
fn links_and_share_groups_keep_their_promises() {
    let runs = run_seeds(with_link_and_shares(), 12, &[]);
    assert_mean(&runs, "moves of a group", 2.0, |run| run.moves);
    assert_mean(&runs, "records accepted", 30.0, |run| run.accepted);
}

#[test]
fn link_and_share_mutants_are_caught() {
    use coordinator::link::GroupMutant::*;
    use net::broker::admission::share_session::ShareMutant::RotatesByEpoch;
    fn catch<M: Copy + Debug + 'static>(mutant: M, invariant: &str) {
        let how = seeds::catch(mutant, |seed| run(seed, with_link_and_shares()));
        assert!(how.starts_with(invariant), "{how}");
    }
    catch(HistoryEndsCopying, "GroupsSettle");
    catch(ComparesCopyingOnly, "SyncedIsTrue");
    catch(LateCopyRewinds, "CopiesNeverRewind");
    catch(RotatesByEpoch, "PartitionsTakeTurns");
}

fn with_tiers() -> Setup {
    let settings = &[("unclean.recovery.timeout.ms", "1000")];
    Setup { tiers: true, settings, ..Setup::default() }
}

#[test]
fn tiers_keep_their_promises() {
    let runs = run_seeds(with_tiers(), 12, &[116, 408, 1_019, 802_124, 812_029]);
    assert_mean(&runs, "bytes uploaded", 10_000.0, |run| Some(run.tiered?.0));
    assert_mean(&runs, "gets of records", 50.0, |run| Some(run.tiered?.1));
}

#[test]
fn share_groups_read_both_tiers() {
    let runs = run_seeds(Setup { tiers: true, link: false, ..with_link_and_shares() }, 3, &[]);
    assert_mean(&runs, "records accepted", 30.0, |run| run.accepted);
}

#[test]
fn tier_mutants_are_caught() {
    use coordinator::cluster::tiers::TierMutant::*;
    let wanted = std::env::var("MUTANT").unwrap_or_default();
    let all = [
        (UploadsUndecided, "ExactlyOnceCopy"),
        (CommitsUnfenced, "TierIsFenced"),
        (UploadsWholeSegments, "NoGapNoOverlap"),
        (CommitsFailedUploads, "SomewhereAlways"),
        (CountsTwice, "CountedOnce"),
        (DeletesLocally, "DeletedStaysDeleted"),
        (ForgetsAborts, "ExactlyOnceCopy"),
        (TrustsDownloads, "SameAnswer"),
        (IgnoresFetchSize, "FetchIsBounded"),
        (RestartsWithoutProducers, "SameAnswer"),
        (InheritsSeal, "Restorable"),
        (AnswersBeforeItLeads, "Restorable"),
        (TrustsAcknowledgements, "SomewhereAlways"),
        (EvictsUnseen, "LastCopyStays"),
        (IgnoresNewerSeals, "Restorable"),
        (CleansNeededObjects, "LastCopyStays"),
        (CleansRunningCluster, "Restorable"),
        (AnySuccessEndsFaults, "BucketFaultIsShown"),
    ];
    for (mutant, invariant) in all.into_iter().filter(|it| format!("{:?}", it.0).contains(&wanted))
    {
        let run = |seed| match run(seed, with_tiers()) {
            Err(how) if is_active(mutant) && !how.starts_with(invariant) => {
                println!("seed {seed} breaks another invariant: {:?}", how.lines().next());
                Ok(())
            }
            outcome => outcome.map(drop),
        };
        seeds::catch(mutant, run);
    }
}

fn with_lost_files() -> Setup {
    Setup { lost_files: &Harm::PARTIAL, settings: &[("log.roll.ms", "300")], ..Setup::default() }
}

#[test]
fn lost_files_harm_no_other_replica() {
    let runs = run_seeds(with_lost_files(), 4, &[41_826]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

fn with_lost_directories() -> Setup {
    Setup { lost_files: &[Harm::DirectoryRemoved], ..Setup::default() }
}

#[test]
fn lost_directories_harm_no_other_replica() {
    let runs = run_seeds(with_lost_directories(), 2, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

#[test]
fn lost_file_mutants_are_caught() {
    catch(with_lost_files(), &[engine::log::Mutant::IgnoreLostFiles]);
    catch(with_lost_directories(), &[engine::log::Mutant::TakeGoneForNew]);
}

fn with_lasting_faults() -> Setup {
    let settings = &[
        ("log.dir.stall.timeout.ms", "600"),
        ("log.scrub.interval.ms", "2000"),
        ("unclean.recovery.timeout.ms", "3000"),
    ];
    Setup { lasting: true, settings, ..Setup::default() }
}

#[test]
fn a_cluster_heals_itself() {
    let runs = run_seeds(with_lasting_faults(), 24, &[30, 100_076]);
    assert_mean(&runs, "records acknowledged", 100.0, |run| Some(run.acked));
}

#[test]
fn healing_mutants_are_caught() {
    use coordinator::controller::HealingMutant::*;
    let run = |seed| run(seed, with_lasting_faults());
    let how = seeds::catch(coordinator::quorum::Mutant::StalledControllerLeads, run);
    assert!(how.starts_with("WritesResume"), "{how}");
    for (mutant, invariant) in [
        (StalledLeaderStays, "WritesResume"),
        (SharedStallMoves, "SharedStallMovesNothing"),
        (CutOffLeaderServes, "CutOffLeaderResigns"),
        (UnreachedLeaderShrinks, "WritesResume"),
        (DeathGoesUnnoticed, "DeathIsNoticed"),
        (LogsNotCompared, "IsNeverLost"),
        (RebuildsWhole, "DamageIsRepaired"),
    ] {
        let how = seeds::catch(mutant, run);
        assert!(how.split(':').next().is_some_and(|it| it.ends_with(invariant)), "{how}");
    }
}

fn with_proxies() -> Setup {
    let settings = &[("log.scrub.interval.ms", "1000")];
    Setup { surroundings: Some(Surroundings::Proxies), settings, ..Setup::default() }
}

fn with_a_copy(base: Setup) -> Setup {
    Setup { surroundings: Some(Surroundings::Copy), ..base }
}

#[test]
fn proxies_cost_no_last_copy() {
    assert_mean(&run_seeds(with_proxies(), 4, &[]), "records acknowledged", 30.0, |run| {
        Some(run.acked)
    });
}

#[test]
fn a_copy_of_a_cluster_runs_beside_it() {
    let runs = run_seeds(with_a_copy(Setup::default()), 8, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

#[test]
fn a_copy_of_a_cluster_leaves_its_bucket_alone() {
    let runs = run_seeds(with_a_copy(with_tiers()), 3, &[]);
    assert_mean(&runs, "bytes uploaded", 10_000.0, |run| Some(run.tiered?.0));
}

#[test]
fn surroundings_mutants_are_caught() {
    use coordinator::cluster::tiers::TierMutant::CopyWritesBucket;
    use coordinator::controller::HealingMutant::{JoinsInheritedBrokers, RebuildsUnproven};
    use coordinator::quorum::Mutant::{BelieveTwins, DialInheritedAddresses};
    fn catch_active<M: Copy + Debug + 'static>(mutant: M, setup: Setup) -> String {
        seeds::catch(mutant, |seed| run(seed, setup))
    }
    let how = catch_active(RebuildsUnproven, with_proxies());
    assert!(how.starts_with("LastCopyStays"), "{how}");
    let plain = with_a_copy(Setup::default());
    catch(plain, &[DialInheritedAddresses, BelieveTwins]);
    let how = catch_active(CopyWritesBucket, with_a_copy(with_tiers()));
    assert!(how.starts_with("CopiesAreHarmless"), "{how}");
    catch_active(JoinsInheritedBrokers, plain);
}

fn with_networks() -> Setup {
    Setup { surroundings: Some(Surroundings::Networks), ..Setup::default() }
}

#[test]
fn firewalls_proxies_and_slow_names_act_like_silence() {
    let runs = run_seeds(with_networks(), 10, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

#[test]
fn network_mutants_are_caught() {
    use coordinator::controller::HealingMutant::*;
    let run = |seed| run(seed, with_networks());
    for (mutant, invariant) in [
        (NamesNotKept, "WritesResume"),
        (ResetIsDeath, "BarriersActLikeSilence"),
        (NeverInDoubt, "BarriersActLikeSilence"),
        (RefusalIsDeath, "CutOffLeaderResigns"),
        (ResignedLeaderHolds, "CutOffLeaderResigns"),
    ] {
        // A seed counts only if the mutant breaks this promise first.
        seeds::catch(mutant, |seed| match run(seed) {
            Err(how) if is_active(mutant) && !how.starts_with(invariant) => Ok(()),
            outcome => outcome.map(drop),
        });
    }
}

#[test]
fn thirty_brokers_get_through_the_loss_of_a_rack() {
    let runs = run_seeds(Setup { racks: true, ..Setup::default() }, 3, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
    assert_mean(&runs, "elections", 40.0, |run| Some(run.elections));
}

#[test]
fn controllers_are_replaced_amid_faults() {
    let setup = Setup { replacements: 4, ..Setup::default() };
    let runs = run_seeds(setup, 6, &[2_047, 2_185, 10_484]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

fn with_rebuilds() -> Setup {
    let settings = &[("unclean.recovery.timeout.ms", "1000")];
    Setup {
        story: Some(|world| Box::pin(world.lose_trust_in_isr())),
        default_minimum: true,
        settings,
        ..Setup::default()
    }
}

#[test]
fn the_logs_decide_where_the_isr_cannot_be_trusted() {
    let runs = run_seeds(with_rebuilds(), 24, &[]);
    assert_mean(&runs, "records acknowledged", 100.0, |run| Some(run.acked));
    assert_mean(&runs, "files kept aside", 0.1, |run| Some(run.kept_files));
}

#[test]
fn rebuild_mutants_are_caught() {
    use coordinator::controller::HealingMutant::{LongestLogLeads, StaleIsrBelieved};
    for mutant in [StaleIsrBelieved, LongestLogLeads] {
        let run = |seed| match run(seed, with_rebuilds()) {
            // Only a lost record counts, and not a partition that stays offline.
            Err(how) if is_active(mutant) && !how.contains("IsNeverLost") => Ok(()),
            outcome => outcome.map(drop),
        };
        seeds::catch(mutant, run);
    }
}

#[test]
fn shards_may_be_uneven_and_change() {
    let runs = run_seeds(Setup { uneven: true, ..Setup::default() }, 12, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
}

/// Each kind of story in turn, with partitions that move between shards.
fn with_moves(seed: u64) -> Setup {
    let plain = Setup { uneven: true, ..Setup::default() };
    let stories = [
        single(),
        plain,
        Setup { copies: true, ..with_groups() },
        with_tiers(),
        single(),
        with_link_and_shares(),
        Setup { setbacks: true, deletions: true, ..plain },
        with_lasting_faults(),
        with_lost_files(),
        Setup { deletions: true, ..plain },
        with_proxies(),
    ];
    Setup { shards_move: true, ..stories[seed as usize % stories.len()] }
}

#[test]
fn partitions_move_between_shards_amid_all_faults() {
    let runs = run_each(with_moves, 33, &[]);
    assert_mean(&runs, "records acknowledged", 30.0, |run| Some(run.acked));
    assert_mean(&runs, "moves between shards", 50.0, |run| Some(run.shard_moves[0]));
    assert_mean(&runs, "moves that were postponed", 1.0, |run| Some(run.shard_moves[1]));
}

#[test]
fn move_mutants_are_caught() {
    let setup = Setup { shards_move: true, ..Setup::default() };
    let run = |seed| run(seed, setup);
    seeds::catch(engine::log::TransferMutant::JournalRemembers, run);
}

#[test]
fn setbacks_end_no_node_and_break_no_promise() {
    let setup = Setup { setbacks: true, deletions: true, ..with_groups() };
    assert_mean(&run_seeds(setup, 6, &[]), "records acknowledged", 30.0, |run| Some(run.acked));
}

#[test]
fn the_same_seed_is_the_same_story() {
    let secure = Setup { identities: true, ..Setup::default() };
    for (seed, setup) in
        [(1, single()), (7, single()), (23, single()), (1, Setup::default()), (7, secure)]
    {
        assert_eq!(run(seed, setup), run(seed, setup), "seed {seed}");
    }
    assert_ne!(run(1, single()), run(2, single()));
}

/// A cycle of references keeps a broker's memory and its disk, and a search runs hundreds of seeds.
#[test]
fn nothing_outlives_a_run() {
    let all = Setup { copies: true, identities: true, ..with_groups() };
    let mut left = Vec::new();
    let moving = Setup { shards_move: true, ..all };
    for (seed, setup) in
        [(1, single()), (2, single()), (1, Setup::default()), (1, all), (2, all), (3, moving)]
    {
        let world = World::new(seed, setup);
        let executor = world.sim.executor().clone();
        run_world(world, setup).expect("it keeps its promises");
        left.push(executor.handles() - 1);
    }
    assert_eq!(left, [0; 6]);
}

/// Catches each mutant. Returns the failures.
fn catch<M: Copy + Debug + 'static>(setup: Setup, known: &[M]) -> Vec<String> {
    known.iter().map(|&mutant| seeds::catch(mutant, |seed| run(seed, setup))).collect()
}

#[test]
fn log_mutants_are_caught() {
    use engine::log::Mutant::*;
    let known = [SkipSync, AnswerEarly, ForgetProducers, ReplayOtherDevice];
    catch(single(), &known);
}

#[test]
fn replication_mutants_are_caught() {
    use replication::mutant::Mutant::*;
    let known = [TruncateByWatermark, ReadToEnd, AdvanceUnderMinIsr, RefusalsForgotten];
    catch(Setup::default(), &known);
    let deleting = Setup { deletions: true, ..Setup::default() };
    catch(deleting, &[DeletesAlone]);
}

#[test]
fn group_mutants_are_caught() {
    use coordinator::group::Mutant::*;
    use coordinator::group::consumer::Mutant::{RevocationNotAwaited, UnreleasedGivenEarly};
    let known = [CommitToldEarly, StaleGenerationCommits, AssignmentToldEarly];
    catch(with_groups(), &known);
    catch(Setup { loses_id: true, ..with_groups() }, &[PendingForever]);
    catch(with_groups(), &[UnreleasedGivenEarly, RevocationNotAwaited]);
}

#[test]
fn quorum_mutants_are_caught() {
    let setup = Setup { replacements: 4, ..Setup::default() };
    catch(setup, &[coordinator::quorum::Mutant::RefuseReplacements]);
}

#[test]
fn runtime_mutants_are_caught() {
    use coordinator::runtime::Mutant::*;
    let known = [ReplyBeforeCommit, AnswersWhileLoading, LoadsToWatermark];
    assert_eq!(known.len(), coordinator::runtime::Mutant::ALL.len());
    catch(with_groups(), &known);
}

#[test]
fn authorizer_mutants_are_caught() {
    use intruder::Mutant::*;
    let setup = Setup { identities: true, ..Setup::default() };
    for how in catch(setup, &[AllowsAfterRestart, ControllerAllows, AnyProducerId]) {
        assert!(how.starts_with("IntruderIsDenied"), "{how}");
    }
}

/// Reports the first seed on which the cluster's clients notice each mutant whose name contains
/// `MUTANT`. Not all are visible here; the simulation of each layer catches all of its own.
#[test]
#[ignore = "a survey: 40 minutes"]
fn survey_of_mutants() {
    fn survey<M: Copy + Debug + 'static>(setup: Setup, mutants: &[M]) {
        let wanted = std::env::var("MUTANT").unwrap_or_default();
        for &mutant in mutants.iter().filter(|mutant| format!("{mutant:?}").contains(&wanted)) {
            let failure = |seed| engine::mutants::with(Some(mutant), || run(seed, setup)).err();
            match seeds::chosen(300).find_map(|seed| Some((seed, failure(seed)?))) {
                Some((seed, how)) => println!("FOUND {mutant:?} seed {seed}: {how}"),
                None => println!("not seen: {mutant:?}"),
            }
        }
    }
    let (plain, copies) = (Setup::default(), Setup { copies: true, ..Setup::default() });
    survey(with_groups(), &coordinator::group::Mutant::ALL);
    survey(with_groups(), &coordinator::group::consumer::Mutant::ALL);
    survey(with_groups(), &coordinator::runtime::Mutant::ALL);
    survey(copies, &coordinator::transaction::Mutant::ALL);
    survey(plain, &replication::mutant::Mutant::ALL);
    survey(plain, &coordinator::controller::Mutant::ALL);
    survey(plain, &engine::log::Mutant::ALL);
}
