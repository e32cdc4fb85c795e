//! `ottla error`: the catalogue of Ottla's error ids and Kafka's error codes. It also supplies the
//! hint for every error that has none of its own.
//!
//! Each line of the two tables has the form `codes | meaning | next step`.

use clap::Args;
use ottla_protocol::error::ErrorCode;

use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, put};

const IDS: &str = include_str!("error/ids.txt");
const KAFKA_CODES: &str = include_str!("error/codes.txt");

#[derive(Debug, Args)]
pub(crate) struct ErrorArgs {
    /// An error id such as E1101, or a Kafka error such as 6 or NOT_LEADER_OR_FOLLOWER [default:
    /// list all]
    #[arg(value_name = "CODE|NAME", allow_negative_numbers = true)]
    error: Option<String>,
}

struct Entry {
    code: &'static str,
    kafka: Option<ErrorCode>,
    meaning: &'static str,
    next_step: &'static str,
}

fn catalogue() -> Vec<Entry> {
    let entries = IDS.lines().chain(KAFKA_CODES.lines()).flat_map(|line| {
        let mut cells = line.split(" | ");
        let [codes, meaning, next_step] = [(); 3].map(|()| cells.next().unwrap_or_default());
        codes.split(' ').map(move |code| Entry {
            code,
            kafka: code.parse().ok().map(ErrorCode),
            meaning,
            next_step,
        })
    });
    let mut entries = Vec::from_iter(entries);
    entries.sort_by_key(|entry| entry.kafka);
    entries
}

pub(crate) fn add_next_step(fault: &mut Fault) {
    fault.others.iter_mut().for_each(add_next_step);
    if fault.hint.is_none() {
        // Prefer the entry for the Kafka error code: it is more specific than the id, which several
        // codes share.
        let is_meant = |entry: &Entry| {
            entry.code == fault.id || fault.code.is_some() && entry.kafka == fault.code
        };
        fault.hint = catalogue()
            .into_iter()
            .rfind(is_meant)
            .map(|entry| entry.next_step.to_owned());
    }
}

pub(crate) fn run(args: &ErrorArgs, output: OutputFormat) -> Outcome {
    let entries = match &args.error {
        Some(asked) => vec![find(asked)?],
        None => catalogue(),
    };
    let mut table = Table::new(&["code", "name", "retried", "meaning", "next_step"]);
    let mut text = String::new();
    for Entry {
        code,
        kafka,
        meaning,
        next_step,
    } in entries
    {
        let (name, retried) = kafka.map(|kafka| (kafka.name(), kafka.retriable())).unzip();
        table.row(cells![code, name, retried, meaning, next_step]);
        let name = name.map(|name| format!(" {name}")).unwrap_or_default();
        let retried = if retried == Some(true) {
            " (clients try again by themselves)"
        } else {
            ""
        };
        text.push_str(&format!(
            "{code}{name}{retried}\n  what: {meaning}\n  next: {next_step}\n"
        ));
    }
    put(&if output == OutputFormat::Table {
        text
    } else {
        table.text(output)
    });
    Ok(())
}

fn find(asked: &str) -> Outcome<Entry> {
    let wanted = letters(asked);
    let is_meant = |entry: &Entry| {
        entry.code.eq_ignore_ascii_case(asked)
            || entry
                .kafka
                .is_some_and(|kafka| letters(kafka.name()) == wanted)
    };
    catalogue().into_iter().find(is_meant).ok_or_else(|| {
        let names = ErrorCode::all().map(ErrorCode::name);
        let likeness = names.map(|name| (strsim::jaro_winkler(&letters(name), &wanted), name));
        let hint = match likeness.max_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((0.8.., name)) => format!("did you mean {name}?"),
            _ => "`ottla error` lists all error ids and codes".to_owned(),
        };
        let what = format!("there is no error \"{asked}\"");
        Fault::new("E1001", Exit::NotFound, what).hint(hint)
    })
}

/// Normalizes a name so that a protocol error name and the matching Java exception class compare
/// equal.
fn letters(name: &str) -> String {
    let class = name.rsplit('.').next().unwrap_or(name);
    class
        .to_lowercase()
        .replace(['_', '-', ' '], "")
        .replace("exception", "")
}
