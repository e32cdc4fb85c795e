//! Tags are found, added and removed by the paths that Confluent's clients send.

use ottla_schema::EntityKind::{self, Field, Record};
use ottla_schema::{Format, Schema, Tagged};

fn tagged(kind: EntityKind, path: &str, tags: &str) -> Tagged {
    Tagged {
        kind,
        path: path.to_owned(),
        tags: tags.split(' ').map(str::to_owned).collect(),
    }
}

const AVRO: &str = r#"{"type":"record","name":"shop.Order","fields":[
    {"name":"id","type":"int","confluent:tags":["OLD","KEPT"]},
    {"name":"to","type":["null",{"type":"array","items":
        {"type":"record","name":"Person","fields":[{"name":"mail","type":"string"}]}}]}]}"#;
const PROTOBUF: &str = "syntax = 'proto3'; package shop; message Order {
    int32 id = 1 [(confluent.field_meta) = { doc: 'd' tags: ['OLD', 'KEPT'] }];
    message Person { oneof way { string mail = 1; } } }";
const JSON: &str = r#"{"type":"object","properties":{"id":{"confluent:tags":["OLD","KEPT"]},
    "to":{"oneOf":[{"type":"null"},{"items":{"properties":{"mail":{"type":"string"}}}}]}}}"#;

#[test]
fn every_format_has_its_paths() {
    let in_json = |place| format!("object.to.oneof.{place}.array.object.mail");
    for (format, text, [record, id, mail], also) in [
        (
            Format::Avro,
            AVRO,
            ["shop.Order", "shop.Order.id", "shop.Person.mail"],
            "Person.mail",
        ),
        (
            Format::Protobuf,
            PROTOBUF,
            ["Order", "Order.id", "Order.Person.mail"],
            ".Order.Person.way.mail",
        ),
        (
            Format::Json,
            JSON,
            ["object", "object.id", &in_json(1)],
            &in_json(0),
        ),
    ] {
        let read = |text: &str| Schema::parse(format, text, &[]).expect(text);
        let (before, old) = (read(text), [tagged(Field, id, "OLD")]);
        let added = [
            tagged(Record, record, "R"),
            tagged(Field, also, "PII"),
            tagged(Field, mail, "PII B"),
        ];
        let after = read(&before.retagged(&added, &old).unwrap());
        let expected = [
            tagged(Record, record, "R"),
            tagged(Field, id, "KEPT"),
            tagged(Field, mail, "PII B"),
        ];
        assert_eq!(after.tags().unwrap(), expected);
        let [bare, bare_again] = [&before, &after]
            .map(|one| read(&one.retagged(&[], &one.tags().unwrap()).unwrap()).canonical());
        assert!(
            bare == bare_again && !bare.contains("tags"),
            "{bare}\n{bare_again}"
        );
        assert_eq!(bare.contains("doc"), text.contains("doc"));
        for wrong in [
            tagged(Field, "Order.gone", "PII"),
            tagged(Record, id, "PII"),
        ] {
            assert!(
                before
                    .retagged(&[wrong], &[])
                    .unwrap_err()
                    .0
                    .contains("has no")
            );
        }
    }
}

#[test]
fn a_path_that_fits_two_fields_tags_neither() {
    let text = r#"{"anyOf":[{"properties":{"a":{}}},{"properties":{"a":{}}}]}"#;
    let schema = Schema::parse(Format::Json, text, &[]).unwrap();
    let why = schema
        .retagged(&[tagged(Field, "anyof.0.object.a", "PII")], &[])
        .unwrap_err();
    assert!(why.0.contains("more than one"), "{why}");
}

#[test]
fn long_names_above_many_fields_are_refused() {
    let fields = Vec::from_iter((0..20_000).map(|at| format!(r#""f{at}":{{}}"#))).join(",");
    for length in [2000, 1 << 20] {
        let name = "n".repeat(length);
        let text = format!(r#"{{"properties":{{"{name}":{{"properties":{{{fields}}}}}}}}}"#);
        let schema = Schema::parse(Format::Json, &text, &[]).unwrap();
        assert!(schema.tags().unwrap_err().0.contains("too long"));
    }
}
