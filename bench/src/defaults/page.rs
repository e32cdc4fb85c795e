//! Renders the sections of `docs/contributing/benchmarks/defaults.md`, the headline of the README,
//! and the excerpt in `docs/reference/benchmarks.md`.

use super::results::{CPU, MEMORY, P99, Section};
use super::run::Side;
use super::{PARTITIONS, Part};
use crate::pages::head;
use crate::report::{cell, median, short, spread};

const BEHIND: &str = "\n† This side did not sustain the offered rate, so there is no ratio.\n";

/// Formats the median and the range of the ratios. A range that includes 1 shows no difference.
fn ratio(ratios: &[f64]) -> String {
    match spread(ratios) {
        Some([least, _, most]) if (least..=most).contains(&1.0) => {
            format!("level ({}–{})", short(least), short(most))
        }
        _ => cell(ratios),
    }
}

fn mark(section: &Section, column: &str) -> &'static str {
    if section.behind.contains(column) {
        " †"
    } else {
        ""
    }
}

fn table(section: &Section) -> String {
    let Some((first, others)) = section.columns.split_first() else {
        return String::new();
    };
    let mut titles = section.columns.clone();
    titles.extend(others.iter().map(|other| format!("{first} / {other}")));
    let mut text = head(&format!("figure | {}", titles.join(" | ")));
    for figure in &section.figures {
        let own = |column: &String| cell(figure.of(column)) + mark(section, column);
        let mut cells: Vec<_> = section.columns.iter().map(own).collect();
        cells.extend(
            others
                .iter()
                .map(|other| ratio(&section.ratios(figure, other))),
        );
        text += &format!("| {} | {} |\n", figure.name, cells.join(" | "));
    }
    text + if section.behind.is_empty() {
        ""
    } else {
        BEHIND
    }
}

pub(super) fn sections(sections: &[Section]) -> String {
    let mut text = String::new();
    for section in sections {
        let Section {
            title,
            load,
            conditions,
            ..
        } = section;
        text += &format!(
            "\n## {title}\n\n{load}\n{conditions}\n\n{}\n",
            table(section)
        );
        for (name, samples) in &section.notes {
            text += &format!("- {name}: {}\n", cell(samples));
        }
        if let Some(failure) = &section.failure {
            text += &format!("\n**This part did not finish: {failure}.**\n");
        }
    }
    text
}

/// Returns the table of the equal loads, or `None` unless both brokers have finished all four.
pub(super) fn headline(sections: &[Section]) -> Option<String> {
    let [ottla, kafka] = [Side::Fast, Side::Kafka].map(Side::name);
    let mut text = format!(
        "Both brokers get the same load with their default settings: records of 1 KB go to 100 of \
         1,000 partitions, and a\nconsumer group reads them. Ottla syncs each record before it \
         acknowledges it, and Kafka does not. A cell has\nOttla's median, Kafka's median, and \
         their ratio with its range. A ratio whose range includes 1 is \"level\".\n\n{}",
        head(&format!("load | {CPU} | {MEMORY} | {P99}"))
    );
    for part in Part::EQUAL {
        let is_wanted = |one: &&Section| one.part == part && one.partitions == PARTITIONS;
        let section = sections.iter().find(is_wanted)?;
        section.failure.is_none().then_some(())?;
        text += &format!("| {} |", section.title);
        for name in [CPU, MEMORY, P99] {
            let figure = section.figures.iter().find(|one| one.name == name)?;
            let of = |side| Some(short(median(figure.of(side))?) + mark(section, side));
            let ratio = ratio(&section.ratios(figure, kafka));
            text += &format!(" {} / {}: {ratio} |", of(ottla)?, of(kafka)?);
        }
        text += "\n";
    }
    let footnote = if text.contains('†') { BEHIND } else { "" };
    Some(text + footnote)
}

/// Returns the tables of the finished parts that are not in the headline.
pub(super) fn other_parts(sections: &[Section]) -> String {
    let is_wanted = |one: &&Section| !Part::EQUAL.contains(&one.part) && one.failure.is_none();
    let render = |one: &Section| format!("\n### {}\n\n{}\n\n{}", one.title, one.load, table(one));
    sections.iter().filter(is_wanted).map(render).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_needs_all_loads_and_claims_only_what_every_pair_shows() {
        let mut sections = Part::EQUAL.map(|part| Section::new(part, PARTITIONS, String::new()));
        for section in &mut sections {
            for ottla in [1.0, 2.0, 5.0] {
                for (name, kafka) in [(CPU, 10.0), (MEMORY, 0.5), (P99, 4.0)] {
                    section.add(name, "Ottla", ottla);
                    section.add(name, "Kafka", kafka);
                }
            }
        }
        for index in 0..sections.len() {
            assert_eq!(headline(&sections), None);
            sections[index].failure = None;
        }
        sections[2].behind.insert("Kafka".to_owned());
        let text = headline(&sections).unwrap();
        for row in [
            "Java1 | 2 / 10: 0.20 (0.10–0.50) | 2 / 0.50: 4 (2–10) | 2 / 4: level (0.25–1.25) |",
            "Java3 | 2 / 10 †: - |",
        ] {
            assert!(text.contains(row) && text.ends_with(BEHIND), "{text}");
        }
    }
}
