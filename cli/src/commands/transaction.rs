//! `ottla transaction`: lists and describes transactions, and aborts hanging ones.

use clap::{Args, Subcommand};
use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{Cluster, accepted, topic_name};
use ottla_client::transactions;
use ottla_protocol::messages as api;

use crate::arguments::ClientArgs;
use crate::commands::{canonical_names, scope};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, cells, confirmed, notice, table};

/// The transaction states in the brokers' spelling. Brokers compare them case-sensitively.
const STATES: [&str; 6] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
];

#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List transactional ids and the state of their last transaction
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show transactional ids with the partitions of their open transactions
    Describe(DescribeArgs),
    /// Abort an open transaction
    ///
    /// Aborting by transactional id also fences the producer with that id. Use this for a producer
    /// that has stopped. Aborting by partition and producer id is for a hanging transaction, which
    /// no coordinator knows and which blocks read_committed consumers.
    /// `kafka-transactions.sh find-hanging` shows such transactions.
    Abort(AbortArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only ids in these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = STATES, ignore_case = true)]
    state: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Transactional ids
    #[arg(required = true)]
    ids: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AbortArgs {
    /// Transactional id
    #[arg(required_unless_present = "partition")]
    id: Option<String>,
    /// Abort only in this partition, bypassing the coordinator
    #[arg(
        long,
        value_name = "TOPIC:P",
        requires = "producer_id",
        conflicts_with = "id"
    )]
    partition: Option<String>,
    /// The producer id of the transaction in that partition
    #[arg(long, value_name = "ID", requires = "partition")]
    producer_id: Option<i64>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(command: &TransactionCommand, client: &ClientArgs) -> Outcome {
    match command {
        TransactionCommand::List(args) => list(args, client),
        TransactionCommand::Describe(args) => describe(args, client),
        TransactionCommand::Abort(args) => abort(args, client),
    }
}

fn list(args: &ListArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut listed = transactions::list(&mut cluster, &canonical_names(&args.state, &STATES))?;
    listed.sort();
    let mut table = Table::new(&["transactional_id", "producer_id", "state", "coordinator"]);
    for (id, producer_id, state, coordinator) in &listed {
        table.row(cells![id, producer_id, state, coordinator]);
    }
    table.print_or(
        client.output,
        "there is no transactional id that this user may describe",
    );
    Ok(())
}

fn describe(args: &DescribeArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let table = table! {
        for id in &args.ids;
        let state = transactions::describe(&mut cluster, id)?;
        let started = state.transaction_start_time_ms;
        let partitions = state.topics.iter().flat_map(|topic| {
            let named = move |index: &i32| format!("{}:{index}", topic.topic.0.as_str());
            topic.partitions.iter().map(named)
        });
        "transactional_id" => id,
        "state" => state.transaction_state.as_str(),
        "producer_id" => state.producer_id.0,
        "epoch" => state.producer_epoch,
        "timeout_ms" => state.transaction_timeout_ms,
        "started_ms" => (started >= 0).then_some(started),
        "partitions" => partitions.collect::<Vec<_>>().join(" "),
    };
    table.print(client.output);
    Ok(())
}

fn abort(args: &AbortArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let prompt = match (&args.id, &args.partition) {
        (Some(id), _) => format!("Abort the transaction of \"{id}\" and fence its producer?"),
        (None, partition) => {
            let partition = partition.as_deref().unwrap_or_default();
            format!("Abort the transaction in {partition}?")
        }
    };
    if !args.yes && !confirmed(&prompt) {
        return Err(Fault::usage("nothing was aborted").hint("add --yes to abort without asking"));
    }
    if let Some(id) = &args.id {
        transactions::abort(&mut cluster, id)?;
        notice!("\"{id}\" has no open transaction now");
        return Ok(());
    }
    let (Some(partition), Some(producer_id)) = (&args.partition, args.producer_id) else {
        return Err(Fault::usage("a partition and a producer id are needed"));
    };
    let scope = scope::parse(std::slice::from_ref(partition))?;
    let named = scope.into_iter().next();
    let Some((topic, Some(partitions))) = named else {
        return Err(Fault::usage("name one partition, for example orders:0"));
    };
    for index in partitions {
        abort_in_partition(&mut cluster, &(topic.clone(), index), producer_id)?;
        notice!("the transaction in {topic}:{index} was aborted");
    }
    Ok(())
}

/// Writes the abort marker of a hanging transaction directly, with WriteTxnMarkers.
fn abort_in_partition(cluster: &mut Cluster, at: &At, producer_id: i64) -> Outcome {
    let topics = std::collections::BTreeSet::from([at.0.clone()]);
    cluster.existing_topics(std::slice::from_ref(&at.0))?;
    let leaders = cluster.leaders(&topics)?;
    let what = format!("{}:{} has no leader, or does not exist", at.0, at.1);
    let leader = *leaders
        .get(at)
        .ok_or_else(|| Fault::new("E1301", Exit::Unreachable, what))?;
    let response = cluster.on_broker(leader, i16::MAX, |_version| {
        let mut topic = api::describe_producers_request::TopicRequest::default();
        topic.name = topic_name(&at.0);
        topic.partition_indexes = vec![at.1];
        api::DescribeProducersRequest::default().with_topics(vec![topic])
    })?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut producers = partitions.flat_map(|partition| &partition.active_producers);
    let open =
        producers.find(|one| one.producer_id.0 == producer_id && one.current_txn_start_offset >= 0);
    let open = open.ok_or_else(|| {
        let what = format!("producer {producer_id} has no open transaction in that partition");
        Fault::new("E1219", Exit::NotFound, what)
    })?;
    let topic = api::write_txn_markers_request::WritableTxnMarkerTopic::default()
        .with_name(topic_name(&at.0))
        .with_partition_indexes(vec![at.1]);
    let marker = api::write_txn_markers_request::WritableTxnMarker::default()
        .with_producer_id(open.producer_id)
        .with_producer_epoch(i16::try_from(open.producer_epoch).unwrap_or(i16::MAX))
        .with_coordinator_epoch(open.coordinator_epoch.max(0))
        .with_transaction_result(false)
        .with_topics(vec![topic]);
    let response = cluster.on_broker(leader, 1, |_version| {
        api::WriteTxnMarkersRequest::default().with_markers(vec![marker])
    })?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let mut codes = topics.flat_map(|topic| &topic.partitions);
    let code = codes.next().map_or(-1, |partition| partition.error_code);
    Ok(accepted("aborting a transaction", code, None)?)
}
