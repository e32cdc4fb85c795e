//! Reads a table as an engine does: from its newest metadata file, through its manifests, to the
//! rows of its Parquet files that no position delete names.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::Field;
use serde_json::Value;

use super::backups::list;
use super::reports::offsets_of;
use super::{CopyKind, Finding, Loss, Oracle, Row, Side, Verdict};

/// The status of a manifest's entry whose file has left the table.
const DELETED: i64 = 2;

/// The objects of one topic's table.
pub(crate) struct TableFolder<'a> {
    pub(crate) side: Side,
    pub(crate) topic: &'static str,
    /// All objects of the store, by their paths below `store_url`.
    pub(crate) objects: &'a BTreeMap<String, Bytes>,
    pub(crate) store_url: &'a str,
    /// The path of the Iceberg table in the store.
    pub(crate) path: String,
}

/// The locations of a snapshot's files.
#[derive(Default)]
struct Files {
    manifests: Vec<String>,
    data: Vec<String>,
    deletes: Vec<String>,
}

impl TableFolder<'_> {
    /// Returns the names of the objects in a folder of the table.
    fn names(&self, folder: &str) -> Vec<&str> {
        let prefix = format!("{}/{folder}/", self.path);
        let paths = self.objects.keys();
        Vec::from_iter(paths.filter_map(|path| path.strip_prefix(prefix.as_str())))
    }

    fn get(&self, location: &str) -> Result<Bytes> {
        let path = location
            .trim_start_matches("file://")
            .strip_prefix(self.store_url);
        let found = path.and_then(|path| self.objects.get(path.trim_start_matches('/')));
        found.cloned().context(format!("{location} is missing"))
    }

    /// Returns the newest metadata file, or `None` before the first commit.
    fn metadata(&self) -> Result<Option<Value>> {
        let versions = self.names("metadata").into_iter().filter_map(|name| {
            let number = name.strip_prefix('v')?.strip_suffix(".metadata.json")?;
            number.parse::<u64>().ok()
        });
        let Some(version) = versions.max() else {
            return Ok(None);
        };
        let path = format!("{}/metadata/v{version}.metadata.json", self.path);
        Ok(Some(serde_json::from_slice(&self.objects[&path])?))
    }

    fn parquet_rows(&self, location: &str) -> Result<Vec<BTreeMap<String, Field>>> {
        let reader = SerializedFileReader::new(self.get(location)?)?;
        let mut rows = Vec::new();
        for row in reader.get_row_iter(None)? {
            rows.push(BTreeMap::from_iter(row?.into_columns()));
        }
        Ok(rows)
    }

    fn unreadable(&self, error: &anyhow::Error) -> Finding {
        let path = &self.path;
        let side = self.side;
        Finding::Wrong(format!("the table {path} in {side} is unreadable: {error}"))
    }
}

fn string(value: &Value) -> Result<String> {
    Ok(value.as_str().context("a location is missing")?.to_owned())
}

fn number(columns: &BTreeMap<String, Field>, name: &str) -> Result<i64> {
    match columns.get(name) {
        Some(Field::Int(number)) => Ok(i64::from(*number)),
        Some(Field::Long(number) | Field::TimestampMicros(number)) => Ok(*number),
        other => bail!("the column {name} has {other:?}"),
    }
}

fn text(columns: &BTreeMap<String, Field>, name: &str) -> Option<String> {
    match (columns.get(name), columns.get(&format!("{name}_bytes"))) {
        (Some(Field::Str(text)), _) => Some(text.clone()),
        (_, Some(Field::Bytes(bytes))) => Some(String::from_utf8_lossy(bytes.data()).into()),
        _ => None,
    }
}

impl Oracle {
    /// Returns the rows of the current snapshot, and notes the losses that the table names.
    pub(crate) fn read_table(&mut self, folder: &TableFolder<'_>) -> Verdict<Vec<Row>> {
        match self.current_rows(folder) {
            Ok(Some(rows)) => Ok(rows),
            Ok(None) => Err(Finding::NotYet(format!("{} has no commit", folder.path))),
            Err(error) => Err(folder.unreadable(&error)),
        }
    }

    /// Fails if the store has a file that is older than all snapshots and belongs to none.
    pub(crate) fn check_table_files(&mut self, folder: &TableFolder<'_>) -> Verdict {
        match self.spare_file(folder) {
            Ok(None) => Ok(()),
            Ok(Some(location)) => Err(Finding::NotYet(format!("the object {location} leaks"))),
            Err(error) => Err(folder.unreadable(&error)),
        }
    }

    fn current_rows(&mut self, folder: &TableFolder<'_>) -> Result<Option<Vec<Row>>> {
        let Some(metadata) = folder.metadata()? else {
            return Ok(None);
        };
        let missing = metadata["properties"]["ottla.missing"].as_str();
        let missing: Value = serde_json::from_str(missing.unwrap_or("[]"))?;
        for gap in list(&missing) {
            self.note_loss(Loss {
                side: folder.side,
                copy: CopyKind::Table,
                topic: folder.topic.to_owned(),
                partition: gap[0].as_i64().unwrap_or(-1) as i32,
                offsets: offsets_of(&gap[1]),
            });
        }
        let mut snapshots = list(&metadata["snapshots"]).iter();
        let current = snapshots.find(|it| it["snapshot-id"] == metadata["current-snapshot-id"]);
        let files = self.files(folder, current.context("it has no current snapshot")?)?;
        let mut deleted = BTreeSet::new();
        for location in &files.deletes {
            for columns in folder.parquet_rows(location)? {
                let file = text(&columns, "file_path").context("a delete names no file")?;
                deleted.insert((file, number(&columns, "pos")?));
            }
        }
        let mut rows = Vec::new();
        for location in &files.data {
            for (position, columns) in (0..).zip(folder.parquet_rows(location)?) {
                if deleted.contains(&(location.clone(), position)) {
                    continue;
                }
                rows.push(Row {
                    partition: number(&columns, "_kafka_partition")? as i32,
                    offset: number(&columns, "_kafka_offset")?,
                    id: number(&columns, "_kafka_timestamp")? / 1_000,
                    key: text(&columns, "key").unwrap_or_default(),
                    value: text(&columns, "value"),
                });
            }
        }
        rows.sort_by_key(|row| (row.partition, row.offset));
        Ok(Some(rows))
    }

    /// A file's name begins with the sequence number of the commit for which it was written.
    fn spare_file(&mut self, folder: &TableFolder<'_>) -> Result<Option<String>> {
        let Some(metadata) = folder.metadata()? else {
            return Ok(None);
        };
        let refs = metadata["refs"].as_object().context("it has no refs")?;
        let is_tagged = |snapshot: &&Value| {
            let mut tags = refs.values().filter(|it| it["type"] == "tag");
            tags.any(|it| it["snapshot-id"] == snapshot["snapshot-id"])
        };
        let all = list(&metadata["snapshots"]);
        let snapshots = all.iter().filter(|it| !is_tagged(it));
        let oldest = snapshots.min_by_key(|it| it["sequence-number"].as_i64());
        let oldest = oldest.context("it has no snapshot")?;
        let mut used = Vec::new();
        for snapshot in all.iter().filter(is_tagged).chain([oldest]) {
            let files = self.files(folder, snapshot)?;
            used.extend([files.manifests, files.data, files.deletes].concat());
        }
        for inner in ["data", "manifests"] {
            for name in folder.names(inner) {
                let written_for = name.split('-').next().unwrap_or_default().parse::<i64>()?;
                let location = format!("{}/{}/{inner}/{name}", folder.store_url, folder.path);
                let is_old = Some(written_for) <= oldest["sequence-number"].as_i64();
                if is_old && !used.iter().any(|it| it.ends_with(&location)) {
                    return Ok(Some(location));
                }
            }
        }
        Ok(None)
    }

    fn files(&mut self, folder: &TableFolder<'_>, snapshot: &Value) -> Result<Files> {
        let mut files = Files::default();
        let manifest_list = string(&snapshot["manifest-list"])?;
        for manifest in self.avro_records(folder, &manifest_list)? {
            let location = string(&manifest["manifest_path"])?;
            for entry in self.avro_records(folder, &location)? {
                let file = &entry["data_file"];
                match (entry["status"].as_i64(), file["content"].as_i64()) {
                    (Some(DELETED), _) => {}
                    (_, Some(0)) => files.data.push(string(&file["file_path"])?),
                    (_, Some(1)) => files.deletes.push(string(&file["file_path"])?),
                    (_, other) => bail!("{location} lists a file with the content {other:?}"),
                }
            }
            files.manifests.push(location);
        }
        files.manifests.push(manifest_list);
        Ok(files)
    }

    fn avro_records(&mut self, folder: &TableFolder<'_>, location: &str) -> Result<Vec<Value>> {
        let bytes = folder.get(location)?;
        if let Some(records) = self.avro_files.get(location) {
            return Ok(records.clone());
        }
        let mut records = Vec::new();
        for record in apache_avro::Reader::new(&bytes[..])? {
            records.push(Value::try_from(record?)?);
        }
        self.avro_files.insert(location.to_owned(), records.clone());
        Ok(records)
    }
}
