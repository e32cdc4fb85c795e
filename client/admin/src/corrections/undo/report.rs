//! The lines and the summary of an undo's plan, for the command line and for HTTP.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ottla_client::record::Text;
use ottla_client::record::brief::quoted;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::passes::KeyPlan;
use super::replay::{Action, FieldChange};

const REASONS_MAX: u64 = 5;

#[derive(Clone, Copy)]
pub struct Line<'a> {
    /// The key, as JSON if it has a schema.
    pub key: &'a [u8],
    pub change: &'a FieldChange,
}

impl Serialize for Line<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("action", self.change.action.name())?;
        object.serialize_entry("key", &Text(Some(self.key)))?;
        object.serialize_entry("field", &self.change.field)?;
        object.serialize_entry("now", &Text(self.change.now.as_deref()))?;
        object.serialize_entry("earlier", &Text(self.change.earlier.as_deref()))?;
        object.end()
    }
}

pub(super) fn lines(plan: &KeyPlan) -> impl Iterator<Item = Line<'_>> {
    let key = plan
        .decoded_key
        .as_ref()
        .map_or(&plan.key[..], String::as_bytes);
    plan.correction
        .changes
        .iter()
        .map(move |change| Line { key, change })
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Identifies the changes. Later writes to other fields do not affect it.
    pub plan: String,
    /// The number of chosen writes.
    pub writes: u64,
    /// The number of keys that get a record.
    pub keys: u64,
    /// The number of fields that were changed again.
    pub conflicts: u64,
    /// The number of keys whose corrected value cannot be encoded.
    pub impossible: u64,
    pub partial_transactions: u64,
    /// The first keys that others wrote during the commit. They may have the faulty values again.
    pub concurrent: Vec<Vec<u8>>,
    pub warnings: Vec<String>,
}

#[derive(Default)]
pub(super) struct Tally {
    report: Report,
    changes: DefaultHasher,
    keyless: u64,
    undecided: u64,
    undecodable: u64,
    gone: u64,
    omitted: u64,
    /// An earlier undo has corrected one of the keys.
    pub(super) has_corrected_key: bool,
}

impl Tally {
    pub(super) fn new(keyless: u64) -> Tally {
        Tally {
            keyless,
            ..Tally::default()
        }
    }

    pub(super) fn add(&mut self, plan: &KeyPlan) {
        let report = &mut self.report;
        report.writes += plan.notes.writes;
        self.undecodable += u64::from(plan.notes.has_undecodable);
        self.has_corrected_key |= plan.notes.is_corrected;
        self.omitted += plan.notes.omitted;
        self.gone += u64::from(plan.notes.is_gone);
        for change in &plan.correction.changes {
            if matches!(change.action, Action::Undo | Action::Overwrite) {
                (&plan.key, change).hash(&mut self.changes);
            }
            let is_conflict = matches!(change.action, Action::Conflict | Action::Overwrite);
            report.conflicts += u64::from(is_conflict);
        }
        match &plan.correction.record {
            None => {}
            Some(Ok(_)) => {
                report.keys += 1;
                self.undecided += u64::from(plan.notes.has_undecided);
            }
            Some(Err(why)) => {
                report.impossible += 1;
                if report.impossible <= REASONS_MAX {
                    let key = quoted(&plan.key);
                    report
                        .warnings
                        .push(format!("key {key} is left as it is: {why}"));
                }
            }
        }
    }

    pub(super) fn report(&self) -> Report {
        let mut report = self.report.clone();
        report.plan = format!("{:016x}", self.changes.finish());
        for (count, what) in [
            (self.keyless, "writes without a key cannot be undone"),
            (
                self.omitted,
                "records of earlier undos, or exact copies of them, match but are not chosen",
            ),
            (
                self.gone,
                "keys that have been deleted or have expired since stay absent",
            ),
            (
                self.undecided,
                "keys with an open transaction stop the undo until it has ended",
            ),
            (
                self.undecodable,
                "keys have a value that no schema decodes completely, which is one field",
            ),
        ] {
            report
                .warnings
                .extend((count > 0).then(|| format!("{what} ({count} found)")));
        }
        report
    }
}
