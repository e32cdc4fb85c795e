//! `ottla link`: arguments and tables; [`ottla_link::admin`] does the work.

mod alter;
mod check;
mod promote;
mod way_back;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_client::values::show_time;
use ottla_link::admin::{self, Status};
use ottla_link::definition::{Keys, Link};
use ottla_link::report::{Health, Progress};
use serde_json::json;

use crate::access::{access, is_of_security, java_options, msk};
use crate::arguments::{BOOTSTRAP, CLIENT_ID, ClientArgs, addresses, properties};
use crate::commands::user::import::{Imported, KafkaUsers};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice, notice, put, table};

const SHARES_AWS_KEY: &str = "OTTLA_LINKS_USE_AWS_CREDENTIALS";
const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";

#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Mirror topics of another cluster, with their offsets, settings and committed group offsets
    ///
    /// The copies are read-only until the link is promoted. If a topic already exists here and is a
    /// prefix of the source topic, copying resumes at its end. Use this to fail back after a
    /// failover.
    Create(CreateArgs),
    /// Say what would stop or change in a move from a cluster, or what a link has not copied
    ///
    /// With --from, the command assesses that cluster, and needs no Ottla cluster. With a link's
    /// name, the brokers compare both clusters with the link's credentials; with --source-config,
    /// the command does so itself. The exit code is 8 if something differs, and 7 if nothing
    /// differs but something could not be compared.
    Check(check::CheckArgs),
    /// Change a link's addresses, credentials or topics, or whether it copies ACLs and quotas
    ///
    /// New addresses and client properties are tested first, and replace all the old ones.
    Alter(alter::AlterArgs),
    /// Show all links and their lag
    List,
    /// Show the lag and the last error of each partition
    Status(Named),
    /// Pause copying; the mirrored topics stay read-only
    Pause(Named),
    /// Resume copying, and retry the topics that were stopped by an error
    Resume(Named),
    /// Fail over: catch up if the source is reachable, make the topics writable, and report the
    /// records that were not copied
    ///
    /// With --fence, first stop the writes at the source, so that no record is left behind. It
    /// prints what it would change there, and with --yes does it. Repeat it if it is interrupted.
    Promote(promote::PromoteArgs),
    /// Go back to the source with the same offsets and group positions; with --yes, do it
    ///
    /// The promoted topics become read-only here, the source gets their newer records, and its
    /// fence is lifted. The source may be Apache Kafka. Repeat the command if it is interrupted.
    Return(way_back::ReturnArgs),
    /// Delete a link and its stored credentials; its topics stay unchanged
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
    /// Leave out the topics whose whole name matches; may be repeated
    #[arg(long, value_name = "REGEX")]
    exclude: Vec<String>,
    #[command(flatten)]
    source: SourceArgs,
    /// Also follow all ACLs of the source; this needs a super user
    #[arg(long)]
    acls: bool,
    /// Also follow all quotas of the source
    #[arg(long)]
    quotas: bool,
    /// Import the source's SCRAM users from a copy of a KRaft directory, like `ottla user import`
    #[arg(long, value_name = "DIR")]
    users_from: Option<PathBuf>,
    /// If a local topic has records that the source lacks, move them to set-aside-N.TOPIC, and
    /// copy the source's records from there on
    #[arg(long)]
    set_aside: bool,
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// A Kafka client properties file for the source; for a link, files that it names must exist on
    /// every broker
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// One client property for the source; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    source_property: Vec<String>,
}

impl SourceArgs {
    fn is_given(&self) -> bool {
        self.source_config.is_some() || !self.source_property.is_empty()
    }

    fn properties(&self) -> Outcome<Keys> {
        let file = self.source_config.as_deref();
        let pairs = &self.source_property;
        // The file is for the source cluster, so the commands that hints suggest must not use it.
        let mut properties = properties(file, pairs, "--source-property", &[], |_| ())?;
        properties.retain(|key, _| key == CLIENT_ID || is_of_security(key));
        java_options::add_jaas_file(&mut properties);
        Ok(properties)
    }

    /// Connects to the source of an existing link, whose own credentials no command can read.
    fn connect(&self, link: &Link, client: &ClientArgs) -> Outcome<Cluster> {
        let source = Cluster::connect(ClientOptions {
            log_notice,
            ..options_of(link, client.timeout)?
        });
        let source = source.and_then(|mut it| it.metadata(Some(&[]), false).map(|_| it));
        Ok(source.map_err(|error| match self.is_given() {
            true => error,
            false => error.hint(
                "this command cannot use the link's stored credentials; if the source needs any, \
                 add --source-config",
            ),
        })?)
    }
}

pub(crate) fn run(command: &LinkCommand, client: &ClientArgs) -> Outcome {
    // An assessment needs no destination.
    if let LinkCommand::Check(args) = command {
        return check::run(args, client);
    }
    let here = &mut client.connect()?;
    match command {
        LinkCommand::Check(_) => {}
        LinkCommand::Alter(args) => alter::run(args, here, client)?,
        LinkCommand::Create(args) => create(args, here, client)?,
        LinkCommand::List => {
            let names = admin::names(here)?;
            let all = names.iter().map(|name| admin::status(here, name));
            let all = all.collect::<Result<Vec<_>, _>>()?;
            summary(&all).print(client.output);
            for Status { link, .. } in &all {
                for note in link.move_notes() {
                    notice!("link \"{}\": {note}", link.name);
                }
            }
        }
        LinkCommand::Status(Named { name }) => show(&admin::status(here, name)?, client.output),
        LinkCommand::Pause(Named { name }) => {
            admin::pause(here, name)?;
            notice!("link \"{name}\" is paused");
        }
        LinkCommand::Resume(Named { name }) => {
            admin::resume(here, name)?;
            notice!("link \"{name}\" is following");
        }
        LinkCommand::Promote(args) => promote::run(args, here, client)?,
        LinkCommand::Return(args) => way_back::run(args, here, client)?,
        LinkCommand::Delete(Named { name }) => {
            let left = admin::delete(here, name)?;
            notice!("link \"{name}\" is deleted");
            if !left.is_empty() {
                notice!(
                    "still read-only: {}\na new link resumes mirroring them, and `ottla link \
                     promote {name} --now` makes them writable",
                    left.join(", ")
                );
            }
        }
    }
    Ok(())
}

fn create(args: &CreateArgs, here: &mut Cluster, client: &ClientArgs) -> Outcome {
    let link = Link {
        name: args.name.clone(),
        from: args.from.clone(),
        topics: args.topics.join("|"),
        exclude: args.exclude.join("|"),
        copies_acls: args.acls,
        copies_quotas: args.quotas,
        client: args.source.properties()?,
        ..Link::default()
    };
    let source = &mut Cluster::connect(options_of(&link, client.timeout)?)?;
    if let Some(dir) = &args.users_from {
        link.matcher().map(drop)?;
        import_users(dir, source, here)?;
    }
    let status = admin::create(here, source, link, args.set_aside)?;
    let topics = match status.topics().join(", ") {
        none if none.is_empty() => format!("no topic matches '{}' yet", status.link.topics),
        some => some,
    };
    notice!("link \"{}\" follows {}: {topics}", args.name, args.from);
    report_change(status, args.acls || args.quotas, client.output)
}

fn import_users(dir: &Path, source: &mut Cluster, here: &mut Cluster) -> Outcome {
    let users = KafkaUsers::read(dir)?;
    let theirs = source.metadata(Some(&[]), false)?.cluster_id;
    let theirs = theirs.as_deref().unwrap_or_default();
    if let Some(other) = users.cluster_id.as_deref().filter(|id| *id != theirs) {
        let what = format!("{} does not belong to the source", dir.display());
        let why = format!("it belongs to cluster {other}, and the source is {theirs}");
        return Err(Fault::usage(what).why(why));
    }
    let outcomes = users.import(here, &[])?;
    let (kept, imported): (Vec<_>, Vec<_>) = outcomes.iter().partition(|it| it.1 == Imported::Kept);
    notice!(
        "{} user(s) have their passwords from the source",
        imported.len()
    );
    for (name, _) in kept {
        notice!("user \"{name}\" exists already, and keeps its password; see `ottla user import`");
    }
    Ok(())
}

/// Prints the state of a new or changed link. Fails if its first round has failed although the
/// command `has_asked_for_more` than topics, because those may be missing.
fn report_change(status: Status, has_asked_for_more: bool, output: OutputFormat) -> Outcome {
    remarks(&status);
    let has_failed = status.round.iter().any(|round| round.last_error.is_some());
    if output != OutputFormat::Table {
        summary(&[status]).print(output);
    }
    if has_asked_for_more && has_failed {
        let what = "the link is stored, but has not copied everything yet";
        return Err(Fault::new("E2029", Exit::Partial, what));
    }
    Ok(())
}

/// Returns the options with which a broker connects to the source of a link.
pub(super) fn source_options(link: &Link, timeout: Duration) -> Result<ClientOptions, Error> {
    let uses_brokers_key = msk::Settings::of(&link.client).is_some_and(|it| !it.has_own_key());
    if uses_brokers_key && std::env::var(SHARES_AWS_KEY).as_deref() != Ok("true") {
        // Whoever creates a link chooses the host that receives the tokens.
        return Err(Error::invalid_input(format!(
            "a link may use a broker's AWS credentials only if the broker has \
             {SHARES_AWS_KEY}=true in its environment"
        )));
    }
    options_of(link, timeout)
}

fn options_of(link: &Link, timeout: Duration) -> Result<ClientOptions, Error> {
    if link
        .client
        .get(TOKEN_URL)
        .is_some_and(|url| url.trim().starts_with("file:"))
    {
        return Err(
            Error::invalid_input(format!("{TOKEN_URL} of a link must not be a file URL")).why(
                "otherwise a broker would send the content of one of its own files to the \
                     source cluster",
            ),
        );
    }
    let client_id = link.client.get(CLIENT_ID).cloned();
    let mut properties = link.client.clone();
    properties.insert(BOOTSTRAP.to_owned(), link.from.clone());
    Ok(ClientOptions {
        bootstrap: addresses(&link.from)?,
        client_id: client_id.unwrap_or_else(|| format!("ottla-link-{}", link.name)),
        timeout,
        access: access(&properties)?,
        log_notice: |remark| tracing::info!("{remark}"),
    })
}

fn remarks(status: &Status) {
    let last_error = status.round.iter().flat_map(|round| &round.last_error);
    last_error
        .chain(&status.notes)
        .for_each(|remark| log_notice(remark));
}

/// Returns `None` if the source's end is outdated. A promoted link shows its promotion's report.
fn current<'a>(link: &Link, one: &'a Progress) -> Option<&'a Progress> {
    (link.state.has_ended() || !one.is_outdated).then_some(one)
}

fn seconds(one: &Progress) -> Option<f64> {
    (one.health != Health::Starting).then_some((one.lag_ms / 100) as f64 / 10.0)
}

fn summary(all: &[Status]) -> Table {
    table! {
        for status in all;
        let link = &status.link;
        let partitions = || status.partitions.iter();
        "link" => link.name,
        "from" => link.from,
        "topics" => link.topics,
        "state" => link.state.name(),
        "lag" => partitions().map(|one| current(link, one)?.lag_records()).sum::<Option<i64>>(),
        "lag_seconds" => partitions().filter_map(seconds).reduce(f64::max),
        "trouble" => status.last_error(),
    }
}

fn show(status: &Status, output: OutputFormat) {
    let link = &status.link;
    let state = link.state;
    let table = table! {
        for one in &status.partitions;
        let is_normal = one.health == Health::Well || state.has_ended();
        let state = if is_normal {
            json!(state.name())
        } else {
            json!(one.health)
        };
        let show = |(time_ms, cause): &(i64, String)| format!("{} {cause}", show_time(*time_ms));
        let last_error = one.last_error.as_ref().map(show);
        "topic" => one.at.0,
        "partition" => one.at.1,
        "state" => state,
        "end" => one.end,
        "source_end" => current(link, one).and_then(|one| one.source_end),
        "lag" => current(link, one).and_then(Progress::lag_records),
        "lag_seconds" => seconds(one),
        "last_trouble" => last_error,
    };
    if output == OutputFormat::Json {
        let mut whole = summary(std::slice::from_ref(status))
            .objects()
            .next()
            .unwrap_or_default();
        whole["notes"] = json!([status.notes.clone(), link.move_notes()].concat());
        whole["gaps"] = json!(status.gaps);
        whole["partitions"] = table.objects().collect();
        put(&format!("{whole:#}\n"));
        return;
    }
    notice!(
        "link \"{}\" from {} is {}",
        link.name,
        link.from,
        state.name()
    );
    table.print(output);
    remarks(status);
    link.move_notes().iter().for_each(|note| log_notice(note));
}
