//! Tests of the registry's decisions on an in-memory log, and of several registries on a real
//! broker.

#![allow(clippy::unwrap_used)]

mod debezium;
mod nodes;
mod replay;
mod subjects;

use ottla_registry::bodies::{Level, Mode, Version};
use ottla_registry::commands::{
    Command, DeleteSubject, DeleteVersion, Register, SetConfig, SetMode,
};
use ottla_registry::{Cache, Encoded, Error, Index, Record, View};
use serde_json::{Value, json};

#[derive(Default)]
struct Log {
    records: Vec<Encoded>,
    index: Index,
    cache: Cache,
}

impl Log {
    fn view(&self) -> View<'_> {
        View {
            index: &self.index,
            cache: &self.cache,
            default_level: Level::Backward,
        }
    }

    fn append(&mut self, records: impl IntoIterator<Item = Encoded>) {
        for (key, value) in records {
            if let Some(record) = Record::decode(&key, value.as_deref()).unwrap() {
                self.index.apply(record);
            }
            self.records.push((key, value));
        }
    }

    fn run<C: Command>(&mut self, command: C) -> Result<C::Reply, i32> {
        let decision = coded(command.decide(&self.view()))?;
        self.append(decision.records);
        Ok(decision.reply)
    }

    /// Registers a schema. Returns its id and version.
    fn add(&mut self, subject: &str, schema: &Value, more: Value) -> Result<(i32, i32), i32> {
        self.run(register(subject, schema, more))
            .map(|made| (made.id, made.version))
    }

    fn set(&mut self, subject: &str, change: Value) {
        let change = serde_json::from_value(change).unwrap();
        self.run(SetConfig {
            subject: Some(subject.into()),
            change,
        })
        .unwrap();
    }

    fn mode(&mut self, subject: &str, mode: Mode, force: bool) -> Result<Mode, i32> {
        self.run(SetMode {
            subject: Some(subject.into()),
            mode,
            force,
        })
    }

    fn delete(&mut self, subject: &str, permanent: bool) -> Result<Vec<i32>, i32> {
        self.run(DeleteSubject {
            subject: subject.into(),
            permanent,
        })
    }

    fn delete_one(&mut self, subject: &str, version: i32, permanent: bool) -> Result<i32, i32> {
        self.run(DeleteVersion {
            subject: subject.into(),
            version: Version::Number(version),
            permanent,
        })
    }
}

const PLAIN: Value = Value::Null;

fn coded<T>(result: Result<T, Error>) -> Result<T, i32> {
    result.map_err(|error| error.error_code.0)
}

fn register(subject: &str, schema: &Value, mut more: Value) -> Register {
    more["schema"] = schema.to_string().into();
    Register {
        subject: subject.into(),
        schema: serde_json::from_value(more).unwrap(),
        normalize: false,
        force: false,
    }
}

fn record(name: &str, kind: impl Into<Value>) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "f", "type": kind.into()}]})
}

/// Returns one of a family of schemas that are all compatible with each other.
fn numbered(number: i32) -> Value {
    let field = json!({"name": format!("f{number}"), "type": "int", "default": 0});
    json!({"type": "record", "name": "R", "fields": [field]})
}

fn refers(name: &str, version: i32) -> Value {
    json!({"references": [{"name": name, "subject": name, "version": version}]})
}
