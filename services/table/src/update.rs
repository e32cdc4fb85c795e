//! Brings a table to a cut. The first commit of a large topic takes several snapshots for that.

mod convert;
mod earlier;
mod unchanged;

use ottla_client::error::{Error, Outcome};
use ottla_platform::wall_ms;
use ottla_rows::{Cause, Columns, Doubted, History, Rules};
use ottla_state::Offsets;
use ottla_state::topic::{Pages, ResolvedCut};

use crate::draft::Draft;
use crate::position::Step;
use crate::records::{self, Records};
use crate::settings::Settings;
use crate::table::{Source, Table};
use crate::tracker::{KeyState, Tracker};
use crate::unconvertible;
use convert::Conversion;
use earlier::Earlier;

/// One step of a first commit converts about this many times the size of a data file.
const STEP_FILES: u64 = 16;
/// Fewer records are always converted in one step.
const STEP_RECORDS_MIN: u64 = 1_000;
/// A conversion is repeated while its records change how earlier ones are converted.
const PASSES_MAX: usize = 8;

pub(crate) struct Update<'a> {
    cut: &'a ResolvedCut,
    step: Step,
    /// `None` below feature level 2.
    settings: Option<&'a Settings>,
    now_ms: i64,
    /// The columns of the table's files, until the first snapshot of this update.
    earlier_columns: Option<Columns>,
    /// All rows are converted again.
    is_full: bool,
    /// Of a state table: the records that have rows at the cut, and those with placeholders.
    state: KeyState,
    /// The records that may have values for placeholders, or `None` for the whole log.
    donors: Option<Records>,
    /// The records that still need a row.
    remaining: Records,
    records_per_snapshot: u64,
    is_first: bool,
}

impl<'a> Update<'a> {
    /// Applies the settings to the table in memory, and finds the records that need rows.
    pub(crate) fn prepare(
        table: &mut Table,
        tracker: &mut Tracker,
        source: &mut Source<'_>,
        cut: &'a ResolvedCut,
        step: Step,
        settings: Option<&'a Settings>,
    ) -> Outcome<Update<'a>> {
        let properties = &table.properties;
        let is_new = properties.position.resume().is_empty();
        let was_basic = properties.upkeep.rules == Rules::Basic;
        let mut update = Update {
            cut,
            step,
            settings,
            now_ms: wall_ms(),
            earlier_columns: Some(properties.columns.clone()),
            is_full: false,
            state: KeyState::default(),
            donors: None,
            remaining: Records::new(),
            records_per_snapshot: u64::MAX,
            is_first: is_new || properties.upkeep.backlog > 0,
        };
        if let Some(settings) = settings {
            update.configure(table, source, settings, is_new)?;
        }
        if !table.properties.definition.is_log() {
            if is_new || update.is_full || !update.step.truncated.is_empty() {
                tracker.restart();
            }
            let options = table.properties.definition.options();
            // After a restore, the step also has records that the table has read before.
            let unread = table.properties.position.unread(&update.step.records);
            let columns = &mut table.properties.columns;
            update.state = tracker.state(source, cut, columns, options, &unread)?;
            update.is_full |= !update.state.premature.is_empty();
            update.keep_deleted(table, was_basic);
            update.note_change_without_row(&mut table.properties.columns.history);
        }
        Ok(update)
    }

    fn configure(
        &mut self,
        table: &mut Table,
        source: &mut Source<'_>,
        settings: &Settings,
        is_new: bool,
    ) -> Outcome {
        let properties = &mut table.properties;
        let options = properties.definition.options();
        let upkeep = &mut properties.upkeep;
        let columns = &mut properties.columns;
        let is_rebuild = !is_new && upkeep.needs_rebuild(settings);
        let has_other_rules =
            upkeep.rules != Rules::Full || !upkeep.hints.decodes_like(&settings.hints);
        if is_new || is_rebuild {
            self.is_full = is_rebuild;
            upkeep.rules = Rules::Full;
        } else if upkeep.rules == Rules::Basic {
            // This corrects the rows, and keeps their schemas.
            self.is_full = !options.is_log && columns.has_schemas();
            upkeep.rules = Rules::FrozenColumns;
        }
        upkeep.rebuild.clone_from(&settings.rebuild);
        upkeep.hints.clone_from(&settings.hints);
        upkeep.partitioning = settings.partitioning;
        columns.history.rules = upkeep.rules;
        if options.is_raw {
            return Ok(());
        }
        columns.set_hints(&settings.hints);
        columns.forget_events(&self.step.truncated);
        let refreshed =
            columns
                .history
                .refresh_schemas(source.schemas, &properties.position.ends(), options);
        if refreshed.map_err(unconvertible)? {
            upkeep
                .doubts
                .note_rows(Cause::RegistryChanged, self.now_ms, &self.step.records);
        }
        if is_rebuild {
            columns.restart(options, has_other_rules);
        }
        Ok(())
    }

    /// Keeps the records without a row from getting one when the log has lost their deletes.
    fn keep_deleted(&mut self, table: &mut Table, was_basic: bool) {
        let values = &mut self.state.values;
        let step = &self.step;
        let properties = &table.properties;
        let is_scattered = properties.columns.history.has_scattered_keys;
        let has_events = properties.definition.options().unwrap_debezium && self.settings.is_some();
        let knows_deletes =
            !self.is_first && !was_basic && (step.truncated.is_empty() || step.has_same_past);
        if is_scattered && knows_deletes {
            let resume = properties
                .position
                .resume()
                .into_iter()
                .chain(std::iter::repeat(0));
            let mut possible = Vec::from_iter(
                step.records
                    .iter()
                    .zip(resume)
                    .map(|(it, from)| it.clone().from(from)),
            );
            records::add(&mut possible, &table.values);
            *values = records::common(values, &possible);
        }
        let is_compacted = step.answers.iter().any(|it| it.bounds.compacted_to > 0);
        let has_missed = !step.missing.is_empty() && (is_scattered || has_events);
        if has_missed || is_scattered && is_compacted && !knows_deletes {
            let doubts = &mut table.properties.upkeep.doubts;
            doubts.note_rows(Cause::DeletesMayBeLost, self.now_ms, values);
        }
    }

    /// Reports an update or a delete of an unknown key, unless the key's insert may have been
    /// removed from the log, or may follow in another partition.
    fn note_change_without_row(&self, history: &mut History) {
        let step = &self.step;
        let is_compacted = step.answers.iter().any(|it| it.bounds.compacted_to > 0);
        let has_followed = !self.is_first && step.missing.is_empty() && step.truncated.is_empty();
        if let Some(time_ms) = self.state.without_row_ms
            && (has_followed || !is_compacted)
            && self.cut.bases().iter().all(|it| it.start == 0)
            && !history.has_scattered_keys
        {
            history.notice(Cause::ChangeWithoutRow, time_ms);
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        records::count(&self.remaining) == 0
    }

    /// Writes the files of the next snapshot.
    pub(crate) fn apply(
        &mut self,
        table: &mut Table,
        draft: &mut Draft,
        source: &mut Source<'_>,
    ) -> Outcome {
        let mut earlier = match self.earlier_columns.take() {
            Some(columns) => self.begin(table, draft, source, columns)?,
            None => Earlier::of(table, table.properties.columns.clone()),
        };
        let new = records::take(&mut self.remaining, self.records_per_snapshot);
        let is_log = table.properties.definition.is_log();
        let mut conversion = Conversion {
            cut: self.cut.clone(),
            records: new.clone(),
            copied: Records::new(),
            had_rows: Records::new(),
            partial: &self.state.partial,
            donors: self.donors.take(),
            cutoff_ms: self.settings.map_or(0, |it| it.cutoff_ms(self.now_ms)),
            is_full: std::mem::take(&mut self.is_full),
        };
        self.remove_files(table, draft, &mut earlier, &mut conversion)?;
        if !is_log {
            conversion.had_rows = earlier.without_errors(&table.values);
            records::add(&mut table.values, &new);
        }
        let mut revision = earlier.columns.history.revision;
        for pass in 0.. {
            let current = table.properties.columns.history.revision;
            let is_revised = std::mem::replace(&mut revision, current) != current;
            if pass > 0 && !is_revised {
                break;
            } else if pass == PASSES_MAX {
                let why = "the order of their schemas cannot be determined".to_owned();
                return Err(unconvertible(ottla_rows::Error(why)));
            } else if is_revised || conversion.is_full {
                conversion.extend_to_all(table, draft, source, &mut earlier)?;
            }
            conversion.run(table, draft, source, &earlier)?;
        }
        if table.properties.columns.iceberg_fields() != earlier.columns.iceberg_fields() {
            table.properties.columns_since = draft.version;
        }
        let properties = &mut table.properties;
        if is_log && conversion.is_full && properties.upkeep.hints.subject.is_some() {
            let rows = Doubted {
                time_ms: self.now_ms,
                ..Doubted::default()
            };
            for doubt in properties.columns.retyped_since(&earlier.columns) {
                properties.upkeep.doubts.note(doubt, &rows);
            }
        }
        table.rows.write_deletes(draft)?;
        table.errors.write_deletes(draft)?;
        self.note_progress(table, conversion.cutoff_ms);
        let confirmed_ms = self.settings.and_then(|it| it.confirmed_ms);
        let doubts = &mut table.properties.upkeep.doubts;
        doubts.date_new(&earlier.doubts, confirmed_ms, self.now_ms);
        Ok(())
    }

    /// Deletes the rows that the cut does not have.
    fn begin(
        &mut self,
        table: &mut Table,
        draft: &Draft,
        source: &mut Source<'_>,
        columns: Columns,
    ) -> Outcome<Earlier> {
        if !self.step.truncated.is_empty() {
            table.properties.truncated = draft.version;
        }
        let earlier = if table.properties.definition.is_log() {
            self.begin_log(table, draft)?;
            if self.is_full && !self.is_first {
                // A rebuild also brings back what a shorter retention of the table has removed.
                // The step's records stay, so that the commit fails if the log has just lost one.
                let in_log = convert::all_records(self.cut, source.brokers)?;
                records::add(&mut self.remaining, &in_log);
                table.properties.upkeep.expired_ms = 0;
            }
            Earlier::of(table, columns)
        } else {
            let mut earlier = Earlier::of(table, columns);
            if !self.state.premature.is_empty() {
                earlier.premature.clone_from(&self.state.premature);
                earlier.unread = table.properties.position.unread(&self.step.records);
            }
            self.begin_state(table);
            earlier
        };
        let is_large = records::count(&self.remaining) > STEP_RECORDS_MIN;
        if self.is_first && self.settings.is_some() && is_large {
            let step_bytes = STEP_FILES * draft.store.file_bytes() as u64;
            self.records_per_snapshot =
                STEP_RECORDS_MIN.max(step_bytes / self.record_bytes(source)?);
        }
        Ok(earlier)
    }

    fn begin_log(&mut self, table: &mut Table, draft: &Draft) -> Outcome {
        if !self.step.truncated.is_empty() {
            table.rows.truncate(&draft.store, &self.step.truncated)?;
            table.errors.truncate(&draft.store, &self.step.truncated)?;
        }
        for (partition, offsets) in self.step.missing.drain(..) {
            let topic = &self.cut.topic;
            tracing::error!(
                topic,
                partition,
                ?offsets,
                "records were removed before the table had them"
            );
            table.properties.note_missing(partition, offsets);
        }
        self.remaining = std::mem::take(&mut self.step.records);
        Ok(())
    }

    fn begin_state(&mut self, table: &mut Table) {
        let step = &self.step;
        let mut kept = records::common(&table.values, &self.state.values);
        // After a truncation, an offset may belong to another record than its row has.
        // Compaction that has passed the table hides a truncation.
        let void = Vec::from_iter(
            step.truncated
                .keys()
                .chain(step.missing.iter().map(|it| &it.0)),
        );
        for (_, offsets) in (0..).zip(&mut kept).filter(|it| void.contains(&&it.0)) {
            *offsets = Offsets::default();
        }
        let removed = records::without(&table.values, &kept);
        table.rows.delete_records(&removed);
        table.errors.delete_records(&removed);
        self.remaining = records::without(&self.state.values, &kept);
        table.values = kept;
        if void.is_empty() && !self.is_first {
            let in_log = removed.into_iter().zip(self.cut.bases());
            let donors = self
                .donors
                .insert(in_log.map(|(it, basis)| it.from(basis.start)).collect());
            records::add(donors, &step.records);
        }
    }

    /// Estimates the size of a record from the first ones.
    fn record_bytes(&self, source: &mut Source<'_>) -> Outcome<u64> {
        let sample = records::take(&mut self.remaining.clone(), 100);
        let mut size_bytes = 0;
        let read = Pages::of(self.cut, &sample)
            .visit(source.brokers, |_, it| size_bytes += it.size_bytes());
        read.map(|()| size_bytes as u64 / 100 + 1)
            .map_err(Error::from)
    }

    /// Removes the files that are wasteful, have expired, or have kept deleted rows long enough.
    fn remove_files(
        &self,
        table: &mut Table,
        draft: &Draft,
        earlier: &mut Earlier,
        conversion: &mut Conversion<'_>,
    ) -> Outcome {
        let deleted_ms = table
            .properties
            .upkeep
            .deleted_since_ms
            .unwrap_or(self.now_ms);
        let must_purge = self
            .settings
            .is_some_and(|it| it.must_purge(deleted_ms, self.now_ms));
        for files in [&mut table.rows, &mut table.errors] {
            if !table.properties.definition.is_log() {
                files.remove_wasteful(
                    &mut conversion.records,
                    draft.store.file_bytes(),
                    must_purge,
                );
                continue;
            }
            let has_expired = |bounds| {
                self.settings
                    .is_some_and(|it| it.has_expired(bounds, self.now_ms))
            };
            let removed = files.remove_if(|it| {
                must_purge && !it.deleted.is_empty() || it.times_ms.is_some_and(has_expired)
            });
            for data in removed {
                if data
                    .times_ms
                    .is_none_or(|[_, upper]| upper >= conversion.cutoff_ms)
                {
                    let live = earlier.live(&draft.store, |_, it| {
                        it.entry.location == data.entry.location
                    })?;
                    records::add(&mut conversion.copied, &live);
                }
            }
        }
        Ok(())
    }

    fn note_progress(&self, table: &mut Table, cutoff_ms: i64) {
        let properties = &mut table.properties;
        let upkeep = &mut properties.upkeep;
        let all = || table.rows.data.values().chain(table.errors.data.values());
        let since_ms = upkeep.deleted_since_ms.unwrap_or(self.now_ms);
        upkeep.deleted_since_ms = all().any(|it| !it.deleted.is_empty()).then_some(since_ms);
        upkeep.backlog = records::count(&self.remaining);
        properties.position = self.step.to.clone();
        if properties.definition.is_log() {
            let bounds = all().filter_map(|it| it.times_ms);
            upkeep.oldest_ms = bounds.reduce(|a, b| [a[0].min(b[0]), a[1].min(b[1])]);
            upkeep.expired_ms = upkeep.expired_ms.max(cutoff_ms);
            upkeep.doubts.retain_since(cutoff_ms);
            properties.position.postpone(&self.remaining);
            return;
        }
        upkeep.doubts.retain_rows(&self.state.values);
        (upkeep.doubts).follow(
            &properties.columns.history,
            &table.values,
            &self.state.unsent,
        );
    }
}
