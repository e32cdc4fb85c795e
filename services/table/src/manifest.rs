//! Iceberg's manifests, which list the files of a snapshot, and its manifest lists.

use std::sync::LazyLock;

use bytes::Bytes;
use ottla_rows::{ColumnStats, DataFile};
use serde_json::{Value, json};

use crate::avro::{self, Decoder, Encoder};
use crate::metadata::{Schema, Snapshot};

/// Manifests have the statistics of this many columns, as with Iceberg's own writer.
const STATS_COLUMNS_MAX: usize = 100;

static ENTRY_SCHEMA: LazyLock<String> = LazyLock::new(|| {
    let by_column = |name: &str, id: i32, key_id: i32, of: &str| {
        let pair = [field("key", key_id, "int"), field("value", key_id + 1, of)];
        let items = record(&format!("k{key_id}_v{}", key_id + 1), &pair);
        let map = json!({"type": "array", "logicalType": "map", "items": items});
        optional(name, id, map)
    };
    let file = [
        field("content", 134, "int"),
        field("file_path", 100, "string"),
        field("file_format", 101, "string"),
        field("partition", 102, record("r102", &[])),
        field("record_count", 103, "long"),
        field("file_size_in_bytes", 104, "long"),
        by_column("value_counts", 109, 119, "long"),
        by_column("null_value_counts", 110, 121, "long"),
        by_column("lower_bounds", 125, 126, "bytes"),
        by_column("upper_bounds", 128, 129, "bytes"),
    ];
    let entry = [
        field("status", 0, "int"),
        optional("snapshot_id", 1, "long"),
        optional("sequence_number", 3, "long"),
        optional("file_sequence_number", 4, "long"),
        field("data_file", 2, record("r2", &file)),
    ];
    record("manifest_entry", &entry).to_string()
});

static LIST_SCHEMA: LazyLock<String> = LazyLock::new(|| {
    let fields = [
        field("manifest_path", 500, "string"),
        field("manifest_length", 501, "long"),
        field("partition_spec_id", 502, "int"),
        field("content", 517, "int"),
        field("sequence_number", 515, "long"),
        field("min_sequence_number", 516, "long"),
        field("added_snapshot_id", 503, "long"),
        field("added_files_count", 504, "int"),
        field("existing_files_count", 505, "int"),
        field("deleted_files_count", 506, "int"),
        field("added_rows_count", 512, "long"),
        field("existing_rows_count", 513, "long"),
        field("deleted_rows_count", 514, "long"),
    ];
    record("manifest_file", &fields).to_string()
});

fn record(name: &str, fields: &[Value]) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn field(name: &str, id: i32, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": of.into(), "field-id": id})
}

fn optional(name: &str, id: i32, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": ["null", of.into()], "default": null, "field-id": id})
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Data = 0,
    PositionDeletes = 1,
}

impl Content {
    fn take(from: &mut Decoder<'_>) -> Option<Content> {
        let all = [Content::Data, Content::PositionDeletes];
        all.get(from.count()? as usize).copied()
    }
}

/// What the snapshot that wrote a manifest did with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

/// A data file or a delete file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) status: Status,
    /// The snapshot that added the file, or that deleted it.
    pub(crate) snapshot_id: i64,
    pub(crate) sequence_number: i64,
    pub(crate) content: Content,
    pub(crate) location: String,
    pub(crate) rows: u64,
    pub(crate) size_bytes: u64,
    /// The counts and bounds of the columns. They stay encoded, because only engines use them.
    pub(crate) stats: Bytes,
}

pub(crate) fn encode_stats(file: &DataFile) -> Bytes {
    let columns = &file.stats[..file.stats.len().min(STATS_COLUMNS_MAX)];
    let mut out = Encoder::default();
    let counts: [fn(&ColumnStats) -> u64; 2] = [|one| one.values, |one| one.nulls];
    for count in counts {
        out.long(1);
        out.block(columns, |out, column| {
            out.long(column.id.into());
            out.long(count(column) as i64);
        });
    }
    for is_upper in [false, true] {
        let known = columns.iter().filter_map(|one| {
            let bound = if is_upper { &one.upper } else { &one.lower };
            Some((one.id, bound.as_ref()?))
        });
        out.long(1);
        out.block(&Vec::from_iter(known), |out, (id, bytes)| {
            out.long((*id).into());
            out.bytes(bytes);
        });
    }
    out.0.into()
}

fn take_stats(from: &mut Decoder<'_>) -> Option<Bytes> {
    let all = from.0;
    for has_counts in [true, true, false, false] {
        from.long().filter(|branch| *branch == 1)?;
        from.block(|pair| {
            pair.long()?;
            match has_counts {
                true => pair.long().map(drop),
                false => pair.bytes().map(drop),
            }
        })?;
    }
    Some(Bytes::copy_from_slice(&all[..all.len() - from.0.len()]))
}

pub(crate) fn write_manifest(schema: &Schema, content: Content, entries: &[Entry]) -> Bytes {
    let properties = [
        ("schema", json!(schema).to_string()),
        ("schema-id", schema.schema_id.to_string()),
        ("partition-spec", "[]".to_owned()),
        ("partition-spec-id", "0".to_owned()),
        ("format-version", "2".to_owned()),
        ("content", ["data", "deletes"][content as usize].to_owned()),
    ];
    avro::write(&ENTRY_SCHEMA, &properties, entries, |out, entry| {
        out.long(entry.status as i64);
        out.some_long(entry.snapshot_id);
        out.some_long(entry.sequence_number);
        out.some_long(entry.sequence_number);
        out.long(entry.content as i64);
        out.bytes(entry.location.as_bytes());
        out.bytes(b"PARQUET");
        out.long(entry.rows as i64);
        out.long(entry.size_bytes as i64);
        out.0.extend_from_slice(&entry.stats);
    })
}

pub(crate) fn read_manifest(file: &[u8]) -> Option<Vec<Entry>> {
    avro::read(&ENTRY_SCHEMA, file, |from| {
        let statuses = [Status::Existing, Status::Added, Status::Deleted];
        Some(Entry {
            status: *statuses.get(from.count()? as usize)?,
            snapshot_id: from.some_long()?,
            sequence_number: from
                .some_long()
                .filter(|it| from.some_long() == Some(*it))?,
            content: Content::take(from)?,
            location: from.text().filter(|_| from.bytes() == Some(b"PARQUET"))?,
            rows: from.count()?,
            size_bytes: from.count()?,
            stats: take_stats(from)?,
        })
    })
}

/// A row of a manifest list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) location: String,
    pub(crate) size_bytes: u64,
    pub(crate) content: Content,
    sequence_number: i64,
    min_sequence_number: i64,
    snapshot_id: i64,
    /// The numbers of added, existing and deleted files, and then those of their rows.
    counts: [u64; 6],
}

impl Manifest {
    pub(crate) fn new(
        location: String,
        size_bytes: u64,
        content: Content,
        snapshot: &Snapshot,
        entries: &[Entry],
    ) -> Manifest {
        let mut counts = [0; 6];
        let statuses = [Status::Added, Status::Existing, Status::Deleted];
        for (at, status) in statuses.into_iter().enumerate() {
            for entry in entries.iter().filter(|entry| entry.status == status) {
                counts[at] += 1;
                counts[at + 3] += entry.rows;
            }
        }
        let live = entries.iter().filter(|one| one.status != Status::Deleted);
        let sequence_numbers = live.map(|entry| entry.sequence_number);
        Manifest {
            location,
            size_bytes,
            content,
            sequence_number: snapshot.sequence_number,
            min_sequence_number: sequence_numbers.fold(snapshot.sequence_number, i64::min),
            snapshot_id: snapshot.snapshot_id,
            counts,
        }
    }

    pub(crate) fn live_files(&self) -> u64 {
        self.counts[0] + self.counts[1]
    }
}

pub(crate) fn write_list(snapshot: &Snapshot, manifests: &[Manifest]) -> Bytes {
    let parent = json!(snapshot.parent_snapshot_id);
    let properties = [
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", parent.to_string()),
        ("sequence-number", snapshot.sequence_number.to_string()),
        ("format-version", "2".to_owned()),
    ];
    avro::write(&LIST_SCHEMA, &properties, manifests, |out, manifest| {
        out.bytes(manifest.location.as_bytes());
        out.long(manifest.size_bytes as i64);
        out.long(0);
        out.long(manifest.content as i64);
        out.long(manifest.sequence_number);
        out.long(manifest.min_sequence_number);
        out.long(manifest.snapshot_id);
        for count in manifest.counts {
            out.long(count as i64);
        }
    })
}

pub(crate) fn read_list(file: &[u8]) -> Option<Vec<Manifest>> {
    avro::read(&LIST_SCHEMA, file, |from| {
        let mut manifest = Manifest {
            location: from.text()?,
            size_bytes: from.count().filter(|_| from.long() == Some(0))?,
            content: Content::take(from)?,
            sequence_number: from.long()?,
            min_sequence_number: from.long()?,
            snapshot_id: from.long()?,
            counts: [0; 6],
        };
        for count in &mut manifest.counts {
            *count = from.count()?;
        }
        Some(manifest)
    })
}

#[cfg(test)]
mod tests {
    use ottla_rows::{Columns, position_deletes};
    use ottla_state::Offsets;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn manifests_are_read_as_written_and_damage_causes_no_panic() {
        let file = position_deletes(&[("a", &Offsets::from_iter([1, 5]))])
            .ok()
            .unwrap();
        let entries = Vec::from_iter((0..3).map(|number| Entry {
            status: [Status::Existing, Status::Added, Status::Deleted][number],
            snapshot_id: i64::MAX - number as i64,
            sequence_number: 1 << (20 * number),
            content: Content::PositionDeletes,
            location: format!("s3://bucket/t/rows/data/{number}"),
            rows: file.rows,
            size_bytes: 1 << 33,
            stats: encode_stats(&file),
        }));
        let snapshot = Snapshot {
            snapshot_id: 7,
            parent_snapshot_id: None,
            sequence_number: 1 << 41,
            timestamp_ms: 0,
            manifest_list: String::new(),
            summary: [].into(),
            schema_id: 0,
        };
        let content = Content::PositionDeletes;
        let manifests = [Manifest::new("m".into(), 9, content, &snapshot, &entries)];
        let manifest = write_manifest(&Schema::new(0, &Columns::new()), content, &entries);
        let list = write_list(&snapshot, &manifests);
        assert_eq!(read_manifest(&manifest).unwrap(), entries);
        assert_eq!(read_list(&list).unwrap(), manifests);
        assert_eq!(manifests[0].counts, [1, 1, 1, 2, 2, 2]);
        assert!(read_list(&manifest).is_none() && read_manifest(&list).is_none());

        let mut random = StdRng::seed_from_u64(39);
        for _ in 0..2000 {
            let mut bytes = [&manifest, &list][random.random_range(0..2)].to_vec();
            let at = bytes.len() - random.random_range(1..400);
            assert_ne!(read_manifest(&bytes[..at]).as_ref(), Some(&entries));
            bytes[at] = random.random();
            assert!(read_manifest(&bytes).is_none_or(|read| read.len() == 3));
            assert!(read_list(&bytes).is_none_or(|read| read.len() == 1));
        }
    }
}
