//! The columns and values of each schema format, and of Debezium's envelopes.

use ottla_schema::Format;
use serde_json::{Value, json};

use crate::fixture::{Table, assert_reason, framed, value};

fn logical(of: &str, name: &str) -> Value {
    json!({"type": of, "logicalType": name})
}

pub(crate) fn decimal(precision: u8, scale: u8) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
}

#[test]
fn avro_types_have_their_columns() {
    let uuid = json!({"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"});
    let node =
        json!({"type": "record", "name": "N", "fields": [{"name": "next", "type": ["null", "N"]}]});
    let cases = [
        (json!("boolean"), "true", json!("boolean"), json!(true)),
        (json!(["int", "null"]), "-7", json!("int"), json!(-7)),
        (
            json!("bytes"),
            r#""a\u00ff""#,
            json!("binary"),
            json!("0x61ff"),
        ),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}),
            r#""B""#,
            json!("string"),
            json!("B"),
        ),
        (decimal(9, 2), "-0.01", json!("decimal(9, 2)"), json!("-1")),
        (
            decimal(18, 0),
            "999999999999999999",
            json!("decimal(18, 0)"),
            json!("9".repeat(18)),
        ),
        (
            decimal(19, 0),
            "-9999999999999999999",
            json!("decimal(19, 0)"),
            json!(format!("-{}", "9".repeat(19))),
        ),
        (
            decimal(38, 0),
            &"9".repeat(38),
            json!("decimal(38, 0)"),
            json!("9".repeat(38)),
        ),
        (decimal(50, 3), "-1.5", json!("string"), json!("-1.500")),
        (
            uuid,
            r#""00000000-0000-0000-0000-0000000000ff""#,
            json!("uuid"),
            json!(format!("0x{:032x}", 255)),
        ),
        (logical("int", "date"), "-1", json!("date"), json!(-1)),
        (
            logical("int", "time-millis"),
            "5",
            json!("time"),
            json!(5000),
        ),
        (
            logical("long", "timestamp-millis"),
            "5",
            json!("timestamptz"),
            json!(5000),
        ),
        (
            logical("long", "local-timestamp-nanos"),
            "-5000",
            json!("timestamp"),
            json!(-5),
        ),
        (
            json!(["null", "int", "string"]),
            r#""a""#,
            json!({"int": "int", "string": "string"}),
            json!({"string": "a"}),
        ),
        (
            node,
            r#"{"next": {"next": null}}"#,
            json!({"next": "string"}),
            json!({"next": r#"{"next":null}"#}),
        ),
        (
            json!({"type": "record", "name": "Empty", "fields": []}),
            "{}",
            json!("string"),
            json!("{}"),
        ),
    ];
    for (of, written, column, stored) in cases {
        let mut table = Table::new();
        let id = table.avro(json!([{"name": "n", "type": "null"}, {"name": "f", "type": of}]));
        let rows = table.write(&[table.typed(id, format!(r#"{{"n": null, "f": {written}}}"#))]);
        assert_eq!(table.types(), json!({"f": column}));
        assert_eq!(rows, json!([{"f": stored}]));
    }
}

#[test]
fn avro_values_beyond_their_columns_are_errors_or_unmapped() {
    let mut table = Table::new();
    let mut one = |of: Value| table.avro(json!([{"name": "f", "type": of}]));
    let nanos = one(logical("long", "timestamp-nanos"));
    let millis = one(logical("long", "timestamp-millis"));
    let (small, nulls) = (
        one(decimal(2, 0)),
        one(json!({"type": "array", "items": "null"})),
    );
    let map = one(json!({"type": "map", "values": "int"}));
    let rows = table.write(&[
        table.typed(nanos, json!({"f": 1001})),
        table.typed(millis, json!({"f": i64::MAX})),
        value(framed(small, &[2, 100])),
        value(framed(nulls, &[0xfe, 0xff, 0xff, 0xff, 0xff, 0x7f, 0])),
        value(framed(map, b"\x06\x02a\x02\x02b\x04\x02a\x06\0")),
    ]);
    let unmapped = r#"{"/value/f":1001}"#;
    assert_eq!(rows[0], json!({"f": 1, "_kafka_unmapped": unmapped}));
    assert_reason(&rows[1], "at /f: 9223372036854775807 does not fit");
    assert_reason(&rows[2], "100 does not fit the type decimal(2, 0)");
    assert_reason(&rows[3], "the decoded record has over");
    assert_eq!(rows[4], json!({"f_2": [["b", 2], ["a", 3]]}));
}

pub(crate) const PROTO: &str = r#"syntax = "proto3";
    import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
    import "google/protobuf/struct.proto"; import "google/type/date.proto";
    import "confluent/meta.proto"; import "confluent/type/decimal.proto";
    message M {
      enum E { A = 0; B = 1; }
      message Inner { sint64 a = 1; string b = 2; }
      int32 i = 1; uint64 u = 2; optional fixed32 o = 3; E e = 4; repeated float floats = 5;
      map<int32, Inner> map = 6; Inner inner = 7; M again = 8; google.protobuf.Timestamp at = 9;
      google.protobuf.StringValue wrapped = 10; google.protobuf.Struct open = 11;
      google.type.Date day = 12; oneof choice { bool yes = 13; bytes data = 14; }
      confluent.type.Decimal price = 15 [(confluent.field_meta) = {params: [
        {key: "precision", value: "6"}, {key: "scale", value: "2"}]}];
    }"#;
pub(crate) const PROTO_VALUE: &str = r#"{"i": -1, "u": "18446744073709551615", "o": 0, "e": "B",
    "floats": [1.5, 2], "map": {"3": {"a": "-4"}}, "inner": {}, "again": {"i": 1},
    "at": "1970-01-01T00:00:01.000002Z", "wrapped": "", "open": {"x": [true]}, "yes": false,
    "day": {"year": 1970, "month": 2, "day": 1}, "price": {"value": "Dw==", "scale": 1}}"#;

#[test]
fn protobuf_types_have_their_columns() {
    let mut table = Table::new();
    let id = table.register(Format::Protobuf, PROTO);
    let rows = table.write(&[table.typed(id, PROTO_VALUE), table.typed(id, "{}")]);
    let inner = json!({"a": "long", "b": "string"});
    let types = json!({"i": "int", "u": "decimal(20, 0)", "o": "long", "e": "string",
        "floats": ["float"], "map": ["map", "int", inner], "inner": inner, "again": "string",
        "at": "timestamptz", "wrapped": "string", "open": "string", "day": "date",
        "yes": "boolean", "data": "binary", "price": "decimal(6, 2)"});
    assert_eq!(table.types(), types);
    let full = json!({"i": -1, "u": u64::MAX.to_string(), "o": 0, "e": "B", "floats": [1.5, 2.0],
        "map": [[3, {"a": -4, "b": ""}]], "inner": {"a": 0, "b": ""}, "again": r#"{"i":1}"#,
        "at": 1_000_002, "wrapped": "", "open": r#"{"x":[true]}"#, "day": 31, "yes": false,
        "price": "150"});
    let empty = json!({"i": 0, "u": "0", "e": "A", "floats": [], "map": []});
    assert_eq!(rows, json!([full, empty]));
}

#[test]
fn protobuf_is_read_as_its_wire_format_allows() {
    let mut table = Table::new();
    let id = table.register(Format::Protobuf, PROTO);
    let mut in_header = value(*b"\x08\x02");
    let guid = [&[1][..], &[0; 15], &[id as u8], &[4, 0, 0]].concat();
    in_header.headers = vec![(b"__value_schema_id".into(), Some(guid))];
    let rows = table.write(&[
        // A message in two parts with an unknown field, an unknown enum value, an unpacked list.
        value(framed(
            id,
            b"\0\x3a\x02\x08\x02\x20\x07\x3a\x05\x12\x01x\x18\x05\x2d\0\0\x80\x3f",
        )),
        value(framed(id, b"\0\x0a\x01x")),
        value(framed(id, b"\x08\x05")),
        in_header,
    ]);
    assert_eq!(rows[0]["inner"], json!({"a": 1, "b": "x"}));
    assert_eq!(
        [&rows[0]["e"], &rows[0]["floats"]],
        [&json!("7"), &json!([1.0])]
    );
    assert_eq!(rows[0]["_kafka_unmapped"], r#"{"/value/inner/#3":"GAU="}"#);
    assert_reason(&rows[1], "at /i: the field has the wrong wire type");
    assert_eq!(rows[2]["i"], 5, "kafkajs writes no indexes");
    assert_eq!(rows[3]["a"], 1, "the indexes choose the nested message");
}

pub(crate) const JSON_SCHEMA: &str = r##"{"type": "object", "properties": {
    "z": {"type": ["integer", "null"]}, "n": {"type": "number"}, "e": {"enum": ["a", "b"]},
    "at": {"type": "string", "format": "date-time"}, "day": {"type": "string", "format": "date"},
    "time": {"type": "string", "format": "time"}, "any": {}, "tree": {"$ref": "#/$defs/tree"},
    "either": {"oneOf": [{"type": "string"}, {"type": "integer"}]},
    "list": {"anyOf": [{"type": "null"}, {"type": "array", "items": {"type": "boolean"}}]},
    "map": {"type": "object", "additionalProperties": {"type": "integer"}}},
    "$defs": {"tree": {"properties": {"below": {"$ref": "#/$defs/tree"}}}}}"##;
pub(crate) const JSON_VALUE: &str = r#"{"z": 1e3, "n": 2, "e": "a", "day": "1970-01-03",
    "at": "1970-01-01T01:00:01+01:00", "time": "00:00:02Z", "any": [1.50], "either": "x",
    "tree": {"below": {"below": {}}}, "list": [true, null], "map": {"k": 1}}"#;

#[test]
fn json_schema_types_have_their_columns_and_undeclared_properties_are_kept() {
    let mut table = Table::new();
    let id = table.register(Format::Json, JSON_SCHEMA);
    let texts = [
        JSON_VALUE,
        r#"{"a/b": [1], "tree": {"x": 2}, "n": 9007199254740993, "at": "9999-12-31T23:59:59Z"}"#,
        r#"{"z": 1.5}"#,
        r#"{"z": 9223372036854775808}"#,
        r#"{"list": ["yes"]}"#,
        r#"{"day": "1970-01-01T05:00:00"}"#,
    ];
    let rows = table.write(&texts.map(|text| value(framed(id, text.as_bytes()))));
    let types = json!({"z": "long", "n": "double", "e": "string", "at": "timestamptz",
        "day": "date", "time": "time", "any": "string", "tree": {"below": "string"},
        "either": "string", "list": ["boolean"], "map": ["map", "string", "long"]});
    assert_eq!(table.types(), types);
    assert_eq!(table.columns.iceberg_fields()[0]["name"], "z");
    let full = json!({"z": 1000, "n": 2.0, "e": "a", "at": 1_000_000, "day": 2, "time": 2_000_000,
        "any": "[1.50]", "either": "\"x\"", "tree": {"below": r#"{"below":{}}"#},
        "list": [true, null], "map": [["k", 1]]});
    assert_eq!(rows[0], full);
    let unmapped = r#"{"/value/a~1b":[1],"/value/tree/x":2,"/value/n":9007199254740993}"#;
    assert_eq!(rows[1]["_kafka_unmapped"], unmapped);
    assert_eq!(rows[1]["at"], 253_402_300_799_000_000_i64);
    for (row, place) in (2..).zip(["at /z: 1.5", "at /z", "at /list/0", "at /day"]) {
        assert_reason(&rows[row], place);
    }
}

/// Returns a change event as `JsonConverter` writes it.
pub(crate) fn embedded(payload: Value) -> String {
    let field =
        |name: &str, of: &str, logical: &str| json!({"field": name, "type": of, "name": logical});
    let mut price = field("price", "bytes", "org.apache.kafka.connect.data.Decimal");
    price["parameters"] = json!({"scale": "2", "connect.decimal.precision": "10"});
    let mut any = field("any", "struct", "io.debezium.data.VariableScaleDecimal");
    any["fields"] = json!([field("scale", "int32", ""), field("value", "bytes", "")]);
    let fields = json!([
        field("id", "int32", ""),
        field("day", "int32", "io.debezium.time.Date"),
        field("local", "int64", "io.debezium.time.MicroTimestamp"),
        field("zoned", "string", "io.debezium.time.ZonedTimestamp"),
        price,
        any,
    ]);
    let schema = json!({"type": "struct", "fields": [
        {"field": "before", "type": "struct", "fields": fields},
        {"field": "after", "type": "struct", "fields": fields},
        {"field": "source", "type": "struct", "fields": [field("ts_ms", "int64", "")]},
        field("op", "string", ""),
    ]});
    json!({"schema": schema, "payload": payload}).to_string()
}

#[test]
fn embedded_schemas_have_the_logical_types_of_connect_and_debezium() {
    let mut table = Table::new();
    table.options.unwrap_debezium = true;
    let after = json!({"id": 1, "day": 3, "local": 4, "zoned": "1970-01-01T00:00:00.000005Z",
        "price": "/w==", "any": {"scale": 3, "value": "BNI="}});
    let key = json!({"schema": {"type": "struct", "fields": [{"field": "id", "type": "int32"}]},
        "payload": {"id": 1}});
    let rows = table.write(&[
        value(embedded(
            json!({"after": after, "op": "c", "source": {"ts_ms": 9}}),
        ))
        .keyed(key.to_string()),
        value(embedded(json!({"after": {"price": 1.5}, "op": "u"}))),
        value(embedded(json!({"after": {"zoned": "infinity"}, "op": "u"}))),
    ]);
    let types = json!({"key": {"id": "int"}, "id": "int", "day": "date", "local": "timestamp",
        "zoned": "timestamptz", "price": "decimal(10, 2)", "any": "string",
        "_debezium_op": "string", "_debezium_timestamp": "timestamptz"});
    assert_eq!(table.types(), types);
    let created = json!({"key": {"id": 1}, "id": 1, "day": 3, "local": 4, "zoned": 5,
        "price": "-1", "any": "1.234", "_debezium_op": "c", "_debezium_timestamp": 9000});
    assert_eq!(rows[0], created);
    assert_eq!(rows[1]["price"], "150");
    assert_reason(&rows[2], "at /after/zoned");
}

#[test]
fn a_delete_event_has_no_row_in_a_state_and_the_old_row_in_a_log() {
    let price = json!({"type": "bytes", "logicalType": "decimal", "precision": 64, "scale": 2,
        "connect.name": "org.apache.kafka.connect.data.Decimal",
        "connect.parameters": {"scale": "2"}});
    let row = json!({"type": "record", "name": "Value", "fields": [{"name": "id", "type": "int"},
        {"name": "price", "type": ["null", price], "default": null}]});
    let avro = json!({"type": "record", "name": "Envelope", "fields": [
        {"name": "before", "type": ["null", row]}, {"name": "after", "type": ["null", "Value"]},
        {"name": "source", "type": {"type": "record", "name": "S",
            "fields": [{"name": "ts_ms", "type": "long"}]}},
        {"name": "op", "type": "string"}]});
    let proto = "syntax = 'proto3'; message Envelope { Value before = 1; Value after = 2;
        Source source = 3; string op = 4; message Value { int32 id = 1; }
        message Source { int64 ts_ms = 1; } }";
    let row = json!({"oneOf": [{"type": "null"}, {"type": "object", "properties": {
        "id": {"type": "integer", "connect.type": "int32"}}}]});
    let json = json!({"properties": {"before": row, "after": row, "op": {"type": "string"},
        "source": {"properties": {"ts_ms": {"type": "integer"}}}}});
    let schemas = [
        (Format::Avro, avro.to_string()),
        (Format::Protobuf, proto.to_owned()),
        (Format::Json, json.to_string()),
    ];
    for ((format, schema), is_log) in schemas.iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut table = Table::new();
        (table.options.unwrap_debezium, table.options.is_log) = (true, is_log);
        let id = table.register(*format, schema);
        let event = |op: &str, after: Value| {
            let source = json!({"ts_ms": 1});
            table.typed(
                id,
                json!({"before": {"id": 1}, "after": after, "source": source, "op": op}),
            )
        };
        let rows = table.write(&[event("u", json!({"id": 2})), event("d", Value::Null)]);
        let rows = rows.as_array().unwrap().iter();
        let rows = Value::from_iter(rows.map(|row| json!([row["id"], row["_debezium_op"]])));
        let expected = [json!([2, "u"]), json!([1, "d"])];
        assert_eq!(rows, json!(expected[..1 + usize::from(is_log)]));
        assert_eq!(table.types()["id"], "int");
        if *format == Format::Avro {
            assert_eq!(table.types()["price"], "decimal(38, 2)");
        }
    }
}
