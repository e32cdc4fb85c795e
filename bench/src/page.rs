//! Renders the page of results, and the table of the README.

use anyhow::{Context as _, Result};
use std::collections::{BTreeMap, BTreeSet};

use crate::parts::{self, Group, Part};
use crate::peer::Kind;
use crate::report::{cell, median, short};
use crate::results::Measured;

type ById = BTreeMap<String, Measured>;

const STARVED: &str = "\n† This broker did not keep up with the offered rate. Its figures do not \
                       show what it does with enough CPUs.\n";

/// The rows of the README: a part, its figure and the row's label.
#[rustfmt::skip]
const HEADLINE: [(&str, &str, &str); 9] = [
    ("load-12", parts::CPU, "12 partitions, 1,000 records a second: CPU, % of a core"),
    ("load-1000", parts::CPU, "1,000 partitions, the same load: CPU, % of a core"),
    ("load-1000", parts::MEMORY, "1,000 partitions: memory, MB"),
    ("load-12", parts::MEDIAN, "12 partitions, local disk: median from send to receipt, ms"),
    ("load-12-volume", parts::MEDIAN, "12 partitions, cloud volume: median from send to receipt, ms"),
    ("peak", "1 MB: until acknowledged, MB/s", "Batches of 1 MB, local disk: a burst, MB/s"),
    ("peak", "1 MB: until synced, MB/s", "Batches of 1 MB, local disk: sustained, MB/s"),
    ("peak-volume", "1 MB: until synced, MB/s", "Batches of 1 MB, cloud volume: sustained, MB/s"),
    ("peak-volume", "16 KB: until synced, MB/s", "Batches of 16 KB, cloud volume: sustained, MB/s"),
];

/// Returns the first two lines of a Markdown table.
fn head(titles: &[&str]) -> String {
    let rule = "---|".repeat(titles.len());
    format!("| {} |\n|{rule}\n", titles.join(" | "))
}

fn table(part: &Part, measured: &Measured) -> String {
    let (sides, limits) = (0..measured.sides.len(), measured.limits(part));
    let mut titles = vec!["figure"];
    titles.extend(measured.sides.iter().map(String::as_str));
    titles.extend((sides.len() == 2).then_some("ratio"));
    titles.extend(limits.first().map(|_| "limit"));
    let mut text = head(&titles);
    let mark = |side| {
        if measured.was_starved(side) {
            " †"
        } else {
            ""
        }
    };
    let is_fair = sides.clone().all(|side| mark(side).is_empty());
    for figure in &measured.figures {
        let mut cells = vec![figure.name.clone()];
        let of_side = |side| cell(&figure.of(side)) + mark(side);
        cells.extend(sides.clone().map(of_side));
        let ratios = if is_fair { figure.ratios() } else { Vec::new() };
        cells.extend((sides.len() == 2).then(|| cell(&ratios)));
        let limit = limits.iter().find(|(name, _)| *name == figure.name);
        cells.extend(limits.first().map(|_| match limit {
            Some((_, limit)) if limit.is_met(&figure.of(0)) => limit.to_string(),
            Some((_, limit)) => format!("**{limit}**"),
            None => String::new(),
        }));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text + if is_fair { "" } else { STARVED }
}

pub(crate) fn section(part: &Part, measured: &Measured) -> String {
    let (title, what) = parts::description(part.id);
    let steal = measured.steal_percent;
    let steal = steal.map(|percent| format!(" The host took {percent:.0} % of the CPUs."));
    let mut text = format!(
        "### {title}\n\n{what}\n\n`scripts/bench {}`, {}.{}\n\n{}",
        part.id,
        measured.method,
        steal.unwrap_or_default(),
        table(part, measured),
    );
    for failure in &measured.failures {
        text += &format!("\n**{failure}**\n");
    }
    text
}

pub(crate) fn whole(by_id: &ById) -> String {
    let (title, preface) = parts::description("page");
    let mut text = format!("# {title}\n\n{preface}\n\nThe figures were measured with:\n\n");
    let conditions = BTreeSet::from_iter(by_id.values().map(|one| &one.conditions));
    text.extend(conditions.iter().map(|line| format!("- {line}\n")));
    for group in Group::ALL {
        let (title, what) = parts::description(group.name());
        let (measured, absent): (Vec<_>, Vec<_>) =
            (group.parts()).partition(|part| by_id.contains_key(part.id));
        text += &format!("\n## {title}\n\n{what}\n");
        if !absent.is_empty() {
            let ids = Vec::from_iter(absent.iter().map(|part| part.id));
            text += &format!("\nThese parts have no figures: `{}`.\n", ids.join("`, `"));
        }
        for part in measured {
            text += &format!("\n{}", section(part, &by_id[part.id]));
        }
    }
    text
}

/// Returns the table of the README, or `None` unless both brokers have finished all its parts at
/// their full size, and have kept up.
pub(crate) fn headline(by_id: &ById) -> Option<String> {
    let brokers = [Kind::Ottla, Kind::ApacheKafka].map(Kind::name);
    let mut text = head(&["", brokers[0], brokers[1]]);
    for (id, name, label) in HEADLINE {
        let measured = by_id.get(id).filter(|it| {
            let is_whole = it.failures.is_empty() && it.scale >= 1.0 && it.pairs >= 3;
            is_whole && it.sides == brokers && !it.was_starved(0) && !it.was_starved(1)
        })?;
        let of = |side| median(&measured.figure(name)?.of(side)).map(short);
        text += &format!("| {label} | {} | {} |\n", of(0)?, of(1)?);
    }
    Some(text)
}

/// Returns the README with `table` between its two marker comments.
pub(crate) fn with_headline(readme: &str, table: &str) -> Result<String> {
    let (begin, end) = ("<!-- figures -->", "<!-- /figures -->");
    let lacks = || format!("the README lacks {begin} or {end}");
    let (before, rest) = readme.split_once(begin).with_context(lacks)?;
    let (_, after) = rest.split_once(end).with_context(lacks)?;
    Ok(format!("{before}{begin}\n\n{table}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::in_clone;

    fn read(path: &str) -> String {
        std::fs::read_to_string(in_clone(path)).unwrap()
    }

    #[test]
    fn the_published_pages_show_the_published_results() {
        let by_id: ById = serde_json::from_str(&read("bench/results.json")).unwrap();
        let advice = "run `scripts/bench --publish`";
        let page = read("docs/reference/benchmarks.md");
        assert!(whole(&by_id) == page, "{advice}");
        let readme = read("README.md");
        let table = headline(&by_id).unwrap();
        assert!(
            with_headline(&readme, &table).unwrap() == readme,
            "{advice}"
        );
    }

    #[test]
    fn ratios_are_those_of_whole_pairs_and_a_starved_broker_has_none() {
        let render = |figures: &str| {
            let saved = format!(
                r#"{{"sides": ["Ottla", "Apache Kafka"], "conditions": "", "method": "",
                "scale": 1, "pairs": 3, "failures": [], "figures": [{figures}]}}"#
            );
            let part = parts::choose(&["load-12".to_owned()]).unwrap()[0];
            table(part, &serde_json::from_str(&saved).unwrap())
        };
        let text = render(r#"{"name": "a", "samples": [[1, 2, 3], [null, 4, 4]]}"#);
        let row = "| a | 2 (1–3) | 4 | 0.62 (0.50–0.75) |";
        assert!(text.contains(row), "{text}");
        let text = render(r#"{"name": "a p50, ms", "samples": [[1], [101]]}"#);
        assert!(text.contains("| 1 | 101 † | - |"), "{text}");
    }

    #[test]
    fn a_volume_of_another_speed_has_no_limits() {
        let part = parts::choose(&["volume-ext4".to_owned()]).unwrap()[0];
        for is_other in [false, true] {
            let saved = format!(
                r#"{{"sides": ["Ottla"], "conditions": "", "method": "", "scale": 1, "pairs": 1,
                "has_other_volume_speed": {is_other}, "failures": [],
                "figures": [{{"name": "beside bulk: MB/s", "samples": [[23], [null]]}}]}}"#
            );
            let measured: Measured = serde_json::from_str(&saved).unwrap();
            assert_eq!(measured.beyond_limits(part).is_empty(), is_other);
            assert_eq!(table(part, &measured).contains("**≥ 74**"), !is_other);
        }
    }
}
