//! Reads logs, tables and health for the oracle, and verifies tables.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_client::cluster::offsets::{EARLIEST, LATEST};
use ottla_client::cluster::{Cluster, accepted, topic_name};
use ottla_client::health::find_problems;
use ottla_client::state::Remote;
use ottla_link::admin;
use ottla_link::gaps::Gap;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::COPIES_UNCHECKED;
use ottla_protocol::loss::LossCause;
use ottla_protocol::messages as api;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::private_tags::REPORT_TAG;
use ottla_protocol::types::TopicId;
use ottla_store::fake::Fake;
use ottla_table::verify::{Report, Verdict as TableVerdict, verify};
use ottla_table::{Source, Tables};

use super::failover::link_name;
use super::{Command, Operator};
use crate::cluster::Defect;
use crate::cluster::copies::defects::forget_losses;
use crate::cluster::copies::oracle::{
    AbortedTransaction, Claim, Content, CopyKind, Finding, GapKind, Health, LinkGap, Loss, Oracle,
    Problem, Reading, Row, Side, TableFolder, TableKind, Topic, Verdict, committed_rows,
};
use crate::cluster::copies::shared::tables_url;
use crate::cluster::copies::site::BROKERS;

const FETCH_VERSION: i16 = 11;
/// A fetch from a tier may be empty while its records are being loaded.
const EMPTY_FETCHES_MAX: u32 = 10;

fn not_yet<T>(what: String) -> Verdict<T> {
    Err(Finding::NotYet(what))
}

pub(super) fn find_topic_id(cluster: &mut Cluster, name: &str) -> Verdict<Option<TopicId>> {
    let metadata = cluster.metadata(Some(&[name.to_owned()]), false)?;
    let Some(topic) = metadata.topics.first() else {
        return not_yet(format!("the metadata omits {name}"));
    };
    if ErrorCode(topic.error_code) == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
        return Ok(None);
    }
    accepted("fetching metadata", topic.error_code, None)?;
    Ok(Some(TopicId(topic.topic_id)))
}

pub(super) fn topic_id(cluster: &mut Cluster, name: &str) -> Verdict<TopicId> {
    let id = find_topic_id(cluster, name)?;
    id.ok_or_else(|| Finding::NotYet(format!("{name} does not exist")))
}

fn fetch_request(name: &str, partition: i32, offset: i64) -> api::FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name(name))
        .with_partitions(vec![partition]);
    api::FetchRequest::default()
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_isolation_level(1)
        .with_topics(vec![topic])
}

/// Fetches the committed records of a partition, up to its last stable offset or `least_end`.
/// Returns them with the offset that it has reached.
pub(super) fn fetch_all(
    cluster: &mut Cluster,
    name: &str,
    partition: i32,
    least_end: i64,
) -> Verdict<(Vec<Row>, i64)> {
    let at = (name.to_owned(), partition);
    let leaders = cluster.leaders(&BTreeSet::from([name.to_owned()]))?;
    let partitions = BTreeSet::from([at.clone()]);
    cluster.end_at_open_transactions(true);
    let ends = cluster.list_offsets_at(&leaders, &partitions, LATEST)?;
    let starts = cluster.list_offsets_at(&leaders, &partitions, EARLIEST)?;
    let (Some(&leader), Some(&start), Some(&end)) =
        (leaders.get(&at), starts.get(&at), ends.get(&at))
    else {
        return not_yet(format!("{name}-{partition} has no leader"));
    };
    let mut rows = Vec::new();
    let mut offset = start;
    let mut empty_fetches = 0;
    while offset < end.max(least_end) {
        let doing = format!("fetching {name}-{partition} at {offset}");
        let request = fetch_request(name, partition, offset);
        let response = cluster.on_broker(leader, FETCH_VERSION, |_| request)?;
        let Some(data) = response
            .responses
            .first()
            .and_then(|it| it.partitions.first())
        else {
            return not_yet(format!("{doing} has no response"));
        };
        accepted(&doing, data.error_code, None)?;
        let aborted = data.aborted_transactions.iter().flatten();
        let aborted = aborted.map(|it| AbortedTransaction {
            producer_id: it.producer_id.0,
            first_offset: it.first_offset,
        });
        let batches = data.records.clone().unwrap_or_default();
        let Some((more, next)) = committed_rows(partition, offset, &batches, aborted.collect())
        else {
            return Err(Finding::Wrong(format!("{doing} gives a malformed batch")));
        };
        empty_fetches = if next > offset { 0 } else { empty_fetches + 1 };
        if empty_fetches > EMPTY_FETCHES_MAX {
            return not_yet(format!("{doing} gives no records"));
        }
        rows.extend(more);
        offset = next;
    }
    Ok((rows, offset))
}

impl Operator {
    /// Returns the commands that read the copies during the faults.
    pub(super) fn inspections(&self) -> Vec<Command> {
        let scenario = &self.shared.scenario;
        let mut commands = vec![
            Command::new("logs read during faults", Operator::inspect_log),
            Command::new("acknowledgements during faults", |it| {
                let side = it.any_side();
                it.acknowledge_losses(side)
            }),
        ];
        if scenario.topics.iter().any(|topic| topic.table.is_some()) {
            commands.push(Command::new(
                "tables read during faults",
                Operator::inspect_table,
            ));
        }
        if scenario.is_archived {
            commands.push(Command::new(
                "restores during faults",
                Operator::restore_any,
            ));
        }
        commands
    }

    fn inspect_log(&mut self) -> Verdict {
        let side = self.any_side();
        let topic = self.any_topic(side, |_| true)?;
        let mut cluster = self.connect(side)?;
        let log = self.read_log(&mut cluster, side, &topic)?;
        self.shared.oracle.lock().keep_for_later(log);
        Ok(())
    }

    fn inspect_table(&mut self) -> Verdict {
        let side = self.any_side();
        let topic = self.any_topic(side, |topic| topic.table.is_some())?;
        let mut cluster = self.connect(side)?;
        self.read_table(&mut cluster, side, &topic)?;
        let oracle = self.shared.oracle.lock();
        let losses = oracle.losses_of(side, CopyKind::Table, topic.name);
        drop(oracle);
        let claim = self.verify_table(&mut cluster, side, &topic)?;
        // The table of a topic that a failback has replaced begins without losses.
        let is_same_table = self.shared.oracle.lock().events.failback_ms.is_none();
        if !is_same_table || claim != Claim::Sound {
            return Ok(());
        }
        for loss in losses {
            // The loss of a state table ends when the log starts after it.
            if topic.table == Some(TableKind::State) {
                let at = (loss.topic, loss.partition);
                let leaders = cluster.leaders(&[at.0.clone()].into())?;
                let starts = cluster.list_offsets_at(&leaders, &[at.clone()].into(), EARLIEST)?;
                if starts.get(&at).is_none_or(|it| *it >= loss.offsets.end) {
                    continue;
                }
            }
            let name = topic.name;
            let what = format!("verify says Sound about the table of {name}, which names a loss");
            return Err(Finding::Wrong(what));
        }
        Ok(())
    }

    /// Returns an empty reading that begins now.
    pub(super) fn reading(&self, side: Side, topic: &'static str, content: Content) -> Reading {
        Reading {
            side,
            topic,
            content,
            began_ms: self.shared.now_ms(),
            ended_ms: self.shared.now_ms(),
            rows: Vec::new(),
            ends: Vec::new(),
        }
    }

    pub(super) fn check_rows(&self, reading: &Reading) -> Verdict {
        let what = match (reading.content, reading.side) {
            (Content::Log, Side::East) => "records read from logs in the east",
            (Content::Log, Side::West) => "records read from logs in the west",
            (Content::Backup | Content::Archive, _) => "records read from restores",
            (Content::Table(TableKind::Log), _) => "rows read from log tables",
            (Content::Table(TableKind::State), _) => "rows read from state tables",
            (Content::SetAside, _) => "records read from set-aside topics",
        };
        self.shared.count(what, reading.rows.len() as u64);
        self.shared.oracle.lock().check_rows(reading)
    }

    pub(super) fn read_log(
        &self,
        cluster: &mut Cluster,
        side: Side,
        topic: &Topic,
    ) -> Verdict<Reading> {
        let mut log = self.reading(side, topic.name, Content::Log);
        for partition in 0..topic.partitions {
            let (rows, end) = fetch_all(cluster, topic.name, partition, 0)?;
            log.rows.extend(rows);
            log.ends.push(end);
        }
        log.ended_ms = self.shared.now_ms();
        self.check_rows(&log)?;
        Ok(log)
    }

    /// Shows the oracle the objects of a topic's table, as they are at one moment.
    pub(super) fn with_table<T>(
        &self,
        cluster: &mut Cluster,
        side: Side,
        topic: &'static str,
        read: impl FnOnce(&mut Oracle, &TableFolder<'_>) -> Verdict<T>,
    ) -> Verdict<T> {
        let id = topic_id(cluster, topic)?;
        let store_url = tables_url(side);
        let store = self.shared.stores(side).tables.lock();
        let folder = TableFolder {
            side,
            topic,
            objects: &store.objects,
            store_url: &store_url,
            path: format!("{topic}-{id}/rows"),
        };
        let mut oracle = self.shared.oracle.lock();
        read(&mut oracle, &folder)
    }

    pub(super) fn read_table(
        &self,
        cluster: &mut Cluster,
        side: Side,
        topic: &Topic,
    ) -> Verdict<Reading> {
        let kind = topic.table.expect("the topic has a table");
        let rows = self.with_table(cluster, side, topic.name, Oracle::read_table)?;
        let mut table = self.reading(side, topic.name, Content::Table(kind));
        table.rows = rows;
        self.check_rows(&table)?;
        Ok(table)
    }

    pub(super) fn verify_table(
        &self,
        cluster: &mut Cluster,
        side: Side,
        topic: &Topic,
    ) -> Verdict<Claim> {
        let id = topic_id(cluster, topic.name)?;
        let url = tables_url(side);
        let mut fake = self.shared.stores(side).tables.clone();
        if self.shared.defect == Some(Defect::VerifyOverlooksLosses) {
            let mut objects = fake.lock().objects.clone();
            objects.values_mut().for_each(forget_losses);
            fake = Fake::immediate(&url);
            fake.lock().objects = objects;
        }
        let store = Tables::new(fake.store("operator"), &url).of(topic.name, id);
        let Some(head) = store.head()? else {
            return not_yet(format!("{} has no table", topic.name));
        };
        let snapshot = head.metadata.current().expect("a head has a snapshot");
        let mut source = Source {
            brokers: &mut Remote::new(cluster),
            schemas: &mut ottla_rows::NoSchemas,
        };
        let report = verify(&store, &head, snapshot, topic.name, &mut source)?;
        self.shared.count("tables verified", 1);
        if report.differences > 0 || !report.missed.is_empty() {
            let name = topic.name;
            self.note(format!(
                "verifies the table of {name} in {side}: {report:?}"
            ));
        }
        Ok(match report.verdict() {
            TableVerdict::Different if lacks_only_missed_records(&report) => Claim::Missed,
            TableVerdict::Different => Claim::Damaged,
            TableVerdict::MissedRecords => Claim::Missed,
            TableVerdict::Equal
            | TableVerdict::EqualWhereCompared
            | TableVerdict::NothingCompared => Claim::Sound,
        })
    }

    /// Returns what all brokers of a cluster say about its copies, and then tells the oracle the
    /// gaps that its link names.
    pub(super) fn survey(&self, cluster: &mut Cluster, side: Side) -> Verdict<Health> {
        let mut problems = Vec::new();
        for problem in find_problems(cluster)?.problems {
            if problem.is(COPIES_UNCHECKED) {
                return not_yet(format!("health in {side} is incomplete: {problem:?}"));
            } else if problem.is_about_copies() {
                let id = problem.id;
                problems.push(Problem { id, of: problem.of });
            } else if problem.id.starts_with("brokers_") {
                return not_yet(format!("health in {side} lacks a broker: {problem:?}"));
            }
        }
        let mut health = Health::new(side, problems);
        for node in 1..=BROKERS {
            let request = api::DescribeClusterRequest::default()
                .with_unknown_tagged_field(REPORT_TAG, Bytes::new());
            let response = cluster.on_broker(node, i16::MAX, |_| request)?;
            let Some(report) = response.unknown_tagged_fields.get(&REPORT_TAG) else {
                return not_yet(format!("broker {node} in {side} gives no report"));
            };
            health.add_report(report)?;
        }
        let name = link_name(side);
        if admin::names(cluster)?.contains(&name) {
            for Gap(gap) in admin::status(cluster, &name)?.gaps {
                self.shared.oracle.lock().note_link_gap(LinkGap {
                    kind: match gap.cause {
                        LossCause::Removed | LossCause::Undecided => GapKind::Removed,
                        LossCause::Link => GapKind::Inherited,
                        LossCause::Compacted | LossCause::Truncated => GapKind::Doubt,
                    },
                    found_ms: gap.found_ms,
                    loss: Loss {
                        side,
                        copy: CopyKind::Link,
                        topic: gap.topic,
                        partition: gap.partition,
                        offsets: gap.offsets,
                    },
                });
            }
        }
        Ok(health)
    }
}

/// Replicas compact at different times, so a later leader can have records that a table has missed.
/// `verify` then lists them as differences too.
fn lacks_only_missed_records(report: &Report) -> bool {
    report.listed.iter().all(|(at, how)| {
        let mut gaps = report.missed.iter();
        *how == "the record has no row"
            && gaps.any(|gap| gap.0 == at.partition && gap.1.contains(&at.offset))
    })
}
