//! A model of a database table, whose changes become events as Debezium's `JsonConverter` writes
//! them. Its strings are large, so an update sends only those that it changes.

use std::collections::BTreeMap;

use ottla_compat_tests::rust_client::{Record, value_record};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use super::PARTITIONS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    OneTable,
    /// The table has three partitions, whose events are routed to one topic.
    Partitioned,
    /// The converter has `schemas.enable=false`, so the events state no defaults.
    WithoutSchemas,
}

pub(super) struct Database {
    pub(super) style: Style,
    /// A compacted topic refuses TRUNCATE events, which have no key.
    pub(super) is_compacted: bool,
    pub(super) connector: &'static str,
    pub(super) random: StdRng,
    /// Connect's schemas of the columns. The key is first.
    pub(super) columns: Vec<Value>,
    pub(super) rows: BTreeMap<i32, Map<String, Value>>,
    pub(super) renames: Vec<(String, String)>,
    /// The events that have not been produced yet, with their partitions.
    pub(super) events: Vec<(i32, Record)>,
    /// Each new schema of the key moves the keys to other partitions.
    key_version: i32,
    position: i64,
}

pub(super) fn name_of(column: &Value) -> String {
    column["field"].as_str().unwrap().to_owned()
}

impl Database {
    pub(super) fn new(seed: u64) -> Database {
        let columns = [("id", "int32"), ("big", "string"), ("a", "int32")];
        Database {
            style: Style::OneTable,
            is_compacted: false,
            connector: "mysql",
            random: StdRng::seed_from_u64(seed),
            columns: columns
                .map(|(name, of)| json!({"field": name, "type": of}))
                .to_vec(),
            rows: BTreeMap::new(),
            renames: Vec::new(),
            events: Vec::new(),
            key_version: 0,
            position: 0,
        }
    }

    fn send(&mut self, operation: &str, id: Option<i32>, after: &Value) {
        self.position += 1;
        let row = |name| json!({"field": name, "type": "struct", "fields": self.columns});
        let parts = [
            ("ts_ms", "int64"),
            ("lsn", "int64"),
            ("table", "string"),
            ("connector", "string"),
        ];
        let parts = parts.map(|(name, of)| json!({"field": name, "type": of}));
        let source = json!({"field": "source", "type": "struct", "fields": parts});
        let fields = [
            row("before"),
            row("after"),
            source,
            json!({"field": "op", "type": "string"}),
        ];
        let table = id
            .filter(|_| self.style == Style::Partitioned)
            .map_or(0, |it| it / 4);
        let source = json!({"ts_ms": 1, "lsn": self.position, "table": table.to_string(),
            "connector": self.connector});
        // `Value` would sort the columns by their names.
        let cell = |column: &Value| format!("{}:{}", column["field"], after[name_of(column)]);
        let cells = Vec::from_iter(self.columns.iter().map(cell)).join(",");
        let after = if after.is_null() {
            "null".to_owned()
        } else {
            format!("{{{cells}}}")
        };
        let embedded = |fields: &[Value], payload: String| {
            let schema = json!({"type": "struct", "fields": fields});
            match self.style {
                Style::WithoutSchemas => payload.into_bytes(),
                _ => format!(r#"{{"schema":{schema},"payload":{payload}}}"#).into_bytes(),
            }
        };
        let record = Record {
            key: id.map(|id| embedded(&self.columns[..1], json!({"id": id}).to_string())),
            timestamp_ms: Some(self.position),
            ..value_record(&embedded(
                &fields,
                format!(r#"{{"op":"{operation}","after":{after},"source":{source}}}"#),
            ))
        };
        let partition = (id.unwrap_or(0) + self.key_version) % PARTITIONS;
        self.events.push((partition, record.clone()));
        if operation == "d" {
            self.events.push((
                partition,
                Record {
                    value: None,
                    ..record
                },
            ));
        }
    }

    pub(super) fn change_a_row(&mut self) {
        let id = self.random.random_range(0..12);
        self.change_row(id);
    }

    pub(super) fn change_row(&mut self, id: i32) {
        let old = self.rows.remove(&id);
        if old.is_some() && self.random.random_ratio(1, 4) {
            return self.send("d", Some(id), &Value::Null);
        }
        let mut row = Map::from_iter(
            self.columns
                .iter()
                .map(|it| (name_of(it), self.random.random::<u16>().into())),
        );
        row["id"] = id.into();
        let mut after = row.clone();
        for big in self
            .columns
            .iter()
            .filter(|it| it["type"] == "string")
            .map(name_of)
        {
            row[&big] = format!("{big} {}", self.position).into();
            after[&big] = row[&big].clone();
            if let Some(old) = old
                .as_ref()
                .filter(|it| !it[&big].is_null() && self.random.random_ratio(3, 4))
            {
                row[&big] = old[&big].clone();
                after[&big] = "__debezium_unavailable_value".into();
            }
        }
        self.send(
            if old.is_some() { "u" } else { "c" },
            Some(id),
            &after.into(),
        );
        self.rows.insert(id, row);
    }

    /// A row changes after each migration, because a migration has no event of its own.
    pub(super) fn migrate(&mut self) {
        let at = self.random.random_range(1..self.columns.len());
        let name = name_of(&self.columns[at]);
        match self.random.random_range(0..9) {
            0..4 => {
                let name = ["a", "b"][self.random.random_range(0..2)];
                let has_default =
                    self.random.random::<bool>() && self.style != Style::WithoutSchemas;
                let default = Value::from(has_default.then_some(self.position));
                let is_new = self
                    .columns
                    .extract_if(.., |it| it["field"] == name)
                    .count()
                    == 0;
                self.columns.extend(
                    is_new.then(|| json!({"field": name, "type": "int32", "default": default})),
                );
                for row in self.rows.values_mut() {
                    row.remove(name);
                    row.extend(is_new.then(|| (name.to_owned(), default.clone())));
                }
            }
            4 => {
                let new = format!("c{}", self.position);
                self.rename(&[(name, new)]);
            }
            5 if at > 1 => self.columns[at]["type"] = "int64".into(),
            6 if self.style != Style::Partitioned && !self.is_compacted => {
                self.rows.clear();
                self.send("t", None, &Value::Null);
            }
            _ => {
                self.key_version += 1;
                let of = if self.key_version > 1 {
                    "int64"
                } else {
                    "int32"
                };
                self.columns[0] = json!({"field": "id", "type": of, "default": self.key_version});
            }
        }
        self.show_migration();
    }

    /// Renames these columns at once.
    fn rename(&mut self, pairs: &[(String, String)]) {
        let renamed = |name: String| {
            pairs
                .iter()
                .find(|it| it.0 == name)
                .map_or(name, |it| it.1.clone())
        };
        for column in &mut self.columns {
            column["field"] = renamed(name_of(column)).into();
        }
        for row in self.rows.values_mut() {
            *row = std::mem::take(row)
                .into_iter()
                .map(|it| (renamed(it.0), it.1))
                .collect();
        }
        self.renames.extend_from_slice(pairs);
    }

    /// Gives the names of some columns to others: to new ones that are filled first, or in turn.
    pub(super) fn reuse_names(&mut self) {
        let mut chosen = self.columns[1..].to_vec();
        chosen.shuffle(&mut self.random);
        chosen.truncate(self.random.random_range(1..=3));
        let names = Vec::from_iter(chosen.iter().map(name_of));
        if names.len() > 1 && self.random.random() {
            let mut new = names.clone();
            if self.random.random() {
                new[0] = "spare".to_owned();
            }
            new.rotate_left(1);
            self.rename(&Vec::from_iter(names.into_iter().zip(new)));
            return self.show_migration();
        }
        let pairs = Vec::from_iter(names.iter().map(|it| (format!("{it}2"), it.clone())));
        for (column, (name, _)) in chosen.iter().zip(&pairs) {
            self.columns
                .push(json!({"field": name, "type": column["type"]}));
            for row in self.rows.values_mut() {
                row.insert(name.clone(), Value::Null);
            }
        }
        (0..12).for_each(|id| self.change_row(id));
        self.columns.retain(|it| !names.contains(&name_of(it)));
        for row in self.rows.values_mut() {
            row.retain(|name, _| !names.contains(name));
        }
        self.rename(&pairs);
        self.show_migration();
    }

    /// The first partition is the busy one. Without schemas, a delete event here has no columns.
    fn show_migration(&mut self) {
        if self.style == Style::OneTable {
            return self.change_a_row();
        }
        self.change_row(0);
        if !self.rows.contains_key(&0) {
            self.change_row(0);
        }
    }
}
