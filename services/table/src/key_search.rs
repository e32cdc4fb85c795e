//! Searches the tables of the topics with one name for the rows of a key. It reads every data file
//! in their folders, whether or not a snapshot lists it.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_rows::{KeySearch, Schemas};
use ottla_state::StateError;
use ottla_state::key_search::{
    Finding, Gone, Hit, Place, Report, Search, Status, signed_ms, sum_ms,
};
use ottla_store::PARTIAL_FOLDER;

use crate::committer::sweep_interval;
use crate::store::{Part, TableStore, Tables};
use crate::unconvertible;

/// How often a folder is listed again because files were swept during the search.
const PASSES_MAX: usize = 16;
/// The time that the commits and the sweep get for their own work.
const WORK_MS: i64 = 10_000;
const ID_CHARACTERS: usize = 22;

/// The table that the brokers maintain for the existing topic.
pub struct MaintainedTable {
    pub id: TopicId,
    pub is_log: bool,
    pub is_compacted: bool,
    /// The age at which a row expires.
    pub lifetime_ms: Option<i64>,
    pub delete_lag_ms: i64,
    pub snapshot_retention: Duration,
    pub commit_interval: Duration,
}

impl MaintainedTable {
    fn removal(&self, newest_ms: i64) -> (Gone, &'static str) {
        let swept = self.snapshot_retention + sweep_interval(self.snapshot_retention);
        let swept_ms = signed_ms((swept + 4 * self.commit_interval).as_millis());
        let delay_ms = sum_ms(&[self.delete_lag_ms, swept_ms, WORK_MS]);
        match self.lifetime_ms {
            _ if self.is_compacted && !self.is_log => (
                Gone::AfterTombstone(delay_ms),
                "ottla.table.delete.lag.ms, ottla.table.snapshot.retention.ms",
            ),
            Some(lifetime_ms) => (
                Gone::At(sum_ms(&[newest_ms, lifetime_ms, delay_ms])),
                "retention, ottla.table.delete.lag.ms, ottla.table.snapshot.retention.ms",
            ),
            None if self.is_log => (
                Gone::NoTime,
                "ottla.table.retention.ms=-1 keeps it for ever",
            ),
            None => (
                Gone::NoTime,
                "it stays as long as it is in the topic's state",
            ),
        }
    }
}

pub fn search(
    tables: &Tables,
    search: &Search,
    maintained: Option<&MaintainedTable>,
    schemas: &mut dyn Schemas,
    is_wanted: &dyn Fn() -> bool,
) -> Outcome<Report> {
    let mut report = Report::default();
    if let Some(table) = maintained.filter(|it| it.is_log) {
        let (gone, note) = table.removal(ottla_platform::wall_ms());
        let hit = Hit::new(Place::Table, &tables.location, Status::WillGet, note);
        report.pending = Some(Hit { gone, ..hit });
    }
    let ids = Vec::from_iter(tables.folders()?.iter().filter_map(|folder| {
        let id = TopicId::parse(folder.get(folder.len().checked_sub(ID_CHARACTERS)?..)?)?;
        (tables.of(&search.topic, id).folder == *folder).then_some(id)
    }));
    report.knows_topic = !ids.is_empty();
    if ids.is_empty() && maintained.is_none() {
        return Ok(report);
    }
    for (name, _) in tables.store.abandoned_files()? {
        let location = format!("{}/{PARTIAL_FOLDER}/{name}", tables.location);
        let note = "a write has not finished; remove the file if it stays";
        report
            .hits
            .push(Hit::new(Place::Table, &location, Status::MayHave, note));
    }
    let keys = KeySearch::new(search, schemas).map_err(unconvertible)?;
    for id in ids {
        let store = tables.of(&search.topic, id);
        let finding = read(&store, &keys, is_wanted)?;
        let observations = report.observations.get_or_insert_default();
        observations.add(&finding.observations);
        if finding.is_clean() {
            continue;
        }
        let has_tag = store.head()?.is_some_and(|head| {
            head.metadata
                .snapshots
                .iter()
                .any(|it| head.metadata.tag_of(it).is_some())
        });
        let (gone, note) = match maintained.filter(|it| it.id == id) {
            None => (
                Gone::NoTime,
                "no broker maintains this table, so it stays until you remove it",
            ),
            Some(_) if has_tag => (
                Gone::NoTime,
                "a tag may keep it until `ottla table release`",
            ),
            Some(table) => table.removal(finding.newest_ms),
        };
        report
            .hits
            .extend(finding.hits(Place::Table, &store.folder_location(), gone, note));
    }
    Ok(report)
}

fn read(store: &TableStore, keys: &KeySearch, is_wanted: &dyn Fn() -> bool) -> Outcome<Finding> {
    let mut finding = Finding::default();
    let mut seen = BTreeSet::new();
    for pass in 0..PASSES_MAX {
        // A rebuild may move a row between the two parts after one of them was listed.
        let mut is_complete = pass > 0;
        for part in Part::ALL {
            let names = store.list(part, "data")?.into_iter();
            for name in names.filter(|it| seen.insert((part.folder(), it.clone()))) {
                if !is_wanted() {
                    return Err(StateError::GivenUp.into());
                }
                let path = format!("data/{name}");
                let Some(file) = store.read_if_exists(part, &path)? else {
                    is_complete = false;
                    continue;
                };
                let checked = store.check_data(part, &path, &file);
                match checked.and_then(|()| {
                    keys.read(file)
                        .map_err(|why| store.damaged(part, &path, why))
                }) {
                    Ok(found) => finding.add(&found),
                    Err(error) => finding.add_doubt(error.summary()),
                }
            }
        }
        if is_complete {
            return Ok(finding);
        }
    }
    let what = format!(
        "the files in {} kept changing during the search",
        store.folder
    );
    Err(Error::new(
        Reason::StateUnavailable,
        ErrorKind::Unavailable,
        what,
    ))
}
