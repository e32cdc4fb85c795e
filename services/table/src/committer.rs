//! Commits one topic's tables.
//!
//! A commit starts from the position that its parent has stored, and fails if another commit has
//! taken its version. So a retry, a restart and a second committer need no coordination. What a
//! committer has in memory is only a cache, which it drops whenever the outcome is not certain.

use std::path::Path;
use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::wall_ms;
use ottla_protocol::types::TopicId;
use ottla_rows::Rules;
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, Brokers, StateError};

use crate::draft::Draft;
use crate::losses::{Gap, History, Logs, existed_at, link_gaps};
use crate::metadata::{Metadata, Snapshot};
use crate::position::Step;
use crate::properties::{Definition, Properties};
use crate::settings::Settings;
use crate::store::{Head, Part, TableStore, Tables};
use crate::sweep::sweep;
use crate::table::{Source, Table};
use crate::tracker::Tracker;
use crate::update::Update;
use crate::writer::{OwnPart, Writer};

/// A sweep lists all files, so it runs only this many times within the retention, or every hour.
const SWEEPS_PER_RETENTION: u32 = 16;
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(3600);

pub(crate) fn sweep_interval(retention: Duration) -> Duration {
    (retention / SWEEPS_PER_RETENTION).min(SWEEP_INTERVAL_MAX)
}

pub struct Committer {
    store: TableStore,
    topic: String,
    topic_id: TopicId,
    head: Option<Head>,
    /// The files of `head`.
    table: Option<Table>,
    tracker: Tracker,
    swept: Option<Instant>,
    /// Without it, a new table begins without losses.
    history: Option<History>,
    /// The id of the marker that the store must have.
    pub(crate) marker: Option<String>,
    pub(crate) writer: Writer,
    /// `None` below feature level 2, where an earlier release must be able to continue the table.
    pub settings: Option<Settings>,
}

impl Committer {
    /// A state table has temporary files in the folder `scratch`.
    pub fn new(tables: &Tables, topic: &str, topic_id: TopicId, scratch: &Path) -> Committer {
        Committer {
            store: tables.of(topic, topic_id),
            topic: topic.to_owned(),
            topic_id,
            head: None,
            table: None,
            tracker: Tracker::new(scratch),
            swept: None,
            history: None,
            marker: None,
            writer: Writer::default(),
            settings: None,
        }
    }

    pub(crate) fn with_history(self, history: History) -> Committer {
        let history = Some(history);
        Committer { history, ..self }
    }

    /// Returns the newest version that this committer has seen.
    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    /// Brings the tables to the topic's latest cut, unless another committer commits first. It also
    /// merges small files, and expires the snapshots that are older than `retention`.
    pub fn commit(
        &mut self,
        source: &mut Source<'_>,
        definition: &Definition,
        retention: Duration,
    ) -> Outcome {
        self.refresh().inspect_err(|error| {
            // A new table would replace the damaged one, which had the earlier records.
            self.history
                .take_if(|_| error.reason == Reason::TableDamaged);
        })?;
        let (mut properties, mut is_new) = self.properties(definition)?;
        if self.settings.is_none() && properties.upkeep.rules != Rules::Basic {
            let what =
                "the table needs feature level 2, which this broker does not know as finalized";
            return Err(Error::new(
                Reason::StateUnavailable,
                ErrorKind::Unavailable,
                what,
            ));
        }
        let mut continued = None;
        if let Some((store, table, committed_ms)) = self.table_before_restore(definition)? {
            (properties, is_new) = (table.properties.clone(), false);
            continued = Some((store, committed_ms));
            self.table = Some(table);
        }
        let cut = ResolvedCut::at(source.brokers, &self.topic, &At::Latest)?;
        if cut.topic_id != self.topic_id {
            return Err(StateError::UnknownTopic(self.topic.clone()).into());
        }
        let own = match self.head.as_ref().filter(|_| !is_new) {
            Some(head) => self
                .writer
                .own_part(&self.store, &head.metadata, properties.branch)?,
            None => continued
                .as_ref()
                .map(|_| OwnPart::of_restore(&properties.position)),
        };
        if definition.is_log() && own.as_ref().is_some_and(|own| own.is_current) {
            let step = properties.position.step(source.brokers, &cut)?;
            self.stop_if_lost(source.brokers, &cut, &properties, &step, retention)?;
        }
        let mut step = match &own {
            Some(own) => properties.position.rewrite(source.brokers, &cut, own)?,
            None => properties.position.step(source.brokers, &cut)?,
        };
        let had_table = |time_ms: i64| match (&self.history, &self.head) {
            (Some(history), _) if is_new => history(time_ms),
            (_, Some(head)) if !is_new => Ok(existed_at(head, time_ms)),
            _ => Ok(false),
        };
        let gaps = link_gaps(&step.answers, &properties, &had_table)?;
        let has_other_gaps = properties.note_link_gaps(&gaps);
        let is_idle = step.truncated.is_empty() && step.to.has_offsets_of(&properties.position);
        let is_due = self
            .settings
            .as_ref()
            .is_some_and(|it| properties.upkeep.is_due(it, wall_ms()));
        if is_idle && !has_other_gaps && !is_due {
            return self.expire(retention);
        }
        if let Some((store, committed_ms)) = &continued {
            // A restore keeps the append times, so a later one is that of a new record.
            let mut all = step.answers.iter().zip(properties.position.ends());
            step.has_same_past = all
                .all(|(it, end)| it.bounds.log_end >= end && it.around_ms.0 <= Some(*committed_ms));
            tracing::info!(
                topic = self.topic,
                from = store.folder,
                "the restored topic continues its table"
            );
        } else if own.is_some() {
            let topic = &self.topic;
            tracing::warn!(
                topic,
                "the table may have another writer's rows, so it is rewritten"
            );
        } else if !step.truncated.is_empty() {
            self.stop_if_lost(source.brokers, &cut, &properties, &step, retention)?;
            let topic = &self.topic;
            let from = &step.truncated;
            tracing::warn!(
                topic,
                ?from,
                "the log was truncated, so its table is rewritten"
            );
        }
        if definition.is_log() {
            step.missing
                .retain(|gap| properties.upkeep.backlog == 0 || !properties.position.had_gap(gap));
            let needed = properties.position.resume();
            step.missing = self.losses(source.brokers, &cut, step.missing, &needed, is_new)?;
        }
        let mut table = match self.table.take().filter(|_| !is_new) {
            Some(table) => table,
            None => {
                let parent = self.head.as_ref().filter(|_| !is_new);
                let snapshot = parent.and_then(|head| head.metadata.current());
                Table::load(&self.store, properties, snapshot)?
            }
        };
        let mut parent = match own {
            _ if is_new || table.properties.upkeep.backlog > 0 => Parent::None,
            Some(_) => Parent::Kept,
            None => Parent::Head,
        };
        if own.is_some() {
            table.properties.forget_missing(&step.truncated);
        }
        table.properties.branch = self.writer.branch;
        table.properties.note_link_gaps(&gaps);
        let settings = self.settings.clone();
        let mut update = Update::prepare(
            &mut table,
            &mut self.tracker,
            source,
            &cut,
            step,
            settings.as_ref(),
        )?;
        loop {
            self.commit_snapshot(table, parent, Some(&cut), retention, |table, draft| {
                if let Some((store, _)) = continued.take() {
                    table.copy_from(&store, draft)?;
                }
                update.apply(table, draft, source).map(|()| true)
            })?;
            self.tracker.is_ahead &= self.table.is_none();
            // The snapshot of a step is replaced, so that no query can reach a part of the rows.
            match self.table.take_if(|_| !update.is_complete()) {
                Some(committed) => (table, parent) = (committed, Parent::None),
                None => break,
            }
        }
        // The merge is a snapshot of its own, so that incremental readers can skip it.
        match self.table.take_if(|_| definition.is_log()) {
            Some(table) => self.commit_snapshot(table, Parent::Head, None, retention, Table::merge),
            None => Ok(()),
        }
    }

    /// Returns the table of the topic that this one was restored from, if this one has none. Its
    /// files are copied, because the other topic may still exist. The number is its commit time.
    fn table_before_restore(
        &self,
        wanted: &Definition,
    ) -> Outcome<Option<(TableStore, Table, i64)>> {
        let Some(settings) = self.settings.as_ref().filter(|_| self.head.is_none()) else {
            return Ok(None);
        };
        let newest = settings.continues.iter().find_map(|id| {
            let store = self.store.tables.of(&self.topic, *id);
            let complete = store.head().map(|head| head.filter(|it| it.backlog() == 0));
            complete.transpose().map(|head| (store, head))
        });
        let Some((store, head)) = newest else {
            return Ok(None);
        };
        let head = head?;
        let properties = Properties::of(&head.metadata)?;
        if properties.definition != *wanted || properties.lost.is_some() {
            return Ok(None);
        }
        let table = Table::load(&store, properties, head.metadata.current())?;
        Ok(Some((
            store,
            table,
            head.metadata.current().map_or(0, |it| it.timestamp_ms),
        )))
    }

    /// Stops a log table if the step's truncation voids rows of which it has the only copy.
    fn stop_if_lost(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        properties: &Properties,
        step: &Step,
        retention: Duration,
    ) -> Outcome {
        let lost = properties.position.lost_partition(brokers, cut, step)?;
        let Some(partition) = lost.filter(|_| properties.definition.is_log()) else {
            return Ok(());
        };
        // The loss is stored, because retention will remove the evidence from the log.
        let stopped = Properties {
            lost,
            ..properties.clone()
        };
        let mut metadata = self.next_metadata(Parent::Head);
        metadata.properties = stopped.to_map();
        self.commit_metadata(metadata, None, retention)?;
        Err(self.store.stopped(partition))
    }

    /// Returns the losses of a log table, given the gaps of its step from the offsets `needed`.
    fn losses(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        gaps: Vec<Gap>,
        needed: &[i64],
        is_new: bool,
    ) -> Outcome<Vec<Gap>> {
        if let Some(history) = self.history.as_ref().filter(|_| is_new) {
            return Logs::of(brokers, cut)?.losses_before_first_commit(history);
        }
        if gaps.is_empty() {
            return Ok(gaps);
        }
        let logs = Logs::of(brokers, cut)?;
        let losses = gaps.into_iter().filter_map(|gap| logs.loss(gap, needed));
        Ok(losses.collect())
    }

    /// Deletes the files that only expired snapshots used. Fails if the newest snapshot lacks one.
    /// `in_catalog` is the oldest snapshot that another catalog may still have.
    pub fn sweep(&mut self, retention: Duration, in_catalog: Option<&Snapshot>) -> Outcome {
        let interval = sweep_interval(retention);
        let is_due = self
            .swept
            .is_none_or(|at| ottla_platform::elapsed(at) >= interval);
        if let Some(head) = self.head.as_ref().filter(|_| is_due) {
            self.swept = None;
            sweep(&self.store, &head.metadata, in_catalog)?;
            self.swept = Some(ottla_platform::now());
        }
        Ok(())
    }

    /// Reads the newest version, and completes its commit if its committer did not.
    fn refresh(&mut self) -> Outcome {
        let version = self.store.newest_version()?;
        let known = self.head.as_ref().filter(|it| Some(it.version) == version);
        if !known.map_or(Ok(false), |head| self.store.has(head.id()))? {
            self.head = None;
            self.table = None;
            self.head = version.map(|it| self.store.read_head(it)).transpose()?;
        }
        let Some(head) = &self.head else {
            return self.store.check_is_new();
        };
        self.store.check_location(head)?;
        self.store.publish(head)
    }

    /// Returns the properties from which the next commit starts, and true if it starts a new table.
    fn properties(&self, wanted: &Definition) -> Outcome<(Properties, bool)> {
        let stored = self.head.as_ref().map(|it| Properties::of(&it.metadata));
        match stored.transpose()? {
            Some(Properties {
                lost: Some(partition),
                ..
            }) => Err(self.store.stopped(partition)),
            Some(stored) if stored.definition == *wanted => Ok((stored, false)),
            // The topic has everything that a state table has, but a log table may have more.
            Some(stored) if stored.definition.is_log() => {
                let folder = self.store.folder_location();
                let what = format!("the table was written with {}", stored.definition);
                let why = "it may have records that the topic no longer has, so it is not replaced";
                let hint =
                    format!("set these values again, or move {folder} away to start a new table");
                let error = Error::new(Reason::TableConflict, ErrorKind::Conflict, what);
                Err(error.why(why).hint(hint))
            }
            _ => Ok((Properties::new(wanted.clone()), true)),
        }
    }

    /// Commits the snapshot that `change` prepares, unless that returns false.
    fn commit_snapshot(
        &mut self,
        mut table: Table,
        parent: Parent,
        cut: Option<&ResolvedCut>,
        retention: Duration,
        change: impl FnOnce(&mut Table, &mut Draft) -> Outcome<bool>,
    ) -> Outcome {
        let mut draft = Draft::new(
            &self.store,
            self.version() + 1,
            table.properties.upkeep.rules,
            &self.tracker.folder,
        );
        let prepared = change(&mut table, &mut draft).and_then(|has_changed| {
            let mut metadata = has_changed.then(|| self.next_metadata(parent));
            if let Some(metadata) = &mut metadata {
                table.add_snapshot(&mut draft, metadata, cut)?;
                self.writer.sign(metadata);
                self.check_marker()?;
                draft.check()?;
                self.check_is_in_place()?;
            }
            Ok(metadata)
        });
        match prepared {
            Ok(Some(metadata)) => self.commit_metadata(metadata, Some(table), retention),
            Ok(None) => {
                self.table = Some(table);
                Ok(())
            }
            Err(error) => {
                draft.discard();
                Err(error)
            }
        }
    }

    /// Commits a version without a new snapshot if an old one has expired.
    fn expire(&mut self, retention: Duration) -> Outcome {
        let has_expired = |head: &Head| head.metadata.expired(retention, wall_ms()) > 0;
        if !self.head.as_ref().is_some_and(has_expired) {
            return Ok(());
        }
        self.check_is_in_place()?;
        let table = self.table.take();
        self.commit_metadata(self.next_metadata(Parent::Head), table, retention)
    }

    /// If a mount was gone during a write, the file is in the directory below it. The marker is
    /// missing while the mount stays away, and the file is missing once it is back. The marker is
    /// therefore checked between a write and the read that confirms it.
    fn check_marker(&self) -> Outcome {
        match &self.marker {
            Some(id) => self.store.check_marker(id),
            None => Ok(()),
        }
    }

    fn check_is_in_place(&self) -> Outcome {
        match &self.head {
            Some(head) => self.store.check_is_in_place(head),
            None => Ok(()),
        }
    }

    fn version(&self) -> i64 {
        self.head.as_ref().map_or(0, |head| head.version)
    }

    fn next_metadata(&self, parent: Parent) -> Metadata {
        match (&self.head, parent) {
            (Some(head), Parent::Head) => head.metadata.successor(head.version, wall_ms()),
            (Some(head), Parent::Kept) => {
                let mut next = head.metadata.successor(head.version, wall_ms());
                next.keep_current(self.writer.branch);
                next
            }
            _ => Metadata::new(self.store.location(Part::Rows)).successor(0, wall_ms()),
        }
    }

    fn commit_metadata(
        &mut self,
        mut metadata: Metadata,
        table: Option<Table>,
        retention: Duration,
    ) -> Outcome {
        metadata.expire(retention, wall_ms());
        let version = self.version() + 1;
        let head = Head { version, metadata };
        // The files stay after a failure or a refusal: a repeated request is refused even if the
        // first one has committed.
        if self.store.commit(&head)? {
            self.check_marker()?;
            self.head = Some(head);
            self.table = table;
        }
        // After a long pause, the version may have been free only because it was deleted as old.
        self.refresh()
    }
}

#[derive(Clone, Copy)]
enum Parent {
    Head,
    /// The head's snapshot gets a tag, because it may have the only copy of another writer's rows.
    Kept,
    /// The snapshot starts a new table, which replaces the one of the head.
    None,
}

#[cfg(test)]
mod tests {
    use ottla_store::Marker;
    use ottla_store::fake::Fake;

    use super::*;

    #[test]
    fn nothing_that_is_written_below_a_lost_mount_is_committed() {
        // The mount is away either for the files of the snapshot, or from its version on.
        for lost_at in ["put ", "create "] {
            let fake = Fake::immediate("/tables");
            Marker::tables("1").create(&fake.store("other")).unwrap();
            let mount = fake.clone();
            let store = fake.scripted_store("broker", move |request| {
                let what = request.to_string();
                if what.starts_with(lost_at) {
                    mount.lock().faults.is_unmounted = true;
                } else if what.starts_with("create ") {
                    mount.lock().faults.is_unmounted = false;
                }
                None
            });
            let tables = Tables::new(store, "/tables");
            let mut committer = Committer::new(&tables, "t", TopicId::default(), Path::new(""));
            committer.marker = Some("1".to_owned());
            let properties = Properties::new(Definition {
                kind: "log".to_owned(),
                format: "raw".to_owned(),
            });
            let table = Table::load(&committer.store, properties, None).unwrap();
            let retention = Duration::from_secs(60);
            let committed =
                committer.commit_snapshot(table, Parent::None, None, retention, |_, _| Ok(true));
            assert_eq!(committed.unwrap_err().reason, Reason::TableMarkerMissing);
            assert!(committer.head().is_none());
            fake.lock().faults.is_unmounted = false;
            assert_eq!(committer.store.newest_version().unwrap(), None);
        }
    }
}
