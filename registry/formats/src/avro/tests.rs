//! Tests of Avro through the crate's interface. In all their JSON, `'` stands for `"`.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use crate::Bundle;

fn quoted(text: &str) -> String {
    text.replace('\'', "\"")
}

fn with_references(text: &str, references: &[&str]) -> Bundle {
    let references = references.iter().enumerate().map(|(at, it)| (format!("r{at}"), quoted(it)));
    Bundle { text: quoted(text), references: references.collect(), ..Bundle::default() }
}

fn bundle(text: &str) -> Bundle {
    with_references(text, &[])
}

/// A record with the given fields.
fn named(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

/// A record `R` whose one field `a` has the given type, and the attributes behind it.
fn holding(field_type: &str) -> String {
    named("R", &format!("{{'name':'a','type':{field_type}}}"))
}

fn reasons(reader: &str, writer: &str) -> String {
    let found = bundle(reader).incompatibilities(&bundle(writer)).unwrap();
    found.iter().map(|it| format!("{} {}", it.path, it.kind)).collect::<Vec<_>>().join(", ")
}

fn round_trip(schema: &Bundle, value: &str) -> Result<String, String> {
    let payload = schema.encoder(None)?(&quoted(value))?;
    Ok(schema.decoder().unwrap()(&payload).unwrap().replace('"', "'"))
}

const MONEY: &str = "{'type':'bytes','logicalType':'decimal','precision':5,'scale':2}";
const COLOR: &str = "{'type':'enum','name':'Color','symbols':['RED','BLUE']}";
const PAIR: &str = "{'type':'fixed','name':'Pair','size':2}";

#[test]
fn the_canonical_text_is_javas() {
    let cases: &[(&str, &str)] = &[
        ("/* é */ { 'type': 'string', 'doc': 'lost' } // end", "'string'"),
        (
            r"{'z':[1.50,1e7,-0,true],'a':'//\u001b\\u00ab','type':'int'}",
            r"{'type':'int','z':[1.5,1.0E7,0,true],'a':'//\u001B\\u00ab'}",
        ),
        (
            "{'aliases':['a-b.G','c.H'],'x':1,'size':2,'doc':'d','name':'a-b.F','type':'fixed'}",
            "{'type':'fixed','name':'F','namespace':'a-b','doc':'d','size':2,'x':1,'aliases':['G','c.H']}",
        ),
        (
            &holding("'int','x':1,'aliases':['b'],'order':'IGNORE','default':'wrong','doc':''"),
            &holding("'int','doc':'','default':'wrong','order':'ignore','aliases':['b'],'x':1"),
        ),
        (&holding("'float','default':'2','order':'ascending'"), &holding("'float','default':2.0")),
        (&holding("['null',{'type':'R'}]"), &holding("['null','R']")),
        (
            &format!("[{{'type':'map','values':'Pair'}},{PAIR}]"),
            &format!("[{{'type':'map','values':{PAIR}}},'Pair']"),
        ),
    ];
    for (text, canonical) in cases {
        assert_eq!(bundle(text).print().unwrap().canonical, quoted(canonical));
    }
}

#[test]
fn normalization_sorts_properties_and_aliases() {
    let text = holding(
        "{'type':'bytes','b':{'y':1,'x':2},'scale':1,'a':0,'precision':3,'logicalType':'decimal'}},
         {'name':'b','type':'double','aliases':['d','c'],'default':1",
    );
    let normalized = holding(concat!(
        "{'type':'bytes','logicalType':'decimal','precision':3,'scale':1,'a':0,'b':{'x':2,'y':1}}},",
        "{'name':'b','type':'double','default':1.0,'aliases':['c','d']"
    ));
    assert_eq!(bundle(&text).print().unwrap().normalized, quoted(&normalized));
}

#[test]
fn an_invalid_schema_is_refused_with_its_place() {
    for (field_type, error) in [
        ("'Lost'", "the type `Lost` is not defined"),
        ("null", "null without quotes is no type"),
        ("['int',{'type':'int','logicalType':'date'}]", "a union has `int` twice"),
        ("['int',['long']]", "a union has a union as a branch"),
        ("{'type':'array'}", "`items` is missing"),
        ("{'type':{'type':'int'}}", "a type needs a string"),
        ("{'type':'fixed','name':'F','size':-1}", "the size -1 is no count"),
        ("{'type':'fixed','name':'1F','size':1}", "the name `1F` must be"),
        ("{'type':'fixed','name':'int','size':1}", "the fixed `int` has the name of a primitive"),
        ("{'type':'enum','name':'E','symbols':['A','A']}", "the enum has the symbol `A` twice"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "the default `B` is no"),
        (&named("R", ""), "the type `R` has two different definitions"),
        ("'int'},{'name':'a','type':'int'", "the record has this field twice"),
        ("'int','order':'up'", "`order` must be"),
        ("'int','aliases':'b'", "`aliases` is no array"),
        ("'double','default':''", "the default `` is no number"),
    ] {
        let found = bundle(&holding(field_type)).print().unwrap_err();
        assert!(found.starts_with(&format!("R.a: {error}")), "{found}");
    }
}

#[test]
fn references_may_repeat_a_definition() {
    let (inner, canonical) = (holding(PAIR), format!("['R',{PAIR}]"));
    let schema = with_references("['R','Pair']", &[&inner, &inner]);
    assert_eq!(schema.print().unwrap().canonical, quoted(&canonical));
    let stored = Bundle { text: quoted(&canonical), ..schema };
    assert_eq!(round_trip(&stored, "{'a':'AAE='}").unwrap(), "{'a':'AAE='}");

    let mut clash = with_references("'R'", &[&inner, &holding("'int'")]);
    assert!(clash.print().unwrap_err().starts_with("the reference r1: R: the type `R` has two"));
    clash.references[1].0 = "r0".into();
    assert_eq!(clash.print().unwrap().canonical, quoted("'R'"));
}

#[test]
fn a_name_of_the_null_namespace_keeps_its_meaning() {
    let text = named("n.Pair", "{'name':'a','type':'.Pair'}");
    let schema = with_references(&text, &[PAIR]);
    assert!(schema.print().unwrap().canonical.contains(".Pair"));
    assert_eq!(round_trip(&schema, "{'a':'AAE='}").unwrap(), "{'a':'AAE='}");
}

#[test]
fn resolution_follows_javas_rules() {
    let fewer = "{'type':'enum','name':'Color','symbols':['RED']";
    let list = |item| {
        named("L", &format!("{{'name':'next','type':['null','L']}},{{'name':'v','type':'{item}'}}"))
    };
    let two = named("R", "{'name':'a','type':'int'},{'name':'b','type':'int'}");
    let cases: &[(&str, &str, &str)] = &[
        ("'float'", "['int','long']", ""),
        ("['null','bytes']", "'string'", ""),
        ("'int'", "'long'", "int TYPE_MISMATCH"),
        (&holding("'int'"), &holding("['null','int']"), "R.a TYPE_MISMATCH"),
        (&holding("['null','int']"), &holding("'long'"), "R.a MISSING_UNION_BRANCH"),
        (&holding("'int'"), &named("R", ""), "R.a READER_FIELD_MISSING_DEFAULT_VALUE"),
        (&holding("'int','default':0"), &named("other.R", ""), ""),
        (&holding("'long','aliases':['b']"), &named("R", "{'name':'b','type':'int'}"), ""),
        (&holding("'int','aliases':['b']"), &two, "R.a AMBIGUOUS_FIELD_ALIAS"),
        (&format!("{fewer}}}"), COLOR, "Color MISSING_ENUM_SYMBOLS"),
        (&format!("{fewer},'default':'RED'}}"), COLOR, ""),
        ("{'type':'fixed','name':'F','size':2,'aliases':['Pair']}", PAIR, ""),
        (
            "{'type':'fixed','name':'n.F','size':3,'aliases':['Pair']}",
            PAIR,
            "F NAME_MISMATCH, F FIXED_SIZE_MISMATCH",
        ),
        (
            &holding("['null',{'type':'array','items':'int'}]"),
            &holding("{'type':'array','items':'long'}"),
            "R.a MISSING_UNION_BRANCH, R.a[] TYPE_MISMATCH",
        ),
        (&list("long"), &list("int"), ""),
        (&list("int"), &list("long"), "L.next MISSING_UNION_BRANCH, L.v TYPE_MISMATCH"),
        // A stored schema is not validated again.
        (&named("a-b", ""), &named("a-b", "{'name':'c d','type':{'type':['int']}}"), ""),
    ];
    for (reader, writer, expected) in cases {
        assert_eq!(reasons(reader, writer), *expected, "{reader} reads {writer}");
    }
}

#[test]
fn long_chains_of_shared_types_take_linear_time_and_no_stack() {
    let chain = |leaf: &str| {
        let link = |at: usize| {
            let fields =
                ["a", "b"].map(|it| format!("{{'name':'{it}','type':['null','T{}']}}", at - 1));
            named(&format!("T{at}"), &fields.join(","))
        };
        let links: Vec<_> = (1..3000).map(link).collect();
        let first = named("T0", &format!("{{'name':'v','type':'{leaf}'}}"));
        with_references("'T2999'", &[&format!("[{first},{}]", links.join(","))])
    };
    assert_eq!(chain("long").incompatibilities(&chain("int")).unwrap(), []);
    assert_eq!(chain("int").incompatibilities(&chain("long")).unwrap().len(), 100);
    assert_eq!(chain("int").print().unwrap_err(), "it is nested deeper than 400");
}

#[test]
fn values_come_back_as_they_were_given() {
    let span = "{'type':'fixed','name':'F','size':12,'logicalType':'duration'}";
    let wide =
        "{'type':'fixed','name':'F','size':4,'logicalType':'decimal','precision':4,'scale':1}";
    let cases: &[(&str, &[&str])] = &[
        ("'long'", &["-9223372036854775808", "9223372036854775807"]),
        (
            "['float','double','int']",
            &["0.1", "0.10000000149011612", "5", "1e300", "-0.0", "'NaN'", "'-inf'"],
        ),
        (MONEY, &["'-999.99'", "'0.00'", "'1.28'"]),
        (wide, &["'-12.8'", "'12.8'"]),
        ("{'type':'bytes','logicalType':'big-decimal'}", &["'-1.500'"]),
        (
            "{'type':'fixed','name':'F','size':16,'logicalType':'uuid'}",
            &["'00112233-4455-6677-8899-aabbccddeeff'"],
        ),
        (span, &["{'months':1,'days':2,'milliseconds':3}"]),
        (&format!("[{MONEY},'string']"), &["'1.5'", "'1.50'"]),
        (&format!("[{},{}]", holding("'int','default':1"), named("S", "")), &["{}", "{'a':2}"]),
        ("['string',{'type':'map','values':'string'}]", &["{'string':'x'}", "{}"]),
    ];
    for (schema, values) in cases {
        for value in *values {
            assert_eq!(round_trip(&bundle(schema), value).as_deref(), Ok(*value));
        }
    }
    let encode = |schema, value| bundle(schema).encoder(None).unwrap()(&quoted(value)).unwrap();
    assert_eq!(encode("'bytes'", "'AAE='"), [0, 1]);
    assert_eq!(encode("['bytes','string']", "'word'"), b"\x02\x08word");
}

#[test]
fn other_notations_are_converted_or_refused() {
    let cases: &[(&str, &str, Result<&str, &str>)] = &[
        ("['null','string']", "{'string':'x'}", Ok("'x'")),
        (&format!("['null',{COLOR}]"), "{'Color':'RED'}", Ok("'RED'")),
        (MONEY, "1.5", Ok("'1.50'")),
        ("'double'", "0.10000000000000001", Ok("0.1")),
        (&holding(&format!("{MONEY},'default':'\\u00ff'")), "{}", Ok("{'a':'-0.01'}")),
        (&holding("['null','float'],'default':0.123456789"), "{}", Ok("{'a':0.12345679}")),
        (&holding("'int','default':null"), "{}", Err("R.a: the field is missing, and its default")),
        (&holding("'R','default':{}"), "{}", Err("R.a: the field is missing, and its default")),
        (&holding("['null','int']"), "{}", Err("R.a: the field is missing, and has no default")),
        (&holding("'int'"), "{'a':1,'b':2}", Err("R: the record has no field `b`")),
        (
            &holding("['null',{'type':'array','items':'int'}]"),
            "{'a':[1,2147483648]}",
            Err("R.a[1]: expected a whole number of 32 bits, found 2147483648"),
        ),
        (
            &format!("[{},{}]", named("A", ""), named("B", "")),
            "{}",
            Err("union: it fits both A and B"),
        ),
        (&format!("[{},{}]", named("A", ""), named("B", "")), "{'B':{}}", Ok("{}")),
        (&holding("{'type':'string','logicalType':'uuid'},'default':''"), "{}", Ok("{'a':''}")),
        ("['int','string']", "true", Err("union: expected a value of the union [int, string]")),
        ("'float'", "16777217", Err("float: expected a number within")),
        ("'double'", "1e999", Err("double: expected a number within")),
        ("'double'", "1e-999", Err("double: expected a number within")),
        (MONEY, "'0.001'", Err("bytes: expected a decimal of at most 5 digits")),
        (MONEY, "'1000'", Err("bytes: expected a decimal of at most 5 digits")),
        (MONEY, "'1e999999999'", Err("bytes: expected a decimal number")),
        (PAIR, "'AA=='", Err("Pair: expected a value of 2 bytes")),
        (COLOR, "'PINK'", Err("Color: expected a symbol of Color")),
    ];
    for (schema, value, expected) in cases {
        match (round_trip(&bundle(schema), value), expected) {
            (Err(found), Err(start)) => assert!(found.starts_with(start), "{found}"),
            (found, _) => assert_eq!(found.as_deref().ok(), expected.ok(), "{value}: {found:?}"),
        }
    }
}

#[test]
fn nested_unions_of_similar_records_are_not_tried_exponentially() {
    let other = named("B", "{'name':'in','type':['null','A','B']},{'name':'v','type':'string'}");
    let fields = format!("{{'name':'in','type':['null','A',{other}]}},{{'name':'v','type':'int'}}");
    let value = format!("{}null{},'v':1}}", "{'in':".repeat(61), ",'v':'x'}".repeat(60));
    let payload = bundle(&named("A", &fields)).encoder(None).unwrap()(&quoted(&value)).unwrap();
    assert_eq!(payload, [&[4; 60][..], &[0], &b"\x02x".repeat(60), &[2]].concat());
}

/// A schema and a value of it.
fn sample() -> impl Strategy<Value = (String, String)> {
    let of = |schema: &'static str| move |value: String| (schema.to_owned(), value);
    let leaf = prop_oneof![
        any::<i64>().prop_map(|it| it.to_string()).prop_map(of("{'z':1.0,'type':'long','a':[]}")),
        any::<f32>().prop_map(|it| format!("{it:?}")).prop_map(of("'float'")),
        any::<f64>().prop_map(|it| format!("{it:?}")).prop_map(of("'double'")),
        "'[a-zé ]{0,70}'".prop_map(of("'string'")),
        r"'-?[1-9][0-9]{0,2}\.[0-9]{2}'".prop_map(of(MONEY)),
        "'(RED|BLUE)'".prop_map(of(COLOR)),
        "'[a-z]{2}A='".prop_map(of(PAIR)),
    ];
    let nested = leaf.prop_recursive(4, 16, 2, |inner| {
        (inner.clone(), inner, 0..4).prop_map(|((schema, value), other, shape)| match shape {
            0 => (format!("{{'items':{schema},'type':'array'}}"), format!("[{value},{value}]")),
            1 => (format!("{{'type':'map','values':{schema}}}"), format!("{{'k':{value}}}")),
            2 if !schema.starts_with('[') => (format!("['null',{schema}]"), value),
            _ => {
                let first = format!("{{'name':'b','aliases':['y','x'],'type':{schema}}}");
                let fields = format!("{first},{{'name':'a','type':{}}}", other.0);
                (named("@", &fields), format!("{{'b':{value},'a':{}}}", other.1))
            }
        })
    });
    nested.prop_map(|(mut schema, value)| {
        for at in 0..schema.matches('@').count() {
            schema = schema.replacen('@', &format!("{}R{at}", ["", "n.", "."][at % 3]), 1);
        }
        (schema, value)
    })
}

/// Replaces one of the quoted words.
fn mutated(text: &str, at: Index, word: &str) -> String {
    let mut parts: Vec<_> = text.split('\'').collect();
    let at = at.index(parts.len());
    parts[at] = word;
    parts.join("'")
}

fn assert_idempotent(schema: &Bundle) {
    let printed = schema.print().unwrap();
    let again = |text: &String| Bundle { text: text.clone(), ..schema.clone() }.print().unwrap();
    assert_eq!(again(&printed.canonical), printed);
    assert_eq!(again(&printed.normalized).canonical, printed.normalized);
    assert_eq!(again(&printed.normalized).normalized, printed.normalized);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_schema_prints_stably_reads_itself_and_keeps_its_values((text, value) in sample()) {
        let schema = bundle(&text);
        assert_idempotent(&schema);
        prop_assert_eq!(reasons(&text, &text), "");
        prop_assert_eq!(round_trip(&schema, &value), Ok(value));
    }

    #[test]
    fn mutated_input_never_panics(
        (text, value) in sample(),
        at: Index,
        word in select(&["", ".", "R0", "n.R1", "type", "name", "int", "array", "é", "/*", ":[", "\\"]),
    ) {
        let schema = bundle(&mutated(&text, at, word));
        if schema.print().is_ok() {
            assert_idempotent(&schema);
        }
        _ = schema.incompatibilities(&bundle(&text));
        _ = schema.encoder(None).map(|encode| encode(&quoted(&value)));
        _ = round_trip(&bundle(&text), &mutated(&value, at, word));
    }
}
