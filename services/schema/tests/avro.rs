//! Tests of Avro's stored text, its records as JSON, and its limits. The tests run on 2 MiB stacks.

use ottla_schema::{Format, Invalid, Referenced, Schema};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

fn parse(text: &str) -> Result<Schema, Invalid> {
    Schema::parse(Format::Avro, text, &[])
}

fn schema(value: &Value) -> Schema {
    parse(&value.to_string()).unwrap()
}

fn record(name: &str, fields: &[(&str, Value)]) -> Value {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, of)| json!({"name": name, "type": of}))
        .collect();
    json!({"type": "record", "name": name, "fields": fields})
}

#[track_caller]
fn refused<T>(result: Result<T, Invalid>, words: &str) {
    let Invalid(message) = result.err().expect(words);
    assert!(
        message.contains(words) && message.len() < 1000,
        "{words}: {message}"
    );
}

fn unhex(text: &str) -> Vec<u8> {
    text.split_whitespace()
        .map(|byte| u8::from_str_radix(byte, 16).unwrap())
        .collect()
}

#[test]
fn schemas_and_records_come_out_as_the_examples_say() {
    let (mut parsed, mut json, mut bytes) = (parse(""), "", Vec::new());
    let lines = include_str!("avro.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (key, text) = line.split_once(": ").unwrap();
        let schema = parsed.as_ref().map_err(Invalid::clone);
        match key {
            "schema" => parsed = parse(text),
            "invalid" => refused(schema, text),
            "stored" => {
                assert_eq!(schema.unwrap().canonical(), text);
                assert_eq!(parse(text).unwrap().canonical(), text);
            }
            "normalized" => assert_eq!(schema.unwrap().normalized(), text),
            "json" => json = text,
            "unfit" => refused(schema.unwrap().encode(json, None), text),
            "encoded" => {
                bytes = unhex(text);
                assert_eq!(
                    schema.unwrap().encode(json, None).as_ref(),
                    Ok(&bytes),
                    "{json}"
                );
            }
            "bytes" => bytes = unhex(text),
            "decoded" => assert_eq!(schema.unwrap().decode(&bytes).as_deref(), Ok(text)),
            "damaged" => refused(schema.unwrap().decode(&bytes), text),
            _ => panic!("{line}"),
        }
    }
}

#[test]
fn a_file_may_have_a_bom_comments_and_crlf() {
    let text = "\u{feff}/* \"é */\r\n{\"type\": \"int\", // why\r\n\"see\": \"\\\"//\\\\\"} // end";
    assert_eq!(
        parse(text).unwrap().canonical(),
        r#"{"type":"int","see":"\"//\\"}"#
    );
    refused(parse("/*\n*/\n{,}"), "line 3");
    refused(parse(&"/* ".repeat(300_000)), "not JSON");
}

#[test]
fn referenced_types_are_stored_by_name_and_resolved_once() {
    let text = r#"{"type":"fixed","name":"F","namespace":"p","size":1}"#;
    let own = r#"[{"type":"array","items":"p.F"},"p.F"]"#;
    let parsed = Schema::parse(Format::Avro, own, &[Referenced { name: "p.F", text }]).unwrap();
    assert_eq!(parsed.canonical(), own);
    assert_eq!(
        parsed.formatted("resolved").unwrap(),
        own.replacen(r#""p.F""#, text, 1)
    );
}

/// This case is not in the table of pairs, where every schema must be able to read its own records.
#[test]
fn an_alias_takes_a_written_field_away_from_the_field_of_that_name() {
    let mut reader = record("R", &[("a", json!("int")), ("b", json!("int"))]);
    reader["fields"][1]["aliases"] = json!(["a"]);
    let reasons = schema(&reader).cannot_read(&schema(&record("R", &[("a", json!("int"))])));
    assert!(reasons[0].to_string().contains("at /a: an alias renames"));
}

/// Builds a chain in which each type contains the previous one twice, so 2^length paths lead to
/// `end`.
fn chain(length: usize, end: &str) -> Schema {
    let link = |n: usize| {
        let of = if n == 1 {
            end.to_owned()
        } else {
            format!("T{}", n - 1)
        };
        let default = if n == 1 { json!(null) } else { json!({}) };
        let fields = ["a", "b"].map(|name| json!({"name": name, "type": of, "default": default}));
        json!({"type": "record", "name": format!("T{n}"), "fields": fields})
    };
    let text = &Value::Array((1..=length).map(link).collect()).to_string();
    Schema::parse(
        Format::Avro,
        &format!("\"T{length}\""),
        &[Referenced { name: "T", text }],
    )
    .unwrap()
}

#[test]
fn chains_of_types_cost_neither_stack_nor_exponential_time() {
    let long = chain(10_000, "null");
    assert_eq!(long.cannot_read(&long), []);
    assert_eq!(
        long.cannot_read(&chain(10_000, "int"))[0].rule,
        "TYPE_MISMATCH"
    );
    assert!(long.formatted("resolved").unwrap().len() > 1_000_000);
    refused(long.decode(&[]), "levels deep");
    refused(long.encode("{}", None), "levels deep");
    refused(chain(60, "null").decode(&[]), "bytes as JSON");
    refused(chain(60, "null").encode("{}", None), "too much work");
}

#[test]
fn nesting_is_taken_up_to_the_limit() {
    let nested = |open: &str, core: &str, close: &str, n| open.repeat(n) + core + &close.repeat(n);
    let arrays = |n| nested(r#"{"type":"array","items":"#, r#""int""#, "}", n);
    let (deep, json) = (parse(&arrays(255)).unwrap(), nested("[", "1", "]", 255));
    assert_eq!(
        deep.decode(&deep.encode(&json, None).unwrap()).unwrap(),
        json
    );
    let property = format!(r#"{{"type":"int","p":{json}}}"#);
    assert_eq!(parse(&property).unwrap().normalized(), property);
    refused(parse(&arrays(50_000)), "levels deep");

    let twin = record("B", &[("x", json!(["A", "B"]))]);
    let twins = schema(&record("A", &[("x", json!(["A", twin]))]));
    refused(
        twins.encode(&nested(r#"{"x":"#, "1", "}", 200), None),
        "too much work",
    );
    refused(twins.decode(&[0; 10_000]), "levels deep");
}

#[test]
fn a_comparison_is_bounded_in_reasons_and_in_work() {
    let many = schema(&(0..2000).map(|n| record(&format!("n{n}.R"), &[])).collect());
    assert_eq!(schema(&json!("int")).cannot_read(&many).len(), 100);
    let mut aliased = record("R", &[]);
    aliased["aliases"] = (0..2000).map(|n| format!("a{n}")).collect();
    assert_eq!(schema(&aliased).cannot_read(&many)[0].rule, "TOO_COMPLEX");
}

/// Generates a value of `everything()` in Avro's own JSON encoding.
fn any_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(json!(null)),
        any::<bool>().prop_map(|v| json!({"boolean": v})),
        any::<i32>().prop_map(|v| json!({"int": v})),
        any::<i64>().prop_map(|v| json!({"long": v})),
        any::<f32>().prop_map(|v| json!({"float": v})),
        any::<f64>().prop_map(|v| json!({"double": v})),
        "(?s).{0,9}".prop_map(|v| json!({"string": v})),
        "[\\x00-\\xff]{0,9}".prop_map(|v| json!({"bytes": v})),
    ];
    let field = |v| json!({"v": v});
    leaf.prop_map(field).prop_recursive(4, 30, 4, move |inner| {
        // At most one key, because apache-avro writes several keys in arbitrary order.
        let map = prop::collection::btree_map("map|int|v|", inner.clone(), 0..2);
        let array = prop::collection::vec(inner, 0..4);
        prop_oneof![
            map.prop_map(|v| json!({"map": v})),
            array.prop_map(|v| json!({"array": v}))
        ]
        .prop_map(field)
    })
}

fn everything() -> Value {
    let all = json!([
        "null", "boolean", "int", "long", "float", "double", "string", "bytes",
        {"type": "map", "values": "R"}, {"type": "array", "items": "R"}
    ]);
    record("R", &[("v", all)])
}

/// Converts the value to apache-avro's representation.
fn theirs(value: &Value) -> apache_avro::types::Value {
    use apache_avro::types::Value as V;
    let branch = value["v"].as_object().and_then(|named| named.iter().next());
    let (index, inner) = match branch.map(|(name, v)| (name.as_str(), v)) {
        Some((_, Value::Bool(v))) => (1, V::Boolean(*v)),
        Some(("int", v)) => (2, V::Int(v.as_i64().unwrap() as i32)),
        Some(("long", v)) => (3, V::Long(v.as_i64().unwrap())),
        Some(("float", v)) => (4, V::Float(v.as_f64().unwrap() as f32)),
        Some(("double", v)) => (5, V::Double(v.as_f64().unwrap())),
        Some(("string", Value::String(v))) => (6, V::String(v.clone())),
        Some((_, Value::String(v))) => (7, V::Bytes(v.chars().map(|c| c as u8).collect())),
        Some((_, Value::Object(v))) => (
            8,
            V::Map(v.iter().map(|(k, v)| (k.clone(), theirs(v))).collect()),
        ),
        Some((_, Value::Array(v))) => (9, V::Array(v.iter().map(theirs).collect())),
        _ => (0, V::Null),
    };
    V::Record(vec![("v".to_owned(), V::Union(index, inner.into()))])
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn records_have_the_bytes_of_another_library_and_come_back(value in any_value()) {
        let ours = schema(&everything());
        let other = apache_avro::Schema::parse_str(&ours.canonical()).unwrap();
        let writer = apache_avro::writer::datum::GenericDatumWriter::builder(&other);
        let bytes = writer.build().unwrap().write_value_to_vec(theirs(&value)).unwrap();
        prop_assert_eq!(&ours.encode(&value.to_string(), None)?, &bytes);
        prop_assert_eq!(ours.encode(&ours.decode(&bytes)?, None)?, bytes);
    }

    #[test]
    fn damaged_records_give_json_or_an_error(value in any_value(), at: usize, byte: u8) {
        let ours = schema(&everything());
        let mut bytes = ours.encode(&value.to_string(), None)?;
        let at = at % bytes.len();
        prop_assert!(ours.decode(&bytes[..at]).is_err());
        bytes[at] = byte;
        if let Ok(json) = ours.decode(&bytes) {
            ours.encode(&json, None)?;
        }
    }

    #[test]
    fn decimals_keep_every_digit(number: i128, shift in 2..128, scale in 0..39) {
        let ours = schema(&json!({
            "type": "fixed", "name": "F", "size": 16,
            "logicalType": "decimal", "precision": 38, "scale": scale
        }));
        let unscaled: i128 = number >> shift;
        let bytes = ours.encode(&format!("{unscaled}e-{scale}"), None)?;
        prop_assert_eq!(&bytes, &unscaled.to_be_bytes());
        prop_assert_eq!(ours.encode(&ours.decode(&bytes)?, None)?, bytes);
    }

    #[test]
    fn any_json_is_kept_as_a_property(value in any_value()) {
        let text = format!("{:#}", json!({"type": "int", "p": value}));
        let stored = parse(&text)?.canonical();
        prop_assert_eq!(parse(&stored)?.canonical(), &*stored);
        // serde_json may parse two spellings of the same float slightly differently. Our encoder
        // does not.
        let kept = &stored[r#"{"type":"int","p":"#.len()..stored.len() - 1];
        let ours = schema(&everything());
        prop_assert_eq!(ours.encode(kept, None)?, ours.encode(&value.to_string(), None)?);
    }

    #[test]
    fn a_mistyped_schema_is_refused_or_stable(line: usize, at: usize, typo in "[ -~é]{0,2}") {
        let lines = include_str!("avro.txt").lines();
        let all: Vec<_> = lines.filter_map(|line| line.strip_prefix("schema: ")).collect();
        let mut text: Vec<_> = all[line % all.len()].chars().collect();
        let at = at % text.len();
        text.splice(at..=at, typo.chars());
        if let Ok(parsed) = parse(&String::from_iter(text)) {
            prop_assert_eq!(parse(&parsed.canonical())?.canonical(), parsed.canonical());
        }
    }
}
