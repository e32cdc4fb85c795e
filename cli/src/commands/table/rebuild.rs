//! `ottla table rebuild`: asks the committing broker to convert all records again.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{Resource, change};
use ottla_client::error::Reason;
use ottla_client::health::find_problems;
use ottla_controller::version::Level;
use ottla_protocol::health::TABLES_FAILING;
use ottla_table::Properties;

use super::TableArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Health is asked after this many polls.
const HEALTH_POLLS: u64 = 60;

#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    table: TableArgs,
    /// Wait until the new snapshot is committed; this reads the store
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(args: &RebuildArgs, cluster: &mut Cluster) -> Outcome {
    let topic = &args.table.topic;
    check_is_on(topic, cluster)?;
    if Level(cluster.feature_level()?) < Level::TABLE_HISTORIES {
        let what = "a rebuild needs feature level 2";
        return Err(Fault::new(Reason::TableConflict.id(), Exit::Failed, what)
            .hint("finish the upgrade with `ottla cluster upgrade`"));
    }
    let store = args.wait.then(|| args.table.open(cluster)).transpose()?;
    let request_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let changed = [(
        "ottla.table.rebuild".to_owned(),
        Some(request_ms.to_string()),
    )]
    .into();
    change(&Resource::Topic(topic), &changed, false, cluster)?;
    let Some((store, _)) = store else {
        notice!(
            "the table of \"{topic}\" is being rebuilt; engines read its last snapshot meanwhile"
        );
        return Ok(());
    };
    for poll in 1.. {
        let head = store.head()?.filter(|it| it.backlog() == 0);
        let properties = head.map(|it| Properties::of(&it.metadata)).transpose()?;
        // A later request may have replaced this one.
        let wanted = cluster.topic_config(topic, "ottla.table.rebuild");
        let is_done = |done: &String| {
            *done == request_ms.to_string() || Some(done) == wanted.as_ref() && poll > HEALTH_POLLS
        };
        if properties.is_some_and(|it| is_done(&it.upkeep.rebuild)) {
            break;
        } else if poll % HEALTH_POLLS == 0 {
            check_is_on(topic, cluster)?;
            check_not_failing(topic, cluster)?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    notice!("the table of \"{topic}\" is rebuilt");
    Ok(())
}

fn check_is_on(topic: &String, cluster: &mut Cluster) -> Outcome {
    cluster.existing_topics(std::slice::from_ref(topic))?;
    if cluster.topic_config(topic, "ottla.table").as_deref() == Some("none") {
        let what = format!("topic \"{topic}\" has ottla.table=none");
        return Err(
            Fault::new(Reason::NoTable.id(), Exit::NotFound, what).hint("set it to state or log")
        );
    }
    Ok(())
}

fn check_not_failing(topic: &str, cluster: &mut Cluster) -> Outcome {
    let problems = find_problems(cluster)
        .map(|it| it.problems)
        .unwrap_or_default();
    let mut causes = problems
        .iter()
        .filter(|it| it.is(TABLES_FAILING))
        .flat_map(|it| &it.of);
    let prefix = format!("{topic}: committing the table: ");
    let Some(cause) = causes.find_map(|it| it.strip_prefix(&prefix)) else {
        return Ok(());
    };
    let what = format!("the table of \"{topic}\" is not rebuilt yet");
    Err(
        Fault::new(Reason::TableRowsFailed.id(), Exit::Unhealthy, what)
            .why(cause)
            .hint("remove the cause; the brokers keep trying"),
    )
}
