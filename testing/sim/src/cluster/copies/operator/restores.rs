//! Reads archives by restoring them into one of the clusters and fetching the restored topics.

use std::collections::BTreeMap;

use ottla_archive::catalog::Catalog;
use ottla_archive::restore::plan::Plan;
use ottla_archive::restore::{self, RestoreRequest};
use ottla_archive::verify::{Report, verify};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Outcome, Reason};
use ottla_client::topics;
use rand::seq::IndexedRandom as _;

use super::Operator;
use super::reads::fetch_all;
use crate::cluster::copies::oracle::{
    Archive, Backup, Claim, Content, Finding, Reading, Side, Verdict,
};
use crate::cluster::copies::site::RESTORED;

/// A restore that has been planned without obstacles.
struct Restore {
    archive: Archive,
    catalog: Catalog,
    target: Side,
    request: RestoreRequest,
    plan: Plan,
}

/// What a restore is to bring back.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    archive: Archive,
    time_ms: i64,
    topics: &'a [&'static str],
    /// Whether it also restores the records before the log start offsets, and skips holes.
    is_everything: bool,
}

impl Operator {
    pub(super) fn catalog(&self, archive: Archive) -> Outcome<Catalog> {
        Catalog::open(self.shared.archive(archive).store("operator"))
    }

    /// Returns the branch that has the backup of this time, or else the owner's.
    fn branch_with(&self, archive: Archive, time_ms: i64) -> Outcome<Catalog> {
        let catalog = self.catalog(archive)?;
        if catalog.owner().is_some_and(|it| !it.claims.is_empty()) {
            for branch in catalog.branches()? {
                let found = branch.times(time_ms..=time_ms)?.next().transpose()?;
                if found.is_some() {
                    return Ok(branch);
                }
            }
        }
        Ok(catalog)
    }

    pub(super) fn kept_backups(&self, archive: Archive) -> Vec<Backup> {
        let now_ms = self.shared.now_ms();
        self.shared.oracle.lock().kept_backups(archive, now_ms)
    }

    pub(super) fn restore_any(&mut self) -> Verdict {
        let archive = Archive::Of(self.any_side());
        let mut backups = self.kept_backups(archive);
        backups.retain(|backup| !backup.is_restored && !backup.topics.is_empty());
        match backups.choose(&mut self.rng) {
            Some(backup) => self.restore_backup(archive, backup),
            None => Err(Finding::NotYet("all backups are restored".to_owned())),
        }
    }

    /// Checks that every backup restores that no prune may have removed. One that ends where the
    /// last one does is only planned.
    pub(super) fn check_backups(&mut self, archive: Archive) -> Verdict {
        let mut last_extents = BTreeMap::new();
        for backup in self.kept_backups(archive) {
            let is_new = backup.topics != last_extents && !backup.is_restored;
            let topics = Vec::from_iter(backup.topics.keys().copied());
            let time_ms = backup.time_ms;
            self.until(|it| {
                let kept = it.kept_backups(archive);
                let outcome = if topics.is_empty() || !kept.iter().any(|it| it.time_ms == time_ms) {
                    Ok(())
                } else if is_new {
                    it.restore_backup(archive, &backup)
                } else {
                    it.plan_restore(at_time(archive, time_ms, &topics))
                        .map(drop)
                };
                outcome.map_err(|finding| match finding {
                    Finding::NotYet(why) => Finding::NotYet(format!(
                        "the backup at {time_ms} in {archive:?} does not restore: {why}"
                    )),
                    wrong => wrong,
                })
            })?;
            // The time of a backup that has found a log truncated must be refused, or be right.
            for &topic in &backup.truncated {
                let restore = self.plan_restore(at_time(archive, time_ms, &[topic]));
                let read = restore.and_then(|restore| self.read_backup(&restore, &backup));
                self.note_outcome("restores at the times of truncated logs", read)?;
            }
            last_extents = backup.topics;
        }
        Ok(())
    }

    fn restore_backup(&mut self, archive: Archive, backup: &Backup) -> Verdict {
        let topics = Vec::from_iter(backup.topics.keys().copied());
        let restore = self.plan_restore(at_time(archive, backup.time_ms, &topics))?;
        self.read_backup(&restore, backup)?;
        let mut oracle = self.shared.oracle.lock();
        oracle.note_restored(archive, backup.time_ms);
        self.shared.count("backups restored", 1);
        Ok(())
    }

    fn read_backup(&mut self, restore: &Restore, backup: &Backup) -> Verdict {
        for mut reading in self.restore(restore, Content::Backup)? {
            reading.began_ms = backup.time_ms;
            reading.ended_ms = backup.written_ms;
            self.check_rows(&reading)?;
            self.shared.oracle.lock().keep_for_later(reading);
        }
        Ok(())
    }

    /// Returns all records that a cluster's archive can restore, for each of its topics.
    pub(super) fn read_archive(&mut self, side: Side) -> Verdict<Vec<Reading>> {
        let archive = Archive::Of(side);
        let catalog = self.catalog(archive)?;
        let mut stored_ms = Vec::new();
        for branch in catalog.branches()? {
            stored_ms.extend(branch.times(0..=i64::MAX)?.collect::<Outcome<Vec<_>>>()?);
        }
        let mut all = Vec::new();
        let mut topics_by_time = BTreeMap::<i64, Vec<&'static str>>::new();
        for topic in self.shared.scenario.topics_in(side) {
            let oracle = self.shared.oracle.lock();
            let times_ms = oracle.last_of_generations(side, topic.name, &stored_ms);
            if times_ms.is_empty() {
                let what = format!("{} has no backup in {side}", topic.name);
                return Err(Finding::NotYet(what));
            }
            for time_ms in times_ms {
                topics_by_time.entry(time_ms).or_default().push(topic.name);
            }
            all.push(self.reading(side, topic.name, Content::Archive));
        }
        for (time_ms, topics) in topics_by_time {
            let restore = self.plan_restore(Wanted {
                is_everything: true,
                ..at_time(archive, time_ms, &topics)
            })?;
            for part in self.restore(&restore, Content::Archive)? {
                self.check_rows(&part)?;
                for whole in all.iter_mut().filter(|whole| whole.topic == part.topic) {
                    whole.rows.extend_from_slice(&part.rows);
                }
            }
        }
        Ok(all)
    }

    pub(super) fn verify_archive(&self, side: Side) -> Verdict<Claim> {
        let catalog = self.catalog(Archive::Of(side))?;
        let topics = &self.shared.scenario.topics;
        let is_wanted = |name: &str| topics.iter().any(|topic| topic.name == name);
        // One call covers one branch, so `ottla backup verify` also makes one for each. The other
        // branches after a mishap may be those of other clusters.
        let mut branches = Vec::new();
        if self.shared.scenario.mishap.is_none() {
            branches = catalog.branches_with_backups()?;
            branches.retain(|it| it.branch() != catalog.branch());
        }
        branches.push(catalog.clone());
        let mut report = Report::default();
        for branch in &branches {
            let found = verify(branch, &is_wanted, &|_, _| {})?;
            report.findings.extend(found.findings);
        }
        self.shared.count("archives verified", 1);
        let Err(error) = report.check(catalog.url()) else {
            return Ok(Claim::Sound);
        };
        for finding in report.findings.iter().filter(|it| it.is_failure) {
            let place = &finding.place;
            self.note(format!(
                "verify finds in {side} {place:?}: {}",
                finding.detail
            ));
        }
        Ok(match error.reason {
            Reason::ArchiveMissedRecords => Claim::Missed,
            _ => Claim::Damaged,
        })
    }

    fn plan_restore(&mut self, wanted: Wanted<'_>) -> Verdict<Restore> {
        let mut control = self.shared.control.lock();
        control.restores += 1;
        let prefix = format!("{RESTORED}{}-", control.restores);
        drop(control);
        let rename = |name: &&str| ((*name).to_owned(), format!("{prefix}{name}"));
        let request = RestoreRequest {
            time_ms: Some(wanted.time_ms),
            renames: wanted.topics.iter().map(rename).collect(),
            no_groups: true,
            replication_factor: Some(3),
            all_records: wanted.is_everything,
            allow_missing: wanted.is_everything,
            parallel: 4,
            ..RestoreRequest::default()
        };
        let target = self.any_side();
        let catalog = self.branch_with(wanted.archive, wanted.time_ms)?;
        let mut cluster = self.connect(target)?;
        let mut plan = restore::prepare(&catalog, &mut cluster, &request, self.shared.now_ms())?;
        if let Some(obstacle) = plan.obstacles.pop() {
            return Err(obstacle.into());
        }
        if plan.topics.len() != wanted.topics.len() {
            let what = format!("a plan omits some of {:?}: {:?}", wanted.topics, plan.notes);
            return Err(Finding::Wrong(what));
        }
        // The restored topics are only read, so nothing may remove or copy their records.
        for topic in &mut plan.topics {
            topic.configs.clear();
        }
        Ok(Restore {
            archive: wanted.archive,
            catalog,
            target,
            request,
            plan,
        })
    }

    /// Executes a restore, reads its topics, and deletes them.
    fn restore(&mut self, restore: &Restore, content: Content) -> Verdict<Vec<Reading>> {
        let Restore {
            archive, target, ..
        } = *restore;
        let time_ms = restore.plan.time_ms;
        self.note(format!("restores {archive:?} at {time_ms} into {target}"));
        let readings = self.execute_and_read(restore, content);
        // What is left after a failure is purged when the faults have ended.
        let purged = self.purge(target, |name| name.starts_with(RESTORED));
        self.note_outcome("purges of restored topics", purged)?;
        readings
    }

    fn execute_and_read(&mut self, restore: &Restore, content: Content) -> Verdict<Vec<Reading>> {
        let Restore {
            catalog,
            request,
            plan,
            ..
        } = restore;
        let options = self.options(restore.target);
        let skipped = restore::execute(plan, catalog, &options, request, &|_| {})?;
        if !skipped.is_empty() && !request.allow_missing {
            return Err(Finding::NotYet(format!("the restore skips {skipped:?}")));
        }
        let mut cluster = Cluster::connect(options)?;
        let mut readings = Vec::new();
        for restored in &plan.topics {
            let mut topics = self.shared.scenario.topics.iter();
            let topic = topics.find(|topic| topic.name == restored.source.name);
            let name = topic.expect("only these topics are restored").name;
            let mut reading = self.reading(restore.archive.side(), name, content);
            for (partition, log) in (0..).zip(&restored.source.logs) {
                let end = log.offsets.end;
                let (rows, _) = fetch_all(&mut cluster, &restored.name, partition, end)?;
                reading.rows.extend(rows);
                // The markers that abort the open transactions come after this offset.
                reading.ends.push(end);
            }
            readings.push(reading);
        }
        Ok(readings)
    }

    /// Deletes the topics with matching names for good.
    pub(super) fn purge(&mut self, side: Side, matches: impl Fn(&str) -> bool) -> Verdict {
        let mut cluster = self.connect(side)?;
        let mut names = topic_names(&mut cluster)?;
        names.retain(|name| matches(name));
        if !names.is_empty() {
            for (_, outcome) in topics::purge_all(&mut cluster, &names)? {
                outcome?;
            }
        }
        Ok(())
    }
}

pub(super) fn topic_names(cluster: &mut Cluster) -> Outcome<Vec<String>> {
    let topics = cluster.metadata(None, false)?.topics;
    Ok(topics.iter().map(|it| name_of(it).to_owned()).collect())
}

fn at_time<'a>(archive: Archive, time_ms: i64, topics: &'a [&'static str]) -> Wanted<'a> {
    Wanted {
        archive,
        time_ms,
        topics,
        is_everything: false,
    }
}
