//! Tests of what Confluent's libraries accept and write beyond the specifications.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use serde_json::{Value, json};

use ottla_schema::{Format, Invalid, Referenced, Schema};

/// Parses a proto3 schema, and checks that it round-trips through its stored text and its
/// descriptor.
fn proto3(body: &str) -> Schema {
    let read = |text: &str| Schema::parse(Format::Protobuf, text, &[]).expect(text);
    let schema = read(&format!("syntax = 'proto3'; {body}"));
    for form in [schema.canonical(), schema.formatted("serialized").unwrap()] {
        assert_eq!(read(&form).canonical(), schema.canonical());
    }
    schema
}

fn descriptor(schema: &Schema) -> FileDescriptorProto {
    let bytes = BASE64_STANDARD.decode(schema.formatted("serialized").unwrap());
    FileDescriptorProto::decode(&*bytes.unwrap()).unwrap()
}

fn avro(schema: &Value, referenced: &[Value]) -> Result<Schema, Invalid> {
    let texts = Vec::from_iter(referenced.iter().map(Value::to_string));
    let referenced = texts.iter().map(|text| Referenced { name: "r", text });
    Schema::parse(
        Format::Avro,
        &schema.to_string(),
        &Vec::from_iter(referenced),
    )
}

fn json(text: &str) -> Schema {
    Schema::parse(Format::Json, text, &[]).unwrap()
}

fn record(name: &str, of: impl Into<Value>) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "f", "type": of.into()}]})
}

#[test]
fn options_need_no_import_and_the_stored_text_gets_none() {
    let schema = proto3(
        r#"package io.confluent.shop; option (go.a) = -1; option typo = INF;
        option (s) = "é\n\377";
        message M { option (m).x.(y) = { a: "b\"" c { d: [1, 2.5] } };
            int32 n = 1 [(confluent.field_meta) = { params: [{ key: "k", value: "v" }] },
                (check.rules).int32.gt = 0.5, deprecated = true];
            oneof o { option (needed) = true; bool b = 2; } }
        enum E { option (e) = 1; A = 0 [(v) = "a"]; }
        service S { option (s) = 1; rpc R(M) returns (M) { option (http) = { get: "/" }; } }"#,
    );
    let text = schema.canonical();
    for kept in [
        "option (go.a) = -1;\noption typo = INF;",
        r#"field_meta) = {params: {key: "k", value: "v"}}, (check.rules).int32.gt = 0.5]"#,
        "option (m).x.(y) = {",
        "option (needed) = true;",
        r#"A = 0 [(v) = "a"];"#,
        "option (http) = {get",
    ] {
        assert!(text.contains(kept), "{text} lacks {kept}");
    }
    assert!(
        !text.contains("import") && descriptor(&schema).dependency.is_empty(),
        "{text}"
    );
}

#[test]
fn what_a_newer_descriptor_proto_contains_is_taken() {
    let stored = |text| {
        Schema::parse(Format::Protobuf, text, &[])
            .unwrap()
            .canonical()
    };
    let own = stored(
        "package google.protobuf;
        message FieldOptions { optional bool newer = 50 [newer = true];
            repeated bytes uninterpreted_option = 999; }",
    );
    assert!(own.contains("newer = 50 [newer = true];"), "{own}");
    let ranges =
        stored("message M { extensions 2, 5 /* why */[(a) = 1]; extensions 7 to 9 [b = 2]; }");
    assert!(
        ranges.contains("5 to 5 [(a) = 1];\n  extensions 7 to 9 [b = 2];"),
        "{ranges}"
    );
}

#[test]
fn fields_may_differ_only_in_case_and_underscores() {
    let schema = proto3(
        "message M { bool deleted = 1; string __deleted = 2; optional int32 id = 3; int32 ID = 4;
        repeated int32 a_b = 5; int32 aB = 6; optional int32 __id = 7; }",
    );
    let text = schema.canonical();
    assert!(text.starts_with("syntax = \"proto3\";"), "{text}");
    assert!(text.contains("\n  bool deleted = 1;\n  string __deleted = 2;\n  optional int32 id"));
    assert_eq!(descriptor(&schema).syntax(), "proto3");
    let all = r#"{"deleted":true,"__deleted":"no","id":0,"ID":2,"a_b":[3,4],"aB":5,"__id":6}"#;
    assert_eq!(
        schema.decode(&schema.encode(all, None).unwrap()).unwrap(),
        all
    );
    assert_eq!(
        schema.decode(&[0, 42, 2, 3, 4]).unwrap(),
        r#"{"a_b":[3,4]}"#,
        "packed"
    );
    let before = proto3("message M { bool deleted = 1; repeated bool ID = 4; }");
    assert_eq!(
        schema.cannot_read(&before)[0].rule,
        "FIELD_NUMERIC_LABEL_CHANGED"
    );
    assert_eq!(before.cannot_read(&schema), []);
}

#[test]
fn a_map_is_the_same_whatever_its_entry_is_called() {
    let entry = "option map_entry = true; string key = 1; bool value = 2;";
    let spelled = proto3(&format!(
        "message M {{ repeated tagsEntry tags = 1; repeated .M.byIdEntry byId = 2;
        message tagsEntry {{ {entry} }} message byIdEntry {{ {entry} }} }}"
    ));
    let plain = proto3("message M { map<string, bool> tags = 1; map<string, bool> byId = 2; }");
    assert_eq!(spelled.canonical(), plain.canonical());
}

#[test]
fn what_java_prints_in_another_order_compares_equal_and_nothing_else_does() {
    let [empty, any] = ["empty", "any"].map(|name| format!("'google/protobuf/{name}.proto';"));
    let (oneof, a, b) = ("oneof o { bool x = 1; }", "bool a = 2;", "bool b = 3;");
    let [written, printed, other] = [
        format!("import public {empty} import {any} import {any} message M {{ {a} {oneof} {b} }}"),
        format!("import {any} import public {empty} message M {{ {a} {b} {oneof} }}"),
        format!("import {any} import public {empty} message M {{ {b} {a} {oneof} }}"),
    ]
    .map(|text| proto3(&text).comparable(false));
    assert_eq!(written, printed);
    assert_ne!(written, other);
    let number = |text| json(&format!(r#"{{"default":{text}}}"#)).comparable(false);
    for (one, same, other) in [
        ("1e-2", "0.01", "0.010"),
        ("-1.5E+3", "-15e2", "15e2"),
        ("-0", "0", "0.0"),
    ] {
        assert_eq!(number(one), number(same));
        assert_ne!(number(one), number(other));
    }
}

#[test]
fn an_avro_type_may_be_defined_again_in_the_same_way() {
    let money = record(
        "Money",
        json!({"type": "enum", "name": "Unit", "symbols": ["EUR"]}),
    );
    let mut documented = money.clone();
    documented["doc"] = "another doc".into();
    let events = [
        record("Paid", money.clone()),
        record("Refunded", documented),
    ];
    let all = avro(&json!(["Paid", "Refunded", money]), &events).unwrap();
    assert_eq!(all.canonical(), r#"["Paid","Refunded","Money"]"#);
    assert_eq!(
        all.decode(&[2, 0]).unwrap(),
        r#"{"Refunded":{"f":{"f":"EUR"}}}"#
    );
    let symbols = json!({"type": "enum", "name": "Unit", "symbols": ["USD"]});
    let empty = json!({"type": "record", "name": "R", "fields": []});
    for other in [
        record("Money", "int"),
        record("Money", ["Unit"]),
        symbols,
        record("R", empty),
    ] {
        let why = avro(&other, &events).err().unwrap();
        assert!(why.0.contains("defined twice, and differently"), "{why}");
    }
}

#[test]
fn an_avro_name_may_be_used_above_its_definition() {
    let schema = avro(
        &json!([record("n.A", "B"), record("n.B", ["null", "A"])]),
        &[],
    )
    .unwrap();
    let ordered = json!([record("n.A", record("n.B", ["null", "A"])), "n.B"]);
    assert_eq!(schema.canonical(), avro(&ordered, &[]).unwrap().canonical());
    // A name that is already defined earlier keeps its meaning.
    let shadowed = json!([
        record("B", "int"),
        record("n.A", "B"),
        record("n.B", "string")
    ]);
    let shadowed = avro(&shadowed, &[]).unwrap().decode(&[2, 2]).unwrap();
    assert_eq!(shadowed, r#"{"n.A":{"f":{"f":1}}}"#);
    let chain = (0..20_000).map(|at| record(&format!("R{at}"), format!("R{}", (at + 1) % 20_000)));
    assert!(
        avro(&chain.collect(), &[])
            .err()
            .unwrap()
            .0
            .contains("levels deep")
    );
}

#[test]
fn a_change_of_meaning_is_compatible_and_named() {
    let decimal = |digits, scale| {
        json!({"type": "bytes", "logicalType": "decimal",
            "precision": digits, "scale": scale})
    };
    let long = |key: &str, name: &str| json!({"type": "long", key: name});
    let [millis, micros] =
        ["timestamp-millis", "timestamp-micros"].map(|one| long("logicalType", one));
    let connect = ["Timestamp", "MicroTimestamp"].map(|name| long("connect.name", name));
    for (old, new, rule) in [
        (&decimal(6, 2), &decimal(6, 3), Some("DECIMAL_MISMATCH")),
        (&decimal(6, 2), &decimal(5, 2), Some("DECIMAL_MISMATCH")),
        (&decimal(6, 2), &json!("string"), Some("DECIMAL_MISMATCH")),
        (&decimal(6, 2), &decimal(9, 2), None),
        (&millis, &micros, Some("LOGICAL_TYPE_MISMATCH")),
        (&connect[0], &connect[1], Some("LOGICAL_TYPE_MISMATCH")),
        (&json!("long"), &micros, None),
    ] {
        let [old, new] = [old, new].map(|of| avro(&record("R", json!(["null", of])), &[]).unwrap());
        assert_eq!(new.cannot_read(&old), []);
        let found = new.misreads(&old);
        assert_eq!(
            found.first().map(|one| (one.rule, &*one.path)),
            rule.map(|rule| (rule, "/f"))
        );
    }
    let [wide, narrow] =
        ["int64", "int32"].map(|of| proto3(&format!("message M {{ {of} n = 1; }}")));
    assert_eq!(narrow.misreads(&wide)[0].rule, "VALUE_MAY_NOT_FIT");
    assert_eq!(wide.misreads(&narrow), []);
}

#[test]
fn leniently_only_the_properties_that_both_sides_name_or_one_requires_count() {
    let optional = |object: &str| {
        json(&format!(
            r#"{{"oneOf":[{{"type":"null"}},{{"type":"object",{object}}}]}}"#
        ))
    };
    let old = optional(r#""properties":{"a":{"type":"string"}}"#);
    for (new, passes) in [
        (
            r#""properties":{"a":{"type":"string"},"b":{"type":"integer"}}"#,
            true,
        ),
        (r#""additionalProperties":false"#, true),
        (r#""properties":{"a":{"type":"integer"}}"#, false),
        (
            r#""properties":{"b":{"type":"integer"}},"required":["b"]"#,
            false,
        ),
    ] {
        assert_ne!(optional(new).cannot_read(&old), [], "{new}");
        assert_eq!(
            optional(new).cannot_read_leniently(&old).is_empty(),
            passes,
            "{new}"
        );
    }
}

#[test]
fn a_meta_schema_needs_no_reference() {
    let url = "http://json-schema.org/draft-07/schema#";
    let properties = json!({"s": {"$ref": url}, "n": {"$ref": format!("{url}/definitions/x")}});
    let schema = json(&json!({"properties": properties}).to_string());
    schema
        .encode(r#"{"s":{"type":"string"},"n":1}"#, None)
        .unwrap();
    assert!(schema.encode(r#"{"s":1}"#, None).is_err());
}
