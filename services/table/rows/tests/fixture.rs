//! Writes records to files, checks what must hold for all files, and reads the rows with the record
//! reader of the `parquet` crate, which shares no code with our levels.

use std::sync::Arc;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::record::{RecordLimits, RecordRef, Records};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_protocol::types::Offset;
use ottla_rows::{Checker, Columns, DataFile, Error, Options, Schemas, Writer};
use ottla_rows::{read_positions, row_hashes};
use ottla_schema::{Format, Schema};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use serde_json::{Value, json};

/// The schemas have the ids 1, 2 and so on. A GUID's last byte is its id.
#[derive(Default)]
pub(crate) struct Registry {
    schemas: Vec<Arc<Schema>>,
    pub(crate) is_down: bool,
}

impl Schemas for Registry {
    fn schema(&mut self, id: SchemaId, _: Part) -> Result<Option<Arc<Schema>>, Error> {
        if self.is_down {
            return Err(Error("down".to_owned()));
        }
        let number = match id {
            SchemaId::Number(number) => number as usize,
            SchemaId::Guid(guid) => guid.as_bytes()[15].into(),
        };
        Ok(self.schemas.get(number.wrapping_sub(1)).cloned())
    }

    fn is_for_keys(&mut self, _: i32) -> bool {
        false
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(crate) timestamp: i64,
}

pub(crate) fn value(bytes: impl Into<Vec<u8>>) -> Message {
    Message {
        value: Some(bytes.into()),
        ..Message::default()
    }
}

impl Message {
    pub(crate) fn keyed(self, key: impl Into<Vec<u8>>) -> Message {
        let key = Some(key.into());
        Message { key, ..self }
    }

    pub(crate) fn at<T>(&self, offset: i64, visit: impl FnOnce(&RecordRef<'_>) -> T) -> T {
        let headers = self.headers.iter();
        let headers = Vec::from_iter(headers.map(|(name, value)| (&name[..], value.as_deref())));
        let mut builder = BatchBuilder::new().base_offset(Offset(offset));
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        builder.append(self.timestamp, key, value, &headers);
        let batch = builder.build().unwrap();
        let mut records = Records::open(batch.view(), RecordLimits::default()).unwrap();
        visit(&records.next_ref().unwrap().unwrap())
    }
}

pub(crate) struct Table {
    pub(crate) registry: Registry,
    pub(crate) options: Options,
    pub(crate) file_bytes: usize,
    pub(crate) columns: Columns,
    pub(crate) files: Vec<DataFile>,
    /// The records of partition 0, by offset.
    pub(crate) log: Vec<Message>,
}

impl Table {
    pub(crate) fn new() -> Table {
        Table {
            registry: Registry::default(),
            options: Options::default(),
            file_bytes: 1 << 20,
            columns: Columns::new(),
            files: Vec::new(),
            log: Vec::new(),
        }
    }

    pub(crate) fn register(&mut self, format: Format, text: &str) -> i32 {
        let schema = Schema::parse(format, text, &[]).unwrap();
        self.registry.schemas.push(schema.into());
        self.registry.schemas.len() as i32
    }

    /// Registers an Avro record with these fields.
    pub(crate) fn avro(&mut self, fields: Value) -> i32 {
        let record = json!({"type": "record", "name": "R", "fields": fields});
        self.register(Format::Avro, &record.to_string())
    }

    pub(crate) fn encoded(&self, id: i32, json: impl ToString) -> Vec<u8> {
        let payload = self.registry.schemas[id as usize - 1].encode(&json.to_string(), None);
        framed(id, &payload.unwrap())
    }

    pub(crate) fn typed(&self, id: i32, json: impl ToString) -> Message {
        value(self.encoded(id, json))
    }

    /// Writes one commit, checks the whole table, and returns the new rows. A row has neither nulls
    /// nor its partition, offset and timestamp, and has headers only if there are any.
    pub(crate) fn write(&mut self, messages: &[Message]) -> Value {
        let stored = serde_json::to_string(&self.columns).unwrap();
        let columns: Columns = serde_json::from_str(&stored).unwrap();
        assert_eq!(columns, self.columns);
        let mut writer = Writer::new(columns, self.options, &mut self.registry, self.file_bytes);
        let mut files = Vec::new();
        for (offset, message) in (self.log.len() as i64..).zip(messages) {
            files.extend(message.at(offset, |record| writer.push(0, record)).unwrap());
        }
        let (last, columns) = writer.finish().unwrap();
        files.extend(last);
        self.columns = columns;
        let mut rows = Vec::from_iter(files.iter().flat_map(rows_of));
        self.files.extend(files);
        self.log.extend_from_slice(messages);
        self.check();
        rows.sort_by_key(|row| row["_kafka_offset"].as_i64());
        for row in rows.iter_mut().filter_map(Value::as_object_mut) {
            row.retain(|name, cell| match name.as_str() {
                "_kafka_headers" => *cell != json!([]),
                name => !["_kafka_partition", "_kafka_offset", "_kafka_timestamp"].contains(&name),
            });
        }
        rows.into()
    }

    /// Checks that every record has one faithful row, unless it is to have none.
    fn check(&mut self) {
        let mut checker = Checker::new(self.columns.clone(), self.options, &mut self.registry);
        let mut rows = vec![0; self.log.len()];
        for file in &self.files {
            let listed = file.offsets.iter().flat_map(|(_, all)| all.iter_from(0));
            assert_eq!(Vec::from_iter(listed), offsets_in(file));
            assert_eq!(file.rows, offsets_in(file).len() as u64);
            let visit = |partition, offset: i64, hash| {
                rows[offset as usize] += 1;
                let message = &self.log[offset as usize];
                let check =
                    |it: &RecordRef<'_>| checker.matches(partition, it, hash, file.is_errors);
                let matches = message.at(offset, check).unwrap();
                assert_eq!(matches, Some(true), "{offset}: {message:?}");
            };
            row_hashes(file.bytes.clone(), visit).unwrap();
        }
        for (message, count) in self.log.iter().zip(rows) {
            let has_no_row = message.at(0, |record| checker.has_no_row(record)).unwrap();
            assert_eq!(count, i32::from(has_no_row != Some(true)), "{message:?}");
        }
    }

    /// Returns the Iceberg types of the columns that come from keys and values, without ids.
    pub(crate) fn types(&self) -> Value {
        fn plain(of: &Value) -> Value {
            match of["type"].as_str() {
                Some("list") => json!([plain(&of["element"])]),
                Some("map") => json!(["map", plain(&of["key"]), plain(&of["value"])]),
                Some(_) => (of["fields"].as_array().unwrap().iter())
                    .map(|field| (field["name"].as_str().unwrap(), plain(&field["type"])))
                    .filter(|(name, _)| !name.starts_with("_kafka_") || name.ends_with("_2"))
                    .collect(),
                None => of.clone(),
            }
        }
        plain(&json!({"type": "struct", "fields": self.columns.iceberg_fields()}))
    }
}

pub(crate) fn framed(id: i32, payload: &[u8]) -> Vec<u8> {
    [&SchemaId::prefix(id), payload].concat()
}

pub(crate) fn offsets_in(file: &DataFile) -> Vec<i64> {
    let (bytes, mut offsets) = (file.bytes.clone(), Vec::new());
    let read = move |range: std::ops::Range<u64>| {
        Ok(bytes.slice(range.start as usize..range.end as usize))
    };
    let size_bytes = file.bytes.len() as u64;
    read_positions(size_bytes, read, |_, offset| offsets.push(offset)).unwrap();
    offsets
}

pub(crate) fn rows_of(file: &DataFile) -> Vec<Value> {
    let reader = SerializedFileReader::new(file.bytes.clone()).unwrap();
    let rows = reader.get_row_iter(None).unwrap();
    Vec::from_iter(rows.map(|row| json_of(&Field::Group(row.unwrap()))))
}

/// Bytes become hex digits after `0x`, a decimal its unscaled digits, and a map a list of pairs.
fn json_of(field: &Field) -> Value {
    match field {
        Field::Null => Value::Null,
        Field::Bool(value) => json!(value),
        Field::Int(number) | Field::Date(number) => json!(number),
        Field::Long(number) | Field::TimeMicros(number) | Field::TimestampMicros(number) => {
            json!(number)
        }
        Field::Float(number) => json!(number),
        Field::Double(number) => json!(number),
        Field::Str(text) => json!(text),
        Field::Bytes(bytes) => json!(hex(bytes.data())),
        Field::Decimal(decimal) => {
            let sign = -i128::from(decimal.data()[0] >= 0x80);
            let bytes = decimal.data().iter();
            json!(
                bytes
                    .fold(sign, |all, byte| all << 8 | i128::from(*byte))
                    .to_string()
            )
        }
        Field::Group(row) => (row.get_column_iter())
            .filter(|(_, field)| **field != Field::Null)
            .map(|(name, field)| (name, json_of(field)))
            .collect(),
        Field::ListInternal(list) => list.elements().iter().map(json_of).collect(),
        Field::MapInternal(map) => (map.entries().iter())
            .map(|(key, value)| json!([json_of(key), json_of(value)]))
            .collect(),
        other => panic!("no column has the type of {other}"),
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    (bytes.iter()).fold("0x".to_owned(), |text, byte| format!("{text}{byte:02x}"))
}

#[track_caller]
pub(crate) fn assert_reason(row: &Value, part: &str) {
    let reason = row["reason"].as_str().unwrap_or_default();
    assert!(reason.contains(part), "{row}");
}
