//! `ottla backup`: the subcommands, and the code that locates the archive for them.

use clap::{Args, Subcommand};
use ottla_client::values::key_value;
use ottla_store::Store;

use crate::arguments::ClientArgs;
use crate::commands::whole_names;
use crate::fault::{Exit, Fault, Outcome};

mod create;
mod list;
mod prune;
mod release;
mod repair;
mod restore;
mod take_over;
mod verify;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Copy new records to the archive, and record a point in time that can be restored
    Create(create::CreateArgs),
    /// List the backups of an archive, or its topics
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Read a whole archive and report damaged or missing data; needs no cluster
    Verify(verify::VerifyArgs),
    /// Rebuild an archive's marker, identity and tier indexes, and replace its lost objects
    Repair(repair::RepairArgs),
    /// Restore a cluster, or some topics, to a point in time
    Restore(restore::RestoreArgs),
    /// Remove old backups and the objects that only they use; needs no cluster
    Prune(prune::PruneArgs),
    /// Make this cluster the only owner of its archive and tables; any other cluster stops writing
    TakeOver,
    /// Let a new cluster that has found another's archive serve its clients without a restore
    Release,
}

#[derive(Debug, Args)]
struct Location {
    /// A directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX [default: the
    /// directory that the cluster archives to]
    #[arg(env = "OTTLA_BACKUP", hide_env_values = true)]
    archive: Option<String>,
    /// A bucket option, such as endpoint=https://HOST or region=eu-west-1; may be repeated
    #[arg(long = "archive-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
}

pub(crate) fn run(command: &BackupCommand, client: &ClientArgs) -> Outcome {
    match command {
        BackupCommand::Create(args) => create::run(args, client),
        BackupCommand::List(args) => list::run(args, client),
        BackupCommand::Verify(args) => verify::run(args, client),
        BackupCommand::Repair(args) => repair::run(args, client),
        BackupCommand::Restore(args) => restore::run(args, client),
        BackupCommand::Prune(args) => prune::run(args, client),
        BackupCommand::Release => release::run(client),
        BackupCommand::TakeOver => take_over::run(client),
    }
}

impl Location {
    fn store(&self, client: &ClientArgs) -> Outcome<Store> {
        open_store(self.archive.as_deref(), &self.options, client)
    }
}

/// Opens the archive at `url`. If `url` is `None`, asks the cluster for its archive.
pub(crate) fn open_store(
    url: Option<&str>,
    options: &[String],
    client: &ClientArgs,
) -> Outcome<Store> {
    let url = match url {
        Some(url) => url.to_owned(),
        None => of_cluster(client).map_err(|fault| {
            fault.hint("pass the archive as a directory or s3://BUCKET/PREFIX, or set OTTLA_BACKUP")
        })?,
    };
    let options = store_options(options, "--archive-option")?;
    Ok(Store::open(&url, &options).map_err(ottla_client::error::Error::from)?)
}

/// Splits the values of `flag` into names and values.
pub(crate) fn store_options(options: &[String], flag: &str) -> Outcome<Vec<(String, String)>> {
    // Do not echo the option in the error: it may contain a secret.
    let malformed = |_| Fault::usage(format!("{flag} must have the form NAME=VALUE"));
    options
        .iter()
        .map(|option| key_value(option).map_err(malformed))
        .collect()
}

fn of_cluster(client: &ClientArgs) -> Outcome<String> {
    let mut cluster = client.connect()?;
    let broker = cluster.broker_ids()?.first().copied().unwrap_or_default();
    let url = cluster
        .broker_config(broker, "ottla.archive.url")?
        .unwrap_or_default();
    if url.is_empty() {
        let what = "no archive was specified, and the cluster reports no ottla.archive.url";
        return Err(Fault::new("E2040", Exit::Usage, what));
    }
    if ottla_store::is_bucket(&url) {
        let what =
            format!("no archive was specified, and the cluster's archive is a bucket: {url:?}");
        return Err(Fault::new("E2040", Exit::Usage, what)
            .why("your credentials are sent only to a bucket that you specify explicitly"));
    }
    Ok(url)
}

/// Returns a predicate for the topics that `--topics` selects. An expression that matches none of
/// `names` is an error, so that a typo cannot make a topic appear to be backed up.
fn chosen(expressions: &[String], names: &[&str]) -> Outcome<impl Fn(&str) -> bool + use<>> {
    for expression in expressions {
        let matches = whole_names(std::slice::from_ref(expression))?;
        if !names.iter().any(|name| matches(name)) {
            let what = format!("no topic matches \"{expression}\"");
            return Err(Fault::new("E1204", Exit::NotFound, what).hint(
                "--topics takes regular expressions that must match the whole topic name, \
                     such as 'orders.*'",
            ));
        }
    }
    let is_all = expressions.is_empty();
    let matches = whole_names(expressions)?;
    Ok(move |name: &str| is_all || matches(name))
}
