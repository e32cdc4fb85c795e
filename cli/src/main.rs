//! The `ottla` binary. `ottla server` and `ottla dev` run the broker; the other commands are
//! clients of any Kafka cluster.
//!
//! Data goes to standard output, and messages to standard error. [`Fault`] defines the exit codes.

mod access;
mod arguments;
mod commands;
mod fault;
mod files;
mod formats;
mod http;
mod interrupt;
mod output;
mod profiles;
mod progress;
mod record_format;
mod registry;
mod tips;
mod version;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use arguments::ClientArgs;
use commands::{
    acl, apply, backup, bench, cluster, completion, config, consume, debug, dev, doctor, error,
    faults, group, install_scripts, link, produce, profile, quota, schema, scripts, server, state,
    storage, table, top, topic, transact, transaction, user,
};
use output::{OutputFormat, all_written, log_notice, log_verbatim};
use registry::decoding::all_decoded;

use fault::{Fault, Outcome};

/// A Kafka wire-protocol compatible, distributed commit log.
#[derive(Debug, Parser)]
#[command(name = "ottla", after_help = scripts::overview())]
#[command(version = version::long(), propagate_version = true)]
struct Cli {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local broker without any configuration
    Dev(dev::DevArgs),
    /// Inject faults into a running `ottla dev --faults`
    Faults(faults::FaultsArgs),
    /// Run a broker from Kafka's server.properties
    Server(server::ServerArgs),
    /// Check configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create, show and change topics
    #[command(subcommand, visible_alias = "t")]
    Topic(topic::TopicCommand),
    /// Show consumer groups and their lag, reset and delete their offsets
    #[command(subcommand, visible_alias = "g")]
    Group(group::GroupCommand),
    /// Describe and configure the cluster, its brokers and their disks
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Check, dump, repair and adopt data directories, offline
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    /// Write records to a topic
    Produce(produce::ProduceArgs),
    /// Read records from topics
    Consume(consume::ConsumeArgs),
    /// Read, compare and restore the keys of a topic as they were at any time
    #[command(subcommand)]
    State(state::StateCommand),
    /// Show and verify the Iceberg table of a topic
    #[command(subcommand)]
    Table(table::TableCommand),
    /// Back up the cluster to a directory or an S3 bucket, verify backups, and restore from them
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Mirror topics from another cluster, and fail over from it
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Register, check and compare the schemas of records
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Pipe the records of a topic through a command and produce its output, exactly once
    Transact(transact::TransactArgs),
    /// Show transactions, and abort those that hang
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    /// Create, list and delete users who log in with SCRAM
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage ACLs, and check what a principal may do
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Limit the throughput, request time and connection rate of clients
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Create and update topics to match a YAML file, showing the difference first
    ///
    /// The file has a list `topics`, each with `name` and any of `partitions`, `replication_factor`
    /// and `config`. Topics and settings that the file does not mention stay unchanged. A key whose
    /// value is null is reset to its default.
    Apply(apply::ApplyArgs),
    /// Diagnose connection problems step by step, and suggest fixes
    Doctor(doctor::DoctorArgs),
    /// Watch brokers, the busiest topics and the groups that are furthest behind
    Top(top::TopArgs),
    /// Generate load, and measure throughput and latency
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Explain an Ottla error id or a Kafka error code
    Error(error::ErrorArgs),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Save cluster addresses as named profiles
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Create symbolic links to this program that replace Kafka's shell scripts
    #[command(alias = "links")]
    InstallScripts(install_scripts::InstallScriptsArgs),
    /// Print a shell completion script for `ottla`
    ///
    /// For bash, run: eval "$(ottla completion bash)". For zsh, run after compinit: eval "$(ottla
    /// completion zsh)". For fish, run: ottla completion fish | source. Add the line to the shell's
    /// startup file to enable completion permanently.
    Completion(completion::CompletionArgs),
}

fn main() -> ExitCode {
    access::java_options::apply_krb5_conf();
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
        Command::Dev(args) => dev::run(&args, cli.client.output),
        Command::Faults(args) => faults::run(&args, &cli.client),
        Command::Server(args) => server::run(&args),
        Command::Config(command) => config::run(&command, cli.client.output),
        Command::Topic(command) => topic::run(command, &cli.client),
        Command::Group(command) => group::run(command, &cli.client),
        Command::Cluster(command) => cluster::run(&command, &cli.client),
        Command::Storage(command) => storage::run(&command, cli.client.output),
        Command::Produce(args) => produce::run(&args, &cli.client),
        Command::Consume(args) => consume::run(&args, &cli.client),
        Command::State(command) => state::run(&command, &cli.client),
        Command::Table(command) => table::run(&command, &cli.client),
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
            for fault in all.filter(|fault| !fault.is_reported) {
                match output {
                    OutputFormat::Json | OutputFormat::Ndjson => {
                        log_verbatim(&as_json(fault).to_string());
                    }
                    OutputFormat::Table | OutputFormat::Csv => log_notice(&fault.to_string()),
                }
            }
            ExitCode::from(fault.exit as u8)
        }
    }
}

/// Formats an error for `-o json`.
fn as_json(fault: &Fault) -> serde_json::Value {
    serde_json::json!({
        "error": { "id": fault.id, "what": fault.what, "why": fault.why,
                   "hint": fault.hint.as_deref().map(tips::runnable),
                   "exit_code": fault.exit as i32 }
    })
}
