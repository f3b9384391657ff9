//! Several registries on one simulated log, which loses replies, delays appends and drops its tail.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use proptest::prelude::RngExt as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct Partition {
    /// `None` is a record that compaction has removed.
    records: Vec<Option<RawRecord>>,
    epoch: u64,
    /// With it, appends fail in all ways.
    faults: Option<TestRng>,
    /// Appends that have timed out, and are still on their way.
    late: Vec<(i64, Vec<RawRecord>)>,
    /// The mutant: a leader that ignores the expected offset.
    ignores_offsets: bool,
    is_down: bool,
}

impl Partition {
    fn append(&mut self, offset: i64, records: &[RawRecord]) -> Result<(), AppendError> {
        if offset != self.records.len() as i64 && !self.ignores_offsets {
            return Err(AppendError::Conflict);
        }
        self.records.extend(records.iter().cloned().map(Some));
        Ok(())
    }

    /// Keeps the last record of each key, and then drops the tombstones.
    fn compact(&mut self) {
        let mut seen = std::collections::BTreeSet::new();
        for slot in self.records.iter_mut().rev() {
            slot.take_if(|it| !seen.insert(it.key.clone()) || it.value.is_none());
        }
    }
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Partition>>);

impl Shared {
    fn with<T>(&self, work: impl FnOnce(&mut Partition) -> T) -> T {
        work(&mut self.0.lock().unwrap())
    }

    fn push(&self, key: &str, value: Value) {
        let value = (!value.is_null()).then(|| value.to_string().into_bytes());
        self.with(|it| it.records.push(Some(RawRecord { key: key.into(), value })));
    }

    fn node(&self) -> Node {
        Node(Registry::start(Box::new(self.clone()), Box::new(InProcess), 1 << 20).unwrap())
    }
}

impl Log for Shared {
    fn tail(&self) -> Result<Tail, String> {
        self.with(|it| match it.is_down {
            true => Err("down".into()),
            false => Ok(Tail { end: it.records.len() as i64, epoch: it.epoch }),
        })
    }

    fn read(&self, from: i64) -> Result<Chunk, String> {
        self.with(|it| {
            let all = (0..).zip(&it.records).skip(from as usize);
            let records =
                Vec::from_iter(all.filter_map(|(at, it)| Some((at, it.clone()?))).take(3));
            let next = records.last().map_or(it.records.len() as i64, |it| it.0 + 1);
            Ok(Chunk { records, next })
        })
    }

    fn append(&self, offset: i64, records: &[RawRecord]) -> Result<(), AppendError> {
        self.with(|it| {
            for (offset, records) in std::mem::take(&mut it.late) {
                _ = it.append(offset, &records);
            }
            match it.faults.as_mut().map_or(9, |it| it.random_range(0..10)) {
                0 => it.late.push((offset, records.to_vec())),
                1 => _ = it.append(offset, records),
                2 => {}
                _ => return it.append(offset, records),
            }
            Err(AppendError::Unknown("timed out".into()))
        })
    }
}

struct InProcess;

impl Parser for InProcess {
    fn run(&self, task: &Task) -> std::io::Result<Result<String, String>> {
        Ok(task.run())
    }
}

/// It may do all with the subjects that begin like this.
struct Prefix(&'static str);

impl Rights for Prefix {
    fn check(&self, _: Action, subject: Option<&str>) -> Result<(), String> {
        subject.unwrap_or_default().starts_with(self.0).then_some(()).ok_or_else(|| "no".into())
    }
}

struct Node(Registry);

impl Node {
    fn call_as(&self, prefix: &'static str, line: &str, body: &Value) -> Result<Value, u32> {
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = body.to_string();
        let request = Request { method, path, query, body: body.as_bytes() };
        let response = self.0.answer(&request, &Prefix(prefix)).map_err(|it| it.error_code)?;
        Ok(serde_json::from_str(&response.body).unwrap())
    }

    fn call(&self, line: &str) -> Result<Value, u32> {
        self.call_as("", line, &Value::Null)
    }

    fn send(&self, line: &str, body: Value) -> Result<Value, u32> {
        self.call_as("", line, &body)
    }

    fn register(&self, subject: &str, body: Value) -> Result<u64, u32> {
        Ok(self.send(&format!("POST /subjects/{subject}/versions"), body)?["id"].as_u64().unwrap())
    }
}

fn fixed(size: usize) -> Value {
    json!({ "schema": format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#) })
}

fn importer(subject: &str) -> Value {
    json!({ "schema": r#"["null","F"]"#, "references": [{ "name": "F", "subject": subject, "version": -1 }] })
}

/// Whether each acknowledged id names its own schema, on a node that has replayed the log afterwards.
fn keeps_ids_apart(seed: u8, ignores_offsets: bool) -> bool {
    let log = Shared::default();
    let faults = Some(TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]));
    log.with(|it| (it.faults, it.ignores_offsets) = (faults, ignores_offsets));
    let acknowledged = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for first in 0..4 {
            let (node, acknowledged) = (log.node(), &acknowledged);
            scope.spawn(move || {
                for size in (first..80).step_by(4) {
                    let id = node.register(&format!("s{size}"), fixed(size)).unwrap();
                    acknowledged.lock().unwrap().insert(size, id);
                }
            });
        }
    });
    let node = log.node();
    acknowledged.into_inner().unwrap().into_iter().all(|(size, id)| {
        node.call(&format!("GET /schemas/ids/{id}"))
            .is_ok_and(|it| it["schema"] == fixed(size)["schema"])
            && node.call(&format!("GET /subjects/s{size}/versions")) == Ok(json!([1]))
    })
}

#[test]
fn no_id_is_given_twice_although_appends_fail_in_all_ways() {
    assert!((0..3).all(|seed| keeps_ids_apart(seed, false)));
    assert!(!(0..3).all(|seed| keeps_ids_apart(seed, true)), "the mutant survives");
}

#[test]
fn a_deletion_whose_reply_is_lost_reports_success() {
    let log = Shared::default();
    let node = log.node();
    log.with(|it| it.faults = Some(TestRng::deterministic_rng(RngAlgorithm::ChaCha)));
    for size in 0..10 {
        node.register("s", fixed(size)).unwrap();
        assert_eq!(node.call("DELETE /subjects/s"), Ok(json!([1])));
        assert_eq!(node.call("DELETE /subjects/s?permanent=true"), Ok(json!([1])));
    }
}

#[test]
fn deleted_versions_and_their_ids_do_not_return_after_compaction() {
    let log = Shared::default();
    let value = |version, id| json!({ "subject": "s", "version": version, "id": id, "schema": "{ \"type\": \"int\" }", "references": null, "other": 1 });
    log.push(r#"{"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"}"#, value(1, 7));
    log.push(
        r#"{"keytype":"SCHEMA","subject":"s","version":2,"magic":1,"seq":0,"node":2}"#,
        value(2, 8),
    );
    log.push(
        r#"{"keytype":"CONFIG","subject":"s","magic":0,"seq":2,"node":1}"#,
        json!({ "compatibilityLevel": "NONE" }),
    );
    log.push(
        r#"{"keytype":"SCHEMA","subject":"x","version":1,"magic":1}"#,
        json!({ "subject": "x", "id": 20, "schemaType": "XML" }),
    );
    let node = log.node();
    assert_eq!(node.call("GET /subjects/s/versions"), Ok(json!([1])));
    assert_eq!(node.register("s", json!({ "schema": "\"int\"" })), Ok(7));
    assert_eq!(node.register("s", fixed(1)), Ok(21));
    assert_eq!(node.call("DELETE /subjects/s/versions/1"), Ok(json!(1)));
    let rewritten = log.with(|it| it.records.last().cloned().flatten().unwrap().value.unwrap());
    assert_eq!(serde_json::from_slice::<Value>(&rewritten).unwrap()["other"], 1);
    assert_eq!(node.call("DELETE /subjects/s?permanent=true"), Err(40405));
    assert_eq!(node.call("DELETE /subjects/s"), Ok(json!([2])));
    log.with(Partition::compact);
    assert_eq!(log.node().call("GET /schemas/ids/7").unwrap()["schema"], "{ \"type\": \"int\" }");
    assert_eq!(node.call("DELETE /subjects/s?permanent=true"), Ok(json!([1, 2])));
    log.with(Partition::compact);
    let node = log.node();
    assert_eq!(node.call("GET /subjects?deleted=true"), Ok(json!([])));
    assert_eq!(node.call("GET /config/s"), Err(40408));
    assert_eq!(node.register("s", fixed(2)), Ok(22));
}

#[test]
fn a_log_that_has_lost_its_tail_is_read_anew_and_its_ids_stay_taken() {
    let log = Shared::default();
    let node = log.node();
    assert_eq!([1, 2].map(|size| node.register(&format!("s{size}"), fixed(size))), [Ok(1), Ok(2)]);
    log.with(|it| (_, it.epoch) = (it.records.pop(), 1));
    log.push(r#"{"keytype":"NOOP","magic":0}"#, Value::Null);
    assert_eq!(node.call("GET /subjects"), Ok(json!(["s1"])));
    assert_eq!(node.register("s3", fixed(3)), Ok(3));
}

#[test]
fn known_schemas_are_served_without_the_leader() {
    let log = Shared::default();
    let node = log.node();
    node.register("s", fixed(1)).unwrap();
    log.with(|it| it.is_down = true);
    assert_eq!(node.register("s", fixed(1)), Ok(1));
    assert!(
        node.call("GET /schemas/ids/1").is_ok() && node.call("GET /subjects/s/versions/1").is_ok()
    );
    std::thread::scope(|scope| {
        let listing = scope.spawn(|| node.call("GET /subjects"));
        let key = r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#;
        log.push(key, json!({ "subject": "s", "version": 1 }));
        log.with(|it| it.is_down = false);
        assert_eq!(listing.join().unwrap(), Ok(json!([])));
    });
}

#[test]
fn contexts_have_their_own_ids_and_references() {
    let node = Shared::default().node();
    assert_eq!(
        [("a", 1), (":.x:b", 2)].map(|(name, size)| node.register(name, fixed(size))),
        [Ok(1), Ok(1)]
    );
    for (query, size) in
        [("", 1), ("?subject=a", 1), ("?subject=b", 2), ("?subject=:.x:", 2), ("?subject=c", 1)]
    {
        assert_eq!(
            node.call(&format!("GET /schemas/ids/1{query}")).unwrap()["schema"],
            fixed(size)["schema"]
        );
    }
    assert_eq!(node.call("GET /contexts/.no!/subjects"), Err(42208));
    assert_eq!(node.register(":.x:c", importer("a")), Err(42201));
    assert_eq!(node.send("POST /contexts/.x/subjects/c/versions", importer("b")).unwrap()["id"], 2);
    assert_eq!(node.call("DELETE /subjects/:.x:b"), Err(42206));
    assert_eq!(node.call("DELETE /subjects/:.x:c"), Ok(json!([1])));
    assert_eq!(node.call("DELETE /subjects/:.x:b"), Ok(json!([1])));
    assert_eq!(node.call("DELETE /subjects/:.x:b?permanent=true"), Err(42206));
}

#[test]
fn an_id_that_another_node_has_just_given_in_a_context_is_not_taken_for_the_default_one() {
    let log = Shared::default();
    let (reader, writer) = (log.node(), log.node());
    reader.register("a", fixed(1)).unwrap();
    writer.register(":.x:b", fixed(2)).unwrap();
    assert_eq!(reader.call("GET /schemas/ids/1?subject=b").unwrap()["schema"], fixed(2)["schema"]);
}

#[test]
fn a_client_reads_its_own_subjects_and_all_that_they_import() {
    let node = Shared::default().node();
    for (subject, body) in [("common", fixed(1)), ("secret", fixed(2)), ("own", importer("common"))]
    {
        node.register(subject, body).unwrap();
    }
    let own = |line: &str| node.call_as("own", line, &importer("secret"));
    assert_eq!(own("GET /subjects"), Ok(json!(["own"])));
    assert_eq!(own("GET /schemas").unwrap().as_array().unwrap().len(), 1);
    assert_eq!(own("GET /schemas/ids/1/versions"), Ok(json!([])));
    assert!(own("GET /subjects/common/versions/1").is_ok() && own("GET /schemas/ids/1").is_ok());
    let guid = node.call("GET /schemas/ids/2").unwrap()["guid"].as_str().unwrap().to_owned();
    node.send("PUT /config/own-alias", json!({ "alias": "secret" })).unwrap();
    for line in [
        "GET /schemas/ids/2",
        &format!("GET /schemas/guids/{guid}"),
        "GET /subjects/secret/versions/1",
        "GET /subjects/own-alias/versions/1",
        "GET /subjects/common/versions",
        "POST /subjects/own2/versions",
        "POST /compatibility/subjects/secret/versions",
        "DELETE /subjects/secret",
        "PUT /config",
        "PUT /mode/secret",
    ] {
        assert_eq!(own(line), Err(40301), "{line}");
    }
}

#[test]
fn a_new_version_keeps_the_rules_of_its_predecessor() {
    let node = Shared::default().node();
    let rules = json!({ "domainRules": [{ "name": "hide", "type": "ENCRYPT" }] });
    node.register("s", json!({ "schema": "\"int\"", "ruleSet": rules })).unwrap();
    assert_eq!(node.register("s", json!({ "schema": "\"int\"" })), Ok(1));
    assert_eq!(node.register("s", json!({ "schema": "\"string\"" })), Err(409));
    assert_eq!(node.register("s", json!({ "schema": "\"long\"" })), Ok(2));
    assert_eq!(node.call("GET /subjects/s/versions/2").unwrap()["ruleSet"], rules);
}

#[test]
fn an_import_replaces_no_schema() {
    let node = Shared::default().node();
    let with_id = |size, id, version| json!({ "schema": fixed(size)["schema"], "id": id, "version": version });
    assert_eq!(node.register("s", with_id(1, 50, 3)), Err(42205));
    node.send("PUT /mode", json!({ "mode": "IMPORT" })).unwrap();
    assert_eq!(node.call_as("s", "POST /subjects/s/versions", &with_id(1, 50, 3)), Err(40301));
    assert_eq!(node.register("s", with_id(1, 50, 3)), Ok(50));
    assert_eq!(node.register("t", with_id(1, 50, 1)), Ok(50));
    assert_eq!(node.register("s", with_id(2, 50, 4)), Err(42205));
    assert_eq!(node.register("s", with_id(2, 51, 3)), Err(42205));
    node.call("DELETE /mode").unwrap();
    assert_eq!(node.register("u", fixed(3)), Ok(51));
}

#[test]
fn unsupported_features_and_excess_are_refused() {
    let node = Shared::default().node();
    let tagged = json!({ "schema": "\"int\"", "schemaTagsToAdd": [{}] });
    assert_eq!(node.register("s", tagged), Err(422));
    assert_eq!(
        node.send("PUT /config", json!({ "overrideRuleSet": { "domainRules": [{}] } })),
        Err(422)
    );
    assert_eq!(node.send("PUT /mode", json!({ "mode": "FORWARD" })), Err(42204));
    assert_eq!(node.call("GET /schemas?ruleType=CEL"), Err(422));
    assert_eq!(node.call("GET /associations/resources/-/t"), Err(404));
    let long = |bytes| json!({ "schemaType": "JSON", "schema": json!({ "title": "x".repeat(bytes) }).to_string() });
    assert_eq!(node.register("s", long(SCHEMA_BYTES_MAX)), Err(42201));
    assert_eq!(
        [1, 2, 3].map(|it| node.register(&format!("s{it}"), long(600_000 + it))),
        [Ok(1), Ok(2), Err(42205)]
    );
    node.call("DELETE /subjects/s1").unwrap();
    node.call("DELETE /subjects/s1?permanent=true").unwrap();
    assert_eq!(node.register("s3", long(600_003)), Ok(3));
}
