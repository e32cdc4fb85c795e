//! `ottla backup`: its commands, and how each of them finds the archive.

use clap::{Args, Subcommand};
use ottla_archive::store::Store;
use ottla_client::values::key_value;

use crate::arguments::ClientArgs;
use crate::commands::whole_names;
use crate::fault::{Exit, Fault, Outcome};

mod create;
mod list;
mod prune;
mod restore;
mod verify;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Copy what the archive does not have yet, and end with a backup of one moment
    Create(create::CreateArgs),
    /// List the backups of an archive, or its topics
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Read all of an archive and name what is damaged or missing; needs no cluster
    Verify(verify::VerifyArgs),
    /// Bring a cluster, or some topics, back to a moment
    Restore(restore::RestoreArgs),
    /// Remove old backups and what only they need; needs no cluster
    Prune(prune::PruneArgs),
}

#[derive(Debug, Args)]
struct Location {
    /// A directory or s3://BUCKET/PREFIX; without it, the directory that the cluster archives to
    #[arg(env = "OTTLA_BACKUP", hide_env_values = true)]
    archive: Option<String>,
    /// An option of the bucket, such as endpoint=https://HOST or region=eu-west-1; can be repeated
    #[arg(long = "archive-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
}

pub(crate) fn run(command: &BackupCommand, client: &ClientArgs) -> Outcome {
    match command {
        BackupCommand::Create(args) => create::run(args, client),
        BackupCommand::List(args) => list::run(args, client),
        BackupCommand::Verify(args) => verify::run(args, client),
        BackupCommand::Restore(args) => restore::run(args, client),
        BackupCommand::Prune(args) => prune::run(args, client),
    }
}

impl Location {
    fn store(&self, client: &ClientArgs) -> Outcome<Store> {
        open_store(self.archive.as_deref(), &self.options, client)
    }
}

/// The cluster is asked only without `url`.
pub(crate) fn open_store(
    url: Option<&str>,
    options: &[String],
    client: &ClientArgs,
) -> Outcome<Store> {
    let url = match url {
        Some(url) => url.to_owned(),
        None => of_cluster(client).map_err(|fault| {
            fault.hint("name the archive: a directory or s3://BUCKET/PREFIX, or set OTTLA_BACKUP")
        })?,
    };
    let mut all = Vec::new();
    for option in options {
        // What was typed is not repeated: it may be a secret.
        all.push(key_value(option).map_err(|_| Fault::usage("--archive-option takes NAME=VALUE"))?);
    }
    Ok(Store::open(&url, &all)?)
}

fn of_cluster(client: &ClientArgs) -> Outcome<String> {
    let mut cluster = client.connect()?;
    let broker = cluster.broker_ids()?.first().copied().unwrap_or_default();
    let url = cluster
        .broker_config(broker, "ottla.archive.url")?
        .unwrap_or_default();
    if url.is_empty() {
        let what = "no archive is named, and the cluster tells no ottla.archive.url";
        return Err(Fault::new("E2040", Exit::Usage, what));
    }
    if url.starts_with("s3:") {
        let what = format!("no archive is named, and the cluster's is a bucket: {url:?}");
        return Err(Fault::new("E2040", Exit::Usage, what)
            .why("your credentials are used only for a bucket that you name"));
    }
    Ok(url)
}

/// What `--topics` means among `names`. A mistyped one must not pass for a topic that is safe.
fn chosen(expressions: &[String], names: &[&str]) -> Outcome<impl Fn(&str) -> bool + use<>> {
    for expression in expressions {
        let matches = whole_names(std::slice::from_ref(expression))?;
        if !names.iter().any(|name| matches(name)) {
            let what = format!("no topic matches \"{expression}\"");
            return Err(Fault::new("E1204", Exit::NotFound, what)
                .hint("--topics takes regular expressions for whole names, such as 'orders.*'"));
        }
    }
    let (is_all, matches) = (expressions.is_empty(), whole_names(expressions)?);
    Ok(move |name: &str| is_all || matches(name))
}

fn size_text(bytes: u64) -> String {
    match bytes.max(1).ilog(1024).min(4) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB"][power as usize - 1];
            format!("{:.1} {unit}", bytes as f64 / 1024_u64.pow(power) as f64)
        }
    }
}
