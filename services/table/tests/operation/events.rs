//! Debezium's events that do not describe their table completely.

use serde_json::{Value, json};

use super::*;

const DEBEZIUM: (&str, &str) = ("ottla.table.format", "debezium");

/// The events of one PostgreSQL table, whose key is its column `id`.
struct Connector<'a> {
    node: &'a Node,
    has_schemas: bool,
    prefix: &'static str,
    table: &'static str,
    position: i64,
    partition: i32,
    /// The value of `source.snapshot`. The position does not advance during a snapshot.
    snapshot: &'static str,
}

impl Connector<'_> {
    fn of(node: &Node) -> Connector<'_> {
        Connector {
            node,
            has_schemas: true,
            prefix: "shop",
            table: "orders",
            position: 0,
            partition: 0,
            snapshot: "false",
        }
    }

    /// Returns Connect's schema of these cells, and their JSON in this order.
    fn record(name: &str, cells: &[(&str, Value)]) -> (Value, String) {
        let type_of = |it: &Value| if it.is_string() { "string" } else { "int64" };
        let field = |(name, it): &(&str, Value)| json!({"field": name, "type": type_of(it)});
        let fields = Vec::from_iter(cells.iter().map(field));
        let cells = Vec::from_iter(cells.iter().map(|(name, it)| format!("{name:?}:{it}")));
        (
            json!({"field": name, "name": name, "type": "struct", "fields": fields}),
            format!("{{{}}}", cells.join(",")),
        )
    }

    fn encode(&self, (schema, payload): (Value, String)) -> Vec<u8> {
        match self.has_schemas {
            true => format!(r#"{{"schema":{schema},"payload":{payload}}}"#).into(),
            false => payload.into(),
        }
    }

    fn key(&self, cells: &[(&str, Value)]) -> Vec<u8> {
        self.encode(Self::record(
            &format!("{}.{}.Key", self.prefix, self.table),
            cells,
        ))
    }

    fn send(&mut self, operation: &str, row: &[(&str, Value)]) -> Result<()> {
        self.position += i64::from(self.snapshot != "true");
        let source = [
            ("connector", json!("postgresql")),
            ("name", json!(self.prefix)),
            ("table", json!(self.table)),
            ("snapshot", json!(self.snapshot)),
            ("ts_ms", json!(1)),
            ("lsn", json!(self.position)),
        ];
        let (after, source) = (Self::record("after", row), Self::record("source", &source));
        let fields = json!([after.0, source.0, {"field": "op", "type": "string"}]);
        let payload = format!(
            r#"{{"op":"{operation}","after":{},"source":{}}}"#,
            after.1, source.1
        );
        let key = Some(&row[..1]).filter(|it| it[0].0 == "id");
        let record = client::Record {
            key: key.map(|it| self.key(it)),
            ..client::value_record(
                &self.encode((json!({"type": "struct", "fields": fields}), payload)),
            )
        };
        client::produce(
            self.node.broker.bootstrap(),
            "t",
            self.partition,
            &[record],
            &[],
        )
        .map(drop)
    }

    fn snapshot(&mut self, ids: &[i64]) -> Result<()> {
        self.snapshot = "first";
        for id in ids {
            self.send("r", &[("id", json!(id))])?;
            self.snapshot = "true";
        }
        Ok(())
    }
}

#[test]
fn rows_that_a_second_snapshot_lacks_are_reported_until_they_are_deleted() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    for _ in 0..2 {
        connector.snapshot(&[1, 2, 3])?;
    }
    node.has_fields(json!([{"id": 1}, {"id": 2}, {"id": 3}]))?;
    node.has_no_problem()?;
    connector.snapshot(&[1, 3])?;
    node.wait_for_fields(json!([{"id": 2}, {"id": 1}, {"id": 3}]))?;
    node.reports("a new snapshot has not sent some older rows")?;
    ensure!(node.run("table verify t").is_err());
    node.put(0, connector.key(&[("id", json!(2))]), "")?;
    node.has_fields(json!([{"id": 1}, {"id": 3}]))?;
    node.has_no_problem()
}

#[test]
fn a_snapshot_of_a_table_and_of_its_partitions_is_reported() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    for table in ["orders", "orders_2026"] {
        connector.table = table;
        connector.snapshot(&[1])?;
    }
    node.reports("both a table and its partitions")
}

#[test]
fn a_source_without_a_primary_key_is_reported() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    Connector::of(&node).send("c", &[("n", json!(1))])?;
    node.reports("the source has no primary key")?;
    ensure!(node.run("table verify t").is_err());
    Ok(())
}

#[test]
fn a_column_of_postgres_that_has_moved_to_the_end_is_a_new_one() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    connector.send(
        "c",
        &[("id", json!(1)), ("a", json!(10)), ("b", json!("x"))],
    )?;
    connector.send(
        "c",
        &[("id", json!(2)), ("b", json!("y")), ("a", json!(20))],
    )?;
    node.wait_for_fields(json!([{"id": 1, "b": "x", "a": null}, {"id": 2, "b": "y", "a": 20}]))?;
    node.reports("column a has moved")
}

#[test]
fn events_without_schemas_keep_large_binary_values_and_name_a_renamed_column() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM, ("ottla.table.value.infer", "true")])?;
    let mut connector = Connector {
        has_schemas: false,
        ..Connector::of(&node)
    };
    let placeholder = json!("X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==");
    connector.send(
        "c",
        &[("id", json!(1)), ("big", json!("AAE=")), ("n", json!(1))],
    )?;
    connector.send(
        "u",
        &[("id", json!(1)), ("big", placeholder), ("n", json!(2))],
    )?;
    connector.send(
        "c",
        &[("id", json!(2)), ("big", json!("")), ("m", json!(3))],
    )?;
    node.reports("add n:m to ottla.table.renames")?;
    node.configure("ottla.table.renames", "n:m")?;
    node.has_fields(json!([{"id": 1, "big": "AAE=", "m": 2}, {"id": 2, "big": "", "m": 3}]))?;
    node.has_no_problem()
}

#[test]
fn events_that_give_a_row_another_identity_are_reported() -> Result<()> {
    type Change = fn(&mut Connector<'_>);
    let cases: [(bool, Change, &str, &str); 5] = [
        (false, |it| it.has_schemas = true, "u", "or its encoding"),
        (true, |it| it.has_schemas = false, "u", "or its encoding"),
        (true, |it| it.table = "sales", "u", "may have been renamed"),
        (true, |it| it.prefix = "store", "r", "may have been renamed"),
        (
            false,
            |it| it.table = "users",
            "c",
            "equal keys share one row",
        ),
    ];
    for (has_schemas, change, operation, report) in cases {
        let node = Node::start(&[STATE, DEBEZIUM, ("ottla.table.value.infer", "true")])?;
        let mut connector = Connector {
            has_schemas,
            ..Connector::of(&node)
        };
        connector.send("c", &[("id", json!(1))])?;
        node.has_fields(json!([{"id": 1}]))?;
        change(&mut connector);
        connector.send(operation, &[("id", json!(1))])?;
        node.reports(report)?;
    }
    Ok(())
}

#[test]
fn a_column_leaves_when_all_partitions_have_dropped_it() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    let mut insert = |table, id: i64, has_column: bool| {
        connector.table = table;
        let row = [("id", json!(id)), ("a", json!("x"))];
        connector.send("c", &row[..1 + usize::from(has_column)])
    };
    insert("first", 1, true)?;
    insert("second", 2, true)?;
    insert("first", 3, false)?;
    node.has_fields(json!([{"id": 1, "a": null}, {"id": 2, "a": "x"}, {"id": 3, "a": null}]))?;
    insert("second", 4, false)?;
    node.has_fields(json!([{"id": 1}, {"id": 2}, {"id": 3}, {"id": 4}]))?;
    node.has_no_problem()
}

#[test]
fn the_placeholder_for_a_map_without_a_schema_is_reported() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM, ("ottla.table.value.infer", "true")])?;
    let mut connector = Connector {
        has_schemas: false,
        ..Connector::of(&node)
    };
    let placeholder = "__debezium_unavailable_value";
    connector.send("c", &[("id", json!(1)), ("map", json!({"a": "b"}))])?;
    connector.send(
        "u",
        &[("id", json!(1)), ("map", json!({placeholder: placeholder}))],
    )?;
    node.wait_for_fields(json!([{"id": 1, "map": null}]))?;
    node.reports("column map is NULL")
}

#[test]
fn an_insert_before_the_delete_of_its_keys_old_row_is_reported() -> Result<()> {
    let table_of = |operations: [&str; 3]| {
        let node = Node::start(&[DEBEZIUM])?;
        let mut connector = Connector::of(&node);
        for operation in operations {
            connector.send(operation, &[("id", json!(1))])?;
        }
        node.configure(STATE.0, STATE.1).map(|()| node)
    };
    let node = table_of(["c", "d", "c"])?;
    node.has_fields(json!([{"id": 1}]))?;
    node.has_no_problem()?;
    table_of(["c", "c", "d"])?.reports("as a DEFERRABLE key allows")
}

#[test]
fn a_commit_between_an_early_insert_and_its_delete_does_not_hide_them() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    for n in 0..2 {
        connector.send("c", &[("id", json!(1)), ("n", json!(n))])?;
        node.has_fields(json!([{"id": 1, "n": n}]))?;
    }
    node.has_no_problem()?;
    connector.send("d", &[("id", json!(1)), ("n", json!(0))])?;
    node.reports("as a DEFERRABLE key allows")
}

/// With `REPLICA IDENTITY USING INDEX`, PostgreSQL does not send the old primary key.
#[test]
fn an_update_or_a_delete_for_a_key_without_a_row_is_reported() -> Result<()> {
    for operation in ["u", "d"] {
        let node = Node::start(&[STATE, DEBEZIUM])?;
        let mut connector = Connector::of(&node);
        connector.send("c", &[("id", json!(1))])?;
        node.has_fields(json!([{"id": 1}]))?;
        connector.send(operation, &[("id", json!(2))])?;
        node.reports("a key that had no row")?;
    }
    Ok(())
}

const COMPACTING: [(&str, &str); 4] = [
    DEBEZIUM,
    ("cleanup.policy", "compact"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
];
const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// Leaves an outdated value of a key in partition 0, and only a placeholder in partition 1.
fn move_key_and_compact(connector: &mut Connector<'_>) -> Result<()> {
    connector.send("c", &[("id", json!(1)), ("big", json!("outdated"))])?;
    connector.partition = 1;
    for big in ["current", PLACEHOLDER] {
        connector.send("u", &[("id", json!(1)), ("big", json!(big))])?;
    }
    let node = connector.node;
    eventually(|| {
        node.put(1, connector.key(&[("id", json!(2))]), "")?;
        ensure!(
            !node
                .run("consume t --exit-at-end -f %p:%o,")?
                .contains("1:0,")
        );
        Ok(())
    })
}

#[test]
fn a_restore_keeps_a_large_value_whose_key_has_moved_to_another_partition() -> Result<()> {
    let configs = [&COMPACTING[..], &[STATE]].concat();
    let node = Node::start_with(&configs, |it| it.with("log.cleaner.backoff.ms", 100))?;
    move_key_and_compact(&mut Connector::of(&node))?;
    let old = reader::folder(&node.tables())?;
    node.restore()?;
    eventually(|| node.run("table describe t"))?;
    std::fs::remove_dir_all(old)?;
    node.wait_for_fields(json!([{"id": 1, "big": "current"}]))
}

#[test]
fn a_confirmation_does_not_cover_a_later_loss_in_older_rows() -> Result<()> {
    let node = Node::start(&[DEBEZIUM])?;
    let mut connector = Connector::of(&node);
    connector.send("c", &[("id", json!(1)), ("big", json!(PLACEHOLDER))])?;
    let confirm = || {
        node.configure(
            "ottla.table.confirmed.ms",
            &ottla_platform::wall_ms().to_string(),
        )
    };
    confirm()?;
    node.configure(STATE.0, STATE.1)?;
    node.wait_for_fields(json!([{"id": 1, "big": null}]))?;
    node.run("table rebuild t --wait")?;
    ensure!(node.run("table verify t").is_err());
    confirm()?;
    node.run("table rebuild t --wait")?;
    node.run("table verify t").map(drop)
}

#[test]
fn a_hint_that_comes_after_compaction_leaves_a_large_value_reported() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM, ("cleanup.policy", "compact")])?;
    let mut connector = Connector::of(&node);
    let row = |n: i32, big: &str| vec![("id", json!(1)), ("n", json!(n)), ("big", json!(big))];
    connector.send("c", &[row(0, "old"), vec![("big2", json!("new"))]].concat())?;
    for n in 1..=2 {
        connector.send("u", &row(n, PLACEHOLDER))?;
        node.wait_for_fields(json!([{"id": 1, "n": n, "big": "old"}]))?;
        ensure!(node.run("table describe t")?.contains("big"));
    }
    node.run("topic compact t --wait")?;
    node.configure("ottla.table.renames", "big2:big")?;
    node.reports("column big may have large values of another column")?;
    for (n, big) in [(3, "new"), (4, PLACEHOLDER), (5, PLACEHOLDER)] {
        connector.send("u", &row(n, big))?;
        node.has_fields(json!([{"id": 1, "n": n, "big": "new"}]))?;
    }
    node.has_no_problem()
}

#[test]
fn a_null_that_may_be_an_unchanged_array_is_reported_unless_the_old_row_was_sent() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let send = |operation: &str, before: Value| {
        let row = json!([{"field": "a", "type": "array", "items": {"type": "int16"}}]);
        let source = json!([{"field": "connector", "type": "string"}]);
        let fields = json!([
            {"field": "before", "type": "struct", "fields": row},
            {"field": "after", "type": "struct", "fields": row},
            {"field": "source", "type": "struct", "fields": source},
            {"field": "op", "type": "string"},
        ]);
        let payload = json!({"op": operation, "before": before, "after": {"a": null},
            "source": {"connector": "postgresql"}});
        let event = json!({"schema": {"type": "struct", "fields": fields}, "payload": payload});
        node.put(0, "1", event.to_string())
    };
    send("c", Value::Null)?;
    send("u", Value::Null)?;
    node.reports("column a is NULL after an update")?;
    send("u", json!({"a": null}))?;
    node.has_no_problem()
}

#[test]
fn a_placeholder_never_takes_an_outdated_value_from_another_partition() -> Result<()> {
    let node = Node::start_with(&COMPACTING, |it| it.with("log.cleaner.backoff.ms", 100))?;
    move_key_and_compact(&mut Connector::of(&node))?;
    node.configure(STATE.0, STATE.1)?;
    node.wait_for_fields(json!([{"id": 1, "big": null}]))?;
    node.run("table rebuild t --wait")?;
    node.wait_for_fields(json!([{"id": 1, "big": null}]))?;
    node.reports("column big is NULL")
}

#[test]
fn a_renamed_value_of_an_enum_and_a_coarser_time_are_reported() -> Result<()> {
    let node = Node::start(&[STATE, DEBEZIUM])?;
    let send = |position: i64, allowed: &str, unit: &str| {
        let row = json!([
            {"field": "e", "type": "string", "name": "io.debezium.data.Enum",
                "parameters": {"allowed": allowed}},
            {"field": "t", "type": "int64", "name": format!("io.debezium.time.{unit}")},
        ]);
        let fields = json!([
            {"field": "after", "type": "struct", "fields": row},
            {"field": "source", "type": "struct", "fields": [{"field": "lsn", "type": "int64"}]},
            {"field": "op", "type": "string"},
        ]);
        let payload = json!({"op": "c", "after": {"e": "b", "t": 0}, "source": {"lsn": position}});
        let event = json!({"schema": {"type": "struct", "fields": fields}, "payload": payload});
        node.put(0, position.to_string(), event.to_string())
    };
    send(1, "a,b", "Timestamp")?;
    node.has_fields(json!([{"e": "b", "t": 0}]))?;
    send(2, "aa,b", "MicroTimestamp")?;
    node.reports("column e has another type")?;
    ensure!(
        !ottla(node.broker.bootstrap(), "table describe t")?
            .all()
            .contains("column t")
    );
    send(3, "aa,b", "Timestamp")?;
    node.reports("column t has another type")
}
