//! The commands that the operator runs at random during the faults.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_admin::deleted_topics::undelete;
use ottla_admin::trim::{self, Before};
use ottla_archive::backup;
use ottla_archive::catalog::Catalog;
use ottla_archive::prune::prune;
use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::configuration::Resource;
use ottla_client::health::losses;
use ottla_client::topics;
use ottla_link::admin;
use ottla_platform::sleep;
use ottla_storage::archive::RECORDS_FOLDER;
use rand::RngExt as _;

use super::failover::link_name;
use super::reads::find_topic_id;
use super::{Command, Operator, TIMEOUT, addresses, table_setting};
use crate::cluster::copies::defects::SLOW_BACKUP;
use crate::cluster::copies::host::client_options;
use crate::cluster::copies::oracle::{
    Archive, Finding, LONG_RETENTION_MS, Place, Side, Topic, Trim, Verdict,
};
use crate::cluster::copies::scenario::{RETENTION_MS, unclean_topic};
use crate::cluster::copies::site::RESTORED;

/// The time between the end offsets of a slow backup and its copy. An election and the reuse of
/// those offsets take less.
const BACKUP_PAUSE: Duration = Duration::from_secs(12);

impl Operator {
    pub(super) fn commands_for_records(&self) -> Vec<Command> {
        let scenario = &self.shared.scenario;
        let mut commands = Vec::new();
        if scenario.has_backup_commands {
            commands.push(Command::new("backups by command", Operator::back_up));
        }
        if scenario.has_prunes {
            commands.push(Command::new("prunes", Operator::prune_any));
        }
        if scenario.has_trims {
            commands.push(Command::new("trims", Operator::trim));
        }
        commands
    }

    pub(super) fn commands_for_settings(&self) -> Vec<Command> {
        let scenario = &self.shared.scenario;
        let mut commands = Vec::new();
        if scenario.changes_retention {
            commands.push(Command::new("changed settings", Operator::change_retention));
        }
        if scenario.changes_intervals {
            commands.push(Command::new("changed settings", Operator::change_interval));
        }
        if scenario.has_deletions {
            commands.push(Command::new("undeletions", Operator::delete_for_a_while));
        }
        if scenario.pauses_tables {
            commands.push(Command::new("pauses of tables", Operator::pause_table));
        }
        if scenario.pauses_link {
            commands.push(Command::new("pauses of the link", Operator::pause_link));
        }
        commands
    }

    /// Sleeps for a time that may be shorter or longer than the retention.
    fn pause(&mut self) {
        let ms = self.rng.random_range(RETENTION_MS / 4..2 * RETENTION_MS);
        sleep(Duration::from_millis(ms.unsigned_abs()));
    }

    fn back_up(&mut self) -> Verdict {
        let archive = match self.rng.random_ratio(1, 4) {
            true => Archive::Vault,
            false => Archive::Of(self.any_side()),
        };
        self.note(format!("backs up to {archive:?}"));
        let mut cluster = self.connect(archive.side())?;
        let store = self.shared.archive(archive).store("operator");
        let catalog = Catalog::open_for(store, &cluster_id(&mut cluster)?)?;
        let topics = self.shared.scenario.topics.clone();
        create_backup(&mut cluster, &catalog, &topics)
    }

    /// Backs up the unclean topic through the broker at index `first`. The command is suspended
    /// at its first request to the store, which follows the reading of the end offsets.
    pub(crate) fn back_up_slowly(&mut self, first: usize) -> Verdict {
        self.note("begins a slow backup");
        let mut must_pause = true;
        let vault = self.shared.archive(Archive::Vault);
        let store = vault.scripted_store("operator", move |request| {
            // A backup reads the end offsets before its first request for objects of records.
            if request.path.starts_with(RECORDS_FOLDER) && std::mem::take(&mut must_pause) {
                sleep(BACKUP_PAUSE);
            }
            None
        });
        let back_up = move || -> Verdict {
            let options = client_options(addresses(Side::East, first), SLOW_BACKUP, TIMEOUT);
            let mut cluster = Cluster::connect(options)?;
            let catalog = Catalog::open_for(store, &cluster_id(&mut cluster)?)?;
            create_backup(&mut cluster, &catalog, &[unclean_topic()])
        };
        self.note_outcome("slow backups", back_up())
    }

    fn prune_any(&mut self) -> Verdict {
        let side = self.any_side();
        let keep_ms = self.rng.random_range(RETENTION_MS..3 * RETENTION_MS);
        self.prune(side, keep_ms)
    }

    pub(super) fn prune(&self, side: Side, keep_ms: i64) -> Verdict {
        let from_ms = self.shared.now_ms() - keep_ms;
        self.note(format!("prunes {side} before {from_ms}"));
        let mut oracle = self.shared.oracle.lock();
        let before_ms = oracle.events.pruned_before_ms.entry(side).or_default();
        *before_ms = from_ms.max(*before_ms);
        drop(oracle);
        let report = prune(&self.catalog(Archive::Of(side))?, from_ms, false)?;
        self.shared.count("objects pruned", report.objects as u64);
        Ok(())
    }

    fn trim(&mut self) -> Verdict {
        let side = self.source();
        let topic = self.any_topic(side, |topic| !topic.is_compacted)?;
        let partition = self.rng.random_range(0..topic.partitions);
        let place = (topic.name, partition);
        let before = match self.rng.random_range(0..5) {
            0 | 1 => Before::End,
            2 => Before::TimeMs(self.shared.now_ms() - RETENTION_MS / 2),
            // Two of three batches have several records, so this offset mostly lies inside one.
            _ => Before::Offset(self.end_of(side, place)? - 1),
        };
        self.trim_partition(side, place, before)
    }

    fn end_of(&mut self, side: Side, (name, partition): Place) -> Verdict<i64> {
        let mut cluster = self.connect(side)?;
        let leaders = cluster.leaders(&BTreeSet::from([name.to_owned()]))?;
        let partitions = BTreeSet::from([(name.to_owned(), partition)]);
        let ends = cluster.list_offsets_at(&leaders, &partitions, LATEST)?;
        let end = ends.into_values().next();
        end.ok_or_else(|| Finding::NotYet(format!("{name}-{partition} has no leader")))
    }

    pub(crate) fn trim_unclean_topic(&mut self) -> Verdict {
        let trimmed = self.trim_partition(Side::East, (unclean_topic().name, 0), Before::End);
        self.note_outcome("trims before an unclean election", trimmed)
    }

    fn trim_partition(&mut self, side: Side, place: Place, before: Before) -> Verdict {
        let (name, partition) = place;
        let mut cluster = self.connect(side)?;
        let leaders = cluster.leaders(&BTreeSet::from([name.to_owned()]))?;
        let partitions = BTreeSet::from([(name.to_owned(), partition)]);
        let mut cuts = trim::plan(&mut cluster, &leaders, &partitions, before)?;
        for cut in cuts.values() {
            let offset = cut.new_start;
            self.note(format!("trims {name}-{partition} in {side} below {offset}"));
            self.shared.oracle.lock().events.trims.push(Trim {
                side,
                place,
                offset,
                time_ms: self.shared.now_ms(),
            });
        }
        let errors = trim::delete(&mut cluster, &leaders, &mut cuts)?;
        let error = errors.into_values().next();
        error.map_or(Ok(()), |error| Err(error.into()))
    }

    fn change_retention(&mut self) -> Verdict {
        let name = self
            .any_topic(Side::East, |it| {
                it.retention_ms.is_some_and(|ms| ms < LONG_RETENTION_MS)
            })?
            .name;
        let retention_ms = self.rng.random_range(3_000..2 * RETENTION_MS);
        let mut oracle = self.shared.oracle.lock();
        oracle.change_retention(name, retention_ms);
        drop(oracle);
        let value = retention_ms.to_string();
        self.set(Side::East, &Resource::Topic(name), "retention.ms", &value)
    }

    fn change_interval(&mut self) -> Verdict {
        let value = self.rng.random_range(2_000..5_000_u32).to_string();
        if self.rng.random_bool(0.5) {
            let side = self.any_side();
            return self.set(
                side,
                &Resource::Cluster,
                "ottla.archive.interval.ms",
                &value,
            );
        }
        let topic = Resource::Topic(self.any_topic(Side::East, |_| true)?.name);
        self.set(Side::East, &topic, "ottla.table.rebuild", &value)?;
        self.shared.count("rebuilds of tables", 1);
        self.set(Side::East, &topic, "ottla.table.commit.interval.ms", &value)
    }

    fn delete_for_a_while(&mut self) -> Verdict {
        let name = self.any_topic(Side::East, |_| true)?.name;
        let mut cluster = self.connect(Side::East)?;
        self.note(format!("deletes {name}"));
        self.shared.oracle.lock().events.deleted.insert(name);
        let deleted = topics::delete_all(&mut cluster, &[name.to_owned()]);
        self.pause();
        self.until(|it| it.undelete(name))?;
        for (_, outcome) in deleted? {
            outcome?;
        }
        // The link has stopped the topic if it has seen the deletion.
        self.resume_link()
    }

    fn undelete(&mut self, name: &str) -> Verdict {
        let mut cluster = self.connect(Side::East)?;
        if find_topic_id(&mut cluster, name)?.is_none() {
            self.note(format!("undeletes {name}"));
            undelete(&mut cluster, name, None, false)?;
        }
        Ok(())
    }

    fn pause_table(&mut self) -> Verdict {
        let topic = self.any_topic(Side::East, |topic| topic.table.is_some())?;
        let mut oracle = self.shared.oracle.lock();
        oracle.events.paused_tables.insert(topic.name);
        drop(oracle);
        let resource = Resource::Topic(topic.name);
        let paused = self.set(Side::East, &resource, "ottla.table", "none");
        self.pause();
        self.until(|it| it.resume_table(&topic))?;
        paused
    }

    fn resume_table(&mut self, topic: &Topic) -> Verdict {
        let kind = table_setting(topic.table);
        self.set(
            Side::East,
            &Resource::Topic(topic.name),
            "ottla.table",
            kind,
        )
    }

    fn pause_link(&mut self) -> Verdict {
        let mut cluster = self.connect(Side::West)?;
        self.note("pauses the link");
        let paused = admin::pause(&mut cluster, &link_name(Side::West));
        self.pause();
        self.until(Operator::resume_link)?;
        Ok(paused?)
    }

    pub(super) fn resume_link(&mut self) -> Verdict {
        if self.shared.scenario.has_link() {
            self.note("resumes the link");
            admin::resume(&mut self.connect(Side::West)?, &link_name(Side::West))?;
        }
        Ok(())
    }

    pub(super) fn acknowledge_losses(&mut self, side: Side) -> Verdict {
        let mut cluster = self.connect(side)?;
        self.shared.oracle.lock().events.has_acknowledged_losses = true;
        for loss in losses::acknowledge(&mut cluster)? {
            self.note(format!("has acknowledged {loss:?} in {side}"));
            self.shared.count("losses acknowledged", 1);
        }
        Ok(())
    }

    /// Undoes what a command has left behind that failed, or that took effect late.
    pub(super) fn repair(&mut self) -> Verdict {
        let scenario = self.shared.scenario.clone();
        for topic in &scenario.topics {
            if scenario.has_deletions {
                self.undelete(topic.name)?;
            }
            if scenario.pauses_tables {
                self.resume_table(topic)?;
            }
        }
        if scenario.failover.is_none() {
            self.resume_link()?;
        }
        for side in scenario.sides() {
            self.purge(side, |name| name.starts_with(RESTORED))?;
        }
        Ok(())
    }
}

pub(super) fn cluster_id(cluster: &mut Cluster) -> Verdict<String> {
    let metadata = cluster.metadata(Some(&[]), false)?;
    let id = metadata.cluster_id.as_deref().map(str::to_owned);
    id.ok_or_else(|| Finding::NotYet("the cluster has no id".to_owned()))
}

/// The oracle sees the backup's manifest in the store.
pub(super) fn create_backup(cluster: &mut Cluster, catalog: &Catalog, topics: &[Topic]) -> Verdict {
    let is_wanted = |name: &str| topics.iter().any(|topic| topic.name == name);
    let created = backup::create(cluster, catalog, &is_wanted, false, None, &mut |_| true)?;
    let error = created.errors.into_iter().next();
    error.map_or(Ok(()), |error| Err(error.into()))
}
