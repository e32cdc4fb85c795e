//! Orders as Avro records of about 200 bytes, with a schema id.

use ottla_client::record::Record;
use ottla_protocol::schema_id::SchemaId;
use rand::RngExt as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

pub(super) const SCHEMA: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "id", "type": "long"},
    {"name": "placed", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "status", "type": "string"},
    {"name": "quantity", "type": "int"},
    {"name": "price", "type": "double"},
    {"name": "is_gift", "type": "boolean"},
    {"name": "customer", "type": {"type": "record", "name": "Customer", "fields": [
        {"name": "email", "type": "string"}, {"name": "city", "type": "string"}]}},
    {"name": "tags", "type": {"type": "array", "items": "string"}},
    {"name": "note", "type": ["null", "string"]}]}"#;

const STATUSES: [&str; 4] = ["placed", "paid", "shipped", "delivered"];

pub(super) fn order(schema_id: i32, number: u64, chance: &mut StdRng) -> Record {
    let mut value = SchemaId::prefix(schema_id).to_vec();
    let out = &mut value;
    put_long(out, number);
    put_long(out, 1_790_000_000_000 + number);
    put_string(out, STATUSES[chance.random_range(0..STATUSES.len())]);
    put_long(out, chance.random_range(1..100));
    out.extend((f64::from(chance.random_range(1..100_000)) / 100.0).to_le_bytes());
    out.push(chance.random_range(0..2));
    let customer = chance.random_range(0..1_000_000);
    put_string(out, &format!("customer{customer}@example.com"));
    put_string(out, &format!("City number {}", customer % 1_000));
    // The array is one block of two items, and an empty block.
    put_long(out, 2);
    for _ in 0..2 {
        put_string(out, &format!("tag-{}", chance.random_range(0..50)));
    }
    put_long(out, 0);
    // The note is the union's second branch.
    put_long(out, 1);
    put_string(out, &Alphanumeric.sample_string(chance, 100));
    Record::new(Some(format!("order-{number}").into()), Some(value))
}

fn put_long(out: &mut Vec<u8>, number: u64) {
    let mut rest = number << 1;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    put_long(out, text.len() as u64);
    out.extend(text.as_bytes());
}
