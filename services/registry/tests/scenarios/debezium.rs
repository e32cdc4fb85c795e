//! Tests with the schemas that Debezium registers for a PostgreSQL table through Confluent's
//! converters, formatted as those print them. Covers every common column type, and then a changed
//! table.

use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::Deleted;

use super::*;

const SUBJECT: &str = "db.public.items-value";

/// A column's name, its Avro type, and its Protobuf declaration, in which `@` stands for the name
/// and number.
type Column = (&'static str, Value, String);

fn named(base: &str, name: &str) -> Value {
    json!({"type": base, "connect.version": 1, "connect.name": format!("io.debezium.{name}")})
}

fn with_params(kind: &str, params: &[(&str, &str)]) -> String {
    let one =
        |(key, value): &(&str, &str)| format!("{{\n value: \"{value}\",\n key: \"{key}\"\n }}");
    let params = Vec::from_iter(params.iter().map(one)).join(",\n");
    format!("{kind} @ [(confluent.field_meta) = {{\n params: [\n{params}\n ]\n }}]")
}

fn smallint(name: &'static str) -> Column {
    let avro = json!({"type": "int", "connect.type": "int16"});
    (
        name,
        avro,
        with_params("int32", &[("connect.type", "int16")]),
    )
}

fn numeric(name: &'static str, precision: i32, scale: i32) -> Column {
    let [digits, places] = [precision, scale].map(|number| number.to_string());
    let avro = json!({
        "type": "bytes", "scale": scale, "precision": precision, "connect.version": 1,
        "connect.parameters": {"scale": places, "connect.decimal.precision": digits},
        "connect.name": "org.apache.kafka.connect.data.Decimal", "logicalType": "decimal",
    });
    let params = [("precision", digits.as_str()), ("scale", places.as_str())];
    (name, avro, with_params("confluent.type.Decimal", &params))
}

fn plain(name: &'static str, avro: impl Into<Value>, protobuf: &str) -> Column {
    (name, avro.into(), format!("{protobuf} @"))
}

fn table() -> Vec<Column> {
    let free = json!({
        "type": "record", "name": "VariableScaleDecimal", "namespace": "io.debezium.data",
        "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}],
    });
    let day = json!({"type": "int", "connect.version": 1, "logicalType": "date"});
    vec![
        smallint("qty"),
        numeric("price", 10, 2),
        plain("id", "long", "int64"),
        plain("count", "int", "int32"),
        plain("weight", "float", "float"),
        plain("ratio", "double", "double"),
        plain("deleted", "boolean", "bool"),
        plain("title", "string", "string"),
        plain("image", "bytes", "bytes"),
        plain("free", free, "VariableScaleDecimal"),
        plain(
            "free_too",
            "io.debezium.data.VariableScaleDecimal",
            "VariableScaleDecimal",
        ),
        plain("born", named("int", "time.Date"), "int32"),
        plain("day", day, "google.type.Date"),
        plain("opens", named("long", "time.MicroTime"), "int64"),
        plain(
            "made",
            named("long", "time.MicroTimestamp"),
            "google.protobuf.Timestamp",
        ),
        plain("seen", named("string", "time.ZonedTimestamp"), "string"),
        plain("lasts", named("long", "time.MicroDuration"), "int64"),
        plain("uuid", named("string", "data.Uuid"), "string"),
        plain("doc", named("string", "data.Json"), "string"),
        plain("mood", named("string", "data.Enum"), "string"),
        plain("bits", named("bytes", "data.Bits"), "bytes"),
        plain(
            "labels",
            json!({"type": "array", "items": ["null", "string"]}),
            "repeated string",
        ),
        plain(
            "attributes",
            json!({"type": "map", "values": "string"}),
            "repeated AttributesEntry",
        ),
        plain("__deleted", "string", "string"),
    ]
}

fn avro(columns: &[Column]) -> Value {
    let field =
        |name: &str, of: &Value| json!({"name": name, "type": ["null", of], "default": null});
    let fields = Vec::from_iter(columns.iter().map(|(name, of, _)| field(name, of)));
    let value = json!({"type": "record", "name": "Value", "fields": fields});
    let op = json!({"name": "op", "type": "string"});
    let envelope = json!({
        "type": "record", "name": "Envelope", "namespace": "db.public.items",
        "fields": [field("before", &value), field("after", &json!("Value")), op],
        "connect.version": 2, "connect.name": "db.public.items.Envelope",
    });
    json!({"schema": envelope.to_string()})
}

fn protobuf(columns: &[Column]) -> Value {
    let field = |((name, _, declared), number): (&Column, i32)| {
        declared.replace('@', &format!("{name} = {number}")) + ";\n"
    };
    let fields = String::from_iter(columns.iter().zip(1..).map(field));
    let text = format!(
        r#"syntax = "proto3";
        package db.public.items;
        import "confluent/type/decimal.proto";
        import "google/type/date.proto";
        import "google/protobuf/timestamp.proto";
        message Envelope {{
          Value before = 1;
          Value after = 2;
          string op = 3;
          message Value {{
            {fields}
            message VariableScaleDecimal {{ int32 scale = 1; bytes value = 2; }}
            message AttributesEntry {{ string key = 1; string value = 2; }}
          }}
        }}"#
    );
    json!({"schemaType": "PROTOBUF", "schema": text})
}

#[test]
fn a_table_and_its_changes_are_registered_found_and_decoded() {
    let mut changed = table();
    changed[0] = plain("qty", "int", "int32");
    changed[1] = numeric("price", 12, 4);
    changed.push(smallint("rank"));
    for request in [avro, protobuf] {
        let mut log = Log::default();
        for (columns, id) in [(table(), 1), (changed.clone(), 2), (table(), 1)] {
            let schema = serde_json::from_value(request(&columns)).unwrap();
            let command = Register {
                subject: SUBJECT.into(),
                schema,
                normalize: false,
                force: false,
            };
            let decision = command.decide(&log.view()).unwrap();
            log.append(decision.records);
            let found = log
                .view()
                .lookup(SUBJECT, &command.schema, false, Deleted::Without);
            assert_eq!((decision.reply.id, found.unwrap().id), (id, id));
            let schema = log.view().schema(SchemaId::Number(id)).unwrap();
            let row = r#"{"after":{"qty":7,"deleted":true,"__deleted":"false"},"op":"c"}"#;
            let read = schema.decode(&schema.encode(row, None).unwrap()).unwrap();
            let read: Value = serde_json::from_str(&read).unwrap();
            let cells = ["qty", "deleted", "__deleted"].map(|name| &read["after"][name]);
            assert_eq!(json!(cells), json!([7, true, "false"]));
        }
    }
}
