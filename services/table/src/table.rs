//! A topic's two tables in memory, and the snapshots that bring them to a later cut.

use std::collections::BTreeMap;

use ottla_client::error::{Error, Outcome};
use ottla_rows::{Columns, DataFile, Schemas, Writer};
use ottla_state::topic::{Pages, ResolvedCut};
use ottla_state::{Brokers, Offsets};

use crate::draft::Draft;
use crate::files::Files;
use crate::manifest::Content;
use crate::metadata::{Metadata, Schema, Snapshot, summary};
use crate::position::Step;
use crate::properties::Properties;
use crate::store::{Part, TableStore, new_path};
use crate::unconvertible;

/// Access to a topic's records and their schemas.
pub struct Source<'a> {
    pub brokers: &'a mut dyn Brokers,
    pub schemas: &'a mut dyn Schemas,
}

pub(crate) struct Table {
    pub(crate) properties: Properties,
    rows: Files,
    errors: Files,
    /// For a state table: the records that the tables account for, by partition.
    values: Vec<Offsets>,
}

impl Table {
    pub(crate) fn load(
        store: &TableStore,
        properties: Properties,
        snapshot: Option<&Snapshot>,
    ) -> Outcome<Table> {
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
            properties,
            values,
        })
    }

    /// Makes a state table equal to the state that has these `values`.
    pub(crate) fn set_state(
        &mut self,
        draft: &mut Draft,
        source: &mut Source<'_>,
        cut: &ResolvedCut,
        step: Step,
        mut values: Vec<Offsets>,
    ) -> Outcome {
        // Another writer may have added partitions.
        let partitions = values.len();
        values.resize_with(partitions.max(self.values.len()), Offsets::default);
        self.values.resize_with(values.len(), Offsets::default);
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for ((partition, before), after) in (0..).zip(&self.values).zip(&values) {
            // After a truncation, an offset may belong to another record than its row has.
            // Compaction that has passed the table hides a truncation.
            let is_truncated = step.truncated.contains_key(&partition)
                || step.missing.iter().any(|missing| missing.0 == partition);
            let kept = if is_truncated {
                Offsets::default()
            } else {
                before & after
            };
            removed.push(before - &kept);
            added.push(after - &kept);
        }
        for files in [&mut self.rows, &mut self.errors] {
            files.delete_records(&removed);
            files.remove_wasteful(&mut added, draft.store.file_bytes());
        }
        values.truncate(partitions);
        added.truncate(partitions);
        self.values = values;
        self.properties.position = step.to;
        self.write_rows(draft, source, cut, &added)
    }

    /// Adds the records of a step to a log table.
    pub(crate) fn append(
        &mut self,
        draft: &mut Draft,
        source: &mut Source<'_>,
        cut: &ResolvedCut,
        step: Step,
    ) -> Outcome {
        if !step.truncated.is_empty() {
            self.rows.truncate(&draft.store, &step.truncated)?;
            self.errors.truncate(&draft.store, &step.truncated)?;
        }
        for (partition, offsets) in step.missing {
            let topic = &cut.topic;
            tracing::error!(
                topic,
                partition,
                ?offsets,
                "records were removed before the table had them"
            );
            self.properties.note_missing(partition, offsets);
        }
        self.properties.position = step.to;
        self.write_rows(draft, source, cut, &step.records)
    }

    /// Merges small files of a log table. Returns false if nothing has changed.
    pub(crate) fn merge(&mut self, draft: &mut Draft) -> Outcome<bool> {
        let since = self.properties.columns_since;
        Ok(self.rows.concatenate(draft, since)? | self.errors.concatenate(draft, 0)?)
    }

    fn write_rows(
        &mut self,
        draft: &mut Draft,
        source: &mut Source<'_>,
        cut: &ResolvedCut,
        records: &[Offsets],
    ) -> Outcome {
        let options = self.properties.definition.options();
        let columns = self.properties.columns.clone();
        let mut writer = Writer::new(
            columns,
            options,
            &mut *source.schemas,
            draft.store.file_bytes(),
        );
        let mut add = |file: DataFile| match file.is_errors {
            true => self.errors.add(draft, file, !options.is_log),
            false => self.rows.add(draft, file, !options.is_log),
        };
        let mut pages = Pages::of(cut, records);
        while let Some(page) = pages.next(source.brokers)? {
            page.each(|record| {
                let complete = writer.push(page.partition, record).map_err(unconvertible)?;
                complete.into_iter().try_for_each(&mut add)
            })?;
        }
        let (rest, columns) = writer.finish().map_err(unconvertible)?;
        rest.into_iter().try_for_each(add)?;
        if columns.iceberg_fields() != self.properties.columns.iceberg_fields() {
            self.properties.columns_since = draft.version;
        }
        self.properties.columns = columns;
        self.rows.write_deletes(draft)?;
        self.errors.write_deletes(draft)
    }

    /// Writes the manifests, and adds the snapshot to `metadata`. Without a cut, the snapshot only
    /// replaces files, and has the cut of its parent.
    pub(crate) fn add_snapshot(
        &mut self,
        draft: &mut Draft,
        metadata: &mut Metadata,
        cut: Option<&ResolvedCut>,
    ) -> Outcome {
        let schema = metadata.set_columns(&self.properties.columns);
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
        let totals = self.totals().map(|(key, total)| (key, total.to_string()));
        let all = operations.into_iter().chain(totals);
        summary.extend(all.map(|(key, value)| (key.to_owned(), value)));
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
        let starts = self.properties.position.starts();
        if starts.0.iter().any(|start| *start > 0) {
            all.push((summary::START, starts.to_string()));
        }
        all.into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }

    fn totals(&self) -> [(&'static str, u64); 8] {
        let of = |content| self.rows.entries().filter(move |it| it.content == content);
        let files = |content| of(content).count() as u64;
        let rows = |content| of(content).map(|entry| entry.rows).sum();
        let size_bytes = self.rows.entries().map(|entry| entry.size_bytes).sum();
        [
            (summary::ROWS, self.rows.live_rows()),
            (summary::ERRORS, self.errors.live_rows()),
            (summary::DATA_FILES, files(Content::Data)),
            (summary::SIZE_BYTES, size_bytes),
            ("total-records", rows(Content::Data)),
            ("total-delete-files", files(Content::PositionDeletes)),
            ("total-position-deletes", rows(Content::PositionDeletes)),
            ("total-equality-deletes", 0),
        ]
    }
}
