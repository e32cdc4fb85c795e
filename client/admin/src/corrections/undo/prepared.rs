//! Completes the report of an undo, after its records are appended and committed.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::state::Remote;
use ottla_client::visibility::Visibility;

use super::needs_level;
use super::newer::Appended;
use super::partial::{self, Coverage};
use super::records::Records;
use super::report::Report;
use crate::corrections::{Committed, warning_if_uncompacted};

/// An undo that is planned, and whose records are appended if it has an appender.
pub struct Prepared {
    pub(super) report: Report,
    pub(super) has_origins: bool,
    pub(super) topics: Vec<(PreparedTopic, Records)>,
}

pub(super) struct PreparedTopic {
    pub(super) coverage: Coverage,
    /// The records of the transaction.
    pub(super) appended: Appended,
}

impl PreparedTopic {
    pub(super) fn new(records: &Records) -> PreparedTopic {
        PreparedTopic {
            coverage: Coverage::new(records.log_starts.len()),
            appended: Appended::new(records.latest.clone()),
        }
    }
}

impl Prepared {
    /// Completes the report. The undo may be committed by now, so a failure is only a warning.
    pub fn report(mut self, cluster: &mut Cluster, committed: Option<&Committed>) -> Report {
        if self.report.keys == 0 {
            return self.report;
        }
        if let Some(Err(error)) = committed.map(|it| self.find_concurrent(cluster, it)) {
            self.report.warnings.push(format!(
                "the undo is committed, but writes during its commit were not checked: {}",
                error.summary()
            ));
        }
        for (_, records) in &self.topics {
            let warning = warning_if_uncompacted(cluster, &records.latest.cut.topic);
            self.report.warnings.extend(warning);
        }
        if let Err(error) = self.check_transactions(cluster) {
            let why = error.summary();
            let warning = format!("a transaction may be undone only in part: {why}");
            self.report.warnings.push(warning);
        }
        self.report
    }

    fn find_concurrent(&mut self, cluster: &mut Cluster, committed: &Committed) -> Outcome {
        committed.await_markers(cluster)?;
        for (topic, _) in &mut self.topics {
            let keys = topic
                .appended
                .written_by_others(&mut Remote::new(cluster))?;
            self.report.concurrent.extend(keys);
        }
        Ok(())
    }

    fn check_transactions(&mut self, cluster: &mut Cluster) -> Outcome {
        let topics = Vec::from_iter(self.topics.iter().map(|it| (&it.0.coverage, &it.1)));
        if topics.iter().all(|(coverage, _)| coverage.is_empty()) {
            return Ok(());
        }
        if !self.has_origins {
            return Err(needs_level("the brokers name the producers of records"));
        }
        let warnings = &mut self.report.warnings;
        let count = partial::check(&mut Remote::new(cluster), &topics, warnings)?;
        self.report.partial_transactions = count.unwrap_or(0);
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
