//! `ottla link`: arguments and tables; [`ottla_link::admin`] does the work.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_client::values::{epoch_ms, show_time};
use ottla_link::admin::{self, Status};
use ottla_link::definition::Link;
use ottla_link::report::{Health, Progress};
use serde_json::json;

use crate::access::{access, is_of_security};
use crate::arguments::{CLIENT_ID, ClientArgs, addresses, properties_of_another};
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, log_notice, put};

const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";

#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Mirror topics of another cluster, with their offsets, settings and committed group offsets
    ///
    /// The copies are read-only until the link is promoted. If a topic already exists here and is a
    /// prefix of the source topic, copying resumes at its end. Use this to fail back after a
    /// failover.
    Create(CreateArgs),
    /// Show all links and their lag
    List,
    /// Show the lag and the last error of each partition
    Status(Named),
    /// Stop copying; the topics stay read-only
    Pause(Named),
    /// Resume copying, and check stopped topics again
    Resume(Named),
    /// Catch up if the source is reachable, make the topics writable, and report uncopied records
    Promote {
        #[command(flatten)]
        link: Named,
        /// Promote the topics as they are, without contacting the source
        #[arg(long)]
        now: bool,
    },
    /// Delete a link and its passwords; its topics stay unchanged
    Delete(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The name of the link
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// A name for the link
    name: String,
    /// Bootstrap servers of the source, separated by commas
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Mirror current and future topics whose whole name matches; may be repeated
    #[arg(long, value_name = "REGEX", required = true)]
    topics: Vec<String>,
    /// A Kafka client properties file for the source; files that it names must exist on every
    /// broker
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// One client property for the source; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    source_property: Vec<String>,
    /// Move records that only this cluster has to set-aside-N.TOPIC, delete TOPIC and copy it again
    #[arg(long)]
    set_aside: bool,
}

pub(crate) fn run(command: &LinkCommand, client: &ClientArgs) -> Outcome {
    let here = &mut client.connect()?;
    match command {
        LinkCommand::Create(args) => create(args, here, client)?,
        LinkCommand::List => {
            let names = admin::names(here)?;
            let all = names.iter().map(|name| admin::status(here, name));
            summary(&all.collect::<Result<Vec<_>, _>>()?).print(client.output);
        }
        LinkCommand::Status(Named { name }) => show(&admin::status(here, name)?, client.output),
        LinkCommand::Pause(Named { name }) => {
            admin::pause(here, name)?;
            log_notice(&format!("link \"{name}\" is paused"));
        }
        LinkCommand::Resume(Named { name }) => {
            admin::resume(here, name)?;
            log_notice(&format!("link \"{name}\" is following"));
        }
        LinkCommand::Promote { link, now } => {
            let (lacking, notes) = admin::promote(here, &link.name, *now)?;
            log_notice(&format!(
                "link \"{}\" is promoted: its topics are writable",
                link.name
            ));
            notes.iter().for_each(|note| log_notice(note));
            log_notice(match lacking.is_empty() {
                true if notes.is_empty() => "everything that the source had is copied",
                true => "apart from that, the copies end where the source does",
                false => "not copied, as last known; the source may have taken more since:",
            });
            if !lacking.is_empty() || client.output != OutputFormat::Table {
                lacks(&lacking).print(client.output);
            }
        }
        LinkCommand::Delete(Named { name }) => {
            let left = admin::delete(here, name)?;
            log_notice(&format!("link \"{name}\" is deleted"));
            if !left.is_empty() {
                log_notice(&format!(
                    "still read-only: {}\na new link resumes mirroring them, and `ottla link \
                     promote {name} --now` makes them writable",
                    left.join(", ")
                ));
            }
        }
    }
    Ok(())
}

fn create(args: &CreateArgs, here: &mut Cluster, client: &ClientArgs) -> Outcome {
    let (file, pairs) = (args.source_config.as_deref(), &args.source_property);
    let mut properties = properties_of_another(file, pairs, "--source-property")?;
    properties.retain(|key, _| key == CLIENT_ID || is_of_security(key));
    let link = Link {
        name: args.name.clone(),
        created_ms: epoch_ms(SystemTime::now()),
        from: args.from.clone(),
        topics: args.topics.join("|"),
        client: properties,
        ..Link::default()
    };
    let source = &mut Cluster::connect(source_options(&link, client.timeout)?)?;
    let status = admin::create(here, source, link, args.set_aside)?;
    let topics = match status.topics().join(", ") {
        none if none.is_empty() => format!("no topic matches '{}' yet", status.link.topics),
        some => some,
    };
    log_notice(&format!(
        "link \"{}\" follows {}: {topics}",
        args.name, args.from
    ));
    remarks(&status);
    if client.output != OutputFormat::Table {
        summary(&[status]).print(client.output);
    }
    Ok(())
}

pub(super) fn source_options(link: &Link, timeout: Duration) -> Result<ClientOptions, Error> {
    if link
        .client
        .get(TOKEN_URL)
        .is_some_and(|url| url.trim().starts_with("file:"))
    {
        return Err(
            Error::invalid_input(format!("{TOKEN_URL} of a link cannot name a file"))
                .why("a broker would send the content of one of its files to the source"),
        );
    }
    let client_id = link.client.get(CLIENT_ID).cloned();
    Ok(ClientOptions {
        bootstrap: addresses(&link.from)?,
        client_id: client_id.unwrap_or_else(|| format!("ottla-link-{}", link.name)),
        timeout,
        access: access(&link.client)?,
        log_notice: |remark| tracing::info!("{remark}"),
    })
}

fn remarks(status: &Status) {
    let trouble = status.round.iter().flat_map(|round| &round.trouble);
    trouble
        .chain(&status.notes)
        .for_each(|remark| log_notice(remark));
}

fn seconds(one: &Progress) -> Option<f64> {
    (one.health != Health::Starting).then_some((one.lag_ms / 100) as f64 / 10.0)
}

fn summary(all: &[Status]) -> Table {
    let mut table = Table::new(&[
        "link",
        "from",
        "topics",
        "state",
        "lag",
        "lag_seconds",
        "trouble",
    ]);
    for status in all {
        let Status {
            link, partitions, ..
        } = status;
        table.row(vec![
            json!(link.name),
            json!(link.from),
            json!(link.topics),
            json!(link.state.name()),
            json!(
                partitions
                    .iter()
                    .map(Progress::lag_records)
                    .sum::<Option<i64>>()
            ),
            json!(partitions.iter().filter_map(seconds).reduce(f64::max)),
            json!(status.trouble()),
        ]);
    }
    table
}

fn show(status: &Status, output: OutputFormat) {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "state",
        "end",
        "source_end",
        "lag",
        "lag_seconds",
        "last_trouble",
    ]);
    let (link, state) = (&status.link, status.link.state);
    for one in &status.partitions {
        let trouble = one.trouble.as_ref();
        table.row(vec![
            json!(one.at.0),
            json!(one.at.1),
            match one.health == Health::Well || state.has_ended() {
                true => json!(state.name()),
                false => json!(one.health),
            },
            json!(one.end),
            json!(one.source_end),
            json!(one.lag_records()),
            json!(seconds(one)),
            json!(trouble.map(|(time_ms, cause)| format!("{} {cause}", show_time(*time_ms)))),
        ]);
    }
    if output == OutputFormat::Json {
        let mut whole = summary(std::slice::from_ref(status))
            .objects()
            .next()
            .unwrap_or_default();
        whole["notes"] = json!(status.notes);
        whole["partitions"] = table.objects().collect();
        put(&format!("{whole:#}\n"));
        return;
    }
    log_notice(&format!(
        "link \"{}\" from {} is {}",
        link.name,
        link.from,
        state.name()
    ));
    table.print(output);
    remarks(status);
}

fn lacks(partitions: &[Progress]) -> Table {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "from_offset",
        "not_copied",
        "known_at",
        "trouble",
    ]);
    for one in partitions {
        let trouble = one.trouble.as_ref().filter(|_| one.health != Health::Well);
        table.row(vec![
            json!(one.at.0),
            json!(one.at.1),
            json!(one.end),
            json!(one.lag_records()),
            json!(one.heard_ms.map(show_time)),
            json!(trouble.map(|(_, cause)| cause)),
        ]);
    }
    table
}
