//! The checks after the faults: every copy becomes complete, every backup restores, health says
//! what is true, and nothing leaks when the topics and links are deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_archive::prune::remove_branch;
use ottla_client::cluster::Cluster;
use ottla_client::error::Reason;
use ottla_client::owner::{ownership, take_over};
use ottla_client::topics;
use ottla_platform::sleep;
use ottla_storage::archive::folder;
use ottla_store::MarkerKind;

use super::Operator;
use super::reads::fetch_all;
use super::restores::topic_names;
use crate::cluster::copies::oracle::{
    Archive, Content, CopyKind, Finding, Health, Oracle, Reading, Side, Topic, Verdict,
};
use crate::cluster::copies::shared::STORE_TIMEOUT_MS;

/// An empty topic that remains when the others are purged, so that the backups go on.
const SPARE: &str = "spare";

impl Operator {
    pub(super) fn audit(&mut self) -> Verdict {
        let scenario = self.shared.scenario.clone();
        let sides = scenario.sides();
        self.shared.control.lock().holds_producers = true;
        for &side in &sides {
            self.until(|it| it.check_producers_have_left(side))?;
        }
        // The requests that were on their way take effect first.
        sleep(Duration::from_millis(STORE_TIMEOUT_MS));
        if let Some(side) = scenario.recovery {
            self.until(|it| it.end_conflicts(side))?;
        }
        self.until(Operator::repair)?;
        // The east is checked first, and after a failback it lacks what the promoted link has
        // missed. So the oracle must know those gaps by then.
        if scenario.fails_back {
            self.until(|it| {
                let mut west = it.connect(Side::West)?;
                it.survey(&mut west, Side::West)
            })?;
        }
        for &side in &sides {
            for topic in scenario.topics_in(side) {
                self.until(|it| it.check_log_and_table(side, &topic))?;
            }
        }
        if scenario.fails_back {
            for topic in &scenario.topics {
                self.until(|it| it.check_set_aside(topic))?;
            }
        }
        self.check_backups(Archive::Vault)?;
        for &side in &sides {
            self.check_backups(Archive::Of(side))?;
        }
        self.shared.oracle.lock().check_earlier_readings()?;
        for &side in &sides {
            if scenario.is_archived {
                self.until(|it| it.check_archive(side))?;
            }
            self.until(|it| it.check_health(side))?;
            self.until(|it| it.check_acknowledgement(side))?;
            self.until(|it| it.check_holds(side))?;
        }
        if scenario.is_archived && scenario.has_deletions {
            self.check_reused_name()?;
        }
        if let Some(mishap) = scenario.mishap {
            self.go_through(mishap)?;
            // The archive may keep the objects of other branches, which the cleanup calls leaks.
            return self.until(|it| it.purge_topics(Side::East));
        }
        self.clean_up(&sides)
    }

    /// A recovery of the quorum that loses the last owner record looks like a clone.
    fn end_conflicts(&mut self, side: Side) -> Verdict {
        let mut cluster = self.connect(side)?;
        for kind in [MarkerKind::Archive, MarkerKind::Tables] {
            if ownership(&mut cluster, kind)?.is_some_and(|it| it.dispute().is_some()) {
                self.note(format!("ends a conflict in {side} with a take-over"));
                take_over(&mut cluster, kind)?;
            }
        }
        Ok(())
    }

    /// No prune removes the branch from before such a conflict, because a clone may have stayed in
    /// it.
    fn remove_earlier_branches(&mut self, side: Side) -> Verdict {
        let catalog = self.catalog(Archive::Of(side))?;
        for branch in catalog.branches()? {
            if branch.branch() != catalog.branch() {
                remove_branch(&branch, false)?;
            }
        }
        Ok(())
    }

    pub(super) fn check_log_and_table(&mut self, side: Side, topic: &Topic) -> Verdict {
        let mut cluster = self.connect(side)?;
        let log = self.read_log(&mut cluster, side, topic)?;
        let mut table = None;
        if topic.table.is_some() {
            table = Some(self.read_table(&mut cluster, side, topic)?);
        }
        let health = self.survey(&mut cluster, side)?;
        let mut missed = self.check_complete(&log, &log, &health)?;
        if let Some(table) = table {
            missed += self.check_table(&mut cluster, topic, &table, &log, &health)?;
        }
        self.shared.count("records that a copy has missed", missed);
        Ok(())
    }

    /// Returns the number of records that the table has missed.
    fn check_table(
        &self,
        cluster: &mut Cluster,
        topic: &Topic,
        table: &Reading,
        log: &Reading,
        health: &Health,
    ) -> Verdict<u64> {
        let side = table.side;
        let missed = self.check_complete(table, log, health)?;
        let verified = self.verify_table(cluster, side, topic);
        let oracle = self.shared.oracle.lock();
        let cannot_commit = oracle.cannot_commit(health, topic.name);
        match verified {
            Ok(claim) => {
                let tables = std::slice::from_ref(table);
                oracle.check_claim(CopyKind::Table, tables, missed, claim)?;
            }
            // A snapshot cannot be compared with a log that was truncated after it.
            Err(_) if oracle.events.is_unclean(side, topic.name) => {}
            Err(Finding::NotYet(why))
                if why.contains("so the table has stopped")
                    && oracle.is_stopped_by_failback(health, topic.name) => {}
            Err(finding) => return Err(finding),
        }
        drop(oracle);
        if !cannot_commit {
            self.with_table(cluster, side, topic.name, Oracle::check_table_files)?;
        }
        Ok(missed)
    }

    fn check_complete(&self, copy: &Reading, log: &Reading, health: &Health) -> Verdict<u64> {
        self.shared.oracle.lock().check_complete(copy, log, health)
    }

    /// Checks that the failback has kept the records that the promotion had left behind.
    fn check_set_aside(&mut self, topic: &Topic) -> Verdict {
        let mut west = self.connect(Side::West)?;
        let promoted = self.read_log(&mut west, Side::West, topic)?;
        let mut east = self.connect(Side::East)?;
        let mut all = self.reading(Side::East, topic.name, Content::SetAside);
        let mut names = topic_names(&mut east)?;
        names.retain(|name| name.starts_with("set-aside-") && name.ends_with(topic.name));
        for name in names {
            let mut part = self.reading(Side::East, topic.name, Content::SetAside);
            for partition in 0..topic.partitions {
                let (rows, _) = fetch_all(&mut east, &name, partition, 0)?;
                part.rows.extend(rows);
            }
            self.check_rows(&part)?;
            all.rows.append(&mut part.rows);
        }
        let health = self.survey(&mut east, Side::East)?;
        self.check_complete(&all, &promoted, &health).map(drop)
    }

    fn check_archive(&mut self, side: Side) -> Verdict {
        let mut cluster = self.connect(side)?;
        let mut logs = Vec::new();
        for topic in self.shared.scenario.topics_in(side) {
            logs.push(self.read_log(&mut cluster, side, &topic)?);
        }
        let mut archives = self.read_archive(side)?;
        let claim = self.verify_archive(side)?;
        let health = self.survey(&mut cluster, side)?;
        let mut missed = 0;
        for (archive, log) in archives.iter_mut().zip(&logs) {
            // The brokers may have pruned until now.
            archive.ended_ms = self.shared.now_ms();
            missed += self.check_complete(archive, log, &health)?;
        }
        let oracle = self.shared.oracle.lock();
        oracle.check_claim(CopyKind::Archive, &archives, missed, claim)?;
        self.shared.count("records that a copy has missed", missed);
        Ok(())
    }

    pub(super) fn check_health(&mut self, side: Side) -> Verdict<Health> {
        let mut cluster = self.connect(side)?;
        let health = self.survey(&mut cluster, side)?;
        self.shared.oracle.lock().check_health(&health)?;
        Ok(health)
    }

    /// Checks that only the copies that have stopped are problems once the losses are acknowledged.
    fn check_acknowledgement(&mut self, side: Side) -> Verdict {
        self.acknowledge_losses(side)?;
        let health = self.check_health(side)?;
        if let Some(loss) = health.standing.first() {
            return Err(Finding::NotYet(format!("{loss:?} is not acknowledged")));
        }
        let oracle = self.shared.oracle.lock();
        for topic in self.shared.scenario.topics_in(side) {
            for copy in [CopyKind::Archive, CopyKind::Link, CopyKind::Table] {
                let has_stopped = oracle.has_stopped(&health, copy, topic.name);
                self.shared.count("stopped copies", u64::from(has_stopped));
            }
        }
        Ok(())
    }

    fn check_holds(&mut self, side: Side) -> Verdict {
        let mut cluster = self.connect(side)?;
        let health = self.survey(&mut cluster, side)?;
        for topic in self.shared.scenario.topics_in(side) {
            if topic.retention_ms.is_some() {
                let log = self.read_log(&mut cluster, side, &topic)?;
                self.shared.oracle.lock().check_released(&log, &health)?;
            }
        }
        Ok(())
    }

    fn clean_up(&mut self, sides: &[Side]) -> Verdict {
        for &side in sides {
            self.until(|it| it.delete_link(side))?;
            if self.shared.scenario.is_archived {
                self.until(|it| it.check_bases(side))?;
            }
        }
        for &side in sides {
            self.until(|it| it.purge_topics(side))?;
        }
        // A tier keeps the records that a recovery has lost until their branch is removed.
        let has_tier = self.shared.scenario.topics.iter().any(|it| it.is_tiered);
        let has_objects = self.shared.scenario.is_archived || has_tier;
        for &side in sides {
            if has_objects && self.shared.scenario.recovery == Some(side) {
                self.until(|it| it.remove_earlier_branches(side))?;
            }
            self.until(|it| it.check_objects(side))?;
            self.until(|it| it.check_health(side))?;
        }
        let others = &self.shared.other_stores;
        for store in [&others.archive, &others.tables] {
            if let Some(path) = store.lock().objects.keys().next() {
                let what = format!("the broker with other URLs has written {path}");
                return Err(Finding::Wrong(what));
            }
        }
        Ok(())
    }

    fn purge_topics(&mut self, side: Side) -> Verdict {
        self.note(format!("purges the topics in {side}"));
        let spare = topics::new_topic(SPARE, 1, 3, &[]);
        if let Err(error) = topics::create(&mut self.connect(side)?, spare, false)
            && error.reason != Reason::TopicExists
        {
            return Err(error.into());
        }
        self.purge(side, |name| name != SPARE && !name.starts_with("__"))
    }

    /// Prunes all old backups, and checks that no object remains that a base has replaced.
    fn check_bases(&mut self, side: Side) -> Verdict {
        self.prune(side, 0)?;
        let catalog = self.catalog(Archive::Of(side))?;
        let pruned = catalog.pruned()?;
        // The last backup of a topic that has stopped also keeps the objects of the other topics.
        if !pruned.except_ms.is_empty() {
            return Ok(());
        }
        let oldest = catalog.manifest(pruned.before_ms)?;
        let store = self.shared.stores(side).archive.lock();
        for topic in oldest.current() {
            for (partition, marks) in (0..).zip(&topic.partitions) {
                if marks.base.replaces_ms == 0 {
                    continue;
                }
                self.shared.count("bases", 1);
                let replaced = marks.generation.saturating_sub(1);
                let prefix = format!("{}/{replaced:06}-", folder((topic.id, partition)));
                if let Some(path) = store.objects.keys().find(|it| it.starts_with(&prefix)) {
                    let what = format!("the object {path} outlasts a base in {side}");
                    return Err(Finding::NotYet(what));
                }
            }
        }
        Ok(())
    }

    /// Prunes all old backups, and checks that the archive has no object of a purged topic.
    fn check_objects(&mut self, side: Side) -> Verdict {
        let pruned = self.prune(side, 0);
        self.note_outcome("final prunes", pruned)?;
        let topics = self.connect(side)?.metadata(None, false)?.topics;
        let ids = BTreeSet::from_iter(topics.iter().map(|topic| topic.topic_id.to_string()));
        let store = self.shared.stores(side).archive.lock();
        for path in store.objects.keys() {
            let mut folders = path.split('/');
            if matches!(folders.next(), Some("topics" | "tier"))
                && folders.next().is_some_and(|id| !ids.contains(id))
            {
                let what = format!("the object {path} leaks in {side}");
                return Err(Finding::NotYet(what));
            }
        }
        Ok(())
    }
}
