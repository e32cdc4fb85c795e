//! Iceberg's manifests, which list the files of a snapshot, and its manifest lists.

use std::sync::LazyLock;

use bytes::Bytes;
use ottla_rows::{ColumnStats, DataFile, TIMESTAMP_ID};
use serde_json::{Value, json};

use crate::avro::{self, Decoder, Encoder};
use crate::details::LISTS;
use crate::metadata::{Schema, Snapshot};
use crate::period::{Partitioning, Period};

/// Manifests have the statistics of this many columns, as with Iceberg's own writer.
const STATS_COLUMNS_MAX: usize = 100;

/// The statistics of no column. Bounds are values of rows, so a removed file's entry has none.
pub(crate) const NO_STATS: &[u8] = &[2, 0, 2, 0, 2, 0, 2, 0];

/// Release 0.3.0 reads only the short form. The long one adds `column_sizes` and `partitions`,
/// which are optional, but without which pyiceberg and Spark cannot show their metadata tables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Long,
    Short,
}

const FORMS: [Form; 2] = [Form::Long, Form::Short];

static ENTRY_SCHEMAS: LazyLock<[[String; 3]; 2]> =
    LazyLock::new(|| FORMS.map(|form| Partitioning::ALL.map(|by| entry_schema(form, by))));
static LIST_SCHEMAS: LazyLock<[String; 2]> = LazyLock::new(|| FORMS.map(list_schema));

fn entry_schema(form: Form, by: Partitioning) -> String {
    let partition = by
        .field()
        .map(|(name, of)| optional(name, by.field_id(), of));
    let by_column = |name: &str, id: i32, key_id: i32, of: &str| {
        let pair = [field("key", key_id, "int"), field("value", key_id + 1, of)];
        let items = record(&format!("k{key_id}_v{}", key_id + 1), &pair);
        let map = json!({"type": "array", "logicalType": "map", "items": items});
        optional(name, id, map)
    };
    let mut file = vec![
        field("content", 134, "int"),
        field("file_path", 100, "string"),
        field("file_format", 101, "string"),
        field("partition", 102, record("r102", partition.as_slice())),
        field("record_count", 103, "long"),
        field("file_size_in_bytes", 104, "long"),
    ];
    file.extend((form == Form::Long).then(|| by_column("column_sizes", 108, 117, "long")));
    file.extend([
        by_column("value_counts", 109, 119, "long"),
        by_column("null_value_counts", 110, 121, "long"),
        by_column("lower_bounds", 125, 126, "bytes"),
        by_column("upper_bounds", 128, 129, "bytes"),
    ]);
    let entry = [
        field("status", 0, "int"),
        optional("snapshot_id", 1, "long"),
        optional("sequence_number", 3, "long"),
        optional("file_sequence_number", 4, "long"),
        field("data_file", 2, record("r2", &file)),
    ];
    record("manifest_entry", &entry).to_string()
}

fn list_schema(form: Form) -> String {
    let mut fields = vec![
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
    let summary = [
        field("contains_null", 509, "boolean"),
        optional("contains_nan", 518, "boolean"),
        optional("lower_bound", 510, "bytes"),
        optional("upper_bound", 511, "bytes"),
    ];
    let summaries = json!({"type": "array", "element-id": 508, "items": record("r508", &summary)});
    fields.extend((form == Form::Long).then(|| optional("partitions", 507, summaries)));
    record("manifest_file", &fields).to_string()
}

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
    pub(crate) period: Period,
    pub(crate) rows: u64,
    pub(crate) size_bytes: u64,
    /// The counts and bounds of the columns. They stay encoded, because we use few of them.
    pub(crate) stats: Bytes,
}

impl Entry {
    /// Returns the bounds of the rows' timestamps. A row without one counts as the newest.
    pub(crate) fn times_ms(&self) -> Option<[i64; 2]> {
        let mut from = Decoder(&self.stats);
        let mut found = [None; 4];
        for (at, found) in found.iter_mut().enumerate() {
            from.long()?;
            from.block(|pair| {
                let id = pair.long()?;
                let number = match at {
                    0 | 1 => Some(pair.long()?),
                    _ => pair.bytes()?.try_into().ok().map(i64::from_le_bytes),
                };
                *found = number.filter(|_| id == i64::from(TIMESTAMP_ID)).or(*found);
                Some(())
            })?;
        }
        let [_, nulls, lower, upper] = found;
        Some([
            lower? / 1_000,
            if nulls? > 0 { i64::MAX } else { upper? / 1_000 },
        ])
    }
}

pub(crate) fn encode_stats(file: &DataFile) -> Bytes {
    let all = file.stats.iter().enumerate();
    let kept = all.filter(|(at, it)| *at < STATS_COLUMNS_MAX || it.id == TIMESTAMP_ID);
    let columns = &Vec::from_iter(kept.map(|it| it.1));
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

/// The entries of a manifest have the same spec.
fn partitioning_of(entries: &[Entry]) -> Partitioning {
    entries.first().map(|it| it.period.by).unwrap_or_default()
}

pub(crate) fn write_manifest(
    form: Form,
    schema: &Schema,
    content: Content,
    entries: &[Entry],
) -> Bytes {
    let by = partitioning_of(entries);
    let properties = [
        ("schema", json!(schema).to_string()),
        ("schema-id", schema.schema_id.to_string()),
        ("partition-spec", by.spec()["fields"].to_string()),
        ("partition-spec-id", (by as i32).to_string()),
        ("format-version", "2".to_owned()),
        ("content", ["data", "deletes"][content as usize].to_owned()),
    ];
    avro::write(
        &ENTRY_SCHEMAS[form as usize][by as usize],
        &properties,
        entries,
        |out, entry| {
            out.long(entry.status as i64);
            out.some_long(entry.snapshot_id);
            out.some_long(entry.sequence_number);
            out.some_long(entry.sequence_number);
            out.long(entry.content as i64);
            out.bytes(entry.location.as_bytes());
            out.bytes(b"PARQUET");
            match entry.period.number {
                _ if by == Partitioning::None => {}
                Some(number) => out.some_long(number.into()),
                None => out.long(0),
            }
            out.long(entry.rows as i64);
            out.long(entry.size_bytes as i64);
            if form == Form::Long {
                // The sizes of the columns are an empty map.
                out.some_long(0);
            }
            out.0.extend_from_slice(&entry.stats);
        },
    )
}

pub(crate) fn read_manifest(file: &[u8], by: Partitioning) -> Option<Vec<Entry>> {
    FORMS
        .into_iter()
        .find_map(|form| read_entries(file, form, by))
}

fn read_entries(file: &[u8], form: Form, by: Partitioning) -> Option<Vec<Entry>> {
    avro::read(&ENTRY_SCHEMAS[form as usize][by as usize], file, |from| {
        let statuses = [Status::Existing, Status::Added, Status::Deleted];
        Some(Entry {
            status: *statuses.get(from.count()? as usize)?,
            snapshot_id: from.some_long()?,
            sequence_number: from
                .some_long()
                .filter(|it| from.some_long() == Some(*it))?,
            content: Content::take(from)?,
            location: from.text().filter(|_| from.bytes() == Some(b"PARQUET"))?,
            period: Period {
                by,
                number: match by != Partitioning::None && from.long()? == 1 {
                    true => Some(from.long()?.try_into().ok()?),
                    false => None,
                },
            },
            rows: from.count()?,
            size_bytes: from
                .count()
                .filter(|_| form == Form::Short || from.some_long() == Some(0))?,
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
    pub(crate) partitioning: Partitioning,
    sequence_number: i64,
    min_sequence_number: i64,
    snapshot_id: i64,
    /// The numbers of added, existing and deleted files, and then those of their rows.
    counts: [u64; 6],
    /// Whether a file has no period, and the first and last period of the others.
    periods: (bool, [Option<i32>; 2]),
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
        let numbers = || entries.iter().map(|entry| entry.period.number);
        let has_none =
            partitioning_of(entries) != Partitioning::None && numbers().any(|it| it.is_none());
        let sequence_numbers = live.map(|entry| entry.sequence_number);
        Manifest {
            location,
            size_bytes,
            content,
            partitioning: partitioning_of(entries),
            sequence_number: snapshot.sequence_number,
            min_sequence_number: sequence_numbers.fold(snapshot.sequence_number, i64::min),
            snapshot_id: snapshot.snapshot_id,
            counts,
            periods: (
                has_none,
                [numbers().flatten().min(), numbers().flatten().max()],
            ),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts == [0; 6]
    }

    pub(crate) fn live_files(&self) -> u64 {
        self.counts[0] + self.counts[1]
    }
}

pub(crate) fn write_list(form: Form, snapshot: &Snapshot, manifests: &[Manifest]) -> Bytes {
    let parent = json!(snapshot.parent_snapshot_id);
    let mut properties = vec![
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", parent.to_string()),
        ("sequence-number", snapshot.sequence_number.to_string()),
        ("format-version", "2".to_owned()),
    ];
    properties.extend(
        LISTS
            .into_iter()
            .filter_map(|key| Some((key, snapshot.summary.get(key)?.clone()))),
    );
    avro::write(
        &LIST_SCHEMAS[form as usize],
        &properties,
        manifests,
        |out, manifest| {
            out.bytes(manifest.location.as_bytes());
            out.long(manifest.size_bytes as i64);
            out.long(manifest.partitioning as i64);
            out.long(manifest.content as i64);
            out.long(manifest.sequence_number);
            out.long(manifest.min_sequence_number);
            out.long(manifest.snapshot_id);
            for count in manifest.counts {
                out.long(count as i64);
            }
            if form == Form::Long {
                out.long(1);
                let periods =
                    (manifest.partitioning != Partitioning::None).then_some(manifest.periods);
                out.block(periods.as_slice(), |out, (has_none, bounds)| {
                    out.0.push((*has_none).into());
                    out.some_long(0);
                    for bound in bounds {
                        out.long(bound.is_some().into());
                        bound.inspect(|it| out.bytes(&it.to_le_bytes()));
                    }
                });
            }
        },
    )
}

pub(crate) fn read_list(file: &[u8]) -> Option<Vec<Manifest>> {
    FORMS
        .into_iter()
        .find_map(|form| read_manifests(file, form))
}

fn read_manifests(file: &[u8], form: Form) -> Option<Vec<Manifest>> {
    avro::read(&LIST_SCHEMAS[form as usize], file, |from| {
        let mut manifest = Manifest {
            location: from.text()?,
            size_bytes: from.count()?,
            partitioning: *Partitioning::ALL.get(from.count()? as usize)?,
            content: Content::take(from)?,
            sequence_number: from.long()?,
            min_sequence_number: from.long()?,
            snapshot_id: from.long()?,
            counts: [0; 6],
            periods: Default::default(),
        };
        for count in &mut manifest.counts {
            *count = from.count()?;
        }
        if form == Form::Long && from.long()? == 1 {
            from.block(|from| {
                manifest.periods.0 = *from.0.split_off_first()? == 1;
                from.some_long()?;
                for bound in &mut manifest.periods.1 {
                    if from.long()? == 1 {
                        *bound = Some(i32::from_le_bytes(from.bytes()?.try_into().ok()?));
                    }
                }
                Some(())
            })?;
        }
        Some(manifest)
    })
}

#[cfg(test)]
mod tests {
    use ottla_rows::{Columns, position_deletes};
    use ottla_state::Offsets;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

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
            period: Partitioning::Day.period_of((number as i64 - 1) * 100_000_000 - 1),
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
        let manifest = write_manifest(
            Form::Long,
            &Schema::new(0, &Columns::new()),
            content,
            &entries,
        );
        let list = write_list(Form::Long, &snapshot, &manifests);
        let read_manifest = |file: &[u8]| read_manifest(file, Partitioning::Day);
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
