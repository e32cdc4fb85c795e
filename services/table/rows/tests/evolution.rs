//! How a table's columns follow its records, and which records go to the table of errors.

use ottla_rows::{Columns, Writer};
use ottla_schema::Format;
use serde_json::{Value, json};

use crate::fixture::{Message, Table, assert_reason, framed, hex, value};
use crate::formats::decimal;

fn field(name: &str, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": of.into()})
}

#[test]
fn records_without_schemas_keep_every_byte() {
    let mut table = Table::new();
    table.options.is_log = true;
    let mut with_headers = value("");
    with_headers.headers = vec![
        (b"a".into(), Some(b"1".into())),
        (b"a".into(), None),
        (b"\xff".into(), Some(b"\0".into())),
    ];
    let late = Message {
        timestamp: i64::MAX,
        ..value("x")
    };
    let rows = table.write(&[
        value("grüß").keyed("k"),
        value(*b"\0\0\0\0\x63 looks like an id").keyed(7_i32.to_be_bytes()),
        Message::default().keyed(""),
        with_headers,
        late,
    ]);
    let headers = json!([{"name": "a", "value": "1"}, {"name": "a"},
        {"name_bytes": "0xff", "value_bytes": "0x00"}]);
    let binary = hex(b"\0\0\0\0\x63 looks like an id");
    let expected = json!([
        {"key": "k", "value": "grüß", "_kafka_tombstone": false},
        {"key_bytes": "0x00000007", "value_bytes": binary, "_kafka_tombstone": false},
        {"key": "", "_kafka_tombstone": true},
        {"value": "", "_kafka_headers": headers, "_kafka_tombstone": false},
        {"value": "x", "reason": "the timestamp 9223372036854775807 is out of range"},
    ]);
    assert_eq!(rows, expected);
}

#[test]
fn a_tombstone_differs_from_a_record_of_nulls_and_keys_are_typed() {
    let mut table = Table::new();
    table.options.is_log = true;
    let id = table.avro(json!([field("a", json!(["null", "int"]))]));
    let key = table.encoded(id, json!({"a": 1}));
    let long = table.encoded(id, json!({"a": 100}));
    let rows = table.write(&[
        table.typed(id, json!({"a": null})).keyed(key.clone()),
        Message::default().keyed(key),
        table.typed(id, json!({"a": 2})).keyed(long.clone()),
    ]);
    let expected = json!([
        {"key": {"a": 1}, "_kafka_tombstone": false},
        {"key": {"a": 1}, "_kafka_tombstone": true},
        {"key_bytes": hex(&long), "a": 2, "_kafka_tombstone": false},
    ]);
    assert_eq!(rows, expected);
}

#[test]
fn one_stray_record_does_not_decide_the_columns() {
    let mut table = Table::new();
    let id = table.avro(json!([field("value", "int"), field("b", "string")]));
    let other = table.avro(json!([field("never", "int"), field("seen", "string")]));
    let good = table.typed(id, json!({"value": 1, "b": "x"}));
    let rows = table.write(&[
        value("garbage").keyed("k"),
        value(framed(other, b"\x02\x08ab")),
        good.clone(),
        value(framed(99, b"")),
        good.clone(),
    ]);
    let no_schema = json!({"key": "k", "value": "garbage", "reason": "the value has no schema"});
    assert_eq!(rows[0], no_schema);
    assert_reason(&rows[1], "schema 2: at /seen: the bytes end");
    assert_reason(&rows[3], "the schema 99 is unknown");
    assert_eq!(table.types(), json!({"value": "int", "b": "string"}));
    assert_reason(&table.write(&[value("later")])[0], "no schema");

    (table.columns, table.files, table.log) = (Columns::new(), Vec::new(), Vec::new());
    let rows = table.write(&[good, value("a"), value("b")]);
    let expected = json!([{"value": 1, "b": "x"}, {"value_2": "a"}, {"value_2": "b"}]);
    assert_eq!(rows, expected);
}

#[test]
fn a_stray_record_that_is_committed_alone_does_not_decide_for_good() {
    for (is_typed, commit_records) in [(true, 120), (true, 7), (false, 120), (false, 7)] {
        let mut table = Table::new();
        let id = table.avro(json!([field("a", "int")]));
        let (typed, plain) = (table.typed(id, json!({"a": 1})), value("text"));
        let (usual, stray) = match is_typed {
            true => (typed, plain.clone()),
            false => (plain.clone(), typed),
        };
        table.write(std::slice::from_ref(&stray));
        for commit in vec![usual; 120].chunks(commit_records) {
            table.write(commit);
        }
        assert!(table.files.iter().all(|file| !file.is_errors));
        // Later records change nothing, even if they are the majority.
        table.write(&vec![stray; 200]);
        let is_error = table.write(&[plain])[0].get("reason").is_some();
        assert_eq!(is_error, is_typed);
    }
}

#[test]
fn a_table_gains_schemas_and_its_older_rows_stay_faithful() {
    let mut table = Table::new();
    let early = value(framed(1, b"\x02")).keyed(framed(1, b"\x04"));
    table.write(&[value("plain"), early.clone()]);
    table.avro(json!([field("a", "int")]));
    let rows = table.write(&[early, value("plain"), value(framed(1, b""))]);
    assert_eq!(rows[0], json!({"key_2": {"a": 2}, "a": 1}));
    assert_eq!(rows[1], json!({"value": "plain"}));
    assert_reason(&rows[2], "does not fit");
}

#[test]
fn only_an_unreachable_registry_stops_a_writer_and_raw_tables_never_ask_it() {
    let mut table = Table::new();
    table.registry.is_down = true;
    let mut writer = Writer::new(Columns::new(), table.options, &mut table.registry, 1 << 20);
    let message = value(framed(1, b""));
    message.at(0, |record| writer.push(0, record)).unwrap();
    assert_eq!(writer.finish().unwrap_err().0, "down");
    table.options.is_raw = true;
    assert_eq!(
        table.write(&[message]),
        json!([{"value_bytes": "0x0000000001"}])
    );
}

#[test]
fn a_renamed_field_keeps_its_column_when_its_alias_is_gone_and_its_old_name_is_reused() {
    for (skipped, of_net, of_price) in [(0, "price", "price_2"), (1, "net", "price")] {
        let mut table = Table::new();
        let (net, price) = (field("net", "int"), field("price", "int"));
        let renamed = json!({"name": "net", "type": "int", "aliases": ["price"]});
        let versions = [
            (json!([price]), json!({"price": 100})),
            (json!([renamed]), json!({"net": 100})),
            (json!([price, net]), json!({"net": 100, "price": 125})),
            (json!([net, price]), json!({"net": 100, "price": 125})),
        ];
        let records = Vec::from_iter(versions.into_iter().skip(skipped).map(|(fields, value)| {
            let id = table.avro(fields);
            table.typed(id, value)
        }));
        let rows = table.write(&records);
        let both = json!({of_net: 100, of_price: 125});
        assert_eq!(
            rows.as_array().unwrap()[2 - skipped..],
            [both.clone(), both]
        );
    }
}

#[test]
fn avro_versions_interleave_with_promotions_aliases_and_forbidden_changes() {
    let mut table = Table::new();
    let old = table.avro(json!([
        field("n", "int"),
        field("x", "float"),
        field("d", decimal(4, 1)),
        field("name", "string"),
        field("kind", "int"),
    ]));
    let new = table.avro(json!([
        field("kind", "string"),
        {"name": "title", "type": "string", "aliases": ["name"]},
        field("d", decimal(30, 1)),
        field("x", "double"),
        field("n", "long"),
    ]));
    let old = table.typed(
        old,
        json!({"n": -1, "x": 0.5, "d": -1.5, "name": "a", "kind": 1}),
    );
    let new = table.typed(
        new,
        json!({"n": 1_i64 << 40, "x": 0.1, "d": 2, "title": "b", "kind": "k"}),
    );
    table.write(std::slice::from_ref(&old));
    let (before, last_id) = (table.columns.iceberg_fields(), table.columns.last_id());
    let rows = table.write(&[old.clone(), new.clone(), old, new]);
    let old = json!({"n": -1, "x": 0.5, "d": "-15", "name": "a", "kind": 1});
    let new = json!({"n": 1_i64 << 40, "x": 0.1, "d": "20", "name": "b", "kind_2": "k"});
    assert_eq!(rows, json!([old, new, old, new]));
    let types = json!({"n": "long", "x": "double", "d": "decimal(30, 1)", "name": "string",
        "kind": "int", "kind_2": "string"});
    assert_eq!(table.types(), types);
    assert_eq!(table.columns.last_id(), last_id + 1);
    assert_eq!(before[0]["id"], table.columns.iceberg_fields()[0]["id"]);
    assert_eq!(
        Vec::from_iter(table.files.iter().map(|file| file.rows)),
        [1, 1, 3]
    );
}

#[test]
fn protobuf_fields_keep_their_columns_by_number_within_a_message() {
    let mut table = Table::new();
    let versions = [
        (
            "M { string a = 1; string b = 2; }",
            r#"{"a": "1", "b": "2"}"#,
        ),
        (
            "M { string renamed = 1; string b = 3; }",
            r#"{"renamed": "1", "b": "3"}"#,
        ),
        (
            "Other { string c = 1; string a = 2; }",
            r#"{"c": "c", "a": "a"}"#,
        ),
    ];
    let messages = versions.map(|(text, json)| {
        let id = table.register(
            Format::Protobuf,
            &format!("syntax = 'proto3'; message {text}"),
        );
        table.typed(id, json)
    });
    let expected = json!([{"a": "1", "b": "2"}, {"a": "1", "b_2": "3"}, {"a": "a", "c": "c"}]);
    assert_eq!(table.write(&messages), expected);
    assert_eq!(table.write(&messages), expected);
}

#[test]
fn names_differ_in_more_than_case_and_avoid_the_reserved_ones() {
    let mut table = Table::new();
    let names = [
        "id",
        "ID",
        "Key",
        "_kafka_offset",
        "_pos",
        "a.b",
        "a b",
        "",
        "größe",
    ];
    let properties = names.map(|name| format!(r#""{name}": {{"type": "integer"}}"#));
    let schema = format!(r#"{{"properties": {{{}}}}}"#, properties.join(","));
    let id = table.register(Format::Json, &schema);
    let rows = table.write(&[table
        .typed(id, Value::from_iter(names.into_iter().zip(0..)))
        .keyed("k")]);
    let expected = json!({"key": "k", "id": 0, "ID_2": 1, "Key_2": 2, "_kafka_offset_2": 3,
        "_pos_2": 4, "a_b": 5, "a_b_2": 6, "_": 7, "größe": 8});
    assert_eq!(rows[0], expected);
}

#[test]
fn the_number_of_columns_their_depth_and_the_size_of_a_row_are_bounded() {
    let mut table = Table::new();
    // Each level uses the next one twice, so the schema expands to 2^40 fields.
    let doubled = (0..40).fold(
        json!({"type": "enum", "name": "T0", "symbols": ["A"]}),
        |inner, n| {
            let fields = [
                field("a", json!(["null", inner])),
                field("b", json!(["null", format!("T{n}")])),
            ];
            json!({"type": "record", "name": format!("T{}", n + 1), "fields": fields})
        },
    );
    let doubled = table.register(Format::Avro, &doubled.to_string());
    let wide = Value::from_iter((0..900).map(|n| field(&format!("f{n}"), "boolean")));
    let item = json!(["null", {"type": "record", "name": "Item", "fields": wide}]);
    let list = table.avro(json!([field(
        "list",
        json!({"type": "array", "items": item})
    )]));
    let deep = (0..30).fold(Value::Null, |inner, _| json!({"a": inner, "b": null}));
    let rows = table.write(&[
        table.typed(doubled, deep),
        table.typed(list, json!({"list": []})),
    ]);
    assert!(rows[0].pointer(&"/a".repeat(16)).unwrap().is_string());
    assert_reason(&rows[1], "more than 2000 columns");

    (table.columns, table.files, table.log) = (Columns::new(), Vec::new(), Vec::new());
    let nulls = table.typed(list, json!({"list": vec![Value::Null; 50_000]}));
    assert_reason(&table.write(&[nulls])[0], "the row would take more than");
}
