//! The subcommands of `ottla`. Each has one module, with its arguments and a `run` function.

pub(crate) mod acl;
pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod configure;
pub(crate) mod consume;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod error;
pub(crate) mod faults;
pub(crate) mod group;
pub(crate) mod install_scripts;
pub(crate) mod link;

pub(crate) mod produce;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod schema;
pub(crate) mod scope;
pub(crate) mod scripts;
pub(crate) mod server;
pub(crate) mod state;
pub(crate) mod storage;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod transact;
pub(crate) mod transaction;
pub(crate) mod user;

use rand::RngExt;
use rand::rngs::StdRng;
use regex::Regex;

use crate::fault::{Exit, Fault, Outcome};
use crate::output::confirmed;

/// Returns the entries of `known` that match one of `typed`, ignoring case.
pub(crate) fn canonical_names(typed: &[String], known: &[&str]) -> Vec<String> {
    let is_meant = |name: &&&str| typed.iter().any(|text| text.eq_ignore_ascii_case(name));
    let meant = known.iter().filter(is_meant);
    meant.map(|name| (*name).to_owned()).collect()
}

/// Returns a predicate that tests whether one of the regular expressions matches a whole name.
pub(crate) fn whole_names(expressions: &[String]) -> Outcome<impl Fn(&str) -> bool + use<>> {
    let mut patterns = Vec::new();
    for expression in expressions {
        let pattern = Regex::new(&format!("^(?:{expression})$")).map_err(|error| {
            Fault::usage(format!("\"{expression}\" is not a regular expression"))
                .why(error.to_string())
        })?;
        patterns.push(pattern);
    }
    Ok(move |name: &str| patterns.iter().any(|pattern| pattern.is_match(name)))
}

/// Returns the first failure, with the others attached. If fewer than `total` operations failed,
/// the exit code is `Exit::Partial`.
pub(crate) fn first_of(failures: Vec<impl Into<Fault>>, total: usize) -> Outcome {
    let mut failures: Vec<Fault> = failures.into_iter().map(Into::into).collect();
    let failed = failures.len();
    if failed == 0 {
        return Ok(());
    }
    let mut first = failures.remove(0);
    first.others = failures.into();
    if failed < total {
        first.exit = Exit::Partial;
    }
    Err(first)
}

/// Returns a random name for a temporary topic or group that `command` creates and then deletes.
pub(crate) fn scratch_name(command: &str) -> String {
    format!(
        "ottla-{command}-{:016x}",
        rand::make_rng::<StdRng>().random::<u64>()
    )
}

/// Returns the `status` cell for a change, such as `DELETED`, `WOULD BE DELETED` or `FAILED`.
pub(crate) fn change_status(done: &str, is_ok: bool, dry_run: bool) -> String {
    match (is_ok, dry_run) {
        (false, _) => "FAILED".to_owned(),
        (true, true) => format!("WOULD BE {done}"),
        (true, false) => done.to_owned(),
    }
}

/// Asks the user to confirm a deletion, unless `--yes` was given.
pub(crate) fn may_delete(what: &str, yes: bool) -> Outcome {
    if yes || confirmed(&format!("Delete {what}?")) {
        return Ok(());
    }
    Err(Fault::usage("nothing was deleted").hint("add --yes to delete without asking"))
}

/// Parses a number of bytes per second, such as `50MiB`.
pub(crate) fn rate(text: &str) -> Result<u64, &'static str> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    let bytes = size
        .parse()
        .ok()
        .or_else(|| ottla_client::values::size_bytes(size));
    bytes
        .filter(|bytes| *bytes >= 1024)
        .ok_or("expected an integer size of at least 1KiB, such as 50MiB")
}
