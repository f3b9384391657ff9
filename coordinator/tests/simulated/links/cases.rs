//! The controller's rules for links, and the layouts of their requests and records.

use std::sync::Arc;

use coordinator::cluster::access::Hidden;
use coordinator::cluster::features::LINK_VERSION;
use coordinator::cluster::links::{Link, MirrorState};
use coordinator::config::Config;
use coordinator::controller::{
    AlteredMirrors, LinkChange, Refusal, RefusalKind, Reply, Request, SourceTopic, Transition,
};
use coordinator::records::snapshot;
use engine::ids::{LeaderEpoch, Offset, TopicId};

use crate::controller::alone::{Alone, by_name, more, registration, topic};

fn link() -> Arc<Link> {
    Arc::new(Link {
        source: "another".into(),
        bootstrap: "old:9092".into(),
        client: Hidden(b"sasl.password=hunter2".to_vec()),
        topics: ".*".into(),
        excluded_topics: "x".into(),
        groups: "g.*".into(),
        acls: true,
        keeps_deleted: false,
        accepts_gaps: false,
        throttle: 5,
        sync_ms: 1_000,
        replication_factor: 3,
        paused: false,
    })
}

fn mirror_of(name: &str, id: u8, partitions: i32) -> LinkChange {
    let (id, overrides) =
        (TopicId::from_bytes([id; 16]), vec![("retention.ms".into(), "-1".into())]);
    LinkChange::Mirror(vec![SourceTopic { name: name.into(), id, partitions, overrides }])
}

/// Changes the link `old`. The request and the reply go through their layouts.
pub fn alter(alone: &mut Alone, change: LinkChange) -> Result<AlteredMirrors, Refusal> {
    let request = Request::AlterLink { name: "old".into(), change };
    assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
    let reply = alone.ask(request);
    assert_eq!(Reply::decode(&reply.encode()).as_ref(), Ok(&reply));
    match reply {
        Reply::AlteredLink(altered) => altered,
        other => panic!("{other:?}"),
    }
}

fn refusal(alone: &mut Alone, change: LinkChange) -> Option<RefusalKind> {
    let first = |all: AlteredMirrors| all.into_iter().find_map(|(_, result)| result.err());
    alter(alone, change).map_or_else(Some, first).map(|refusal| refusal.why)
}

/// Three brokers with the mirror `t`.
pub fn with_mirror() -> Alone {
    let mut alone = Alone::with_brokers(3);
    assert_eq!(refusal(&mut alone, LinkChange::Create(link())), None);
    assert_eq!(refusal(&mut alone, mirror_of("t", 1, 1)), None);
    alone
}

fn to(state: MirrorState, version: Option<i32>) -> LinkChange {
    LinkChange::Move(vec![Transition { version, ..Transition::new("t", state) }])
}

#[test]
fn links_wait_for_their_feature() {
    let (mut alone, mut old) = (Alone::new(Config::default(), 1), registration(1));
    old.features.remove(LINK_VERSION);
    alone.join(old);
    assert_eq!(
        refusal(&mut alone, LinkChange::Create(link())),
        Some(RefusalKind::FeatureUnsupported)
    );
}

#[test]
fn links_survive_a_replay_and_a_snapshot() {
    let alone = with_mirror();
    let bytes = snapshot::encode(&alone.cluster, Offset::new(9));
    for cluster in [alone.replayed(), snapshot::decode(&bytes).unwrap().0] {
        let id = cluster.topic("t").unwrap().id;
        assert_eq!(cluster.links().link("old"), Some(&link()));
        assert_eq!(cluster.links().mirror(id), alone.cluster.links().mirror(id));
        assert!(cluster.links().read_only(id).is_some());
    }
    let shown = format!("{:?}", link());
    assert!(!shown.contains("hunter2") && !shown.contains("104, 117"), "{shown}");
}

#[test]
fn a_mirror_follows_only_its_own_source() {
    let mut alone = with_mirror();
    assert_eq!(alone.create_one(topic("local", 1, 1)), None);
    assert!(refusal(&mut alone, mirror_of("local", 2, 1)).is_some(), "a local topic has the name");
    assert!(refusal(&mut alone, mirror_of("__consumer_offsets", 2, 1)).is_some());
    assert!(refusal(&mut alone, mirror_of("t", 2, 2)).is_some(), "the source has another id");
    assert_eq!(alone.widen(more("t", 2)), Some(RefusalKind::PartitionsInvalid));
    assert_eq!(refusal(&mut alone, mirror_of("t", 1, 2)), None);
    assert_eq!(alone.partition("t", 1).leader_epoch, LeaderEpoch(1 << 24));
    assert!(refusal(&mut alone, LinkChange::Delete).is_some(), "it has a mirror");
    assert_eq!(alone.delete(vec![by_name("t")]), [None]);
    assert_eq!(refusal(&mut alone, LinkChange::Delete), None);
}

#[test]
fn a_promotion_is_final_and_begins_an_epoch() {
    use MirrorState::{Failed, Mirroring, Promoted, Promoting};
    let mut alone = with_mirror();
    assert!(refusal(&mut alone, to(Promoted, Some(0))).is_some(), "it was not drained");
    assert_eq!(refusal(&mut alone, to(Promoting, None)), None);
    assert_eq!(refusal(&mut alone, to(Failed, Some(0))), Some(RefusalKind::InvalidUpdateVersion));
    assert!(refusal(&mut alone, to(Promoted, None)).is_some());
    assert_eq!(refusal(&mut alone, to(Promoted, Some(1))), None);
    assert_eq!(alone.partition("t", 0).leader_epoch, LeaderEpoch((1 << 24) + 1));
    assert!(refusal(&mut alone, to(Mirroring, None)).is_some());
    assert_eq!(alone.widen(more("t", 2)), None);
}

#[test]
fn a_topic_that_was_deleted_after_its_promotion_stays_deleted() {
    let mut alone = with_mirror();
    assert_eq!(refusal(&mut alone, to(MirrorState::FailedOver, None)), None);
    assert_eq!(alone.delete(vec![by_name("t")]), [None]);
    let bytes = snapshot::encode(&alone.cluster, Offset::new(9));
    for cluster in [alone.replayed(), snapshot::decode(&bytes).unwrap().0] {
        assert_eq!(cluster.links().deleted_of("old"), [("t", TopicId::from_bytes([1; 16]))].into());
    }
    assert!(refusal(&mut alone, mirror_of("t", 1, 1)).is_some());
    assert_eq!(refusal(&mut alone, mirror_of("t", 2, 1)), None, "the source has created it anew");
    assert_eq!(alone.delete(vec![by_name("t")]), [None]);
    assert_eq!(refusal(&mut alone, mirror_of("t", 2, 1)), None, "a mere mirror is copied anew");
    assert_eq!(alone.delete(vec![by_name("t")]), [None]);
    assert_eq!(refusal(&mut alone, LinkChange::Delete), None);
    assert!(alone.cluster.links().deleted_of("old").is_empty());
}

#[test]
fn a_stored_login_goes_to_no_other_address() {
    let update = |bootstrap: &str, client: &[u8]| {
        let (bootstrap, client) = (bootstrap.into(), Hidden(client.into()));
        LinkChange::Update(Arc::new(Link { bootstrap, client, ..Link::clone(&link()) }))
    };
    let mut alone = with_mirror();
    assert_eq!(refusal(&mut alone, update("old:9092", b"")), None);
    assert_eq!(refusal(&mut alone, update("other:9092", b"")), Some(RefusalKind::RequestInvalid));
    assert_eq!(refusal(&mut alone, update("other:9092", b"sasl.password=own")), None);
}
