//! A topic's two tables in memory, and their next snapshot.

use std::collections::BTreeMap;

use ottla_client::error::{Error, Outcome};
use ottla_rows::{Columns, DataFile, Rules, Schemas};
use ottla_state::topic::ResolvedCut;
use ottla_state::{Brokers, Offsets};

use crate::draft::Draft;
use crate::files::Files;
use crate::manifest::{Content, Form};
use crate::metadata::{Metadata, Schema, Snapshot, summary};
use crate::period::Period;
use crate::properties::Properties;
use crate::store::{Part, TableStore, new_path};

/// Access to a topic's records and their schemas.
pub struct Source<'a> {
    pub brokers: &'a mut dyn Brokers,
    pub schemas: &'a mut dyn Schemas,
}

pub(crate) struct Table {
    pub(crate) properties: Properties,
    pub(crate) rows: Files,
    pub(crate) errors: Files,
    /// The file that has the columns with their history, and its content.
    schemas: Option<(String, Columns)>,
    /// The rules of the last snapshot.
    rules: Rules,
    /// For a state table: the records that the tables account for, by partition.
    pub(crate) values: Vec<Offsets>,
}

impl Table {
    pub(crate) fn load(
        store: &TableStore,
        mut properties: Properties,
        snapshot: Option<&Snapshot>,
    ) -> Outcome<Table> {
        properties.columns.history.rules = properties.upkeep.rules;
        let mut schemas = None;
        if let Some(snapshot) = snapshot
            && let Some(columns) = store.columns_of(snapshot)?
        {
            properties.columns = columns.clone();
            schemas = Some((snapshot.get(summary::SCHEMAS).to_owned(), columns));
        }
        let mut values = Vec::new();
        let mut load = |part| {
            let Some(snapshot) = snapshot else {
                return Ok(Files::empty(part));
            };
            let mut files = Files::load(store, part, snapshot)?;
            if !properties.definition.is_log() {
                files.load_records(store, properties.position.resume().len(), &mut values)?;
            }
            Ok::<_, Error>(files)
        };
        Ok(Table {
            rows: load(Part::Rows)?,
            errors: load(Part::Errors)?,
            schemas,
            rules: properties.upkeep.rules,
            properties,
            values,
        })
    }

    /// Copies the files from the folder of the topic that this one was restored from.
    pub(crate) fn copy_from(&mut self, store: &TableStore, draft: &mut Draft) -> Outcome {
        self.schemas = None;
        self.properties.columns_since = draft.version;
        self.rows.copy_from(store, draft)?;
        self.errors.copy_from(store, draft)
    }

    pub(crate) fn add(&mut self, draft: &mut Draft, mut file: DataFile, period: Period) -> Outcome {
        for (doubt, rows) in std::mem::take(&mut file.doubts) {
            self.properties.upkeep.doubts.note(doubt, &rows);
        }
        let is_indexed = !self.properties.definition.is_log();
        match file.is_errors {
            true => self.errors.add(draft, file, Period::default(), is_indexed),
            false => self.rows.add(draft, file, period, is_indexed),
        }
    }

    /// Merges small files of a log table. Returns false if nothing has changed.
    pub(crate) fn merge(&mut self, draft: &mut Draft) -> Outcome<bool> {
        let since = self.properties.columns_since;
        Ok(self.rows.concatenate(draft, since)? | self.errors.concatenate(draft, 0)?)
    }

    /// Returns the path of the file with the schemas, and writes it if they have changed.
    fn write_schemas(&mut self, draft: &mut Draft) -> Outcome<Option<String>> {
        let columns = &self.properties.columns;
        let is_needed =
            columns.history.rules != Rules::Basic && !self.properties.definition.options().is_raw;
        if is_needed && self.schemas.as_ref().is_none_or(|it| it.1 != *columns) {
            self.schemas = Some((draft.write_columns(columns)?, columns.clone()));
        }
        Ok(self.schemas.as_ref().map(|it| it.0.clone()))
    }

    /// Writes the manifests, and adds the snapshot to `metadata`. Without a cut, the snapshot only
    /// replaces files, and has the cut of its parent.
    pub(crate) fn add_snapshot(
        &mut self,
        draft: &mut Draft,
        metadata: &mut Metadata,
        cut: Option<&ResolvedCut>,
    ) -> Outcome {
        let earlier_schema_id = metadata.current().map(|it| it.schema_id);
        let schema = metadata.set_columns(&self.properties.columns);
        if earlier_schema_id != Some(schema.schema_id) && draft.form() == Form::Long {
            self.rows.list_again(draft);
        }
        let mut summary = match cut {
            Some(cut) => self.summary_of_cut(cut),
            None => metadata
                .current()
                .map(|it| it.summary.clone())
                .unwrap_or_default(),
        };
        let operation = |files: &Files| cut.map_or("replace", |_| files.operation(draft));
        let operations = [
            (summary::OPERATION, operation(&self.rows).to_owned()),
            (
                summary::ERRORS_OPERATION,
                operation(&self.errors).to_owned(),
            ),
        ];
        let counts = [(summary::ROWS, &self.rows), (summary::ERRORS, &self.errors)]
            .map(|(key, files)| (key, files.live_rows().to_string()));
        let of_rows = summary::TOTALS.into_iter().zip(totals(&self.rows));
        let of_errors = (self.properties.upkeep.rules != Rules::Basic)
            .then(|| (summary::ERRORS_TOTALS, totals(&self.errors).join(",")));
        let all = operations
            .into_iter()
            .chain(counts)
            .chain(of_rows)
            .chain(of_errors);
        summary.extend(all.map(|(key, value)| (key.to_owned(), value)));
        summary.extend(
            self.write_schemas(draft)?
                .map(|path| (summary::SCHEMAS.to_owned(), path)),
        );
        let upkeep = &self.properties.upkeep;
        if std::mem::replace(&mut self.rules, upkeep.rules) == Rules::Full
            && let Some(parent) = metadata.snapshots.last_mut()
        {
            parent.shorten();
        }
        metadata.location = draft.location(Part::Rows);
        metadata.set_partitioning(upkeep.partitioning);
        let list = new_path("manifests", draft.version, "list.avro");
        let snapshot = Snapshot {
            snapshot_id: draft.snapshot_id,
            parent_snapshot_id: metadata.current().map(|parent| parent.snapshot_id),
            sequence_number: draft.version,
            timestamp_ms: metadata.last_updated_ms,
            manifest_list: format!("{}/{list}", metadata.location),
            summary,
            schema_id: schema.schema_id,
        };
        self.rows.write_manifests(draft, &snapshot, &schema)?;
        let schema = Schema::new(0, &Columns::of_errors());
        self.errors.write_manifests(draft, &snapshot, &schema)?;
        metadata.properties = self.properties.to_map();
        metadata.add_snapshot(snapshot);
        Ok(())
    }

    fn summary_of_cut(&self, cut: &ResolvedCut) -> BTreeMap<String, String> {
        let mut all = vec![
            (summary::TOPIC_ID, cut.topic_id.to_string()),
            (summary::CUT, cut.offsets().to_string()),
            (summary::AT, ottla_client::cut::name(cut)),
        ];
        if let backlog @ 1.. = self.properties.upkeep.backlog {
            all.push((summary::BACKLOG, backlog.to_string()));
        }
        let starts = self.properties.position.starts();
        if starts.0.iter().any(|start| *start > 0) {
            all.push((summary::START, starts.to_string()));
        }
        all.into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }
}

/// Returns the values of [`summary::TOTALS`].
fn totals(all: &Files) -> [String; 6] {
    let of = |content| all.entries().filter(move |it| it.content == content);
    let files = |content| of(content).count() as u64;
    let rows = |content| of(content).map(|entry| entry.rows).sum();
    let size_bytes = all.entries().map(|entry| entry.size_bytes).sum();
    let deletes = Content::PositionDeletes;
    [
        files(Content::Data),
        size_bytes,
        rows(Content::Data),
        files(deletes),
        rows(deletes),
        0,
    ]
    .map(|it| it.to_string())
}
