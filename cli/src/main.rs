//! The one binary: `ottla server` and `ottla dev` run the broker, everything else is a client of
//! any Kafka cluster.
//!
//! Standard output carries data, standard error talk; exit codes are those of [`Fault`].

mod access;
mod arguments;
mod commands;
mod fault;
mod files;
mod http;
mod interrupt;
mod output;
mod profiles;
mod progress;
mod record_format;
mod registry;
mod tips;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use arguments::ClientArgs;
use commands::{
    acl, apply, backup, bench, cluster, completion, config, consume, debug, dev, doctor, error,
    group, install_scripts, link, produce, profile, quota, schema, scripts, server, state, storage,
    top, topic, transact, transaction, user,
};
use output::{OutputFormat, all_written, say, say_as_it_is};
use registry::decoding::all_decoded;

use fault::{Fault, Outcome};

/// A Kafka wire-protocol compatible, distributed commit log.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, propagate_version = true, after_help = scripts::overview())]
struct Cli {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one broker with no configuration at all
    Dev(dev::DevArgs),
    /// Run a broker from Kafka's server.properties
    Server(server::ServerArgs),
    /// Check configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create, show and change topics
    #[command(subcommand, visible_alias = "t")]
    Topic(topic::TopicCommand),
    /// Show groups and how far they are behind, move and delete their offsets
    #[command(subcommand, visible_alias = "g")]
    Group(group::GroupCommand),
    /// Show the cluster, its brokers and their disks, and configure them
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Check, show and take over data directories, offline
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    /// Write records to a topic
    Produce(produce::ProduceArgs),
    /// Read records of topics
    Consume(consume::ConsumeArgs),
    /// Read the keys of a topic as they were at any time, compare them, and put them back
    #[command(subcommand)]
    State(state::StateCommand),
    /// Copy the cluster to a directory or an S3 bucket, check the copy, and restore from it
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Follow topics of another cluster, and take over from it
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Register, check and compare the schemas of records
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Run a command on the records of a topic and produce what it prints, exactly once
    Transact(transact::TransactArgs),
    /// Show transactions, and abort those that hang
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    /// Create, list and delete users who log in with SCRAM
    #[command(subcommand)]
    User(user::UserCommand),
    /// Allow and deny operations, and ask who may do what
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Limit the bytes, time and connections of clients
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Make the topics and settings of a YAML file true, and show the difference first
    ///
    /// The file has a list `topics`, each with `name` and any of `partitions`,
    /// `replication_factor` and `config`. What the file does not name stays as it is, and a key
    /// whose value is null goes back to its default.
    Apply(apply::ApplyArgs),
    /// Connect step by step as a client does, and say what to change
    Doctor(doctor::DoctorArgs),
    /// Watch brokers, the busiest topics and the groups that are furthest behind
    Top(top::TopArgs),
    /// Put load on a cluster, and measure rates and latencies
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Explain an error of Ottla or of Kafka's protocol
    Error(error::ErrorArgs),
    /// Collect what a report of a problem needs
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Keep the addresses of clusters under names
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Make symbolic links that stand in for Kafka's scripts
    #[command(alias = "links")]
    InstallScripts(install_scripts::InstallScriptsArgs),
    /// Print what a shell needs to complete `ottla`
    ///
    /// bash: source <(ottla completion bash). zsh: the same behind compinit. fish: ottla completion
    /// fish | source. In the shell's start file it is there each time.
    Completion(completion::CompletionArgs),
}

fn main() -> ExitCode {
    if let Some(outcome) = scripts::run(std::env::args_os().collect()) {
        return end(outcome, OutputFormat::Table);
    }
    let matches = Cli::command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.client.prefer_flags(&matches);
    cli.client.gather_properties(Cli::command);
    let output = cli.client.output;
    end(run(cli).and_then(|()| all_decoded()), output)
}

fn run(cli: Cli) -> Outcome {
    match cli.command {
        Command::Dev(args) => dev::run(&args),
        Command::Server(args) => server::run(&args),
        Command::Config(command) => config::run(&command, cli.client.output),
        Command::Topic(command) => topic::run(command, &cli.client),
        Command::Group(command) => group::run(command, &cli.client),
        Command::Cluster(command) => cluster::run(&command, &cli.client),
        Command::Storage(command) => storage::run(&command, cli.client.output),
        Command::Produce(args) => produce::run(&args, &cli.client),
        Command::Consume(args) => consume::run(&args, &cli.client),
        Command::State(command) => state::run(&command, &cli.client),
        Command::Backup(command) => backup::run(&command, &cli.client),
        Command::Schema(command) => schema::run(&command, &cli.client),
        Command::Transact(args) => transact::run(&args, &cli.client),
        Command::Transaction(command) => transaction::run(&command, &cli.client),
        Command::User(command) => user::run(&command, &cli.client),
        Command::Acl(command) => acl::run(&command, &cli.client),
        Command::Quota(command) => quota::run(&command, &cli.client),
        Command::Completion(args) => completion::run(&args, scripts::added_to(Cli::command())),
        Command::Apply(args) => apply::run(&args, &cli.client),
        Command::Doctor(args) => doctor::run(&args, &cli.client),
        Command::Top(args) => top::run(&args, &cli.client),
        Command::Bench(command) => bench::run(&command, &cli.client),
        Command::Error(args) => error::run(&args, cli.client.output),
        Command::Debug(command) => debug::run(&command, &cli.client),
        Command::Profile(command) => profile::run(&command, &cli.client),
        Command::Link(command) => link::run(&command, &cli.client),
        Command::InstallScripts(args) => install_scripts::run(&args),
    }
}

fn end(outcome: Outcome, output: OutputFormat) -> ExitCode {
    match outcome.and_then(|()| all_written()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(mut fault) => {
            error::add_next_step(&mut fault);
            let all = fault.others.iter().chain([&fault]);
            for fault in all.filter(|fault| !fault.is_told) {
                match output {
                    OutputFormat::Json | OutputFormat::Ndjson => {
                        say_as_it_is(&as_json(fault).to_string());
                    }
                    OutputFormat::Table | OutputFormat::Csv => say(&fault.to_string()),
                }
            }
            ExitCode::from(fault.exit as u8)
        }
    }
}

/// The machine-readable form, for `-o json`.
fn as_json(fault: &Fault) -> serde_json::Value {
    serde_json::json!({
        "error": { "id": fault.id, "what": fault.what, "why": fault.why,
                   "hint": fault.hint.as_deref().map(tips::runnable),
                   "exit_code": fault.exit as i32 }
    })
}
