//! Tests of JSON Schema. Their texts have `'` for `"`.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::{Bundle, Format};

const MODERN: &str = "'$schema':'https://json-schema.org/draft/2020-12/schema'";

/// `MODERN` in a text stands for the `$schema` of draft 2020-12.
fn with_references(text: &str, references: &[(&str, &str)]) -> Bundle {
    let expand = |text: &str| text.replace("MODERN", MODERN).replace('\'', "\"");
    let references = references.iter().map(|it| (it.0.into(), expand(it.1))).collect();
    Bundle { format: Format::Json, text: expand(text), references }
}

fn bundle(text: &str) -> Bundle {
    with_references(text, &[])
}

fn findings(reader: &Bundle, writer: &Bundle) -> String {
    let found = reader.incompatibilities(writer).unwrap();
    found.iter().map(|it| format!("{} {}", it.kind, it.path)).collect::<Vec<_>>().join(", ")
}

/// The cells of each line of a table.
fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    let cells = table.trim().lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    cells.map(|it| it.try_into().unwrap())
}

#[test]
fn printing_keeps_or_sorts_the_keys() {
    let printed = bundle("{ 'type': 'number', 'enum': [2.50, 1] }").print().unwrap();
    assert_eq!(printed.canonical, r#"{"type":"number","enum":[2.50,1]}"#);
    assert_eq!(printed.normalized, r#"{"enum":[2.50,1],"type":"number"}"#);
}

#[test]
fn the_schemas_of_generators_are_taken_and_validate_records() {
    let table = r"
        true | 1
        {'oneOf':[{'type':'null'},{'type':'integer','connect.type':'int32','connect.index':0}]} | 7
        {'$schema':'http://json-schema.org/draft-04/schema#','required':[],'minimum':1,'exclusiveMinimum':true} | 2
        {'$schema':'https://json-schema.org/draft-07/schema','items':[{'type':'null'}]} | [null]
        {'$schema':'https://example.com/dialect','$id':'an order','id':5} | {}
        {'pattern':'(?i)^\\p{Alpha}++(?<!x)\\z'} | 'Ab'
        {'$ref':'#/definitions/Page«a b»','definitions':{'Page«a b»':{'type':'null'}}} | null
        {'$ref':'#/definitions/a%20b~1c','definitions':{'a b/c':{'type':'null'}}} | null
        {'items':{'$id':'http://example.com/item','not':{'$ref':'#/parts/no'}},'parts':{'no':false}} | [1]
        {'items':{'$ref':'#leaf'},'definitions':{'a':{'$id':'#leaf','type':'null'}}} | [null]
        {MODERN,'$id':'urn:shop','items':{'$ref':'urn:shop#leaf'},'$defs':{'a':{'$anchor':'leaf'}}} | [1]
        {MODERN,'$dynamicAnchor':'tree','items':{'$dynamicRef':'#tree'}} | [[]]
        {'properties':{'$ref':{'type':'string'},'type':{}},'default':{'$ref':'nowhere'}} | {'$ref':'a'}
        {'type':'null','definitions':{'unused':{'$ref':'#/definitions/b c'},'b c':{}}} | null
        {'allOf':[{'$ref':'#'}]} | 1";
    for [schema, record] in rows(table) {
        bundle(schema).print().expect(schema);
        bundle(schema).encoder(None).expect(schema)(&record.replace('\'', "\"")).expect(schema);
    }
    bundle(r"{'pattern':'\\Q(\\E\\p{javaLowerCase}[a-z&&[^(]]'}").print().unwrap();
}

#[test]
fn a_refusal_names_the_place() {
    let table = "
        [] | a JSON Schema is an object or a boolean
        {'properties':{'a/b':{'type':'text'}}} | #/properties/a~1b/type: expected null, boolean
        {'items':[{},3]} | #/items/1: expected a schema
        {MODERN,'items':[{}]} | #/items: expected a schema
        {'required':'id'} | #/required: expected an array of strings
        {'minLength':1.5} | #/minLength: expected an integer
        {'exclusiveMinimum':true} | #/exclusiveMinimum: expected a number
        {'pattern':'(a'} | #/pattern:
        {'definitions':{'a':{'$ref':'#/definitions/b'}}} | #/definitions/a: the $ref
        {'not':{'$ref':'absent.json'}} | #/not: the $ref
        {'$ref':'#/title','title':'a'} | #/title: expected a schema
        {'$ref':'#'} | #: the $ref leads into a cycle";
    for [schema, expected] in rows(table) {
        let error = bundle(schema).print().unwrap_err();
        assert!(error.starts_with(expected), "{schema}: {error}");
    }
}

#[test]
fn rules_name_the_change() {
    // The columns are the writer, the reader and the findings.
    let table = "
        {'type':'integer'} | {'type':['null','number']} |
        {'type':'number'} | {'type':'integer'} | TYPE_NARROWED #
        {'type':['null','string']} | {'type':'string'} | TYPE_CHANGED #
        {'type':'string','connect.type':'bytes'} | {'type':'number','connect.type':'bytes'} |
        {'maximum':9,'minimum':1} | {'maximum':8,'minimum':0} | MAXIMUM_DECREASED #/maximum
        {'multipleOf':0.3} | {'multipleOf':0.1} |
        {'multipleOf':0.1} | {'multipleOf':0.3} | MULTIPLE_OF_EXPANDED #/multipleOf
        {'pattern':'a'} | {'pattern':'b','minLength':1} | MIN_LENGTH_ADDED #/minLength, PATTERN_CHANGED #/pattern
        {'const':1} | {'enum':[2,1]} |
        {'type':'string','enum':['a']} | {'type':'string'} |
        {'type':'string','enum':['a','b']} | {'type':'string','enum':['a']} | COMBINED_TYPE_SUBSCHEMAS_CHANGED #, ENUM_ARRAY_NARROWED #/enum
        {'not':{'type':'number'}} | {'not':{'type':'integer'}} |
        {'not':{'type':'integer'}} | {'not':{'type':'number'}} | NOT_TYPE_EXTENDED #/not
        {'anyOf':[{'type':'integer'},{'type':'number'}]} | {'anyOf':[{'type':'number'},{'type':'integer'}]} |
        {'anyOf':[{'const':1},{'const':2}]} | {'oneOf':[{'const':1},{'const':2}]} | COMBINED_TYPE_CHANGED #
        {'oneOf':[{'const':1},{'const':2}]} | {'oneOf':[{'const':2}]} | SUM_TYPE_NARROWED #
        {'allOf':[{'minimum':1}]} | {'allOf':[{'minimum':1},{'maximum':2}]} | PRODUCT_TYPE_EXTENDED #
        {'type':'object'} | {'properties':{'a':{'type':'null'},'b':{}}} | PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL #/properties/a
        {'additionalProperties':false} | {'properties':{'a':{'type':'null','default':null}},'required':['a']} |
        {'additionalProperties':false} | {'properties':{'a':{}},'required':['a']} | REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL #/properties/a
        {'properties':{'a':{}}} | {'properties':{'a':{}},'required':['a']} | REQUIRED_ATTRIBUTE_ADDED #/required/a
        {'properties':{'a':{}}} | {'additionalProperties':false} | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/a, ADDITIONAL_PROPERTIES_REMOVED #/additionalProperties
        {'properties':{'n1':{'type':'integer'}}} | {'patternProperties':{'^n':{'type':'number'}}} |
        {'additionalProperties':{'type':'number'}} | {'properties':{'a':{'type':'integer'}}} | PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL #/properties/a, TYPE_NARROWED #/properties/a
        {MODERN,'unevaluatedProperties':false} | {MODERN,'properties':{'a':{'type':'null'}}} |
        {'dependencies':{'a':['b']}} | {MODERN,'dependentRequired':{'a':['b','c']}} | DEPENDENCY_ARRAY_EXTENDED #/dependentRequired/a
        {'items':[{}],'additionalItems':false} | {MODERN,'prefixItems':[{},{'type':'null'}],'items':false} |
        {'items':[{}]} | {'items':[{},{'type':'null'}]} | ITEM_ADDED_TO_OPEN_CONTENT_MODEL #/items/1
        {'type':'array'} | {'items':{'type':'null'},'uniqueItems':true} | SCHEMA_ADDED #/items, UNIQUE_ITEMS_ADDED #/uniqueItems
        {'items':{'$ref':'#'}} | {'items':{'$ref':'#'},'maxItems':2} | MAX_ITEMS_ADDED #/maxItems
        {'type':'string'} | {'$ref':'#/$defs/a','maxLength':1,'$defs':{'a':{'type':'string'}}} |
        {'type':'string'} | {MODERN,'$ref':'#/$defs/a','maxLength':1,'$defs':{'a':{'type':'string'}}} | TYPE_CHANGED #
        {'type':'string','required':true,'definitions':{'a':{'$ref':'lost'}}} | {} |";
    for [writer, reader, expected] in rows(table) {
        assert_eq!(findings(&bundle(reader), &bundle(writer)), expected, "{writer} to {reader}");
    }
}

#[test]
fn references_are_found_by_relative_and_absolute_names() {
    let names = "
        shared/money.json | ./shared/money.json
        shared/money.json | https://example.com/v1/shared/money.json
        https://example.com/money | ../money
        the money | the money";
    for [name, uri] in rows(names) {
        let order = |unit| {
            let text = "{'$id':'https://example.com/v1/order','properties':{'sum':{'$ref':'URI#/definitions/sum'}}}";
            let money =
                "{'definitions':{'sum':{'$ref':'unit.json'},'unused':{'$ref':'unit.json#/a'}}}";
            with_references(&text.replace("URI", uri), &[("unit.json", unit), (name, money)])
        };
        let (narrow, wide) = (order("{'type':'integer'}"), order("{'type':'number'}"));
        narrow.print().unwrap();
        assert_eq!(findings(&narrow, &wide), "TYPE_NARROWED #/properties/sum");
        let encode = narrow.encoder(None).unwrap();
        assert_eq!(encode(r#"{"sum": 1}"#).unwrap(), br#"{"sum": 1}"#);
        assert_eq!(
            encode(r#"{"sum": 1.5}"#).unwrap_err(),
            r#"#/sum: the value is not of type "integer""#
        );
    }
}

#[test]
fn shared_and_recursive_definitions_take_little_work() {
    let ladder = |leaf: &str| {
        let next = |i: usize| json!({ "$ref": format!("#/$defs/{}", (i + 1) % 2000) });
        let step = |i| json!({ "oneOf": [{ "items": next(i) }, { "properties": { "a": next(i), "b": next(i) } }] });
        let mut steps: Vec<_> = (0..1999).map(step).collect();
        steps.push(json!({ "items": [next(1999), { "type": leaf }] }));
        let steps: Value =
            steps.into_iter().enumerate().map(|(i, it)| (i.to_string(), it)).collect();
        bundle(&json!({ "$ref": "#/$defs/0", "$defs": steps }).to_string())
    };
    let (narrow, wide) = (ladder("integer"), ladder("number"));
    assert_eq!(findings(&wide, &narrow), "");
    assert_eq!(narrow.incompatibilities(&wide).unwrap().len(), 100);
}

/// Objects of real keywords with values of any grammar, so that some are valid schemas and most are nearly so.
fn schemas() -> impl Strategy<Value = Value> {
    let words =
        |list: &'static str| prop::sample::select(list.split_whitespace().collect::<Vec<_>>());
    let leaves = words(
        r##"{} true false 0 2.5 null "string" "#" "#/not" "#/enum/0" "a" ["a"] ["null","array"] {"$ref":"#"}"##,
    );
    leaves.prop_map(|it| serde_json::from_str(it).unwrap()).prop_recursive(4, 24, 3, move |inner| {
        let keywords = words(
            "type enum const not allOf oneOf items prefixItems additionalItems properties patternProperties required
             additionalProperties unevaluatedProperties dependencies dependentRequired dependentSchemas $ref $id $defs
             multipleOf pattern if a",
        );
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            4 => prop::collection::vec((keywords, inner), 1..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_schema_reads_itself_and_prints_idempotently(mut schema in schemas(), other in schemas(), is_modern: bool) {
        if is_modern && schema.is_object() {
            schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
        }
        let (schema, other) = (bundle(&schema.to_string()), bundle(&other.to_string()));
        let _ = (schema.incompatibilities(&other), other.incompatibilities(&schema));
        let _ = schema.encoder(None).map(|encode| encode(&other.text));
        prop_assert_eq!(schema.incompatibilities(&schema).unwrap_or_default(), []);
        if let Ok(printed) = schema.print() {
            prop_assert_eq!(findings(&bundle(&printed.normalized), &schema), "");
            prop_assert_eq!(&bundle(&printed.canonical).print().unwrap(), &printed);
            prop_assert_eq!(bundle(&printed.normalized).print().unwrap().canonical, printed.normalized);
        }
    }
}
