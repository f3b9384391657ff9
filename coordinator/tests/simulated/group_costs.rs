//! The work that one call of the group machine does is bounded, whatever its clients have stored.

use coordinator::group::request::*;
use coordinator::group::{GroupConfig, Groups, PROTOCOL_NAME_BYTES_MAX};
use coordinator::machine::Machine;

use crate::groups::alone::*;

#[test]
fn the_names_of_protocols_are_short() {
    let mut g = Alone::new(GroupConfig::default());
    let mut offer = |kind: usize, name: usize| {
        let protocols = vec![Protocol { name: "p".repeat(name), metadata: Vec::new() }];
        let joining = g.join(Join { protocol_type: "t".repeat(kind), protocols, ..consumer() });
        g.joined(joining).expect("an answer at once").generation.expect_err("no generation yet")
    };
    let most = PROTOCOL_NAME_BYTES_MAX;
    assert_eq!(offer(most, most), GroupFault::MemberIdRequired);
    assert_eq!([offer(most + 1, 1), offer(1, most + 1)], [GroupFault::InvalidRequest; 2]);
}

#[test]
fn a_group_with_too_much_metadata_is_looked_at_once_a_request() {
    let mut g = Alone::new(GroupConfig::default());
    for first in (0..8_400).step_by(200) {
        let of = |partition| OffsetOf {
            partition,
            metadata: Some("m".repeat(4_000)),
            ..OffsetOf::default()
        };
        let topics = vec![("t".into(), (first..first + 200).map(of).collect())];
        let commit =
            CommitOffsets { group: "g".into(), generation: -1, topics, ..Default::default() };
        assert_eq!(g.commit_with(commit), None);
    }
    let all = FetchOffsets { group: "g".into(), ..FetchOffsets::default() };
    let Reply::Offsets(fetched) = g.now(Request::FetchOffsets(vec![all; 2])) else { panic!() };
    let faults = Vec::from_iter(fetched.into_iter().filter_map(|one| one.topics.err()));
    assert_eq!(faults, [GroupFault::OffsetMetadataTooLarge, GroupFault::AnswerFull]);
}

#[test]
fn large_groups_begin_their_generations_and_are_taken_up_in_steps() {
    let mut g = Alone::new(GroupConfig::default());
    let groups = Vec::from_iter((0..6).map(|number| format!("g{number}")));
    let join = Join { takes_member_id: false, ..consumer_of(&["topic"; 50_000]) };
    let joins = groups.iter().map(|group| g.join(Join { group: group.clone(), ..join.clone() }));
    let joins = Vec::from_iter(joins);
    g.now = Groups::deadline(&g.volatile).expect("they wait for more members");
    for answered in 1..=groups.len() {
        g.act(Groups::expire);
        assert_eq!(g.replies.len(), answered);
    }
    for (group, token) in groups.iter().zip(joins) {
        let (group, member) = (group.clone(), g.joined(token).expect("answered").member);
        g.now(Request::Sync(Sync { group, member, generation: 1, ..Sync::default() }));
    }
    g.fail_over();
    let mut steps = 1;
    while Groups::is_beginning(&g.volatile) {
        g.act(Groups::begin);
        steps += 1;
    }
    assert!(steps >= 3, "{steps}");
    assert!(groups.iter().all(|group| g.describe(group).state == "Stable"));
}
