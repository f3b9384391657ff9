//! The limits on what members say, and on the work that one request causes.

use super::*;

#[test]
fn a_member_offers_so_many_protocols_and_so_many_bytes() {
    let offer = |count: usize, bytes: usize| {
        let mut g = alone();
        let protocol = |at| Protocol { name: format!("p{at}"), metadata: Vec::new() };
        let mut protocols: Vec<Protocol> = (0..count).map(protocol).collect();
        let names: usize = protocols.iter().map(|protocol| protocol.name.len()).sum();
        protocols[0].metadata = vec![0; bytes - names];
        let joining = g.join(Join { protocols, takes_member_id: true, ..consumer() });
        g.joined(joining).expect("an answer at once").generation.expect_err("no generation yet")
    };
    assert_eq!(offer(PROTOCOLS_MAX, PROTOCOLS_BYTES_MAX), GroupFault::MemberIdRequired);
    assert_eq!(offer(PROTOCOLS_MAX + 1, PROTOCOLS_BYTES_MAX), GroupFault::InvalidRequest);
    assert_eq!(offer(1, PROTOCOLS_BYTES_MAX + 1), GroupFault::InvalidRequest);
}

/// Time limit for a step that must not delay others. It is many times the actual time, and a small
/// fraction of the time when the step rescanned all members.
const AT_ONCE: Duration = Duration::from_millis(500);

#[test]
fn who_joins_does_not_wait_for_a_look_at_all_that_others_offer() {
    let mut g = alone();
    let protocol = |at| Protocol { name: format!("p{at:02}"), metadata: Vec::new() };
    let protocols: Vec<Protocol> = (0..PROTOCOLS_MAX).map(protocol).collect();
    let last = protocols[PROTOCOLS_MAX - 1..].to_vec();
    let old = Join { takes_member_id: false, ..consumer() };
    for _ in 1..coordinator::group::GROUP_PROTOCOLS_MAX / PROTOCOLS_MAX {
        g.join(Join { protocols: protocols.clone(), ..old.clone() });
    }
    g.join(Join { protocols: last, ..old });
    let start = std::time::Instant::now();
    for _ in 0..300 {
        let asked = g.join(Join { protocols: protocols.clone(), ..consumer() });
        let joined = g.joined(asked).unwrap();
        assert_eq!(joined.generation, Err(GroupFault::MemberIdRequired));
    }
    assert!(start.elapsed() < AT_ONCE, "{:?}", start.elapsed());
}

#[test]
fn what_a_group_can_do_follows_its_members() {
    let offer = |names: &[&str]| Join {
        protocols: names
            .iter()
            .map(|name| Protocol { name: name.to_string(), metadata: Vec::new() })
            .collect(),
        ..consumer()
    };
    let mut g = alone();
    let takes = |g: &mut Alone, name: &str| {
        let asked = g.join(offer(&[name]));
        match g.joined(asked).unwrap().generation {
            Err(GroupFault::MemberIdRequired) => true,
            Err(GroupFault::InconsistentGroupProtocol) => false,
            other => panic!("{other:?}"),
        }
    };
    // A member may offer a protocol twice.
    let (a, _) = g.enter(offer(&["x", "y", "x"]));
    assert!(takes(&mut g, "x") && takes(&mut g, "y") && !takes(&mut g, "z"));
    let (b, _) = g.enter(offer(&["y", "z"]));
    assert!(!takes(&mut g, "x") && takes(&mut g, "y") && !takes(&mut g, "z"));
    g.join(Join { member: a.clone(), ..offer(&["y", "z"]) });
    assert!(!takes(&mut g, "x") && takes(&mut g, "y") && takes(&mut g, "z"));
    assert_eq!(g.leave(vec![Leaver { member: b, ..Leaver::default() }]), [None]);
    g.join(Join { member: a, ..offer(&["z", "x"]) });
    assert!(takes(&mut g, "x") && !takes(&mut g, "y") && takes(&mut g, "z"));
}

#[test]
fn a_group_keeps_so_many_ids_that_were_given_out_and_they_are_short() {
    let mut g = alone();
    let mut ask = |client_id: &str| {
        let asked = g.join(Join { client_id: client_id.into(), ..consumer() });
        g.joined(asked).unwrap().member
    };
    let long = ask(&"é".repeat(10_000));
    assert_eq!(long.len(), 248 + 37, "no half letters");
    let second = ask("c");
    for _ in 0..PENDING_IDS_MAX - 1 {
        ask("c");
    }
    let gone = g.join(Join { member: long, ..consumer() });
    let gone = g.joined(gone).unwrap().generation;
    assert_eq!(gone, Err(GroupFault::UnknownMemberId), "the oldest had to go");
    let there = g.join(Join { member: second, ..consumer() });
    assert_eq!(g.joined(there), None, "it is a member, and waits for others");
}

#[test]
fn a_generation_begins_without_a_look_at_every_subscription() {
    let said = |first: usize, count: usize| {
        let topics: Vec<String> = (first..first + count).map(|at| format!("t{at}")).collect();
        consumer_of(&topics.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let deleted = |g: &mut Alone, topic: &str| {
        let topics = vec![(topic.to_string(), vec![0])];
        let delete = DeleteOffsets { group: "g".into(), topics };
        let Reply::OffsetsDeleted(done) = g.now(Request::DeleteOffsets(delete)) else { panic!() };
        done.unwrap()[0].1[0].1.is_none()
    };
    let mut g = alone();
    let same = Join { takes_member_id: false, ..said(0, 8_000) };
    for _ in 0..1_500 {
        g.join(same.clone());
    }
    let start = std::time::Instant::now();
    g.pass_ms(6_000);
    assert!(start.elapsed() < AT_ONCE, "{:?}", start.elapsed());
    assert!(!deleted(&mut g, "t7999") && deleted(&mut g, "t8000"));
    // If the subscriptions all differ and are too many to scan, nothing is deleted.
    let mut g = alone();
    for at in 0..=SUBSCRIBED_MAX / 8_000 {
        g.join(Join { takes_member_id: false, ..said(at * 8_000, 8_000) });
    }
    g.pass_ms(6_000);
    assert!(!deleted(&mut g, "t0") && !deleted(&mut g, "never heard of"));
}

#[test]
fn an_answer_about_many_groups_ends_when_it_is_full() {
    let mut g = alone();
    let metadata = Some("m".repeat(4_000));
    let offsets = (0..200).map(|partition| OffsetOf {
        partition,
        metadata: metadata.clone(),
        ..OffsetOf::default()
    });
    let commit = CommitOffsets {
        group: "g".into(),
        generation: -1,
        topics: vec![("t".into(), offsets.collect())],
        ..CommitOffsets::default()
    };
    assert_eq!(g.commit_with(commit.clone()), None);
    let fetch = FetchOffsets { group: "g".into(), ..FetchOffsets::default() };
    let mut asked = vec![fetch; 1_000];
    let Reply::Offsets(all) = g.now(Request::FetchOffsets(asked.clone())) else { panic!() };
    let told = all.iter().take_while(|one| one.topics.is_ok()).count();
    let size = all[0].size();
    assert_eq!(told, ANSWER_BYTES_MAX.div_ceil(size), "{size} bytes each");
    assert!(all[told..].iter().all(|one| one.topics == Err(GroupFault::AnswerFull)));
    asked.truncate(1);
    for count in 2..=42 {
        let topics = vec![(count.to_string(), commit.topics[0].1.clone())];
        assert_eq!(g.commit_with(CommitOffsets { topics, ..commit.clone() }), None);
        let Reply::Offsets(all) = g.now(Request::FetchOffsets(asked.clone())) else { panic!() };
        assert_eq!(all[0].topics.is_ok(), count < 42, "one group has 32 MiB of metadata at most");
    }
}

#[test]
fn a_group_with_more_offsets_than_a_batch_holds_is_deleted_in_steps() {
    let mut g = Alone::new(GroupConfig { records_bytes_max: 20_000, ..GroupConfig::default() });
    for topic in ["t", "u", "v", "w"] {
        let mut commit =
            CommitOffsets { group: "g".into(), generation: -1, ..CommitOffsets::default() };
        let all = (0..100).map(|partition| OffsetOf { partition, ..OffsetOf::default() });
        commit.topics = vec![(topic.into(), all.collect())];
        assert_eq!(g.commit_with(commit), None);
    }
    assert_eq!(g.delete("g"), Some(GroupFault::AnswerFull), "the client asks again");
    assert!(
        (1..400).contains(&g.replicated.offsets.len()),
        "{} are left",
        g.replicated.offsets.len()
    );
    assert_eq!(g.delete("g"), None);
    assert_eq!((g.state(), g.replicated.offsets.len()), ("Dead", 0));
}

#[test]
fn all_members_say_only_so_much_together() {
    const SAID: usize = 63 << 10;
    let mut g = alone();
    let talker = || Join {
        protocol_type: "connect".into(),
        protocols: vec![Protocol { name: "p".into(), metadata: vec![0; SAID] }],
        takes_member_id: false,
        ..consumer()
    };
    let mut taken = 0;
    let mut refused = 0;
    for _ in 0..MEMBERS_BYTES_MAX / SAID + 50 {
        let token = g.join(talker());
        match g.joined(token).map(|joined| joined.generation) {
            Some(Err(GroupFault::GroupMaxSizeReached)) => refused += 1,
            _ => taken += 1,
        }
    }
    assert!((40..60).contains(&refused), "{taken} taken, {refused} refused");
    let quiet = g.join(Join { group: "other".into(), ..talker() });
    assert!(g.joined(quiet).is_none_or(|it| it.generation.is_ok()), "other groups go on");
}
