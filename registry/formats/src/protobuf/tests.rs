//! Tests of printing, compatibility and encoding.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use super::built_in::GOOGLE_TYPES;
use super::compile::compile;
use super::lenient::Purpose;
use crate::{Bundle, Format, Printed};

fn bundle(text: &str) -> Bundle {
    Bundle { format: Format::Protobuf, text: text.into(), references: Vec::new() }
}

/// A schema of the package `shop`. It is proto2 if `types` begins with `2`.
fn schema(types: &str) -> Bundle {
    let (syntax, types) = types.strip_prefix('2').map_or((3, types), |types| (2, types));
    bundle(&format!("syntax = \"proto{syntax}\"; package shop; {types}"))
}

fn descriptor(bundle: &Bundle) -> FileDescriptorProto {
    let bytes = BASE64_STANDARD.decode(bundle.serialized().unwrap()).unwrap();
    FileDescriptorProto::decode(&bytes[..]).unwrap()
}

/// The descriptor that a client registers. It has each entry type at the place of its map, as `protoc` does.
fn compiled(bundle: &Bundle) -> Bundle {
    let file = compile(bundle, Purpose::Print).unwrap().file;
    Bundle { text: BASE64_STANDARD.encode(file.encode_to_vec()), ..bundle.clone() }
}

/// The names of all messages at their indexes. Entry types have no name, because they may change places.
fn outline(messages: &[DescriptorProto]) -> String {
    let name = |it: &DescriptorProto| match it.options.as_ref().is_some_and(|it| it.map_entry()) {
        true => "()".into(),
        false => format!("{}({})", it.name(), outline(&it.nested_type)),
    };
    messages.iter().map(name).collect()
}

/// Prints a schema. Both texts must be stable and keep the indexes, and the descriptor must be the same schema.
fn stable(bundle: &Bundle) -> Printed {
    let with = |text: &str| Bundle { text: text.into(), ..bundle.clone() };
    let printed = bundle.print().unwrap_or_else(|error| panic!("{error}: {}", bundle.text));
    assert_eq!(with(&printed.canonical).print().unwrap(), printed);
    assert_eq!(with(&printed.normalized).print().unwrap().normalized, printed.normalized);
    // Only a map that precedes a message has another place in the descriptor.
    let of_descriptor = with(&bundle.serialized().unwrap()).print().unwrap();
    let lines = |text: &str| BTreeSet::from_iter(text.lines().map(String::from));
    assert_eq!(lines(&of_descriptor.normalized), lines(&printed.normalized));
    if !printed.canonical.contains("map<") {
        assert_eq!(of_descriptor, printed);
    }
    for text in [&printed.canonical, &printed.normalized] {
        assert_eq!(
            outline(&descriptor(&with(text)).message_type),
            outline(&descriptor(bundle).message_type)
        );
        assert_eq!(with(text).incompatibilities(bundle).unwrap(), []);
    }
    printed
}

const RICH: &str = r#"2 import public "google/protobuf/descriptor.proto"; import "google/type/date.proto";
    option java_package = "é\n\""; option (limit).low = -2; option (limit).names = "x"; option (nobody.knows) = { a: [1, "b"] };
    message Limit { optional sint32 low = 1; repeated string names = 2; map<string, float> rates = 3; optional Size size = 4; }
    extend google.protobuf.FileOptions { optional Limit limit = 7000; }
    extend google.protobuf.FieldOptions { repeated Limit limits = 7000; optional double floor = 7001; }
    extend google.protobuf.ExtensionRangeOptions { optional bytes mark = 7000; }
    enum Size { option allow_alias = true; M = 5; S = -1 [deprecated = true]; MEDIUM = 5; reserved 9 to max; reserved "XL"; }
    message Cart {
      message Line { optional google.type.Date day = 1; }
      map<int64, Line> lines = 9 [(limits) = { rates { key: "b" value: 1 } rates { key: "a" } size: S }, (limits) = {}];
      oneof pay { string card = 3 [json_name = "cc", default = "\t'"]; group Cash = 2 { required bytes till = 1 [default = "\xff\""]; } }
      message Coupon {}
      optional float rate = 1 [default = -inf, (floor) = -1e999]; repeated Size sizes = 4 [packed = true];
      extensions 100 to 100 [(mark) = "\xfe"]; extensions 200 to max; reserved 20 to 30, 11; reserved "old";
      extend Cart { optional Coupon coupon = 200; }
    }
    service Till { rpc Cart (stream .shop.Cart) returns (Limit) { option deprecated = true; } }"#;

#[test]
fn the_layout_is_confluents() {
    let printed = stable(&schema(
        r#"import "google/type/money.proto"; enum Kind { NONE = 0; B = 2; A = 1; } // A comment.
        message Order { oneof by { string mail = 4; } optional .shop.Kind kind = 3; reserved 9; enum Step { NEW = 0; }
          google.type.Money sum = 1 [json_name = "total", deprecated = true]; map<string, Step> steps = 2; }"#,
    ));
    let canonical = r#"syntax = "proto3";
package shop;

import "google/type/money.proto";

message Order {
  reserved 9;

  optional Kind kind = 3;
  google.type.Money sum = 1 [
    json_name = "total",
    deprecated = true
  ];
  map<string, Step> steps = 2;

  oneof by {
    string mail = 4;
  }

  enum Step {
    NEW = 0;
  }
}
enum Kind {
  NONE = 0;
  B = 2;
  A = 1;
}
"#;
    assert_eq!(printed.canonical, canonical);
    assert!(
        printed
            .normalized
            .contains("map<string, .shop.Order.Step> steps = 2;\n  optional .shop.Kind kind = 3;")
    );
    assert!(printed.normalized.contains("A = 1;\n  B = 2;"));
}

#[test]
fn nothing_is_lost() {
    let rich = schema(RICH);
    let canonical = stable(&rich).canonical;
    let words: String = canonical.split_whitespace().collect();
    for part in [
        r#"(shop.limit)={low:-2,names:["x"]}"#,
        r#"(nobody.knows)={a:[1,"b"]}"#,
        r#"(shop.limits)={rates:[{key:"a",value:0.0},{key:"b",value:1.0}],size:S},(shop.limits)={}"#,
        r#"[(shop.mark)="\xfe"]"#,
        "(shop.floor)=-1e999",
    ] {
        assert!(words.contains(part), "{part} in {canonical}");
    }
    let sorted = |bundle| {
        let mut file = descriptor(bundle);
        file.public_dependency = file.public_dependency.iter().map(|_| 0).collect();
        file.dependency.sort();
        file
    };
    assert_eq!(sorted(&bundle(&canonical)), sorted(&rich));
}

#[test]
fn the_schemas_of_real_clients_are_taken() {
    let meta = r#"message A { int32 n = 1 [(confluent.field_meta) = { params: [{ value: "int16", key: "connect.type" }], rules: [{ name: "r" }] }]; }"#;
    assert!(stable(&schema(meta)).canonical.contains("key: \"connect.type\",\n"));
    for types in [
        &format!(r#"import "confluent/meta.proto"; {meta}"#),
        r#"import "confluent/types/decimal.proto"; import "confluent/type/variant.proto"; message A { confluent.type.Decimal d = 1; }"#,
        r#"import "google/type/date.proto"; import "google/type/date.proto";"#,
        "message A { string userid = 1; string user_id = 2; }",
        "enum A { UNKNOWN = 0; } enum B { UNKNOWN = 0; }",
        "message string {} message A { message shop {} message B {} .shop.string s = 1; .shop.B b = 2; } message B {}",
        "message A { repeated Pair p = 1; } message Pair { option map_entry = true; string key = 1; A value = 2; }",
        "message A { repeated BEntry b = 1; repeated BEntry B = 2; message BEntry { option map_entry = true; string key = 1; A value = 2; } }",
    ] {
        stable(&schema(types));
    }
    let imports: String =
        GOOGLE_TYPES.iter().map(|it| format!("import \"google/type/{}.proto\";", it.0)).collect();
    stable(&schema(&imports));
}

#[test]
fn a_written_entry_type_stays_only_where_java_counts_it() {
    let entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let print = |nested: &str| {
        stable(&schema(&format!("message A {{ repeated .shop.A.TagsEntry tags = 1; {nested} }}")))
    };
    assert_eq!(print(entry), stable(&schema("message A { map<string, string> tags = 1; }")));
    let counted = print(&format!("{entry} message B {{}}"));
    assert!(
        [counted.canonical, counted.normalized].iter().all(|it| it.contains("message TagsEntry"))
    );
}

#[test]
fn a_message_behind_a_map_has_one_index_in_all_forms() {
    let map = "map<string, string> tags = 1;";
    let nested = "message Deposit { int64 sum = 1; } message Withdrawal { int64 sum = 1; }";
    let account = |body: String| schema(&format!("message Account {{ {body} }}"));
    let text = account(format!("{map} {nested}"));
    let of_python = compiled(&text);
    let of_java = account(format!(
        "repeated .shop.Account.TagsEntry tags = 1;
        message TagsEntry {{ option map_entry = true; string key = 1; string value = 2; }} {nested}"
    ));
    assert_eq!(stable(&of_python), stable(&of_java));
    assert_ne!(stable(&of_python).canonical, stable(&text).canonical);
    assert_ne!(stable(&of_python).normalized, stable(&text).normalized);
    let map_last = account(format!("{nested} {map}"));
    assert_eq!(stable(&compiled(&map_last)), stable(&map_last));
    // A producer that was compiled from the text counts its map.
    let stored = bundle(&stable(&text).canonical);
    assert_eq!(stored.decoder().unwrap()(&[4, 0, 4, 8, 7]).unwrap(), r#"{"sum":7}"#);

    for (origin, first) in [(text, 0), (of_python, 1), (of_java, 1)] {
        let Printed { canonical, normalized } = stable(&origin);
        for (at, name) in (first..).zip(["Deposit", "Withdrawal"]) {
            for text in [&canonical, &normalized] {
                let mut written = text.lines().filter_map(|it| it.strip_prefix("  message "));
                assert_eq!(written.nth(at).unwrap(), format!("{name} {{"));
            }
            let payload = [4, 0, 2 * at as u8, 8, 7];
            for form in [&origin.text, &canonical, &normalized, &origin.serialized().unwrap()] {
                assert_eq!(descriptor(&bundle(form)).message_type[0].nested_type[at].name(), name);
                let encoder = bundle(form).encoder(Some(&format!("Account.{name}"))).unwrap();
                assert_eq!(encoder(r#"{"sum":7}"#).unwrap(), payload);
                let decoded = bundle(form).decoder().unwrap()(&payload);
                if first == 1 && name == "Deposit" {
                    // JavaScript registers the same descriptor, and gives a withdrawal this index.
                    let both = "the bytes may be shop.Account.Deposit or shop.Account.Withdrawal,";
                    assert!(decoded.unwrap_err().starts_with(both));
                    let of_javascript = bundle(form).decoder().unwrap()(&[4, 0, 0, 8, 7]);
                    assert_eq!(of_javascript.unwrap(), r#"{"sum":7}"#);
                    continue;
                }
                assert_eq!(decoded.unwrap(), r#"{"sum":7}"#);
                // Only the name of a field shows which message the decoder has taken.
                let mut marked = form.clone();
                if let Some(start) = form.find(&format!("message {name}")) {
                    marked.replace_range(start.., &form[start..].replacen("sum", "own", 1));
                } else {
                    let mut file = descriptor(&bundle(form));
                    file.message_type[0].nested_type[at].field[0].name = Some("own".into());
                    marked = BASE64_STANDARD.encode(file.encode_to_vec());
                }
                assert_eq!(bundle(&marked).decoder().unwrap()(&payload).unwrap(), r#"{"own":7}"#);
            }
        }
    }
}

#[test]
fn a_text_may_begin_with_a_byte_order_mark() {
    let marked = |types| format!("\u{feff}{}", schema(types).text);
    let references = vec![("b".into(), marked("message B {}"))];
    let root = Bundle { references, ..bundle(&marked(r#"import "b"; message A { B b = 1; }"#)) };
    assert!(stable(&root).canonical.starts_with("syntax"));
}

#[test]
fn a_reference_may_define_options_as_text_or_as_a_descriptor() {
    let units = schema(
        r#"import "google/protobuf/descriptor.proto"; extend google.protobuf.FieldOptions { string unit = 7000; }"#,
    );
    let print = |text| {
        let root = schema(r#"import "units.proto"; message A { int32 n = 1 [(unit) = "kg"]; }"#);
        stable(&Bundle { references: vec![("units.proto".into(), text)], ..root })
    };
    assert!(print(units.serialized().unwrap()).canonical.contains(r#"[(shop.unit) = "kg"]"#));
    assert_eq!(print(units.serialized().unwrap()), print(units.text));
}

#[test]
fn public_imports_are_followed_to_the_end() {
    let root = |last| {
        let files = [("d", last), ("c", r#"import public "d";"#), ("b", r#"import public "c";"#)];
        let references = files.map(|(name, types)| (name.into(), schema(types).text)).into();
        Bundle { references, ..schema(r#"import "b"; message A { D d = 1; }"#) }
    };
    stable(&root("message D {}"));
    assert!(root(r#"import public "b";"#).print().unwrap_err().contains("cycle"));
}

#[test]
fn refusals_name_their_cause() {
    let changed = |change: fn(&mut FileDescriptorProto)| {
        let mut file = descriptor(&schema("message A { string a = 1; }"));
        change(&mut file);
        bundle(&BASE64_STANDARD.encode(file.encode_to_vec()))
    };
    // This file has only the option 7000, which nothing defines.
    let unknown_option = bundle(&BASE64_STANDARD.encode([0x42, 4, 0xc0, 0xb5, 3, 1]));
    for (bundle, cause) in [
        (bundle(" "), "empty"),
        (bundle("\u{feff}"), "empty"),
        (bundle("edition = \"2023\";"), "editions"),
        (schema("\nmessage {"), "2:9"),
        (schema("message A { Gone a = 1; }"), "'Gone'"),
        (schema("import \"../a.proto\";"), "import path"),
        (schema("import \"gone.proto\";"), "'gone.proto'"),
        (schema("message A { string a = 1; string b = 1; }"), "'1'"),
        (schema("message A { string a = 1; string a = 2; }"), "'a' is already defined"),
        (schema("message A { option map_entry = true; }"), "'shop.A'"),
        (schema("option go_package = \"a\"; option go_package = \"b\";"), "go_package twice"),
        (changed(|it| it.syntax = Some("editions".into())), "editions"),
        (changed(|it| it.message_type[0].name = Some("A {} message B".into())), "not a valid name"),
        (changed(|it| it.message_type[0].field[0].label = Some(2)), "required"),
        (changed(|it| it.message_type[0].oneof_decl.push(Default::default())), "not a valid name"),
        (unknown_option, "field 7000"),
    ] {
        let error = bundle.print().unwrap_err();
        assert!(error.contains(cause), "{error}: {}", bundle.text);
    }
}

fn verdict(reader: &Bundle, writer: &Bundle) -> String {
    let found = reader.incompatibilities(writer).unwrap();
    found.iter().map(|it| format!("{} {}", it.kind, it.path)).collect::<Vec<_>>().join(", ")
}

#[test]
fn verdicts_are_confluents() {
    #[rustfmt::skip]
    let cases = [
        ("int32 a = 1; string b = 2; bool c = 3;", "E x = 1; repeated bytes b = 2; A d = 4; enum E { Z = 0; }", ""),
        ("int32 a = 1;", "sint32 a = 1;", "FIELD_SCALAR_KIND_CHANGED A.a"),
        ("bytes a = 1;", "A a = 1;", "FIELD_KIND_CHANGED A.a"),
        ("A a = 1;", "B a = 1; message B {}", "FIELD_NAMED_TYPE_CHANGED A.a"),
        ("message B {}", "", "MESSAGE_REMOVED A.B"),
        ("optional int32 a = 1;", "repeated int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED A.a"),
        ("int32 a = 1; optional int32 b = 2;", "repeated int32 a = 1; int32 b = 2;", ""),
        ("map<string, int32> a = 1; map<bool, A> b = 2;", "map<string, int64> c = 1;", ""),
        ("map<string, int32> a = 1;", "map<string, float> a = 1;", "FIELD_SCALAR_KIND_CHANGED A.a"),
        ("map<string, A> a = 1;", "repeated A a = 1;", "FIELD_KIND_CHANGED A.a"),
        ("bool a = 1;", "oneof o { bool a = 1; bool b = 2; }", ""),
        ("bool a = 1; optional bool b = 2;", "oneof o { bool a = 1; bool b = 2; }", "MULTIPLE_FIELDS_MOVED_TO_ONEOF A.o"),
        ("bool a = 1; oneof o { bool b = 2; }", "oneof o { bool a = 1; bool b = 2; }", "FIELD_MOVED_TO_EXISTING_ONEOF A.o"),
        ("oneof o { bool a = 1; bool b = 2; }", "oneof o { bool a = 1; }", "ONEOF_FIELD_REMOVED A.b"),
        ("oneof o { bool a = 1; bool b = 2; }", "bool a = 1;", ""),
    ];
    for (writer, reader, expected) in cases {
        let [reader, writer] = [reader, writer].map(|it| schema(&format!("message A {{ {it} }}")));
        assert_eq!(verdict(&reader, &writer), expected, "{}", reader.text);
    }
    let required =
        |number| schema(&format!("2 message A {{ required bool f{number} = {number}; }}"));
    assert_eq!(
        verdict(&required(1), &required(2)),
        "REQUIRED_FIELD_ADDED A.f1, REQUIRED_FIELD_REMOVED A.f2"
    );
    assert_eq!(verdict(&schema(""), &bundle("package store;")), "PACKAGE_CHANGED package");
}

#[test]
fn shared_types_of_references_are_compared_once_and_the_list_is_capped() {
    let version = |length, scalar| {
        let link = |at| {
            format!(
                "message T{at} {{ T{0} a = 1; T{0} b = 2; {scalar} n = 3; }}",
                (at + 1) % length
            )
        };
        let types = schema(&(0..length).map(link).collect::<String>()).text;
        Bundle {
            references: vec![("t.proto".into(), types)],
            ..schema("import \"t.proto\"; message A { T0 t = 1; }")
        }
    };
    let count = |length| {
        version(length, "float").incompatibilities(&version(length, "bool")).unwrap().len()
    };
    assert_eq!((count(60), count(150)), (60, 100));
}

#[test]
fn records_are_encoded_as_they_are_decoded() {
    let bank = schema(
        r#"import "google/protobuf/any.proto";
        message Account { map<string, int32> tags = 1; message Deposit { int64 paid_in = 1; } message Withdrawal { int64 paid_out = 1; } }
        message Odd { string userid = 1; string user_id = 2; google.protobuf.Any detail = 3; repeated int32 n = 4 [packed = false]; }"#,
    );
    let cases: [(_, _, &[u8]); 4] = [
        (None, r#"{"tags":{"a":1}}"#, b"\0\x0a\x05\x0a\x01a\x10\x01"),
        (Some("Account.Deposit"), r#"{"paid_in":7}"#, b"\x04\0\0\x08\x07"),
        (Some("shop.Account.Withdrawal"), r#"{"paid_out":7}"#, b"\x04\0\x02\x08\x07"),
        (
            Some(".shop.Odd"),
            r#"{"userid":"","user_id":"b","detail":{"@type":"t/X","value":"AA=="},"n":[1]}"#,
            b"\x02\x02\x12\x01b\x1a\x08\x0a\x03t/X\x12\x01\0\x20\x01",
        ),
    ];
    for (message, json, payload) in cases {
        assert_eq!(bank.encoder(message).unwrap()(json).unwrap(), payload);
        assert_eq!(bank.decoder().unwrap()(payload).unwrap(), json);
    }
    let deposit = bank.encoder(Some("Account.Deposit")).unwrap();
    assert_eq!(deposit(r#"{"paidIn":"7"}"#).unwrap(), cases[1].2);
    assert!(deposit(r#"{"paid_out":7}"#).unwrap_err().contains("'paid_out'"));
    assert!(deposit("{} {}").is_err());
    assert!(bank.encoder(Some("google.protobuf.Any")).err().unwrap().contains("shop.Odd"));
    assert!(
        schema(RICH).encoder(Some("Cart")).unwrap()(r#"{"cash":{}}"#)
            .unwrap_err()
            .contains("Cash.till")
    );
}

/// The text of a proto2 message, with one declaration for each pair of a kind and a field number.
fn generated(parts: &[(u8, u8)]) -> String {
    let part = |(at, &(kind, high)): (usize, &(u8, u8))| {
        let n = usize::from(high) * 100 + at + 1;
        match kind {
            0 | 1 => format!("map<string, A> map_{n} = {n};"),
            2 | 3 => format!(
                "message M{n} {{ message A {{}} optional .shop.A outer = 2; optional A inner = 1; }}"
            ),
            4 => format!("oneof o{n} {{ bool b{n} = {}; A a{n} = {n}; }}", n + 50),
            5 => format!("repeated group G{n} = {n} {{ map<int32, bool> m = 1; }}"),
            6 => {
                format!("optional double d{n} = {n} [default = {n}e{high}, json_name = \"j{n}\"];")
            }
            7 => format!("enum E{n} {{ X{n} = {high}; Y{n} = -1; }}"),
            _ => format!("reserved {n}; reserved \"r{n}\";"),
        }
    };
    format!("2 message A {{ {} }}", parts.iter().enumerate().map(part).collect::<String>())
}

proptest! {
    #![proptest_config(Config { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn any_order_of_declarations_is_printed_stably(parts in prop::collection::vec((0..9u8, 0..9u8), 0..10)) {
        let text = schema(&generated(&parts));
        stable(&text);
        stable(&compiled(&text));
    }

    #[test]
    fn a_damaged_schema_is_refused_or_printed_stably(at: prop::sample::Index, byte in 0..128u8, is_text: bool) {
        let rich = schema(RICH);
        let mut bytes = if is_text { rich.text.clone().into_bytes() } else { descriptor(&rich).encode_to_vec() };
        *at.get_mut(&mut bytes) = byte;
        let damaged = bundle(&if is_text { String::from_utf8_lossy(&bytes).into() } else { BASE64_STANDARD.encode(bytes) });
        _ = (damaged.incompatibilities(&rich), damaged.encoder(None));
        if damaged.print().is_ok() {
            stable(&damaged);
        }
    }
}
