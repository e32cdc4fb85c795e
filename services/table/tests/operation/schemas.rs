//! The columns of a real broker's tables, while schemas and the registry change.

use ottla_protocol::schema_id::SchemaId;
use ottla_schema::{Format, Schema};
use ottla_testkit::http::request;
use serde_json::{Value, json};

use super::*;

struct Registered(i32, Schema);

impl Registered {
    fn of(&self, value: Value) -> Vec<u8> {
        [
            &SchemaId::prefix(self.0),
            &self.1.encode(&value.to_string(), None).unwrap()[..],
        ]
        .concat()
    }
}

impl Node {
    fn registry(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        eventually(|| {
            let path = format!("/schema-registry{path}");
            let (status, answer) = request(
                &self.broker.http_address(),
                method,
                &path,
                &body.to_string(),
            )?;
            ensure!(status == 200, "{answer}");
            Ok(serde_json::from_str(&answer)?)
        })
    }

    fn register(&self, subject: &str, format: Format, text: &str) -> Result<Registered> {
        self.registry("PUT", "/config", &json!({"compatibility": "NONE"}))?;
        let body = json!({"schema": text, "schemaType": format});
        let answer = self.registry("POST", &format!("/subjects/{subject}/versions"), &body)?;
        Ok(Registered(
            answer["id"].as_i64().unwrap() as i32,
            Schema::parse(format, text, &[])?,
        ))
    }

    fn avro(&self, subject: &str, fields: Value) -> Result<Registered> {
        let record = json!({"type": "record", "name": "R", "fields": fields});
        self.register(subject, Format::Avro, &record.to_string())
    }

    pub(super) fn put(
        &self,
        partition: i32,
        key: impl Into<Vec<u8>>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        let record = client::Record {
            key: Some(key.into()),
            value: Some(value.as_ref().to_vec()).filter(|it| !it.is_empty()),
            ..client::value_record(&[])
        };
        client::produce(self.broker.bootstrap(), "t", partition, &[record], &[]).map(drop)
    }

    pub(super) fn wait_for_fields(&self, expected: Value) -> Result<()> {
        eventually(|| {
            let found = Value::from(reader::fields(&self.tables())?.1);
            ensure!(found == expected, "{found} instead of {expected}");
            Ok(())
        })
        .with_context(|| self.broker.settings().log_tail())
    }

    pub(super) fn has_fields(&self, expected: Value) -> Result<()> {
        self.wait_for_fields(expected)?;
        self.run("table verify t").map(drop)
    }
}

fn field(name: &str, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": of.into()})
}

#[test]
fn a_key_with_a_new_schema_has_one_row_and_stays_deleted_when_its_tombstone_is_gone() -> Result<()>
{
    let node = Node::start(&[STATE])?;
    let old = node.avro("t-key", json!([field("id", "int")]))?;
    let new = node.avro("t-key", json!([field("id", "long")]))?;
    node.put(1, old.of(json!({"id": 1})), "1")?;
    node.put(1, old.of(json!({"id": 2})), "2")?;
    node.has("1 2")?;
    node.put(0, new.of(json!({"id": 2})), "")?;
    node.put(0, new.of(json!({"id": 1})), "3")?;
    node.has("3")?;
    node.run("topic trim t:0 --before 1 --yes")?;
    let node = node.restart()?;
    node.run("table rebuild t --wait")?;
    node.has("3")?;

    let folder = reader::folder(&node.tables())?;
    node.restore()?;
    eventually(|| node.run("table describe t"))?;
    std::fs::remove_dir_all(folder)?;
    node.has("3")?;

    node.without_store(|| {
        node.put(0, new.of(json!({"id": 1})), "")?;
        node.put(1, new.of(json!({"id": 4})), "4")?;
        node.run("topic trim t:0 --before 3 --yes").map(drop)
    })?;
    node.reports("may have removed deletes")
}

#[test]
fn a_state_table_follows_the_newest_schema_after_the_registry_has_lost_the_oldest() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let total = |scale: u8| {
        let of = json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale});
        field("total", of)
    };
    let first = node.avro(
        "t-value",
        json!([total(2), field("a", "int"), field("x", "int")]),
    )?;
    node.put(0, "1", first.of(json!({"total": 1.5, "a": 1, "x": 1})))?;
    node.has_fields(json!([{"total": "1.50", "a": 1, "x": 1}]))?;
    let renamed = json!({"name": "b", "type": "int", "aliases": ["a"]});
    let added = json!({"name": "c", "type": "int", "default": 7});
    let second = node.avro("t-value", json!([total(4), renamed, added]))?;
    let third = node.avro(
        "t-value",
        json!([total(4), renamed, added, field("x", "int")]),
    )?;
    for query in ["", "?permanent=true"] {
        node.registry(
            "DELETE",
            &format!("/subjects/t-value/versions/1{query}"),
            &json!({}),
        )?;
    }
    let node = node.restart()?;
    node.put(
        0,
        "2",
        third.of(json!({"total": 2.125, "b": 2, "c": 2, "x": 2})),
    )?;
    node.put(0, "3", second.of(json!({"total": 3, "b": 3, "c": 3})))?;
    node.has_fields(json!([
        {"total": "1.5000", "b": 1, "c": 7, "x": 1},
        {"total": "2.1250", "b": 2, "c": 2, "x": 2},
        {"total": "3.0000", "b": 3, "c": 3, "x": null},
    ]))?;
    node.reports("column x was dropped and added again")
}

#[test]
fn a_rebuild_converts_errors_and_keeps_rows_whose_records_are_gone() -> Result<()> {
    let node = Node::start(&[LOG])?;
    let own = node.avro(
        "t-value",
        json!([field("a", json!({"type": "array", "items": "int"}))]),
    )?;
    let foreign = node.avro("other-value", json!([field("b", "int")]))?;
    node.put(0, "1", own.of(json!({"a": [1, 2]})))?;
    node.put(0, "2", foreign.of(json!({"b": 2})))?;
    node.reports("tables_have_errors")?;
    node.has_fields(json!([{"a": [1, 2]}]))?;
    eventually(|| {
        ensure!(
            node.broker
                .http_get("/metrics")?
                .1
                .contains("\nottla_table_error_records 1")
        );
        Ok(())
    })?;
    node.run("topic trim t:0 --before 2 --yes")?;
    node.avro("t-value", json!([field("b", "int")]))?;
    node.run("table rebuild t --wait")?;
    node.has_fields(json!([{"a": [1, 2], "b": null}, {"a": null, "b": 2}]))?;
    node.has_no_problem()
}

#[test]
fn a_cell_that_does_not_fit_is_null_and_named_until_its_row_is_replaced() -> Result<()> {
    let node = Node::start(&[STATE, ("cleanup.policy", "compact")])?;
    let time = json!({"type": "string", "connect.name": "io.debezium.time.ZonedTimestamp"});
    let schema = node.avro("t-value", json!([field("id", "int"), field("ends", time)]))?;
    node.put(0, "1", schema.of(json!({"id": 1, "ends": "infinity"})))?;
    node.put(
        0,
        "2",
        schema.of(json!({"id": 2, "ends": "1970-01-01T00:00:00Z"})),
    )?;
    node.wait_for_fields(json!([{"id": 1, "ends": null}, {"id": 2, "ends": 0}]))?;
    node.reports("column ends is NULL")?;
    ensure!(node.run("table describe t")?.contains("ends"));
    let verified = ottla(node.broker.bootstrap(), "table verify t")?;
    ensure!(verified.status.code() == Some(8) && verified.stdout.contains("may differ"));
    node.put(0, "1", "")?;
    node.has_fields(json!([{"id": 2, "ends": 0}]))?;
    node.has_no_problem()
}

#[test]
fn plain_json_gets_inferred_columns_also_in_rows_that_only_the_table_has() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.put(0, "1", r#"{"n":1,"tags":[1]}"#)?;
    node.has(r#"{"n":1,"tags":[1]}"#)?;
    node.run("topic trim t:0 --before 1 --yes")?;
    node.configure("ottla.table.value.infer", "true")?;
    node.has_fields(json!([{"n": 1, "tags": [1]}]))?;
    node.put(
        0,
        "2",
        r#"{"n": 2.5, "user": {"name": "Ada"}, "tags": null}"#,
    )?;
    node.has_fields(json!([
        {"n": 1.0, "tags": [1], "user": null},
        {"n": 2.5, "tags": null, "user": {"name": "Ada"}},
    ]))
}

#[test]
fn a_null_payload_of_connects_json_converter_deletes_its_row() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let schema = json!({"type": "struct", "fields": [{"field": "n", "type": "int32"}]});
    let value = |payload: Value| json!({"schema": schema, "payload": payload}).to_string();
    node.put(0, "1", value(json!({"n": 1})))?;
    node.put(0, "2", value(json!({"n": null})))?;
    node.has_fields(json!([{"n": 1}, {"n": null}]))?;
    node.put(0, "1", value(Value::Null))?;
    node.has_fields(json!([{"n": null}]))?;
    let node = node.restart()?;
    node.run("table rebuild t --wait")?;
    node.has_fields(json!([{"n": null}]))
}

#[test]
fn values_without_an_id_take_the_named_subject_and_message() -> Result<()> {
    let protobuf = "syntax = \"proto3\"; message A { string s = 1; } message B { int32 n = 1; }";
    let json = r#"{"type": "object", "properties": {"n": {"type": "integer"}}}"#;
    for (format, text, value) in [
        (Format::Protobuf, protobuf, "\x08\x07"),
        (Format::Json, json, r#"{"n": 7}"#),
    ] {
        let named = [
            ("ottla.table.value.subject", "s"),
            ("ottla.table.value.message", "B"),
        ];
        let node = Node::start(&named)?;
        node.register("s", format, text)?;
        node.configure(STATE.0, STATE.1)?;
        node.put(0, "1", value)?;
        node.has_fields(json!([{"n": 7}]))?;
        node.registry("DELETE", "/subjects/s", &json!({}))?;
        node.run("table rebuild t --wait")?;
        node.has_fields(json!([{"n": 7}]))?;
    }
    Ok(())
}

#[test]
fn equal_keys_of_two_tables_are_two_rows_and_another_primary_key_is_reported() -> Result<()> {
    let node = Node::start(&[STATE, ("ottla.table.format", "debezium")])?;
    let record =
        |name: &str, fields: &[Value]| json!({"type": "record", "name": name, "fields": fields});
    let row = record("Row", &[field("id", "int"), field("no", "int")]);
    let source = record("Source", &[field("table", "string")]);
    let event = node.avro(
        "t-value",
        json!([
            field("after", row),
            field("source", source),
            field("op", "string")
        ]),
    )?;
    let insert = |table: &str, column: &str, row: Value| {
        let key = record(&format!("{table}.Key"), &[field(column, "int")]);
        let key = node.register("t-key", Format::Avro, &key.to_string())?;
        let value = json!({"op": "c", "after": row, "source": {"table": table}});
        node.put(0, key.of(json!({column: row[column]})), event.of(value))
    };
    insert("orders", "id", json!({"id": 1, "no": 5}))?;
    insert("users", "id", json!({"id": 1, "no": 6}))?;
    node.has_fields(json!([{"id": 1, "no": 5}, {"id": 1, "no": 6}]))?;
    insert("users", "no", json!({"id": 2, "no": 1}))?;
    node.reports("the primary key has changed")
}

#[test]
fn a_rebuild_of_a_log_table_keeps_the_names_of_its_columns_and_its_large_integers() -> Result<()> {
    let node = Node::start(&[LOG, ("ottla.table.value.infer", "true")])?;
    let text = node.avro("t-value", json!([field("n", "string")]))?;
    node.put(0, "1", json!({"n": i64::MAX}).to_string())?;
    node.put(0, "2", text.of(json!({"n": "x"})))?;
    let mut rows = vec![
        json!({"n": i64::MAX, "n_2": null}),
        json!({"n": null, "n_2": "x"}),
    ];
    node.has_fields(rows.clone().into())?;
    node.run("topic trim t:0 --before 1 --yes")?;
    node.put(0, "3", r#"{"n": 0.5}"#)?;
    node.run("table rebuild t --wait")?;
    rows.push(json!({"n": null, "n_2": null}));
    node.wait_for_fields(rows.into())?;
    node.reports("column n is NULL")
}

#[test]
fn a_key_that_gains_a_field_with_a_default_keeps_its_row() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let with_default = |name| json!({"name": name, "type": "int", "default": 0});
    let old = node.avro("t-key", json!([field("id", "int")]))?;
    let new = node.avro("t-key", json!([with_default("id"), with_default("region")]))?;
    node.put(0, new.of(json!({"id": 0, "region": 0})), "1")?;
    node.put(0, new.of(json!({"id": 0, "region": 1})), "2")?;
    node.has("1 2")?;
    node.put(0, old.of(json!({"id": 0})), "3")?;
    node.has("2 3").map(drop)
}

#[test]
fn a_later_default_of_an_added_key_field_changes_no_key() -> Result<()> {
    let region = |default: Option<&str>| {
        let mut region = field("region", json!(["string", "null"]));
        if let Some(default) = default {
            region["default"] = default.into();
        }
        json!([field("id", "int"), region])
    };
    for later in [Some("us"), None] {
        let node = Node::start(&[STATE])?;
        let first = node.avro("t-key", json!([field("id", "int")]))?;
        let second = node.avro("t-key", region(Some("eu")))?;
        let third = node.avro("t-key", region(later))?;
        node.put(0, first.of(json!({"id": 1})), "old")?;
        node.put(0, third.of(json!({"id": 2, "region": "eu"})), "deleted")?;
        node.has("old deleted")?;
        node.put(0, second.of(json!({"id": 2, "region": "eu"})), "")?;
        node.put(0, third.of(json!({"id": 1, "region": "us"})), "us")?;
        node.put(0, third.of(json!({"id": 1, "region": null})), "null")?;
        node.has("old us null")?;
        node.put(0, third.of(json!({"id": 1, "region": "eu"})), "eu")?;
        node.has("us null eu")?;
    }
    Ok(())
}

#[test]
fn a_record_within_a_key_may_gain_a_field_with_a_default() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let put = |fields: Value, user: Value, value: &str| {
        let inner = json!({"type": "record", "name": "User", "fields": fields});
        let key = node.avro("t-key", json!([field("user", inner)]))?;
        node.put(0, key.of(json!({"user": user})), value)
    };
    put(json!([field("id", "int")]), json!({"id": 1}), "old")?;
    let region = json!({"name": "region", "type": "int", "default": 7});
    put(
        json!([field("id", "int"), region]),
        json!({"id": 1, "region": 7}),
        "new",
    )?;
    node.has("new").map(drop)
}

#[test]
fn a_nested_field_of_another_type_gets_the_second_column_and_a_placeholder_is_named() -> Result<()>
{
    let node = Node::start(&[STATE])?;
    let version = |of: &str| {
        let inner = json!({"type": "record", "name": "S", "fields": [field("p", of)]});
        node.avro(
            "t-value",
            json!([field("s", inner), field("big", "string")]),
        )
    };
    node.put(
        0,
        "1",
        version("int")?.of(json!({"s": {"p": 1}, "big": "b"})),
    )?;
    let flattened = json!({"s": {"p": "x"}, "big": "__debezium_unavailable_value"});
    node.put(0, "2", version("string")?.of(flattened))?;
    node.wait_for_fields(json!([
        {"s": {"p": 1, "p_2": null}, "big": "b"},
        {"s": {"p": null, "p_2": "x"}, "big": null},
    ]))?;
    node.reports("column big is NULL")
}

#[test]
fn a_wrong_message_does_not_replace_the_only_copy_of_a_value() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.register(
        "s",
        Format::Protobuf,
        "syntax = \"proto3\"; message A { bool b = 1; }",
    )?;
    node.put(0, "1", "\x08\x07")?;
    node.has("\x08\x07")?;
    node.run("topic trim t:0 --before 1 --yes")?;
    node.configure("ottla.table.value.subject", "s")?;
    node.run("table rebuild t --wait")?;
    node.has("\x08\x07").map(drop)
}

#[test]
fn a_field_that_the_named_subject_declares_late_has_its_values_and_not_its_default() -> Result<()> {
    let register = |node: &Node, properties: Value| {
        let schema = json!({"type": "object", "properties": properties});
        node.register("s", Format::Json, &schema.to_string())
    };
    let number = json!({"type": "integer"});
    let node = Node::start(&[
        ("ottla.table.value.subject", "s"),
        ("ottla.table.renames", "a:b"),
    ])?;
    register(&node, json!({"a": number}))?;
    node.configure(STATE.0, STATE.1)?;
    node.put(0, "1", r#"{"a": 1, "d": 5}"#)?;
    node.put(0, "2", r#"{"a": 2}"#)?;
    node.has_fields(json!([{"a": 1}, {"a": 2}]))?;
    let added = json!({"type": "integer", "default": 7});
    register(&node, json!({"a": number, "d": added}))?;
    node.put(0, "3", r#"{"a": 3, "d": 6}"#)?;
    node.has_fields(json!([{"a": 1, "d": 5}, {"a": 2, "d": 7}, {"a": 3, "d": 6}]))?;
    register(&node, json!({"b": number, "d": added}))?;
    node.put(0, "1", r#"{"b": 4, "d": 8}"#)?;
    let rows = json!([{"b": 2, "d": 7}, {"b": 3, "d": 6}, {"b": 4, "d": 8}]);
    node.has_fields(rows.clone())?;
    node.run("table rebuild t --wait")?;
    node.has_fields(rows)
}

#[test]
fn a_nested_field_follows_its_aliases() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let names = ["zip", "postcode", "code"];
    for (at, name) in names.into_iter().enumerate() {
        let aliases = &names[at.saturating_sub(1)..at];
        let fields = json!([{"name": name, "type": "int", "aliases": aliases}]);
        let inner = json!({"type": "record", "name": "Address", "fields": fields});
        let schema = node.avro("t-value", json!([field("to", inner)]))?;
        node.put(0, name, schema.of(json!({"to": {name: at}})))?;
        node.has_fields((0..=at).map(|it| json!({"to": {name: it}})).collect())?;
    }
    Ok(())
}

#[test]
fn keys_that_cannot_be_matched_with_their_rows_are_reported() -> Result<()> {
    let key = |node: &Node, subject: &str, name: &str, column: &str| {
        let schema = json!({"type": "record", "name": name, "fields": [field(column, "int")]});
        let schema = node.register(subject, Format::Avro, &schema.to_string())?;
        node.put(0, schema.of(json!({column: 1})), "value")
    };
    for (name, column) in [("Renamed", "id"), ("Key", "renamed")] {
        let node = Node::start(&[STATE])?;
        key(&node, "t-key", "Key", "id")?;
        node.has("value")?;
        node.has_no_problem()?;
        key(&node, "t-key", name, column)?;
        node.reports("may have been renamed without an alias")?;
    }
    let node = Node::start(&[STATE])?;
    key(&node, "other-key", "Key", "id")?;
    node.reports("a schema is unknown")?;
    client::produce(
        node.broker.bootstrap(),
        "t",
        0,
        &[client::value_record(b"x")],
        &[],
    )?;
    node.reports("records without a key have no row")
}

#[test]
fn an_applications_own_schema_and_payload_are_inferred_like_other_properties() -> Result<()> {
    let node = Node::start(&[LOG, ("ottla.table.value.infer", "true")])?;
    let document = json!({"schema": {"type": "order"}, "payload": {"n": 2}});
    node.put(0, "1", document.to_string())?;
    node.has_fields(json!([document]))
}

#[test]
fn a_key_whose_schema_id_is_in_a_header_has_the_row_of_the_same_key_with_a_prefix() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let schema = node.avro("t-key", json!([field("id", "int")]))?;
    let mut id = schema.of(json!({"id": 1}));
    node.put(0, id.clone(), "old")?;
    let record = client::Record {
        key: Some(id.split_off(SchemaId::prefix(schema.0).len())),
        headers: vec![("__key_schema_id".to_owned(), Some(id))],
        ..client::value_record(b"new")
    };
    client::produce(node.broker.bootstrap(), "t", 0, &[record], &[])?;
    node.has("new").map(drop)
}

#[test]
fn a_default_does_not_replace_a_property_that_the_records_own_schema_lacks() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let register = |properties: Value| {
        let schema = json!({"type": "object", "properties": properties});
        node.register("t-value", Format::Json, &schema.to_string())
    };
    let number = json!({"type": "integer", "default": 7});
    let old = register(json!({"a": number}))?;
    node.put(0, "1", old.of(json!({"a": 1, "b": 5})))?;
    node.put(0, "2", old.of(json!({"a": 2})))?;
    node.put(
        0,
        "3",
        register(json!({"a": number, "b": number}))?.of(json!({"a": 3, "b": 6})),
    )?;
    node.wait_for_fields(json!([{"a": 1, "b": null}, {"a": 2, "b": 7}, {"a": 3, "b": 6}]))?;
    node.reports("column b is NULL where a record has it")
}

#[test]
fn a_property_that_only_a_later_schema_declares_is_reported_without_a_default_too() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let put = |declared: &str, value: Value| {
        let schema = json!({"type": "object", "properties": {declared: {"type": "integer"}}});
        let schema = node.register("t-value", Format::Json, &schema.to_string())?;
        node.put(0, declared, schema.of(value))
    };
    put("a", json!({"a": 1, "b": 5}))?;
    node.has_fields(json!([{"a": 1}]))?;
    put("b", json!({"b": 6}))?;
    node.reports("column b is NULL where a record has it")
}

#[test]
fn the_newest_version_of_a_subject_may_have_the_lowest_id() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let fields = json!([
        {"name": "b", "type": "int", "aliases": ["a"]},
        {"name": "c", "type": "int", "default": 7},
    ]);
    node.avro("other-value", fields.clone())?;
    let old = node.avro("t-value", json!([field("a", "int")]))?;
    let new = node.avro("t-value", fields)?;
    ensure!(new.0 < old.0);
    node.put(0, "1", old.of(json!({"a": 1})))?;
    node.put(0, "2", new.of(json!({"b": 2, "c": 2})))?;
    node.has_fields(json!([{"b": 1, "c": 7}, {"b": 2, "c": 2}]))
}

#[test]
fn an_alias_that_is_added_after_its_rename_still_finds_the_old_values() -> Result<()> {
    let node = Node::start(&[STATE])?;
    let renamed = |aliases: &[&str]| {
        let field = json!({"name": "b", "type": "long", "default": 0, "aliases": aliases});
        node.avro("t-value", json!([field]))
    };
    let old = node.avro("t-value", json!([field("a", "int")]))?;
    node.put(0, "1", old.of(json!({"a": 1})))?;
    node.put(0, "2", renamed(&[])?.of(json!({"b": 2})))?;
    node.has_fields(json!([{"a": 1, "b": 0}, {"a": null, "b": 2}]))?;
    node.put(0, "2", renamed(&["a"])?.of(json!({"b": 3})))?;
    node.has_fields(json!([{"a": 1, "b": 1}, {"a": null, "b": 3}]))
}

#[test]
fn a_rebuild_names_a_new_column_that_it_cannot_fill_in_rows_whose_records_are_gone() -> Result<()> {
    let node = Node::start(&[("ottla.table.value.subject", "s")])?;
    let register = |properties: Value| {
        let schema = json!({"type": "object", "properties": properties});
        node.register("s", Format::Json, &schema.to_string())
    };
    let number = json!({"type": "integer"});
    register(json!({"a": number}))?;
    node.configure(LOG.0, LOG.1)?;
    node.put(0, "1", r#"{"a": 1, "b": 5}"#)?;
    node.put(0, "2", r#"{"a": 2, "b": 6}"#)?;
    node.has_fields(json!([{"a": 1}, {"a": 2}]))?;
    node.run("topic trim t:0 --before 1 --yes")?;
    register(json!({"a": number, "b": number}))?;
    node.run("table rebuild t --wait")?;
    node.wait_for_fields(json!([{"a": 1, "b": null}, {"a": 2, "b": 6}]))?;
    node.reports("column b is NULL where a record has it")
}

#[test]
fn a_subject_that_moves_inferred_values_to_a_second_column_is_reported() -> Result<()> {
    let node = Node::start(&[LOG, ("ottla.table.value.infer", "true")])?;
    node.put(0, "1", r#"{"a": 1}"#)?;
    node.has_fields(json!([{"a": 1}]))?;
    let schema = json!({"type": "object", "properties": {"a": {"type": "number"}}});
    node.register("s", Format::Json, &schema.to_string())?;
    node.configure("ottla.table.value.subject", "s")?;
    node.wait_for_fields(json!([{"a": null, "a_2": 1.0}]))?;
    node.run("table rebuild t --wait")?;
    ensure!(node.run("table verify t").is_err());
    node.reports("column a has another type in the subject")
}

#[test]
fn a_key_with_the_same_payload_keeps_its_row_in_a_new_schema_or_is_reported() -> Result<()> {
    let json = |more: Value| {
        let properties = if more.is_null() {
            json!({"id": {"type": "integer"}})
        } else {
            json!({"id": {"type": "integer"}, "t": more})
        };
        (
            Format::Json,
            json!({"type": "object", "properties": properties}).to_string(),
        )
    };
    let protobuf = |more: &str| {
        let text = format!("syntax = \"proto3\"; message K {{ int32 id = 1; {more} }}");
        (Format::Protobuf, text)
    };
    let with_enum = |values: &str| protobuf(&format!("enum E {{ {values} }} E e = 2;"));
    let with_default = json!({"type": "integer", "default": 3});
    let dated = json!({"type": "string", "format": "date"});
    let day = r#"{"id":1,"t":"2020-01-01"}"#;
    let message = "\0\x08\x01";
    for (old, new, payload, keeps_row) in [
        (json(Value::Null), json(with_default), r#"{"id":1}"#, true),
        (json(Value::Null), json(dated.clone()), day, false),
        (json(json!({"type": "string"})), json(dated), day, false),
        (
            protobuf(""),
            protobuf("repeated int32 r = 2;"),
            message,
            true,
        ),
        (
            with_enum("A = 0;"),
            with_enum("A = 0; B = 1;"),
            message,
            true,
        ),
        (with_enum("A = 0;"), with_enum("B = 0;"), message, false),
    ] {
        let node = Node::start(&[STATE])?;
        for ((format, text), value) in [(old, "old"), (new, "new")] {
            let id = node.register("t-key", format, &text)?.0;
            node.put(
                0,
                [&SchemaId::prefix(id), payload.as_bytes()].concat(),
                value,
            )?;
        }
        match keeps_row {
            true => drop(node.has("new")?),
            false => node.reports("may decode to other values")?,
        }
    }
    Ok(())
}

#[test]
fn a_large_integer_that_becomes_a_double_is_reported() -> Result<()> {
    let node = Node::start(&[STATE])?;
    for (of, number) in [("long", (1_i64 << 53) + 1), ("double", 1)] {
        let schema = node.avro("t-value", json!([field("n", of)]))?;
        node.put(0, of, schema.of(json!({"n": number})))?;
    }
    node.reports("column n has another type")
}

#[test]
fn an_unsigned_number_that_gets_wider_stays_one_column() -> Result<()> {
    let node = Node::start(&[STATE])?;
    for of in ["uint32", "uint64"] {
        let text = format!("syntax = \"proto3\"; message A {{ {of} u = 1; }}");
        node.put(
            0,
            of,
            node.register("t-value", Format::Protobuf, &text)?
                .of(json!({"u": 5})),
        )?;
    }
    eventually(|| {
        let (names, rows) = reader::fields(&node.tables())?;
        ensure!(
            names == ["u"] && rows.len() == 2 && rows[0] == rows[1],
            "{rows:?}"
        );
        Ok(())
    })
}
