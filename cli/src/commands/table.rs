//! `ottla table`: shows a topic's Iceberg table, and compares it with the topic.

mod rebuild;

use clap::{Args, Subcommand};
use ottla_client::cluster::Cluster;
use ottla_client::error::Reason;
use ottla_client::owner::ownership;
use ottla_client::state::Remote;
use ottla_protocol::types::TopicId;
use ottla_state::time_text;
use ottla_store::MarkerKind;
use ottla_table::metadata::{Snapshot, summary};
use ottla_table::verify::{Report, Verdict, is_overtaken, verify};
use ottla_table::{Gap, Head, Noted, Part, Properties, Source, TableStore, Tables};

use super::backup::store_options;
use super::produce::counted;
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, notice, table};
use crate::progress::Meter;
use crate::registry::archived::Schemas;
use crate::registry::decoding::ColumnSchemas;

/// Compaction or retention may remove records while they are being compared.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum TableCommand {
    /// Show where a topic's table is, and its newest snapshot
    Describe(TableArgs),
    /// List the snapshots of a topic's table, with their cuts
    Snapshots(TableArgs),
    /// Read a topic's table, and compare every row with the topic at the snapshot's cut
    Verify(VerifyArgs),
    /// Convert all records again, errors included; no row is dropped
    Rebuild(rebuild::RebuildArgs),
    /// Remove the tag that keeps a snapshot since a take-over, so that its rows are deleted
    Release(ReleaseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TableArgs {
    /// The topic
    topic: String,
    /// The brokers' ottla.table.url [default: the cluster's, if it is a directory]
    #[arg(long, env = "OTTLA_TABLES", hide_env_values = true)]
    url: Option<String>,
    /// A bucket option, such as endpoint=https://HOST or region=eu-west-1; may be repeated
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    table: TableArgs,
    /// The id of the snapshot [default: the newest]
    #[arg(long, value_name = "ID")]
    snapshot: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    table: TableArgs,
    /// The tag, as `ottla table snapshots` shows it
    tag: String,
}

pub(crate) fn run(command: &TableCommand, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    match command {
        TableCommand::Describe(args) => {
            let (store, head) = args.open(&mut cluster)?;
            let properties = Properties::of(&head.metadata)?;
            let doubts = doubts(&args.topic, &properties, &mut cluster);
            describe(&store, &head, &properties, &doubts).print(client.output);
            if let backlog @ 1.. = head.backlog() {
                notice!(
                    "the first commit has {} left to convert",
                    counted(backlog, "record")
                );
            }
            list_doubts(&args.topic, &doubts);
            warn_of_retention(&args.topic, &mut cluster);
            list_missed(&properties.missing);
            check_not_stopped(&properties)
        }
        TableCommand::Snapshots(args) => {
            let (store, mut head) = args.open(&mut cluster)?;
            for snapshot in &mut head.metadata.snapshots {
                // The oldest snapshots may expire meanwhile.
                *snapshot = store
                    .with_lists(snapshot)
                    .unwrap_or_else(|_| snapshot.clone());
            }
            snapshots(&head).print(client.output);
            Ok(())
        }
        TableCommand::Verify(args) => run_verify(args, &mut cluster, client),
        TableCommand::Rebuild(args) => rebuild::run(args, &mut cluster),
        TableCommand::Release(args) => release(args, &mut cluster),
    }
}

fn release(args: &ReleaseArgs, cluster: &mut Cluster) -> Outcome {
    let (topic, tag) = (&args.table.topic, &args.tag);
    let (store, head) = args.table.open(cluster)?;
    if !head.metadata.has_tag(tag) {
        let what = format!("the table of \"{topic}\" has no tag {tag}");
        return Err(Fault::new(Reason::NoTable.id(), Exit::NotFound, what)
            .hint("`ottla table snapshots TOPIC` lists the tags"));
    }
    let state = ownership(cluster, MarkerKind::Tables)?.unwrap_or_default();
    if state.dispute().is_some() {
        return Err(disputed());
    }
    store.release(tag)?;
    notice!("the tag {tag} is removed, so its snapshot expires");
    Ok(())
}

fn disputed() -> Fault {
    let what = "the table may be that of another cluster".to_owned();
    Fault::new(Reason::TableConflict.id(), Exit::Unhealthy, what)
        .why("another writer has used the store, or this cluster's data was put back")
        .hint("follow the next step that `ottla cluster health` shows")
}

/// Fails if the rows may be from another log. A user who may not ask gets the comparison.
fn check_is_own(properties: &Properties, cluster: &mut Cluster) -> Outcome {
    match ownership(cluster, MarkerKind::Tables) {
        Ok(Some(state)) if state.dispute().is_some() => Err(disputed()),
        Ok(Some(state)) if state.branch != properties.branch => Err(disputed()
            .hint("wait for the first commit after the take-over, which rewrites the table")),
        _ => Ok(()),
    }
}

impl TableArgs {
    fn open(&self, cluster: &mut Cluster) -> Outcome<(TableStore, Head)> {
        let found = cluster.existing_topics(std::slice::from_ref(&self.topic))?;
        let id = found.first().map(|topic| TopicId(topic.topic_id));
        let url = self.url.clone().map_or_else(|| url_of(cluster), Ok)?;
        let tables = Tables::open(&url, &store_options(&self.options, "--store-option")?)?;
        let store = tables.of(&self.topic, id.unwrap_or_default());
        let Some(head) = store.head()? else {
            let what = format!("topic \"{}\" has no table yet", self.topic);
            return Err(Fault::new(Reason::NoTable.id(), Exit::NotFound, what)
                .why(format!(
                    "nothing is committed in {}",
                    store.location(Part::Rows)
                ))
                .hint(
                    "set ottla.table=state or log on the topic, and wait for the first commit; \
                     `ottla cluster health` shows why a table is not written",
                ));
        };
        Ok((store, head))
    }
}

fn url_of(cluster: &mut Cluster) -> Outcome<String> {
    // A broker without the key leaves its tables to the others.
    let mut brokers = cluster.broker_ids()?.into_iter();
    let url = brokers.find_map(|broker| {
        let url = cluster.broker_config(broker, "ottla.table.url");
        url.map(|url| url.filter(|url| !url.is_empty())).transpose()
    });
    let fault = |what: String| Fault::new(Reason::NoTable.id(), Exit::Usage, what);
    match url.transpose()?.unwrap_or_default() {
        url if url.is_empty() => Err(fault("the cluster reports no ottla.table.url".to_owned())
            .hint("set it on the brokers; if you may not read their configuration, use --url")),
        url if ottla_store::is_bucket(&url) => {
            Err(fault(format!("the tables are in a bucket: {url:?}"))
                .why("your credentials are sent only to a bucket that you specify explicitly")
                .hint("pass it with --url, or set OTTLA_TABLES"))
        }
        url => Ok(url),
    }
}

fn number(snapshot: &Snapshot, key: &str) -> Option<u64> {
    snapshot.get(key).parse().ok()
}

fn offset_count(missed: &[Gap]) -> i64 {
    missed.iter().map(|(_, gap)| gap.end - gap.start).sum()
}

/// Warns if the topic has a state table, and its retention deletes the last records of keys.
pub(crate) fn warn_of_retention(topic: &str, cluster: &mut Cluster) {
    let mut value = |key| cluster.topic_config(topic, key).unwrap_or_default();
    if value("ottla.table") == "state"
        && value("cleanup.policy").contains("delete")
        && ["retention.ms", "retention.bytes"]
            .into_iter()
            .any(|key| value(key) != "-1")
    {
        notice!(
            "warning: the state table of \"{topic}\" loses a row when retention deletes its \
             record; {}",
            ottla_protocol::health::TABLES_LOSE_KEYS.next
        );
    }
}

fn doubts<'p>(topic: &str, properties: &'p Properties, cluster: &mut Cluster) -> Vec<&'p Noted> {
    let confirmed = cluster.topic_config(topic, "ottla.table.confirmed.ms");
    properties
        .upkeep
        .doubts
        .unconfirmed(confirmed.and_then(|it| it.parse().ok()))
        .collect()
}

fn list_doubts(topic: &str, doubts: &[&Noted]) {
    for noted in doubts {
        notice!(
            "{}",
            noted.doubt.explanation().replace(char::is_control, " ")
        );
    }
    if let Some(time_ms) = doubts.iter().map(|it| it.time_ms).max() {
        notice!(
            "to accept the table as it is, run `ottla topic config {topic} --set \
             ottla.table.confirmed.ms={time_ms}`"
        );
    }
}

fn describe(store: &TableStore, head: &Head, properties: &Properties, doubts: &[&Noted]) -> Table {
    let mut uncertain = Vec::from_iter(doubts.iter().map(|it| &*it.doubt.column));
    uncertain.dedup();
    let definition = &properties.definition;
    table! {
        for snapshot in head.metadata.current().iter();
        "kind" => definition.kind,
        "format" => definition.format,
        "committed" => time_text(snapshot.timestamp_ms),
        "at" => snapshot.get(summary::AT),
        "rows" => number(snapshot, summary::ROWS),
        "errors" => number(snapshot, summary::ERRORS),
        "files" => number(snapshot, summary::DATA_FILES),
        "size_bytes" => number(snapshot, summary::SIZE_BYTES),
        "location" => store.location(Part::Rows),
        "missed" => offset_count(&properties.missing),
        "uncertain_columns" => (!uncertain.is_empty()).then(|| uncertain.join(",")),
    }
}

fn snapshots(head: &Head) -> Table {
    table! {
        for snapshot in &head.metadata.snapshots;
        "snapshot" => snapshot.snapshot_id,
        "committed" => time_text(snapshot.timestamp_ms),
        "operation" => snapshot.get(summary::OPERATION),
        "at" => snapshot.get(summary::AT),
        "rows" => number(snapshot, summary::ROWS),
        "errors" => number(snapshot, summary::ERRORS),
        "tag" => head.metadata.tag_of(snapshot).map(str::to_owned),
    }
}

fn check_not_stopped(properties: &Properties) -> Outcome {
    if let Some(partition) = properties.lost {
        let what = format!("the table has stopped, because partition {partition} lost records");
        return Err(
            Fault::new(Reason::TableConflict.id(), Exit::Unhealthy, what)
                .hint("the table can still be read; move its folder away to start a new one"),
        );
    }
    Ok(())
}

fn list_missed(missed: &[Gap]) {
    for (partition, offsets) in missed {
        notice!(
            "the table may lack records of partition {partition} from offset {} to {}: the topic \
             lost them before they were committed, or they cannot be checked after a change of \
             leader",
            offsets.start,
            offsets.end - 1
        );
    }
}

fn run_verify(args: &VerifyArgs, cluster: &mut Cluster, client: &ClientArgs) -> Outcome {
    let topic = &args.table.topic;
    let (store, head) = args.table.open(cluster)?;
    let id = args.snapshot.unwrap_or(head.metadata.current_snapshot_id);
    let Some(snapshot) = head
        .metadata
        .snapshots
        .iter()
        .find(|it| it.snapshot_id == id)
    else {
        let what = format!("the table of \"{topic}\" has no snapshot {id}");
        return Err(Fault::new(Reason::NoTable.id(), Exit::NotFound, what)
            .hint("`ottla table snapshots TOPIC` lists those that have not expired"));
    };
    let properties = Properties::of(&head.metadata)?;
    check_not_stopped(&properties)?;
    check_is_own(&properties, cluster)?;
    let meter = Meter::new();
    let watcher = |done, total| {
        meter.show("verifying", done, total);
        true
    };
    let mut attempts = 0;
    let report = loop {
        let brokers = &mut Remote::new(cluster).watched_by(watcher);
        let schemas = &mut ColumnSchemas::new(topic, Schemas::Registry, client);
        attempts += 1;
        match verify(
            &store,
            &head,
            snapshot,
            topic,
            &mut Source { brokers, schemas },
        ) {
            Err(error) if is_overtaken(&error) && attempts < ATTEMPTS_MAX => {
                std::thread::sleep(RETRY_DELAY)
            }
            report => break report?,
        }
    };
    drop(meter);
    let mut doubts = doubts(topic, &properties, cluster);
    doubts.retain(|_| id == head.metadata.current_snapshot_id);
    let may_differ = doubts.iter().any(|it| !it.doubt.is_assumption());
    verdict(&store.with_lists(snapshot)?, &report, may_differ).print(client.output);
    list_doubts(topic, &doubts);
    for (record, how) in &report.listed {
        notice!(
            "partition {}, offset {}: {how}",
            record.partition,
            record.offset
        );
    }
    list_missed(&report.missed);
    if report.differences > 0 {
        let count = counted(report.differences, "record");
        let what = format!("the table differs from \"{topic}\" in {count}");
        return Err(Fault::new("E2114", Exit::Unhealthy, what));
    }
    if !report.missed.is_empty() {
        let what = format!("the table has missed records of \"{topic}\"");
        return Err(Fault::new("E2115", Exit::Unhealthy, what)
            .why("a trim, a nearly full disk or the source of a link has removed them too early")
            .hint("the table goes on, and its other rows can be used"));
    }
    if may_differ {
        let what = format!("the table equals \"{topic}\", but may differ from that topic's source");
        return Err(Fault::new("E2116", Exit::Unhealthy, what).hint("apply the remedies above"));
    }
    if report.not_compared > 0 && client.output == OutputFormat::Table {
        let count = counted(report.not_compared, "row");
        notice!(
            "{count} could not be compared, because the records or their schemas are gone, or the \
             records have placeholders"
        );
    }
    Ok(())
}

fn verdict(snapshot: &Snapshot, report: &Report, may_differ: bool) -> Table {
    table! {
        for report in [report];
        "snapshot" => snapshot.snapshot_id,
        "at" => snapshot.get(summary::AT),
        "verdict" => match report.verdict() {
            Verdict::MissedRecords => "missed records",
            Verdict::Different => "different",
            _ if may_differ => "may differ",
            Verdict::Equal => "equal",
            Verdict::EqualWhereCompared => "equal where compared",
            Verdict::NothingCompared => "nothing compared",
        },
        "rows" => report.rows,
        "errors" => report.errors,
        "not_compared" => report.not_compared,
        "differences" => report.differences,
        "missed" => offset_count(&report.missed),
    }
}
