//! Seeded property tests: random schemas and values, and damaged records.

use ottla_schema::Format;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use crate::fixture::{Table, framed, value};
use crate::formats::{JSON_SCHEMA, JSON_VALUE, PROTO, PROTO_VALUE, embedded};

enum Type {
    Primitive(&'static str),
    List(Box<Type>),
    Map(Box<Type>),
    Struct(Vec<(&'static str, Type)>),
}

impl Type {
    fn random(random: &mut StdRng, depth: u32) -> Type {
        let primitives = ["boolean", "int", "long", "float", "double", "string"];
        match random.random_range(0..if depth < 4 { 12 } else { 6 }) {
            index @ 0..6 => Type::Primitive(primitives[index]),
            6 | 7 => Type::List(Type::random(random, depth + 1).into()),
            8 => Type::Map(Type::random(random, depth + 1).into()),
            _ => Type::random_struct(random, depth),
        }
    }

    fn random_struct(random: &mut StdRng, depth: u32) -> Type {
        let mut names = ["a", "b", "c", "d"];
        names.shuffle(random);
        let names = &names[..random.random_range(1..=4)];
        Type::Struct(Vec::from_iter(
            names
                .iter()
                .map(|name| (*name, Type::random(random, depth + 1))),
        ))
    }

    fn avro(&self, records: &mut u32) -> Value {
        let mut optional = |of: &Type| json!(["null", of.avro(records)]);
        match self {
            Type::Primitive(name) => json!(name),
            Type::List(of) => json!({"type": "array", "items": optional(of)}),
            Type::Map(of) => json!({"type": "map", "values": optional(of)}),
            Type::Struct(fields) => {
                let fields = fields.iter();
                let fields = Value::from_iter(
                    fields.map(|(name, of)| json!({"name": name, "type": optional(of)})),
                );
                *records += 1;
                json!({"type": "record", "name": format!("R{records}"), "fields": fields})
            }
        }
    }

    fn json_schema(&self) -> Value {
        match self {
            Type::Primitive("int" | "long") => json!({"type": "integer"}),
            Type::Primitive("float" | "double") => json!({"type": "number"}),
            Type::Primitive(name) => json!({"type": name}),
            Type::List(of) => json!({"type": "array", "items": of.json_schema()}),
            Type::Map(of) => json!({"type": "object", "additionalProperties": of.json_schema()}),
            Type::Struct(fields) => {
                let fields = fields.iter().map(|(name, of)| (*name, of.json_schema()));
                json!({"properties": Value::from_iter(fields)})
            }
        }
    }

    /// Returns a value as it is written, and as the fixture reads it.
    fn value(&self, random: &mut StdRng) -> (Value, Value) {
        let count = random.random_range(0..4);
        let number: i32 = random.random();
        let mut optional = |of: &Type| match random.random_range(0..4) {
            0 => (Value::Null, Value::Null),
            _ => of.value(random),
        };
        let same = |value: Value| (value.clone(), value);
        let (mut written, mut read) = (Map::new(), Vec::new());
        match self {
            Type::Primitive("boolean") => same(json!(count < 2)),
            Type::Primitive("int") => same(json!(number)),
            Type::Primitive("long") => same(json!(i64::from(number) << 20)),
            Type::Primitive("string") => same(json!("ab".repeat(count))),
            Type::Primitive(_) => same(json!(f64::from(number >> 16) / 4.0)),
            Type::List(of) => {
                let (written, read): (Vec<_>, Vec<_>) = (0..count).map(|_| optional(of)).unzip();
                (written.into(), read.into())
            }
            Type::Map(of) => {
                for key in (0..count).map(|index| format!("k{index}")) {
                    let (one, other) = optional(of);
                    read.push(json!([key, other]));
                    written.insert(key, one);
                }
                (written.into(), read.into())
            }
            Type::Struct(fields) => {
                let mut read = Map::new();
                for (name, of) in fields {
                    let (one, other) = optional(of);
                    written.insert(name.to_string(), one);
                    read.extend((!other.is_null()).then(|| (name.to_string(), other)));
                }
                (written.into(), read.into())
            }
        }
    }
}

/// Removes the suffixes that tell the columns of one field apart.
fn by_field(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(by_field).collect(),
        Value::Object(members) => (members.iter())
            .map(|(name, member)| (&name[..1], by_field(member)))
            .collect(),
        other => other.clone(),
    }
}

#[test]
fn interleaved_random_versions_read_back_as_they_were_written() {
    for seed in 0..60 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut table = Table::new();
        table.file_bytes = random.random_range(500..50_000);
        let mut versions = Vec::new();
        for _commit in 0..4 {
            let of = Type::random_struct(random, 0);
            let is_avro = random.random_bool(0.7);
            let id = match is_avro {
                true => table.register(Format::Avro, &of.avro(&mut 0).to_string()),
                false => table.register(Format::Json, &of.json_schema().to_string()),
            };
            versions.push((id, is_avro, of));
            let (mut messages, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..15 {
                let (id, is_avro, of) = &versions[random.random_range(0..versions.len())];
                let (written, read) = of.value(random);
                messages.push(match is_avro {
                    true => table.typed(*id, written),
                    false => value(framed(*id, written.to_string().as_bytes())),
                });
                expected.push(read);
            }
            assert_eq!(
                by_field(&table.write(&messages)),
                json!(expected),
                "seed {seed}"
            );
        }
    }
}

/// The fixture checks that each record has exactly one faithful row.
#[test]
fn a_damaged_record_becomes_one_row_of_the_table_or_of_its_errors() {
    let random = &mut StdRng::seed_from_u64(0);
    let mut table = Table::new();
    table.options.unwrap_debezium = true;
    let proto = table.register(Format::Protobuf, PROTO);
    let json = table.register(Format::Json, JSON_SCHEMA);
    let after = json!({"price": "AQ==", "any": {"scale": 1, "value": "AQ=="},
        "zoned": "2026-01-01T00:00:00Z"});
    let mut valid = vec![
        table.encoded(proto, PROTO_VALUE),
        framed(json, JSON_VALUE.as_bytes()),
        embedded(json!({"after": after, "op": "c"})).into(),
    ];
    for _ in 0..3 {
        let of = Type::random_struct(random, 0);
        let id = table.register(Format::Avro, &of.avro(&mut 0).to_string());
        valid.push(table.encoded(id, of.value(random).0));
    }
    let mut messages = Vec::from_iter(valid.iter().cloned().map(value));
    table.write(&messages);
    messages.clear();
    for mut bytes in valid.iter().cycle().take(3_000).cloned() {
        let place = random.random_range(0..bytes.len());
        match random.random_range(0..5) {
            0 => bytes.truncate(place),
            1 => bytes.insert(place, random.random()),
            2 => bytes[place] = random.random(),
            _ => bytes[place] ^= 1 << random.random_range(0..8),
        }
        messages.push(value(bytes));
    }
    let rows = table.write(&messages);
    let rows = rows.as_array().unwrap().iter();
    let errors = rows.filter(|row| row["reason"].is_string()).count();
    assert!((1_000..2_900).contains(&errors), "{errors}");
}
