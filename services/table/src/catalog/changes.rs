//! Compares a table in a catalog with ours, and builds the requests that remove the difference.

use std::collections::BTreeMap;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use serde::Deserialize;
use serde_json::{Value, json};

use super::failed;
use crate::metadata::{Metadata, Schema, Snapshot, summary};
use crate::store::without_file_scheme;

/// The property that names the table in the store which a table in the catalog follows.
const SOURCE: &str = "ottla.source.location";
/// The UUID of that table, which changes when the table is built again.
const SOURCE_UUID: &str = "ottla.source.uuid";
/// A catalog that lacks more snapshots than this gets only the newest ones.
const SNAPSHOTS_PER_COMMIT: usize = 100;

/// The parts of a catalog's table metadata that are compared.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Remote {
    table_uuid: String,
    #[serde(default)]
    last_sequence_number: i64,
    last_updated_ms: i64,
    last_column_id: i32,
    schemas: Vec<Schema>,
    current_schema_id: i32,
    #[serde(default)]
    partition_specs: Vec<Value>,
    #[serde(default)]
    default_spec_id: i32,
    #[serde(default)]
    properties: BTreeMap<String, String>,
    current_snapshot_id: Option<i64>,
    #[serde(default)]
    snapshots: Vec<RemoteSnapshot>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct RemoteSnapshot {
    snapshot_id: i64,
    #[serde(default)]
    sequence_number: i64,
    #[serde(default)]
    summary: BTreeMap<String, String>,
}

/// Returns the request that creates a table. A catalog numbers the columns of a new table from 1,
/// so the request has only the first columns, to which that gives the ids of our files.
pub(super) fn creation(name: &str, ours: &Metadata) -> Value {
    let fields = ours.schemas.last().and_then(|last| last.fields.as_array());
    let numbered = fields.into_iter().flatten().zip(1_i64..);
    let kept = numbered.take_while(|(field, id)| field["id"] == *id && field["type"].is_string());
    let fields = Vec::from_iter(kept.map(|(field, _)| field));
    json!({
        "name": name,
        "schema": {"type": "struct", "schema-id": 0, "fields": fields},
        // `gc.enabled` keeps engines from deleting our files when they drop or expire.
        "properties": {"format-version": "2", "gc.enabled": "false", SOURCE: ours.location},
    })
}

impl Remote {
    /// Parses the answer to a request that loads, creates or changes a table.
    pub(super) fn parse(answer: Value) -> Outcome<Remote> {
        Remote::deserialize(&answer["metadata"])
            .map_err(|why| failed(format!("its table metadata is invalid: {why}")))
    }

    pub(super) fn check_owner(&self, ours: &Metadata) -> Outcome {
        let is_foreign = |one: &RemoteSnapshot| !one.summary.contains_key(summary::TOPIC_ID);
        let why = match self.properties.get(SOURCE) {
            None => "the table was not created by Ottla",
            Some(owner) if without_file_scheme(owner) != without_file_scheme(&ours.location) => {
                "the table belongs to another topic, or to an earlier topic of this name"
            }
            Some(_) if self.snapshots.iter().any(is_foreign) => {
                "another writer has committed to the table"
            }
            // A catalog accepts only sequence numbers that are higher than all that it has seen.
            Some(_) if !self.has_uuid_of(ours) && self.last_sequence_number >= oldest(ours) => {
                "the table has snapshots of files that were removed from the store"
            }
            Some(_) => return Ok(()),
        };
        let error = Error::new(Reason::TableConflict, ErrorKind::Conflict, "").why(why);
        Err(error.hint("rename or drop the table in the catalog; the brokers then create it"))
    }

    /// Returns the commit that adds the schemas which the new snapshots need, if any is missing.
    pub(super) fn commit_of_schemas(&self, ours: &Metadata) -> Option<Value> {
        let oldest_id = self.lacking(ours).first()?.schema_id;
        let is_missing = |one: &&Schema| one.schema_id >= oldest_id && self.id_of(one).is_none();
        let last_id = self.schemas.iter().map(|one| one.schema_id).max();
        let numbered = ours.schemas.iter().filter(is_missing).zip(1..);
        let updates = numbered.map(|(schema, number)| {
            let id = last_id.unwrap_or(0).saturating_add(number);
            json!({
                "action": "add-schema",
                "schema": {"type": "struct", "schema-id": id, "fields": schema.fields},
                "last-column-id": ours.last_column_id.max(self.last_column_id),
            })
        });
        self.commit(updates.collect())
    }

    /// Returns the commit that adds and removes snapshots and moves the branch, if one is needed.
    pub(super) fn commit_of_snapshots(
        &self,
        ours: &Metadata,
        shortens: bool,
    ) -> Outcome<Option<Value>> {
        if self.last_sequence_number > ours.last_sequence_number {
            return Ok(None);
        }
        let schema_id = |id: i32| {
            let schema = ours.schemas.iter().find(|one| one.schema_id == id);
            let found = schema.and_then(|schema| self.id_of(schema));
            found.ok_or_else(|| failed("it has changed the ids or the types of the columns"))
        };
        let mut updates = Vec::new();
        if !self.has_uuid_of(ours) {
            let properties = json!({SOURCE_UUID: ours.table_uuid});
            updates.push(json!({"action": "set-properties", "updates": properties}));
        }
        let current_schema_id = schema_id(ours.current_schema_id)?;
        if current_schema_id != self.current_schema_id {
            updates.push(json!({"action": "set-current-schema", "schema-id": current_schema_id}));
        }
        let specs = ours.partition_specs.as_array().into_iter().flatten();
        for spec in specs.skip(self.partition_specs.len().max(1)) {
            updates.push(json!({"action": "add-spec", "spec": spec}));
        }
        if ours.default_spec_id != self.default_spec_id {
            updates.push(json!({"action": "set-default-spec", "spec-id": ours.default_spec_id}));
        }
        // Catalogs refuse a snapshot that is much older than the table's last change.
        let mut timestamp_ms = self.last_updated_ms;
        for snapshot in self.lacking(ours) {
            timestamp_ms = snapshot.timestamp_ms.max(timestamp_ms.saturating_add(1));
            let mut snapshot = Snapshot {
                timestamp_ms,
                schema_id: schema_id(snapshot.schema_id)?,
                ..snapshot.clone()
            };
            if shortens {
                snapshot.shorten();
            }
            updates.push(json!({"action": "add-snapshot", "snapshot": snapshot}));
        }
        if self.main() != Some(ours.current_snapshot_id) {
            updates.push(json!({
                "action": "set-snapshot-ref", "ref-name": "main", "type": "branch",
                "snapshot-id": ours.current_snapshot_id,
            }));
        }
        let snapshots = self.snapshots.iter();
        // Older versions of Iceberg's Java library accept only one id in an update.
        for expired in snapshots.filter(|one| one.sequence_number < oldest(ours)) {
            let ids = [expired.snapshot_id];
            updates.push(json!({"action": "remove-snapshots", "snapshot-ids": ids}));
        }
        Ok(self.commit(updates))
    }

    /// Returns our snapshots that are newer than all of the catalog's.
    fn lacking<'a>(&self, ours: &'a Metadata) -> &'a [Snapshot] {
        let all = ours.history();
        let known = all.partition_point(|one| one.sequence_number <= self.last_sequence_number);
        &all[known.max(all.len().saturating_sub(SNAPSHOTS_PER_COMMIT))..]
    }

    fn has_uuid_of(&self, ours: &Metadata) -> bool {
        self.properties.get(SOURCE_UUID) == Some(&ours.table_uuid.to_string())
    }

    fn main(&self) -> Option<i64> {
        self.current_snapshot_id.filter(|id| *id != -1)
    }

    fn id_of(&self, schema: &Schema) -> Option<i32> {
        let mut all = self.schemas.iter();
        let found = all.find(|one| is_same(&schema.fields, &one.fields));
        found.map(|one| one.schema_id)
    }

    /// Returns a commit that fails if the table was replaced or its branch has moved.
    fn commit(&self, updates: Vec<Value>) -> Option<Value> {
        let requirements = json!([
            {"type": "assert-table-uuid", "uuid": self.table_uuid},
            {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": self.main()},
        ]);
        (!updates.is_empty()).then(|| json!({"requirements": requirements, "updates": updates}))
    }
}

/// Returns the sequence number of the oldest snapshot.
fn oldest(ours: &Metadata) -> i64 {
    ours.history().first().map_or(0, |one| one.sequence_number)
}

/// Compares fields or types. A catalog may add properties, drop comments, and write
/// `decimal(9,2)` as `decimal(9, 2)`.
fn is_same(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(ours), Value::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(ours), _) => ours.iter().all(|(key, value)| match key.as_str() {
            "doc" => true,
            "name" => *value == theirs[key],
            _ => is_same(value, &theirs[key]),
        }),
        (Value::String(ours), Value::String(theirs)) => {
            ours.replace(' ', "") == theirs.replace(' ', "")
        }
        _ => ours == theirs,
    }
}
