//! Offsets that are committed in transactions, case by case. Expectations are Kafka's.

mod charges;

use std::ops::Bound;
use std::time::Duration;

use coordinator::group::request::*;
use coordinator::group::{GroupConfig, Groups};
use coordinator::machine::{Footprint, Machine, Moment, Observed, Outcome, Token};
use engine::ids::{Offset, ProducerId};
use engine::time::Timestamp;

use crate::groups::alone::*;
use crate::groups::topics::Table;

const A: ProducerId = ProducerId(1);
const B: ProducerId = ProducerId(2);

fn commit_of(member: &str, generation: i32, offset: i64) -> CommitOffsets {
    CommitOffsets {
        group: "g".into(),
        member: member.into(),
        generation,
        transactional: true,
        topics: vec![("t".into(), vec![OffsetOf { offset, ..OffsetOf::default() }])],
        ..CommitOffsets::default()
    }
}

/// TxnOffsetCommit in an open transaction of `producer`.
fn commit(g: &mut Alone, producer: ProducerId, commit: CommitOffsets) -> Result<(), GroupFault> {
    let mut out = Outcome::default();
    let wall = Timestamp(1_000_000 + (g.now.nanos() / 1_000_000) as i64);
    let at = Moment { now: g.now, wall, ages_by: wall, random: [0, 0] };
    let seen = Observed { replicated: &g.replicated, config: &g.config, at };
    Groups::decide(seen, &mut g.volatile, Token(0), Request::CommitOffsets(commit), &mut out);
    for record in &out.records {
        Groups::apply_pending(&mut g.replicated, Offset::new(g.log.len() as u64), producer, record);
        // A placeholder takes its offset; a plain replay of the log skips it.
        g.log.push((Some(vec![0, 99]), None));
    }
    match out.replies.remove(0).1 {
        Reply::OffsetsCommitted(outcome) => {
            outcome.map(|topics| assert_eq!(topics[0].1[0].1, None))
        }
        other => panic!("{other:?}"),
    }
}

fn end(g: &mut Alone, producer: ProducerId, commit: bool) {
    Groups::apply_end(&mut g.replicated, producer, commit);
}

/// A fetch that requires stable offsets: of one partition, and of all.
fn stable(g: &mut Alone) -> [Result<Option<i64>, GroupFault>; 2] {
    [Some(vec![("t".into(), vec![0])]), None].map(|topics| {
        let fetch = FetchOffsets {
            view: Default::default(),
            group: "g".into(),
            topics,
            require_stable: true,
            member: None,
        };
        let Reply::Offsets(fetched) = g.now(Request::FetchOffsets(vec![fetch])) else { panic!() };
        let topics = fetched[0].topics.clone().unwrap();
        let Some((_, partitions)) = topics.first() else { return Ok(None) };
        let offset = partitions[0].committed.as_ref().map(|committed| committed.offset);
        partitions[0].fault.map_or(Ok(offset), Err)
    })
}

#[test]
fn offsets_count_once_their_transaction_is_committed() {
    let mut g = Alone::new(GroupConfig::default());
    g.commit("", -1, 3);
    assert_eq!(stable(&mut g), [Ok(Some(3)); 2]);
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    assert_eq!(g.fetch("t", 0), Some(3));
    assert_eq!(stable(&mut g), [Err(GroupFault::UnstableOffsetCommit); 2]);
    end(&mut g, A, false);
    assert_eq!(stable(&mut g), [Ok(Some(3)); 2]);
    commit(&mut g, A, commit_of("", -1, 6)).unwrap();
    commit(&mut g, A, commit_of("", -1, 7)).unwrap();
    end(&mut g, B, true);
    assert_eq!(g.fetch("t", 0), Some(3), "somebody else's transaction");
    end(&mut g, A, true);
    assert_eq!(stable(&mut g), [Ok(Some(7)); 2]);
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(7));
}

#[test]
fn the_newest_record_counts_however_transactions_end() {
    let mut g = Alone::new(GroupConfig::default());
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    g.commit("", -1, 6);
    assert_eq!(stable(&mut g), [Ok(Some(6)); 2], "nothing will change it any more");
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(6));
    commit(&mut g, A, commit_of("", -1, 7)).unwrap();
    commit(&mut g, B, commit_of("", -1, 8)).unwrap();
    end(&mut g, B, true);
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(8));
    commit(&mut g, A, commit_of("", -1, 9)).unwrap();
    commit(&mut g, B, commit_of("", -1, 10)).unwrap();
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(9));
    end(&mut g, B, true);
    assert_eq!(g.fetch("t", 0), Some(10));
}

#[test]
fn members_commit_in_transactions_also_while_the_group_rebalances() {
    let mut g = Alone::new(GroupConfig::default());
    let (me, join) = g.enter(consumer());
    g.pass_ms(3_000);
    assert_eq!(g.joined(join).unwrap().generation.unwrap().id, 1);
    assert_eq!(g.state(), "CompletingRebalance");
    assert_eq!(g.commit(&me, 1, 1), Some(GroupFault::RebalanceInProgress));
    assert_eq!(commit(&mut g, A, commit_of(&me, 1, 1)), Ok(()));
    let old = commit(&mut g, A, commit_of(&me, 0, 1));
    assert_eq!(old, Err(GroupFault::IllegalGeneration));
    let unknown = commit(&mut g, A, commit_of("x", 1, 1));
    assert_eq!(unknown, Err(GroupFault::UnknownMemberId));
    // Old producers name no member.
    assert_eq!(g.commit("", -1, 1), Some(GroupFault::UnknownMemberId));
    assert_eq!(commit(&mut g, A, commit_of("", -1, 2)), Ok(()));
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(2));
    let mut other = commit_of(&me, 1, 1);
    other.group = "h".into();
    assert_eq!(commit(&mut g, A, other), Err(GroupFault::GroupIdNotFound));
}

#[test]
fn a_deleted_group_leaves_nothing_pending() {
    let mut g = Alone::new(GroupConfig::default());
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    assert_eq!(g.delete("g"), Some(GroupFault::GroupIdNotFound), "it is not there yet");
    g.commit_with(CommitOffsets {
        topics: vec![("u".into(), vec![OffsetOf::default()])],
        transactional: false,
        ..commit_of("", -1, 0)
    });
    assert_eq!(g.delete("g"), None);
    end(&mut g, A, true);
    assert_eq!(g.describe("g").fault, Some(GroupFault::GroupIdNotFound));
}

#[test]
fn offsets_do_not_expire_while_a_transaction_is_about_to_change_them() {
    let mut g = Alone::new(GroupConfig::default());
    g.commit("", -1, 3);
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    g.pass(Duration::from_secs(8 * 24 * 3600));
    assert_eq!(g.fetch("t", 0), Some(3));
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(5));
    g.pass(Duration::from_secs(8 * 24 * 3600));
    assert_eq!(g.fetch("t", 0), None);
}

#[test]
fn a_deleted_topic_leaves_nothing_pending() {
    let mut g = Alone::new(GroupConfig::default());
    let all =
        || (0..1_500).map(|partition| OffsetOf { partition, ..OffsetOf::default() }).collect();
    for (producer, group) in [(A, "f"), (B, "g")] {
        let topics = vec![("t".into(), all()), ("u".into(), all())];
        let offsets = CommitOffsets { group: group.into(), topics, ..commit_of("", -1, 0) };
        commit(&mut g, producer, offsets).unwrap();
    }
    g.now(Request::ForgetTopics(vec!["t".into()], Default::default()));
    g.pass_ms(0);
    // In the middle of the sweep.
    end(&mut g, A, true);
    g.pass_ms(1_000);
    end(&mut g, B, true);
    assert_eq!(
        (g.fetch("t", 0), g.fetch("u", 0), g.replicated.offsets.len()),
        (None, Some(0), 3_000)
    );
}

#[test]
fn a_topic_that_is_created_again_during_the_sweep_starts_afresh() {
    let mut g = Alone::new(GroupConfig::default());
    // The sweep is busy with this group for its first step.
    let many = (0..1_500).map(|partition| OffsetOf { partition, ..OffsetOf::default() }).collect();
    let (group, topics) = ("f".into(), vec![("t".into(), many)]);
    g.commit_with(CommitOffsets { group, topics, transactional: false, ..commit_of("", -1, 0) });
    g.commit("", -1, 900);
    g.now(Request::ForgetTopics(vec!["t".into()], Default::default()));
    g.pass_ms(1);
    assert_eq!(g.replicated.offsets.len(), 501, "the sweep is not done");
    assert_eq!(stable(&mut g), [Ok(None); 2], "a consumer would skip 900 records");
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    g.pass_ms(1_000);
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(5));
}

#[test]
fn a_deleted_offset_is_no_longer_pending() {
    let mut g = Alone::new(GroupConfig::default());
    let topics = vec![("u".into(), vec![OffsetOf::default()])];
    g.commit_with(CommitOffsets { topics, transactional: false, ..commit_of("", -1, 0) });
    commit(&mut g, A, commit_of("", -1, 5)).unwrap();
    let delete = DeleteOffsets { group: "g".into(), topics: vec![("t".into(), vec![0])] };
    g.now(Request::DeleteOffsets(delete));
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), None);
}

#[test]
fn superseded_offsets_leave_nothing_behind() {
    let mut g = Alone::new(GroupConfig::default());
    for producer in [A, B] {
        commit(&mut g, producer, commit_of("", -1, 5)).unwrap();
    }
    g.commit("", -1, 6);
    assert!(!g.replicated.pending.has_group("g"));
    end(&mut g, A, true);
    assert_eq!(g.fetch("t", 0), Some(6));
}

#[test]
fn the_size_of_each_group_comes_once_and_in_order() {
    let mut g = Alone::new(GroupConfig::default());
    for (group, is_stored, is_pending) in
        [("a", true, false), ("b", false, true), ("c", true, true)]
    {
        let offsets = || CommitOffsets { group: group.into(), ..commit_of("", -1, 5) };
        if is_stored {
            g.commit_with(CommitOffsets { transactional: false, ..offsets() });
        }
        if is_pending {
            commit(&mut g, A, offsets()).unwrap();
        }
    }
    let sizes = |from| Vec::from_iter(Groups::sizes(&g.replicated, &g.volatile, from));
    let all = sizes(Bound::Unbounded);
    assert_eq!(all, [("a", all[0].1), ("b", all[1].1), ("c", all[0].1 + all[1].1)]);
    assert_eq!(sizes(Bound::Included("b")), all[1..]);
}

#[test]
fn ending_a_transaction_costs_nothing_for_each_later_one() {
    let so_far = <engine::env::real::RealEnv as engine::env::Env>::processor_time;
    let (mut g, all) = (Alone::new(GroupConfig::default()), (0..20_000).map(ProducerId));
    let begun = so_far();
    all.clone().for_each(|id| commit(&mut g, id, commit_of("", -1, id.0)).unwrap());
    let between = so_far();
    all.for_each(|id| end(&mut g, id, true));
    let (commits, ends) = (between - begun, so_far() - between);
    assert!(ends < 4 * commits, "{ends:?} against {commits:?}");
    assert_eq!(g.fetch("t", 0), Some(19_999));
}

#[test]
fn an_offset_counts_only_for_the_topic_that_it_was_committed_for() {
    let (mut g, mut topics) = (Alone::new(GroupConfig::default()), Table::new(&[("t", 1)]));
    let plain =
        |offset, view| CommitOffsets { transactional: false, view, ..commit_of("", -1, offset) };
    let old = topics.view();
    g.commit_with(plain(900, old.clone()));
    assert_eq!(g.fetch("t", 0), Some(900));
    topics.delete("t");
    topics.set("t", 1);
    // No machine hears of the deletion.
    g.fail_over();
    g.now(Request::See(topics.view()));
    assert_eq!(g.fetch("t", 0), None);
    g.commit_with(plain(5, topics.view()));
    g.commit_with(plain(901, old));
    assert_eq!(g.fetch("t", 0), Some(5), "a late commit");
    g.now(Request::ForgetTopics(vec!["t".into()], topics.view()));
    g.pass_ms(1_000);
    assert_eq!(g.fetch("t", 0), Some(5), "a late sweep");
    topics.delete("t");
    g.now(Request::ForgetTopics(vec!["t".into()], topics.view()));
    g.pass_ms(1_000);
    assert!(g.replicated.offsets.is_empty());
}
