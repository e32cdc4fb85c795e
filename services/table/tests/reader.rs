//! Reads a table in a directory without the crate's own code, and replays a topic to compare with.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use parquet::file::reader::SerializedFileReader;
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

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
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

pub(crate) fn rows(snapshot: &Value) -> Result<Vec<Row>> {
    let [_, data, deletes] = files(snapshot)?;
    let mut deleted = BTreeSet::new();
    for path in deletes {
        for row in SerializedFileReader::new(File::open(path)?)? {
            let row = row?;
            deleted.insert((row.get_string(0)?.clone(), row.get_long(1)?));
        }
    }
    let mut rows = Vec::new();
    for path in data {
        for (position, row) in (0..).zip(SerializedFileReader::new(File::open(&path)?)?) {
            let columns = BTreeMap::from_iter(row?.into_columns());
            let (Field::Int(partition), Field::Long(offset)) =
                (&columns["_kafka_partition"], &columns["_kafka_offset"])
            else {
                anyhow::bail!("{columns:?}");
            };
            let value = match columns.get("value") {
                Some(Field::Str(text)) => Some(text.clone()),
                _ => None,
            };
            if !deleted.contains(&(path.clone(), position)) {
                rows.push((*partition, *offset, value));
            }
        }
    }
    rows.sort();
    Ok(rows)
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
