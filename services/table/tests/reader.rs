//! Reads a table in a directory without the crate's own code, and replays a topic to compare with.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::{Field, RowAccessor as _};
use serde_json::Value;

/// A partition, an offset, and a value.
pub(crate) type Row = (i32, i64, Option<String>);

/// Returns the folder of the only topic with a table.
pub(crate) fn folder(tables: &Path) -> Result<PathBuf> {
    let mut all = std::fs::read_dir(tables)?
        .flatten()
        .map(|entry| entry.path());
    all.find(|it| it.join("rows").exists())
        .context("there is no table")
}

/// Returns the newest metadata file of the table of rows.
pub(crate) fn metadata(tables: &Path) -> Result<Value> {
    let folder = folder(tables)?.join("rows/metadata");
    let versions = std::fs::read_dir(&folder)?.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        name[1..]
            .strip_suffix(".metadata.json")?
            .parse::<u32>()
            .ok()
    });
    let path = folder.join(format!(
        "v{}.metadata.json",
        versions.max().context("no version")?
    ));
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

pub(crate) fn snapshots(tables: &Path) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(
        metadata(tables)?["snapshots"].take(),
    )?)
}

fn avro(path: &Value) -> Result<Vec<Value>> {
    let file = File::open(text(path)).with_context(|| path.to_string())?;
    let records = apache_avro::Reader::new(file)?;
    records.map(|record| Ok(record?.try_into()?)).collect()
}

/// Returns a text, or the path of a file's URI.
pub(crate) fn text(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_default()
        .trim_start_matches("file://")
}

/// Returns a snapshot's manifest list and manifests, its data files, and its delete files.
pub(crate) fn files(snapshot: &Value) -> Result<[Vec<String>; 3]> {
    let mut files = [const { Vec::new() }; 3];
    files[0].push(text(&snapshot["manifest-list"]).to_owned());
    for manifest in avro(&snapshot["manifest-list"])? {
        files[0].push(text(&manifest["manifest_path"]).to_owned());
        for entry in avro(&manifest["manifest_path"])?
            .iter()
            .filter(|it| it["status"] != 2)
        {
            let file = &entry["data_file"];
            ensure!(file["content"] == manifest["content"]);
            let kind = if file["content"] == 0 { 1 } else { 2 };
            files[kind].push(text(&file["file_path"]).to_owned());
        }
    }
    Ok(files)
}

/// Returns the rows that are not deleted, with the names and values of their columns by id.
fn live_rows(snapshot: &Value) -> Result<Vec<BTreeMap<i32, (String, Field)>>> {
    let [_, data, deletes] = files(snapshot)?;
    let mut deleted = BTreeSet::new();
    for path in deletes {
        for row in SerializedFileReader::new(File::open(path)?)? {
            let row = row?;
            deleted.insert((row.get_string(0)?.replace("file://", ""), row.get_long(1)?));
        }
    }
    let mut rows = Vec::new();
    for path in data {
        let file = SerializedFileReader::new(File::open(&path)?)?;
        let columns = file.metadata().file_metadata().schema().get_fields().iter();
        let ids = Vec::from_iter(columns.map(|it| it.get_basic_info().id()));
        for (position, row) in (0..).zip(file) {
            if !deleted.remove(&(path.clone(), position)) {
                rows.push(BTreeMap::from_iter(
                    ids.iter().copied().zip(row?.into_columns()),
                ));
            }
        }
    }
    ensure!(
        deleted.is_empty(),
        "deletes outlast their file: {deleted:?}"
    );
    rows.sort_by_key(|row| [1, 2].map(|id| json_of(&row[&id].1).as_i64()));
    Ok(rows)
}

pub(crate) fn rows(snapshot: &Value) -> Result<Vec<Row>> {
    let rows = live_rows(snapshot)?.into_iter().map(|row| {
        let named = Value::from_iter(row.values().map(|(name, it)| (name, json_of(it))));
        let wanted = ["_kafka_partition", "_kafka_offset", "value"].map(|it| named[it].clone());
        Ok(serde_json::from_value(wanted.to_vec().into())?)
    });
    rows.collect()
}

/// Returns the names of the columns that come from values, and the current rows in those columns.
pub(crate) fn fields(tables: &Path) -> Result<(Vec<String>, Vec<Value>)> {
    let metadata = metadata(tables)?;
    let last = |name: &str| metadata[name].as_array().unwrap().last().unwrap();
    let all = last("schemas")["fields"].as_array().unwrap().iter();
    let all = all.map(|it| (text(&it["name"]), it["id"].as_i64().unwrap() as i32));
    let columns = Vec::from_iter(all.filter(|it| it.0 != "key" && !it.0.starts_with('_')));
    let rows = live_rows(last("snapshots"))?.into_iter().map(|row| {
        Value::from_iter(
            columns
                .iter()
                .map(|(name, id)| (*name, row.get(id).map(|it| json_of(&it.1)))),
        )
    });
    Ok((
        columns.iter().map(|it| it.0.to_owned()).collect(),
        rows.collect(),
    ))
}

fn json_of(field: &Field) -> Value {
    match field {
        Field::Null => Value::Null,
        Field::Int(number) => (*number).into(),
        Field::Long(number) | Field::TimestampMicros(number) => (*number).into(),
        Field::Double(number) => (*number).into(),
        Field::Str(text) => text.clone().into(),
        Field::ListInternal(list) => list.elements().iter().map(json_of).collect(),
        Field::Group(row) => row
            .get_column_iter()
            .map(|it| (it.0, json_of(it.1)))
            .collect(),
        other => other.to_string().into(),
    }
}

pub(crate) fn current_rows(tables: &Path) -> Result<Vec<Row>> {
    rows(snapshots(tables)?.last().context("no snapshot")?)
}

/// The committed records of the topic `t`, with their keys.
pub(crate) struct Replay(Vec<(Option<Vec<u8>>, Row)>);

impl Replay {
    pub(crate) fn of(bootstrap: &str, partitions: i32) -> Result<Replay> {
        let mut all = Vec::new();
        for partition in 0..partitions {
            for record in client::read_to_end(bootstrap, "t", partition, &[])? {
                let value = record.value.map(String::from_utf8).transpose()?;
                all.push((record.key, (partition, record.offset, value)));
            }
        }
        Ok(Replay(all))
    }

    /// Returns the rows that a table must have at a cut without open transactions.
    pub(crate) fn rows(&self, kind: &str, snapshot: &Value) -> Vec<Row> {
        let cut: ottla_state::Cut = text(&snapshot["summary"]["ottla.cut"]).parse().unwrap();
        let before = self
            .0
            .iter()
            .filter(|(_, row)| row.1 < cut.0[row.0 as usize]);
        if kind == "log" {
            return before.map(|(_, row)| row.clone()).collect();
        }
        let lasts = BTreeMap::from_iter(before.filter(|it| it.0.is_some()).cloned());
        let mut rows = Vec::from_iter(lasts.into_values().filter(|row| row.2.is_some()));
        rows.sort();
        rows
    }
}
