//! `ottla state digest`: computes the digest of a topic's state or of a file. Given both, it
//! compares them and reports the first key that differs.

use std::path::PathBuf;

use clap::Args;
use ottla_client::row;
use ottla_state::Digest;
use ottla_state::topic::ResolvedCut;
use serde_json::{Value, json};

use super::file::StateFile;
use super::session::{Session, clear_progress, shown};
use super::{ArchiveArgs, AtArgs};
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, log_notice};

#[derive(Debug, Args)]
pub(crate) struct DigestArgs {
    /// Name of the topic
    #[arg(required_unless_present = "file")]
    topic: Option<String>,
    #[command(flatten)]
    at: AtArgs,
    /// A dump in NDJSON, or lines of {"key": ..., "value": ...} in any order; - is standard input
    #[arg(long)]
    file: Option<PathBuf>,
    /// Show a digest for each partition instead of their sum
    #[arg(long, conflicts_with = "file")]
    partitions: bool,
    /// Digest only keys and values. This is automatic for a file without a "headers" field
    #[arg(long)]
    without_headers: bool,
    #[command(flatten)]
    archive: ArchiveArgs,
}

pub(super) fn run(args: &DigestArgs, client: &ClientArgs) -> Outcome {
    let at = args.at.parse()?;
    let file = args.file.as_deref().map(StateFile::read).transpose()?;
    let with_headers = !args.without_headers && file.as_ref().is_none_or(|file| file.has_headers);
    let sum = |of: &Digest| {
        if with_headers {
            of.whole
        } else {
            of.without_headers
        }
    };
    let mut table = Table::new(if args.partitions {
        &["partition", "offset", "keys", "digest"]
    } else {
        &["of", "cut", "keys", "digest"]
    });
    let mut add = |of: Value, cut: Value, digest: &Digest| {
        table.row(vec![
            of,
            cut,
            json!(digest.keys),
            json!(sum(digest).to_string()),
        ]);
    };
    if let (Some(path), Some(file)) = (&args.file, &file) {
        add(json!(path.to_string_lossy()), Value::Null, &file.digest);
    }
    let Some(topic) = &args.topic else {
        table.print(client.output);
        return Ok(());
    };
    let mut session = Session::reading(&args.archive, client)?;
    let resolved = session.resolve_cut(topic, &at)?;
    let digests = session.ask(|brokers| resolved.digest(brokers))?;
    let mut all = Digest::default();
    for (partition, (offset, digest)) in resolved.offsets().0.into_iter().zip(digests).enumerate() {
        all += digest;
        if args.partitions {
            add(json!(partition), json!(offset), &digest);
        }
    }
    if !args.partitions {
        add(json!(topic), json!(resolved.offsets().to_string()), &all);
    }
    clear_progress();
    table.print(client.output);
    let Some(file) = file else { return Ok(()) };
    if (all.keys, sum(&all)) != (file.digest.keys, sum(&file.digest)) {
        return fail_at_first_difference(&mut session, &resolved, file, with_headers);
    }
    log_notice(if with_headers {
        "equal in keys, values and headers"
    } else {
        "equal in keys and values"
    });
    Ok(())
}

fn fail_at_first_difference(
    session: &mut Session,
    cut: &ResolvedCut,
    mut file: StateFile,
    with_headers: bool,
) -> Outcome {
    let what = format!(
        "the file differs from the state of \"{}\" at {}",
        cut.topic,
        shown(cut)
    );
    let mut fault = Fault::new("E1723", Exit::Unhealthy, what);
    file.has_headers = with_headers;
    let pages = session.state(cut, &[])?.records();
    session.each(pages, |partition, record| {
        file.check_and_remove(row::of_page(partition, record))
            .map_err(|why| fault.clone().why(why))
    })?;
    fault.why = file
        .first_unmatched_line()
        .map(|line| format!("the key on line {line} of the file is not in the topic's state"));
    Err(fault)
}
