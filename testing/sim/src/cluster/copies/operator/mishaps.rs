//! Goes through the mishap with which a run ends (`cluster/copies/mishaps.rs`), and has the steps
//! and the checks that the mishaps share.

mod cloned_disks;
mod lost_disks;
mod lost_objects;

use std::time::Duration;

use ottla_archive::catalog::Catalog;
use ottla_archive::restore::plan::Plan;
use ottla_archive::restore::{self, RestoreRequest};
use ottla_client::owner::{ownership, take_over};
use ottla_platform::sleep;
use ottla_store::MarkerKind;
use ottla_store::owner::Dispute;
use rand::RngExt as _;

use super::Operator;
use super::reads::{fetch_all, topic_id};
use crate::cluster::copies::mishaps::{Mishap, Order};
use crate::cluster::copies::oracle::{
    Archive, Claim, Content, Finding, Health, Reading, Side, Topic, Verdict,
};
use crate::cluster::copies::site::RESTORED;

const ARCHIVE: Archive = Archive::Of(Side::East);
/// It is longer than the margin within which the oracle lets a backup lack a record.
const SETTLING: Duration = Duration::from_millis(300);

impl Operator {
    pub(super) fn go_through(&mut self, mishap: Mishap) -> Verdict {
        self.note(format!("meets the mishap {mishap:?}"));
        match mishap {
            Mishap::LostDisks { attaches } => self.recover_from_lost_disks(attaches),
            Mishap::ClonedDisks => self.outlast_clone(),
            Mishap::LostObjects => self.repair_lost_objects(),
            Mishap::NoBackups => self.restore_tier(),
        }
    }

    /// The producers go on, because a tier need not have the last records of a log.
    fn restore_tier(&mut self) -> Verdict {
        let topic = self.any_topic(Side::East, |topic| topic.is_tiered)?;
        let id = self.until(|it| topic_id(&mut it.connect(Side::East)?, topic.name))?;
        let due_ms = self.shared.now_ms();
        self.shared.control.lock().holds_producers = false;
        self.until(|it| it.check_restore(&[(id.0.to_string(), topic)], due_ms))?;
        self.shared.count("tiers restored without backups", 1);
        self.stop_producers()
    }

    fn order(&self, order: Order) {
        self.shared.control.lock().order = Some(order);
        self.wait(|shared| shared.control.lock().order.is_none());
    }

    fn sleep_up_to(&mut self, most_ms: u64) {
        sleep(Duration::from_millis(self.rng.random_range(0..=most_ms)));
    }

    /// Lets the producers write for longer than a tiered topic keeps its local records.
    fn produce_for_a_while(&mut self) -> Verdict {
        self.shared.control.lock().holds_producers = false;
        sleep(Duration::from_secs(3));
        self.sleep_up_to(2_000);
        self.stop_producers()
    }

    fn stop_producers(&mut self) -> Verdict {
        self.shared.control.lock().holds_producers = true;
        self.until(|it| it.check_producers_have_left(Side::East))?;
        sleep(SETTLING);
        Ok(())
    }

    fn check_dispute(&mut self, expected: Dispute) -> Verdict {
        let state = ownership(&mut self.connect(Side::East)?, MarkerKind::Archive)?;
        if state.as_ref().and_then(|it| it.dispute()) == Some(expected) {
            return Ok(());
        }
        let what = format!("the cluster does not notice the dispute {expected:?}: {state:?}");
        Err(Finding::NotYet(what))
    }

    fn take_stores_over(&mut self) -> Verdict {
        self.note("takes the stores over");
        let mut cluster = self.connect(Side::East)?;
        take_over(&mut cluster, MarkerKind::Archive)?;
        if ownership(&mut cluster, MarkerKind::Tables)?.is_some() {
            take_over(&mut cluster, MarkerKind::Tables)?;
        }
        Ok(())
    }

    /// Checks that the logs, the tables and a new backup have all records, and that `verify` and
    /// health find nothing. The producers must have stopped.
    fn check_all_copies(&mut self) -> Verdict {
        let due_ms = self.shared.now_ms();
        let topics = self.shared.scenario.topics.clone();
        for topic in &topics {
            self.until(|it| it.check_log_and_table(Side::East, topic))?;
        }
        let sources = Vec::from_iter(topics.iter().map(|it| (it.name.to_owned(), *it)));
        self.until(|it| it.check_restore(&sources, due_ms))?;
        self.until(|it| match it.verify_archive(Side::East)? {
            Claim::Sound => Ok(()),
            claim => Err(Finding::NotYet(format!("verify says {claim:?}"))),
        })?;
        self.until(|it| it.check_health(Side::East)).map(drop)
    }

    fn check_logs(&mut self) -> Verdict {
        let mut cluster = self.connect(Side::East)?;
        for topic in &self.shared.scenario.topics {
            self.check_lacks_nothing(&self.read_log(&mut cluster, Side::East, topic)?)?;
        }
        Ok(())
    }

    fn check_lacks_nothing(&self, reading: &Reading) -> Verdict {
        let no_reports = Health::new(Side::East, Vec::new());
        let oracle = self.shared.oracle.lock();
        oracle
            .check_complete(reading, reading, &no_reports)
            .map(drop)
    }

    /// Plans a restore from the branch that the command chooses if the user names none.
    fn plan_by_default(&mut self, request: &RestoreRequest) -> Verdict<(Catalog, Plan)> {
        let mut cluster = self.connect(Side::East)?;
        let catalog = restore::branch::choose(&self.catalog(ARCHIVE)?, &mut cluster, request)?;
        let mut plan = restore::prepare(&catalog, &mut cluster, request, self.shared.now_ms())?;
        match plan.obstacles.pop() {
            Some(obstacle) => Err(obstacle.into()),
            None => Ok((catalog, plan)),
        }
    }

    fn execute(&mut self, catalog: &Catalog, plan: &Plan, request: &RestoreRequest) -> Verdict {
        let origin = catalog.origin();
        self.note(format!("restores the time {} from: {origin}", plan.time_ms));
        let options = self.options(Side::East);
        let skipped = restore::execute(plan, catalog, &options, request, &|_| {})?;
        match skipped.is_empty() {
            true => Ok(()),
            false => Err(Finding::Wrong(format!("the restore skips {skipped:?}"))),
        }
    }

    /// Restores the latest state of topics under new names, and checks that they have all records
    /// from before `due_ms`. `sources` has each topic with the name by which the archive knows it.
    fn check_restore(&mut self, sources: &[(String, Topic)], due_ms: i64) -> Verdict {
        self.purge(Side::East, |name| name.starts_with(RESTORED))?;
        let mut control = self.shared.control.lock();
        control.restores += 1;
        let number = control.restores;
        drop(control);
        let new_name = |topic: &Topic| format!("{RESTORED}{number}-{}", topic.name);
        let renames = sources.iter().map(|(old, it)| (old.clone(), new_name(it)));
        let request = RestoreRequest {
            renames: renames.collect(),
            no_groups: true,
            replication_factor: Some(3),
            parallel: 4,
            ..RestoreRequest::default()
        };
        let (catalog, mut plan) = self.plan_by_default(&request)?;
        if self.shared.scenario.is_archived && plan.time_ms < due_ms {
            let what = format!("a restore chooses a time before {due_ms}");
            return Err(Finding::NotYet(what));
        }
        // The restored topics are only read, so nothing may remove or copy their records.
        for topic in &mut plan.topics {
            topic.configs.clear();
        }
        self.execute(&catalog, &plan, &request)?;
        let mut cluster = self.connect(Side::East)?;
        for (_, topic) in sources {
            let name = new_name(topic);
            let Some(planned) = plan.topics.iter().find(|it| it.name == name) else {
                let what = format!("a plan omits {}: {:?}", topic.name, plan.notes);
                return Err(Finding::Wrong(what));
            };
            let mut reading = self.reading(Side::East, topic.name, Content::Backup);
            for (partition, log) in (0..).zip(&planned.source.logs) {
                let (rows, end) = fetch_all(&mut cluster, &name, partition, log.offsets.end)?;
                reading.rows.extend(rows);
                reading.ends.push(end);
            }
            self.check_rows(&reading)?;
            reading.began_ms = due_ms;
            self.check_lacks_nothing(&reading)?;
        }
        self.purge(Side::East, |name| name.starts_with(RESTORED))
    }
}
