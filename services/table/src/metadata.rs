//! Iceberg's table metadata in format 2, for a table with one branch.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_rows::Columns;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::period::Partitioning;
use crate::random_uuid;
use crate::store::{Part, metadata_path, without_file_scheme};

/// The number of earlier metadata files that are kept, for readers that have just chosen one.
pub(crate) const VERSIONS_KEPT: usize = 20;
/// Every commit writes the list of snapshots, so their number is limited whatever their age.
const SNAPSHOTS_MAX: usize = 10_000;

/// The keys of a snapshot's summary.
pub mod summary {
    pub const OPERATION: &str = "operation";
    pub const TOPIC_ID: &str = "ottla.topic.id";
    /// The offsets of the cut.
    pub const CUT: &str = "ottla.cut";
    /// The cut as `ottla state dump --at` accepts it.
    pub const AT: &str = "ottla.at";
    /// The log start offsets at the cut. It is absent if they are all 0.
    pub const START: &str = "ottla.start";
    /// The file with the schemas of the rows.
    pub(crate) const SCHEMAS: &str = "ottla.schemas";
    /// It is present only in the steps of a first commit.
    pub(crate) const BACKLOG: &str = "ottla.backlog";
    pub const ROWS: &str = "ottla.rows";
    pub const ERRORS: &str = "ottla.errors";
    pub const DATA_FILES: &str = "total-data-files";
    pub const SIZE_BYTES: &str = "total-files-size";
    /// The time of the committing cluster's last owner record.
    pub(crate) const OWNER_RECORD_MS: &str = "ottla.owner.record.ms";
    pub(crate) const ERRORS_OPERATION: &str = "ottla.errors.operation";
    /// The values of [`TOTALS`] for the errors, separated by commas.
    pub(crate) const ERRORS_TOTALS: &str = "ottla.errors.totals";
    pub(crate) const TOTALS: [&str; 6] = [
        DATA_FILES,
        SIZE_BYTES,
        "total-records",
        "total-delete-files",
        "total-position-deletes",
        "total-equality-deletes",
    ];
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Metadata {
    pub format_version: u8,
    pub table_uuid: Uuid,
    pub location: String,
    pub last_sequence_number: i64,
    pub last_updated_ms: i64,
    pub last_column_id: i32,
    pub schemas: Vec<Schema>,
    pub current_schema_id: i32,
    pub partition_specs: Value,
    pub default_spec_id: i32,
    pub last_partition_id: i32,
    pub sort_orders: Value,
    pub default_sort_order_id: i32,
    pub properties: BTreeMap<String, String>,
    pub current_snapshot_id: i64,
    pub refs: Value,
    /// The oldest snapshot is first. Each is the parent of the next, unless it has a tag.
    pub snapshots: Vec<Snapshot>,
    pub snapshot_log: Vec<SnapshotLogEntry>,
    pub metadata_log: Vec<MetadataLogEntry>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Schema {
    #[serde(rename = "type")]
    pub kind: String,
    pub schema_id: i32,
    pub fields: Value,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    pub snapshot_id: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_snapshot_id: Option<i64>,
    /// The version of the metadata that added this snapshot.
    pub sequence_number: i64,
    pub timestamp_ms: i64,
    pub manifest_list: String,
    pub summary: BTreeMap<String, String>,
    pub schema_id: i32,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotLogEntry {
    pub timestamp_ms: i64,
    pub snapshot_id: i64,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MetadataLogEntry {
    pub timestamp_ms: i64,
    pub metadata_file: String,
}

impl Schema {
    pub(crate) fn new(schema_id: i32, columns: &Columns) -> Schema {
        Schema {
            kind: "struct".to_owned(),
            schema_id,
            fields: columns.iceberg_fields(),
        }
    }
}

impl Snapshot {
    /// Returns a value of the summary, or an empty text.
    pub fn get(&self, key: &str) -> &str {
        self.summary.get(key).map_or("", String::as_str)
    }
}

impl Metadata {
    /// Returns the metadata of a new table, which needs columns and a snapshot to be valid.
    pub(crate) fn new(location: String) -> Metadata {
        Metadata {
            format_version: 2,
            table_uuid: random_uuid(),
            location,
            last_sequence_number: 0,
            last_updated_ms: 0,
            last_column_id: 0,
            schemas: Vec::new(),
            current_schema_id: -1,
            partition_specs: json!([{"spec-id": 0, "fields": []}]),
            default_spec_id: 0,
            last_partition_id: 999,
            sort_orders: json!([{"order-id": 0, "fields": []}]),
            default_sort_order_id: 0,
            properties: BTreeMap::new(),
            current_snapshot_id: -1,
            refs: json!({}),
            snapshots: Vec::new(),
            snapshot_log: Vec::new(),
            metadata_log: Vec::new(),
        }
    }

    pub fn current(&self) -> Option<&Snapshot> {
        let last = self.snapshots.last();
        last.filter(|last| last.snapshot_id == self.current_snapshot_id)
    }

    pub(crate) fn to_json(&self) -> Bytes {
        let json = serde_json::to_vec(self);
        json.expect("plain data can always be written as JSON")
            .into()
    }

    /// Returns a copy from which the version after `version` is built. Its time is later than that
    /// of `self`, even if another broker with a faster clock wrote `self`.
    pub(crate) fn successor(&self, version: i64, now_ms: i64) -> Metadata {
        let mut next = self.clone();
        if self.current().is_some() {
            next.metadata_log.push(MetadataLogEntry {
                timestamp_ms: self.last_updated_ms,
                metadata_file: format!("{}/{}", self.location, metadata_path(version)),
            });
        }
        let excess = next.metadata_log.len().saturating_sub(VERSIONS_KEPT);
        next.metadata_log.drain(..excess);
        next.last_updated_ms = now_ms.max(self.last_updated_ms + 1);
        next
    }

    /// Makes these columns the current schema, and returns it.
    pub(crate) fn set_columns(&mut self, columns: &Columns) -> Schema {
        let mut schema = Schema::new(self.current_schema_id, columns);
        if self.schemas.last().map(|last| &last.fields) != Some(&schema.fields) {
            self.current_schema_id += 1;
            schema.schema_id = self.current_schema_id;
            self.schemas.push(schema.clone());
        }
        self.last_column_id = self.last_column_id.max(columns.last_id());
        schema
    }

    /// The table has all specs up to the highest that it has used. A catalog numbers them in
    /// their order.
    pub(crate) fn set_partitioning(&mut self, by: Partitioning) {
        self.default_spec_id = by as i32;
        self.last_partition_id = self.last_partition_id.max(by.field_id());
        let used = Partitioning::ALL
            .into_iter()
            .filter(|it| it.field_id() <= self.last_partition_id);
        self.partition_specs = used.map(Partitioning::spec).collect();
    }

    pub(crate) fn add_snapshot(&mut self, snapshot: Snapshot) {
        let snapshot_id = snapshot.snapshot_id;
        self.current_snapshot_id = snapshot_id;
        self.last_sequence_number = snapshot.sequence_number;
        self.set_ref(
            "main",
            json!({"snapshot-id": snapshot_id, "type": "branch"}),
        );
        self.snapshot_log.push(SnapshotLogEntry {
            timestamp_ms: snapshot.timestamp_ms,
            snapshot_id,
        });
        self.snapshots.push(snapshot);
    }

    pub(crate) fn set_ref(&mut self, name: &str, reference: Value) {
        if !self.refs.is_object() {
            self.refs = json!({});
        }
        self.refs[name] = reference;
    }

    /// Returns how many snapshots of the history were replaced more than `retention` ago. The
    /// snapshot that was current at that time is not one of them.
    pub(crate) fn expired(&self, retention: Duration, now_ms: i64) -> usize {
        let from_ms = now_ms.saturating_sub(retention.as_millis() as i64);
        let successors = self.history().iter().skip(1);
        let old = successors.take_while(|next| next.timestamp_ms <= from_ms);
        let excess = self.history().len().saturating_sub(SNAPSHOTS_MAX);
        old.count().max(excess)
    }

    /// Removes the expired snapshots that have no tag, and the schemas that only they used.
    pub(crate) fn expire(&mut self, retention: Duration, now_ms: i64) {
        let count = self.expired(retention, now_ms);
        let end = self.snapshots.len() - self.history().len() + count;
        let old = self.snapshots[..end].iter();
        let tagged = Vec::from_iter(old.filter(|it| self.tag_of(it).is_some()).cloned());
        self.snapshots.splice(..end, tagged);
        let excess = self.snapshot_log.len().saturating_sub(self.history().len());
        self.snapshot_log.drain(..excess);
        let oldest = self.snapshots.first().map_or(0, |one| one.schema_id);
        self.schemas.retain(|schema| schema.schema_id >= oldest);
    }

    /// Derives the table of errors. It has the same snapshots, and their manifest lists have the
    /// same names.
    pub(crate) fn of_errors(&self) -> Metadata {
        let mut errors = self.clone();
        let folder = self.location.strip_suffix(Part::Rows.folder());
        errors.location = [folder.unwrap_or_default(), Part::Errors.folder()].concat();
        errors.last_partition_id = 0;
        errors.set_partitioning(Partitioning::None);
        let [from, to] = [&self.location, &errors.location].map(|it| without_file_scheme(it));
        let moved = |path: &mut String| *path = path.replacen(from, to, 1);
        for snapshot in &mut errors.snapshots {
            moved(&mut snapshot.manifest_list);
            snapshot.schema_id = 0;
            let all = &mut snapshot.summary;
            let operation = all.remove(summary::ERRORS_OPERATION);
            all.retain(|key, _| key.starts_with("ottla."));
            let totals = all.remove(summary::ERRORS_TOTALS).unwrap_or_default();
            let totals = summary::TOTALS
                .into_iter()
                .zip(totals.split_terminator(','));
            all.extend(totals.map(|(key, total)| (key.to_owned(), total.to_owned())));
            all.extend(operation.map(|it| (summary::OPERATION.to_owned(), it)));
        }
        for entry in &mut errors.metadata_log {
            moved(&mut entry.metadata_file);
        }
        let columns = Columns::of_errors();
        errors.table_uuid = Uuid::from_u128(self.table_uuid.as_u128() ^ 1);
        errors.schemas = vec![Schema::new(0, &columns)];
        errors.current_schema_id = 0;
        errors.last_column_id = columns.last_id();
        errors.properties.clear();
        errors
    }
}
