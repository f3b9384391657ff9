//! The controller's decisions on access. Each request, reply and record passes through its bytes.

use engine::ids::Offset;
use engine::time::{Instant, Timestamp};

use super::*;
use crate::cluster::acl::{Operation, PatternType, Permission};
use crate::cluster::features::METADATA_VERSION;
use crate::config::Config;
use crate::controller::{Reply, Request, Volatile};
use crate::limits::BATCH_BYTES_MAX;
use crate::machine::{self, Machine, Moment, Outcome};
use crate::records::snapshot;

const LIMIT: Option<RefusalKind> = Some(RefusalKind::LimitReached);
const INVALID: Option<RefusalKind> = Some(RefusalKind::RequestInvalid);

#[derive(Default)]
struct Bench {
    cluster: Cluster,
    volatile: Volatile,
    now_ms: i64,
}

impl Bench {
    fn at(level: i16) -> Bench {
        let (mut bench, name) = (Bench::default(), METADATA_VERSION.into());
        bench.cluster.apply(Offset::ZERO, &Record::FeatureChanged { name, level });
        bench
    }

    fn with(changes: impl Iterator<Item = AccessChange>) -> Bench {
        let mut bench = Bench::at(ACCESS);
        changes.for_each(|one| bench.cluster.apply(Offset::ZERO, &Record::AccessChanged(one)));
        bench
    }

    /// Decides a request, or else the timers.
    fn turn(&mut self, request: Option<Request>) -> Option<Reply> {
        let (now, wall) =
            (Instant::from_nanos(self.now_ms as u64 * 1_000_000), Timestamp(self.now_ms));
        let at = Moment { now, wall, ages_by: wall, random: [1, 2] };
        let seen = Observed { replicated: &self.cluster, config: &Config::default(), at };
        let mut out = Outcome::default();
        match request.map(|request| Request::decode(&request.encode()).unwrap()) {
            Some(one) => {
                Controller::decide(seen, &mut self.volatile, machine::Token(0), one, &mut out)
            }
            None => Controller::expire(seen, &mut self.volatile, &mut out),
        }
        for bytes in out.records.iter().map(Record::encode) {
            assert_eq!(Record::version_needed(&bytes), Some(ACCESS));
            self.cluster.apply(Offset::ZERO, &Record::decode(&bytes).unwrap());
        }
        out.replies.pop().map(|(_, reply)| Reply::decode(&reply.encode()).unwrap())
    }

    fn ask<const N: usize>(&mut self, edits: [AccessEdit; N]) -> [Result<Edited, Refusal>; N] {
        match self.turn(Some(Request::AlterAccess { edits: edits.into(), validate_only: false })) {
            Some(Reply::AlteredAccess(results)) => results.try_into().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn why<const N: usize>(&mut self, edits: [AccessEdit; N]) -> [Option<RefusalKind>; N] {
        self.ask(edits).map(|result| result.err().map(|refusal| refusal.why))
    }
}

fn acl(name: impl ToString) -> Acl {
    Acl {
        principal: "User:a".into(),
        resource_type: ResourceType::Topic,
        name: name.to_string(),
        pattern: PatternType::Prefixed,
        host: "*".into(),
        operation: Operation::Read,
        permission: Permission::Allow,
    }
}

fn credential(iterations: i32, salt: usize) -> Credential {
    let [salt, stored_key, server_key] = [salt, 64, 64].map(|len| Hidden(vec![177; len]));
    Credential { salt, stored_key, server_key, iterations }
}

fn scram(credential: Option<Credential>) -> AccessEdit {
    AccessEdit::Scram { user: "u".into(), mechanism: Mechanism::Sha512, credential }
}

fn token(id: usize, owner: usize, renewers: usize) -> Arc<Token> {
    Arc::new(Token {
        id: id.to_string(),
        owner: format!("User:{owner}"),
        requester: format!("User:requester-{}", id % 3),
        renewers: vec!["User:renewer".into(); renewers],
        issued_ms: 0,
        expires_ms: 100,
        max_ms: 1_000_000,
        digest: Hidden(vec![177, id as u8]),
        credentials: [(Mechanism::Sha256, credential(ITERATIONS_MIN, 8))].into(),
    })
}

fn quota(names: [Option<&str>; 3], key: &str, value: f64) -> AccessEdit {
    let [user, client_id, ip] = names.map(|name| name.map(String::from));
    let values = vec![(key.into(), Some(Value(value)))];
    AccessEdit::Quotas { entity: Entity { user, client_id, ip }, values }
}

#[test]
fn all_kinds_wait_for_their_version_and_survive_a_snapshot() {
    let edits = [
        AccessEdit::CreateAcl(acl("t")),
        scram(Some(credential(ITERATIONS_MIN, 8))),
        AccessEdit::CreateToken(token(1, 1, 1)),
        quota([Some("u"), None, None], Kind::Fetch.key(), 5.0),
    ];
    let mut old = Bench::at(ACCESS - 1);
    for result in old.ask(edits.clone()) {
        assert!(result.unwrap_err().message.ends_with("upgrade --feature metadata.version=27"));
    }
    assert_eq!(snapshot::encode(&old.cluster, Offset::ZERO)[8], 3, "the older layout");
    let mut new = Bench::at(ACCESS);
    new.turn(Some(Request::AlterAccess { edits: edits.to_vec(), validate_only: true }));
    assert_eq!(new.cluster.access().changes().count(), 0);
    assert_eq!(new.why(edits.clone()), [None; 4]);
    let (restored, _) = snapshot::decode(&snapshot::encode(&new.cluster, Offset::ZERO)).unwrap();
    assert_eq!((restored.access().changes().count(), &restored), (4, &new.cluster));
    assert!(!format!("{edits:?} {restored:?}").contains("177, "), "a key is shown");
}

#[test]
fn acls_and_credentials_are_checked() {
    let mut bench = Bench::at(ACCESS);
    let wrong = [
        acl(""),
        Acl { resource_type: ResourceType::Cluster, ..acl("t") },
        Acl { principal: "a".into(), ..acl("t") },
        Acl { host: "10.0.0.0/33".into(), ..acl("t") },
    ];
    assert_eq!(bench.why(wrong.map(AccessEdit::CreateAcl)), [INVALID; 4]);
    let long = [0, 1].map(|more| acl(":".repeat(NAME_BYTES_MAX + more)));
    assert_eq!(bench.why(long.clone().map(AccessEdit::CreateAcl)), [None, LIMIT]);
    let name = &long[0].name;
    let largest = Acl { principal: name.clone(), host: name.clone(), ..acl(name) };
    let bytes = Record::AccessChanged(AccessChange::AclCreated(largest)).encode().len();
    assert!(bytes * EDITS_MAX <= BATCH_BYTES_MAX as usize);
    assert_eq!(
        [0, 1].map(|more| admit_access(&bench.cluster, EDITS_MAX + more).is_ok()),
        [true, false]
    );

    let rounds = [ITERATIONS_MIN - 1, ITERATIONS_MAX, ITERATIONS_MAX + 1];
    let no = Some(RefusalKind::CredentialUnacceptable);
    assert_eq!(bench.why(rounds.map(|n| scram(Some(credential(n, 8))))), [no, None, no]);
    let salts = [0, 1].map(|more| scram(Some(credential(ITERATIONS_MIN, SALT_BYTES_MAX + more))));
    assert_eq!(bench.why(salts), [None, LIMIT]);
    assert_eq!(bench.why([scram(None), scram(None)]), [None, Some(RefusalKind::UnknownCredential)]);
    assert!(bench.cluster.access().users.is_empty());
}

#[test]
fn acls_and_their_deletion_are_bounded() {
    let of = |n| Acl { principal: format!("User:{}", n / EDITS_MAX), ..acl(n) };
    let mut bench = Bench::with((1..ENTRIES_MAX).map(of).map(AccessChange::AclCreated));
    assert_eq!(
        bench.why([0, 0, ENTRIES_MAX].map(of).map(AccessEdit::CreateAcl)),
        [None, None, LIMIT]
    );
    let none = Filter { resource_type: Some(ResourceType::User), ..Filter::default() };
    let scans = [(); COMPARISONS_MAX / ENTRIES_MAX + 1].map(|()| none.clone());
    assert!(bench.why(scans.map(AccessEdit::DeleteAcls)).ends_with(&[None, LIMIT]));
    let many = Filter { principal: Some("User:3".into()), ..Filter::default() };
    let one = Filter { name: Some("7x".into()), covering: true, ..Filter::default() };
    assert_eq!(bench.why([many, one.clone()].map(AccessEdit::DeleteAcls)), [None, INVALID]);
    let [edited] = bench.ask([AccessEdit::DeleteAcls(one)]);
    assert_eq!(edited.unwrap().deleted, [of(7)]);
    assert_eq!(bench.cluster.acls().count(), ENTRIES_MAX - EDITS_MAX - 1);
}

#[test]
fn tokens_are_bounded() {
    let all = (1..TOKENS_MAX).map(|n| AccessChange::Token(token(n, n / OWNER_TOKENS_MAX, 0)));
    let new = [
        token(0, 1, 0),
        token(0, 0, RENEWERS_MAX + 1),
        token(0, 0, RENEWERS_MAX),
        token(TOKENS_MAX, 99, 0),
    ];
    assert_eq!(Bench::with(all).why(new.map(AccessEdit::CreateToken)), [LIMIT, LIMIT, None, LIMIT]);
}

#[test]
fn one_requester_leaves_room_for_the_tokens_of_others() {
    let all = (1..REQUESTER_TOKENS_MAX).map(|n| AccessChange::Token(token(3 * n, n, 0)));
    let with_names = |id, bytes: usize| {
        let mut token = Token::clone(&token(id, 0, 0));
        let left = bytes - token.owner.len() - token.requester.len();
        token.renewers = (0..8).map(|nth| "r".repeat((left + nth) / 8)).collect();
        Arc::new(token)
    };
    let new = [
        token(0, 0, 0),
        token(3 * TOKENS_MAX, 0, 0),
        with_names(1, TOKEN_NAMES_BYTES_MAX),
        with_names(2, TOKEN_NAMES_BYTES_MAX + 1),
    ];
    assert_eq!(Bench::with(all).why(new.map(AccessEdit::CreateToken)), [None, LIMIT, None, LIMIT]);
}

#[test]
fn a_token_is_renewed_expires_and_is_removed() {
    let mut bench = Bench::with((1..=3).map(|n| AccessChange::Token(token(n, n, 1))));
    bench.turn(None);
    let expire = |id, by, after_ms| AccessEdit::ExpireToken {
        digest: Hidden(vec![177, id]),
        by: format!("User:{by}"),
        after_ms,
    };
    let [renewed] = bench.ask([expire(1, "renewer", i64::MAX)]);
    assert_eq!(renewed.unwrap().token, Some(("1".into(), 1_000_000)));
    bench.now_ms = 101;
    assert_eq!(
        bench.why([expire(1, "2", -1), expire(2, "2", 5), expire(3, "3", -1), expire(3, "3", -1)]),
        [
            Some(RefusalKind::TokenOwnerMismatch),
            Some(RefusalKind::TokenExpired),
            None,
            Some(RefusalKind::UnknownToken)
        ]
    );
    for left in [1, 0] {
        bench.now_ms += 600_000;
        bench.turn(None);
        assert_eq!(bench.cluster.access().tokens.len(), left);
    }
}

#[test]
fn the_most_specific_quota_applies() {
    let mut bench = Bench::at(ACCESS);
    let (key, any) = (Kind::Produce.key(), Some(quota::DEFAULT));
    let (u, c) = (Some("u"), Some("c"));
    let rising =
        [(None, any), (None, c), (any, None), (any, any), (any, c), (u, None), (u, any), (u, c)];
    for (value, (user, client)) in (1..).map(f64::from).zip(rising) {
        assert_eq!(bench.why([quota([user, client, None], key, value)]), [None]);
        let wanted = quota::Quota { value, by_user: user.is_some(), by_client: client.is_some() };
        assert_eq!(bench.cluster.quotas().find("u", "c", Kind::Produce), Some(wanted));
    }
    assert_eq!(bench.cluster.quotas().find("u", "c", Kind::Fetch), None);
    let wrong = [0.0, 1e-9, 1.5, f64::NAN, f64::INFINITY].map(|n| quota([u, None, None], key, n));
    assert_eq!(bench.why(wrong), [INVALID; 5]);
    let wrong = [[None; 3], [u, None, None], [u, None, any], [None, None, u]];
    assert_eq!(bench.why(wrong.map(|names| quota(names, CONNECTION_RATE, 1.0))), [INVALID; 4]);
    let rates = [(Some("0:0::1"), 1.0), (any, 2.0)];
    bench.why(rates.map(|(ip, rate)| quota([None, None, ip], CONNECTION_RATE, rate)));
    let rate = |ip: &str| bench.cluster.quotas().connection_rate(ip.parse().unwrap());
    assert_eq!(["::1", "::2"].map(rate), [Some(1.0), Some(2.0)]);
}

#[test]
fn the_names_of_each_kind_are_bounded() {
    let mut bench = Bench::at(ACCESS);
    for (kind, bytes_max) in ALL_NAMES_BYTES_MAX.into_iter().enumerate() {
        let edit = |number: usize, stays: bool| {
            let user = format!("{number:NAME_BYTES_MAX$}");
            let rule = acl(&user["User:a*".len()..]);
            match kind {
                0 if stays => AccessEdit::CreateAcl(rule),
                0 => AccessEdit::DeleteAcls(Filter { name: Some(rule.name), ..Filter::default() }),
                1 => {
                    let credential = stays.then(|| credential(ITERATIONS_MIN, 8));
                    AccessEdit::Scram { user, mechanism: Mechanism::Sha512, credential }
                }
                _ => AccessEdit::Quotas {
                    entity: Entity { user: Some(user), ..Entity::default() },
                    values: vec![(Kind::Produce.key().into(), stays.then_some(Value(1.0)))],
                },
            }
        };
        let count = bytes_max / NAME_BYTES_MAX;
        for first in (0..count).step_by(64) {
            assert_eq!(bench.why(std::array::from_fn(|n| edit(first + n, true))), [None; 64]);
        }
        let edits = [edit(count, true), edit(0, true), edit(0, false), edit(count, true)];
        assert_eq!(bench.why(edits), [LIMIT, None, None, None]);
    }
}
