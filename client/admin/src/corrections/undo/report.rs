//! The lines and the summary of an undo's plan, for the command line and for HTTP.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::Text;
use ottla_client::record::brief::quoted;
use ottla_state::Offsets;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::choice::Chosen;
use super::passes::Passes;
use super::plan::KeyPlan;
use super::replay::{Action, FieldChange};
use super::rules::Fits;
use super::{Undo, change_event};

const NAMED_MAX: usize = 5;
const CONCURRENT_MAX: usize = 100;

#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub topic: &'a str,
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
        object.serialize_entry("topic", self.topic)?;
        object.end()
    }
}

pub(super) fn lines<'a>(topic: &'a str, plan: &'a KeyPlan) -> impl Iterator<Item = Line<'a>> {
    let key = plan.shown_key();
    let changes = plan.correction.changes.iter();
    changes.map(move |change| Line { topic, key, change })
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Identifies the chosen writes, the rules, and the conflicts that are overwritten. Other
    /// writes do not affect it.
    pub plan: String,
    /// The number of chosen writes.
    pub writes: u64,
    /// The number of keys that get a record.
    pub keys: u64,
    /// The number of fields that were changed again.
    pub conflicts: u64,
    /// The number of keys whose corrected value cannot be encoded.
    pub impossible: u64,
    /// The number of keys that are listed as [`Action::Unknown`].
    pub unknown: u64,
    /// Writes of the period are gone, and their keys may be too, so that no line names them.
    pub lacks_writes: bool,
    /// The number of keys that are left for another run.
    pub remaining: u64,
    pub partial_transactions: u64,
    /// The first corrected keys that others wrote during the commit, and may have given the faulty
    /// values again. In a live undo, they are known to have those.
    pub concurrent: Vec<Vec<u8>>,
    /// The first keys that are listed as [`Action::Race`].
    pub races: Vec<Vec<u8>>,
    /// The fields that every write changes, and that no rule names.
    pub always_changed: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Default)]
pub(super) struct Tally {
    report: Report,
    writes_hash: u64,
    overwrites: DefaultHasher,
    pub(super) keyless: u64,
    /// The number of corrected keys that were written again during a live undo.
    pub(super) written_again: u64,
    /// The number of records that meet the conditions, or may.
    matches: u64,
    unknown_writers: u64,
    undecided: u64,
    doubtful_sums: u64,
    undecodable: u64,
    gone: u64,
    omitted: u64,
    has_events: bool,
    fits: Vec<Fits>,
    unknown_keys: Vec<String>,
    /// An earlier undo has corrected one of the keys.
    has_corrected_key: bool,
}

impl Tally {
    pub(super) fn add(&mut self, plan: &KeyPlan) {
        let report = &mut self.report;
        report.writes += plan.notes.writes;
        self.writes_hash = self.writes_hash.wrapping_add(plan.notes.writes_hash);
        self.undecodable += u64::from(plan.notes.has_undecodable);
        self.doubtful_sums += u64::from(plan.notes.has_doubtful_sum);
        self.has_events |= plan.notes.has_event;
        self.has_corrected_key |= plan.notes.is_corrected;
        self.omitted += plan.notes.omitted;
        self.gone += u64::from(plan.notes.is_gone);
        self.fits
            .resize(self.fits.len().max(plan.fits.len()), Fits::default());
        for (counts, fit) in self.fits.iter_mut().zip(&plan.fits) {
            counts[*fit as usize] += 1;
        }
        let changes = &plan.correction.changes;
        for change in changes {
            if change.action == Action::Overwrite {
                (&plan.key, change).hash(&mut self.overwrites);
            }
            let is_conflict = matches!(change.action, Action::Conflict | Action::Overwrite);
            report.conflicts += u64::from(is_conflict);
        }
        if changes.iter().any(|it| it.action == Action::Returned)
            && report.concurrent.len() < CONCURRENT_MAX
        {
            report.concurrent.push(plan.shown_key().to_vec());
        }
        if changes.iter().any(|it| it.action == Action::Race) && report.races.len() < CONCURRENT_MAX
        {
            report.races.push(plan.shown_key().to_vec());
        }
        match plan.left {
            None => {}
            Some(Action::Unknown) => {
                report.unknown += 1;
                if self.unknown_keys.len() < NAMED_MAX {
                    self.unknown_keys.push(quoted(plan.shown_key()));
                }
            }
            Some(_) => report.remaining += 1,
        }
        match &plan.correction.record {
            None => {}
            Some(Ok(_)) => {
                report.keys += 1;
                self.undecided += u64::from(plan.has_undecided);
            }
            Some(Err(why)) => {
                report.impossible += 1;
                if report.impossible <= NAMED_MAX as u64 {
                    let key = quoted(plan.shown_key());
                    report
                        .warnings
                        .push(format!("key {key} is left as it is: {why}"));
                }
            }
        }
    }

    /// Adds what concerns a whole topic, after its last pass.
    pub(super) fn add_topic(&mut self, passes: &Passes<'_>) {
        let report = &mut self.report;
        let mut losses = passes.records.losses.iter();
        report.lacks_writes |= losses.any(|it| it.has_hole_in_period());
        let Chosen { certain, open, .. } = &passes.chosen;
        self.matches += certain.iter().chain(open).map(Offsets::len).sum::<u64>();
        self.matches += passes.chosen.unknown_count();
        self.unknown_writers += passes.chosen.unknown_count();
        for field in passes.constant_changes.borrow().fields() {
            if !passes.undo.rules.covers(field)
                && !report.always_changed.contains(field)
                && report.always_changed.len() < NAMED_MAX
            {
                report.always_changed.push(field.clone());
            }
        }
        let mut warnings = passes.period.warnings.clone();
        let mut open = passes.records.open_at_end.iter();
        if !passes.period.is_open_ended && open.any(|it| !it.is_empty()) {
            let warning = "a transaction is open at the end of the period, and is not undone";
            warnings.push(warning.to_owned());
        }
        warnings.retain(|it| !report.warnings.contains(it));
        report.warnings.append(&mut warnings);
    }

    fn plan_id(&self, undo: &Undo) -> String {
        let mut hasher = self.overwrites.clone();
        (self.writes_hash, &undo.choice.fields, &undo.rules).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }

    /// Refuses the plan if it is not the one that the user has seen.
    pub(super) fn check_id(&self, undo: &Undo) -> Outcome {
        // A repeated request for a plan that has been applied succeeds without any change.
        let is_applied = self.report.keys == 0 && self.has_corrected_key;
        if !is_applied && (undo.plan.as_ref()).is_some_and(|seen| *seen != self.plan_id(undo)) {
            let what = "the undo would now make other changes than its plan has shown";
            return Err(Error::new(Reason::PlanChanged, ErrorKind::Conflict, what)
                .hint("look at the new plan, and apply that"));
        }
        Ok(())
    }

    /// Refuses the plan unless it is known for every key.
    pub(super) fn check_whole(&self) -> Outcome {
        let why = match (self.report.unknown, self.unknown_keys.join(", ")) {
            (0, _) if !self.report.lacks_writes => return Ok(()),
            (0, _) => "writes of the period have been removed together with their keys".to_owned(),
            (count, keys) => format!(
                "needed records are gone, have unknown writers or leave a sum in doubt, for \
                 {count} of the keys: {keys}{}",
                if count > NAMED_MAX as u64 {
                    ", ..."
                } else {
                    ""
                }
            ),
        };
        let reason = match self.unknown_writers {
            0 => Reason::CutOutsideWindow,
            _ => Reason::WriterUnknown,
        };
        let what = "nothing was undone, because only a part of the undo is known";
        Err(Error::new(reason, ErrorKind::NotFound, what)
            .why(why)
            .hint("the plan lists the unknown keys; --live or --partial corrects the others"))
    }

    /// Refuses a rule that suits no key, and returns warnings about the others.
    pub(super) fn check_rules(&self, undo: &Undo) -> Outcome<Vec<String>> {
        undo.rules.check_fits(&self.fits, self.has_events)
    }

    pub(super) fn report(&self, undo: &Undo) -> Report {
        let mut report = self.report.clone();
        report.plan = self.plan_id(undo);
        let sums_at_risk = if undo.rules.sums.is_empty() {
            0
        } else {
            self.written_again
        };
        let undecided = match undo.is_live() {
            true => "keys with an open transaction are corrected only if it ends in time",
            false => "keys with an open transaction stop the undo until it has ended",
        };
        for (count, what) in [
            (self.keyless, "writes without a key cannot be undone"),
            (
                self.unknown_writers,
                "writes of the period have an unknown writer",
            ),
            (
                self.omitted,
                "records of earlier undos, or exact copies of them, match but are not chosen",
            ),
            (
                self.gone,
                "keys that have been deleted or have expired since stay absent",
            ),
            (self.undecided, undecided),
            (
                self.doubtful_sums,
                "keys are unknown because an earlier undo may have corrected their sums: a writer \
                 may have read its aborted record, or it is unclear what it has subtracted",
            ),
            (
                self.undecodable,
                "keys have a value that no schema decodes completely, which is one field",
            ),
            (
                sums_at_risk,
                "corrected keys were written again meanwhile; a sum is wrong again if its writer \
                 had read it before the correction",
            ),
        ] {
            report
                .warnings
                .extend((count > 0).then(|| format!("{what} ({count} found)")));
        }
        for (applies, warning) in [
            (self.has_events, change_event::WARNING),
            (
                undo.choice.names_writer() && self.matches == 0,
                "no write of the period meets the conditions; check the names and the period",
            ),
            (
                report.lacks_writes,
                "writes of the period have been removed, and a key that has no record left is not \
                 listed",
            ),
            (
                !undo.choice.fields.is_empty() && report.writes == 0,
                "no chosen write has changed such a field; a path cannot enter an array",
            ),
        ] {
            report.warnings.extend(applies.then(|| warning.to_owned()));
        }
        report
    }
}
