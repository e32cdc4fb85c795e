//! Undoes the chosen writes of a period field by field, and keeps all other changes.
//! `docs/contributing/adr/0042-an-undo-is-a-merge-and-a-conditional-append.md` has the design.

mod choice;
mod history;
mod key_ranges;
mod merge;
mod newer;
mod partial;
mod passes;
mod period;
mod replay;
mod report;

use std::cell::OnceCell;

use ottla_client::cluster::Cluster;
use ottla_client::cut;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::Record;
use ottla_client::record::brief::quoted;
use ottla_client::state::Remote;
use ottla_client::value_codec::ValueCodec;
use ottla_client::visibility::Visibility;
use ottla_protocol::error::ErrorCode;
use ottla_state::{Brokers, Seen};

pub use choice::{Choice, FieldPath, Header};
pub use merge::Side;
pub use period::Period;
pub use replay::{Action, FieldChange};
pub use report::{Line, Report};

use super::transaction::{Committed, Transaction, explained, warning_if_uncompacted};
use crate::version::ORIGINS_LEVEL;
use choice::UNDO_HEADER;
use newer::Appended;
use partial::Coverage;
use passes::{KeyPlan, Pass, Passes};
use period::Records;
use report::Tally;

pub struct Undo {
    pub period: Period,
    pub choice: Choice,
    pub side: Side,
    /// The id of a plan that the user has seen. The undo is refused if it makes other changes.
    pub plan: Option<String>,
}

/// An undo that is planned, and whose records are appended if it has a transaction.
pub struct Prepared {
    records: Records,
    has_origins: bool,
    warnings: Vec<String>,
    tally: Tally,
    coverage: Coverage,
    appended: Appended,
}

impl Undo {
    /// Plans the undo, and passes each line of the plan to `list`. With a transaction, it also
    /// appends the records. The caller then commits at once, or drops the transaction on an error.
    pub fn prepare<E: From<Error>>(
        &self,
        brokers: &mut dyn Brokers,
        cluster: &mut Cluster,
        codec: &mut dyn ValueCodec,
        mut transaction: Option<&mut Transaction>,
        mut list: impl FnMut(Line<'_>) -> Result<(), E>,
    ) -> Result<Prepared, E> {
        let has_origins = self.check(cluster)?;
        let records = Records::find(brokers, &self.period, &self.choice.prefix)?;
        let cut = &records.latest.cut;
        let timestamp_type = cluster.topic_config(&cut.topic, "message.timestamp.type");
        let passes = Passes {
            chosen: (self.choice).among(brokers, codec, cut, records.of_period.clone())?,
            records: &records,
            choice: &self.choice,
            side: self.side,
            has_create_time: timestamp_type.as_deref() == Some("CreateTime"),
            ranges: OnceCell::new(),
        };
        if let Some(transaction) = transaction.as_mut().filter(|_| has_origins) {
            let partitions = cut.offsets().0.into_iter().zip(records.undecided());
            let seen = partitions.map(|(end, undecided)| Seen { end, undecided });
            transaction.producer().seen = Some(seen.collect());
        }
        let mut pass = self.first_pass(brokers, codec, &passes)?;
        let mut tally = Tally::new(pass.keyless);
        let mut coverage = Coverage::new(cut.bases().len());
        let mut appended = Appended::new(records.latest.clone());
        loop {
            for plan in &pass.plans {
                tally.add(plan);
                coverage.add(plan);
                report::lines(plan).try_for_each(&mut list)?;
            }
            let plans = std::mem::take(&mut pass.plans);
            match &mut transaction {
                Some(transaction) => append(plans, &self.period, transaction, &mut appended)?,
                None => drop(plans),
            }
            let Some(first) = pass.next else { break };
            pass = passes.pass(brokers, codec, &first)?;
        }
        if let Some(key) = appended.written_by_others(brokers)?.first() {
            return Err(
                key_written(format!("another producer has written {}", quoted(key))).into(),
            );
        }
        Ok(Prepared {
            warnings: self.warnings(&records, &tally),
            records,
            has_origins,
            tally,
            coverage,
            appended,
        })
    }

    fn warnings(&self, records: &Records, tally: &Tally) -> Vec<String> {
        let mut warnings = self.period.warnings.clone();
        if records.ends_in_transaction {
            let warning = "a transaction is open at the end of the period, and is not undone";
            warnings.push(warning.to_owned());
        }
        if !self.choice.fields.is_empty() && tally.report().writes == 0 {
            let warning = "no chosen write has changed such a field; a path cannot enter an array";
            warnings.push(warning.to_owned());
        }
        warnings
    }

    /// Refuses an invalid request. Returns whether the brokers name the producers of records.
    fn check(&self, cluster: &mut Cluster) -> Outcome<bool> {
        crate::own_topics::refuse("undoing writes in", &self.period.from.topic)?;
        self.period.check_order()?;
        let has_origins = cluster.feature_level()? >= ORIGINS_LEVEL;
        if !has_origins && !self.choice.producer_ids.is_empty() {
            return Err(needs_level());
        }
        Ok(has_origins)
    }

    /// Returns the first pass, after comparing the whole plan with the one that the user has seen.
    fn first_pass(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        passes: &Passes<'_>,
    ) -> Outcome<Pass> {
        let mut pass = passes.pass(brokers, codec, b"")?;
        let Some(seen) = &self.plan else {
            return Ok(pass);
        };
        let is_only_pass = pass.next.is_none();
        let mut tally = Tally::new(0);
        loop {
            pass.plans.iter().for_each(|plan| tally.add(plan));
            let Some(first) = &pass.next else { break };
            pass.plans.clear();
            pass = passes.pass(brokers, codec, first)?;
        }
        // A repeated request for a plan that has been applied succeeds without any change.
        let report = tally.report();
        let is_applied = report.keys == 0 && tally.has_corrected_key;
        if report.plan != *seen && !is_applied {
            let what = "the undo would now make other changes than its plan has shown";
            return Err(Error::new(Reason::PlanChanged, ErrorKind::Conflict, what)
                .hint("look at the new plan, and apply that"));
        }
        if is_only_pass {
            return Ok(pass);
        }
        drop(pass);
        passes.pass(brokers, codec, b"")
    }
}

fn append(
    mut plans: Vec<KeyPlan>,
    period: &Period,
    transaction: &mut Transaction,
    appended: &mut Appended,
) -> Outcome {
    plans.retain(|plan| matches!(plan.correction.record, Some(Ok(_))));
    if let Some(plan) = plans.iter().find(|plan| plan.notes.has_undecided) {
        return Err(key_written(format!(
            "an open transaction has written {}",
            quoted(&plan.key)
        )));
    }
    if plans.is_empty() {
        return Ok(());
    }
    let writer = transaction.writer(&period.from.topic)?;
    let header = (
        UNDO_HEADER.as_bytes().to_vec(),
        Some(cut::name(&period.from).into_bytes()),
    );
    let refused = |error: Error| match error.code {
        Some(ErrorCode::OFFSET_OUT_OF_RANGE) => key_written(error.why.unwrap_or(error.what)),
        _ => explained(error),
    };
    for plan in plans {
        appended.add_key(&plan.key);
        for mut record in plan.correction.record.into_iter().flatten() {
            record.headers.retain(|(name, _)| *name != header.0);
            record.headers.push(header.clone());
            for &partition in &plan.partitions {
                let record = Record {
                    partition,
                    ..record.clone()
                };
                writer.add(record).map_err(refused)?;
            }
        }
    }
    writer.flush().map_err(refused)?;
    appended.add_positions(&mut writer.stored);
    Ok(())
}

fn key_written(why: String) -> Error {
    let what = "nothing was undone, because a key of the plan has a newer or undecided record";
    Error::new(Reason::KeyWrittenSincePlan, ErrorKind::Conflict, what)
        .why(why)
        .hint("try again; if the keys are written often, undo fewer at a time or pause the writers")
}

fn needs_level() -> Error {
    let what = "the brokers name the producers of records only from feature level 2";
    Error::new(Reason::StateUnsupported, ErrorKind::Other, what)
        .hint("finalise the cluster's upgrade")
}

impl Prepared {
    /// Completes the report. The undo may be committed by now, so a failure is only a warning.
    pub fn report(mut self, cluster: &mut Cluster, committed: Option<&Committed>) -> Report {
        let mut report = self.tally.report();
        report.warnings.append(&mut self.warnings);
        if report.keys == 0 {
            return report;
        }
        if let Some(committed) = committed {
            let visible = committed.await_markers(cluster);
            match visible.and_then(|()| self.appended.written_by_others(&mut Remote::new(cluster)))
            {
                Ok(keys) => report.concurrent = keys,
                Err(error) => report.warnings.push(format!(
                    "the undo is committed, but writes during its commit were not checked: {}",
                    error.summary()
                )),
            }
        }
        let topic = &self.records.latest.cut.topic;
        report
            .warnings
            .extend(warning_if_uncompacted(cluster, topic));
        if let Err(error) = self.check_transactions(cluster, &mut report) {
            let why = error.summary();
            report
                .warnings
                .push(format!("a transaction may be undone only in part: {why}"));
        }
        report
    }

    fn check_transactions(&self, cluster: &mut Cluster, report: &mut Report) -> Outcome {
        if self.coverage.is_empty() {
            return Ok(());
        }
        if !self.has_origins {
            return Err(needs_level());
        }
        let warnings = &mut report.warnings;
        let count = self
            .coverage
            .check(&mut Remote::new(cluster), &self.records, warnings)?;
        report.partial_transactions = count.unwrap_or(0);
        if count.is_some() && Visibility::of(cluster)?.caveat().is_some() {
            let what = "it may have records in topics that this user cannot describe";
            return Err(Error::new(
                Reason::NotAuthorized,
                ErrorKind::AccessDenied,
                what,
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
