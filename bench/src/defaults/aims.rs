//! The performance targets. They are printed for developers and appear on no page.

use super::Part;
use super::neighbours::ALONE;
use super::results::{CPU, Figure, MEMORY, P99, SYNC, Section};
use super::run::Side;
use crate::pages::head;
use crate::report::{median, short};

/// The name of an aim, the measured value and its bound.
type Aim = (&'static str, Option<f64>, Option<f64>);

/// Returns the aims for the first column of a figure. Only those of the peak are lower bounds.
fn aims(section: &Section, figure: &Figure) -> Vec<Aim> {
    let own = median(figure.of(&section.columns[0]));
    let times = |words, side: Side, bound| {
        let ratios = section.ratios(figure, side.name());
        (words, median(&ratios), Some(bound))
    };
    let plus_syncs = |words, column: &str, syncs: f64| {
        let sync_ms = section.notes.get(SYNC).and_then(|samples| median(samples));
        let other = median(figure.of(column)).filter(|_| !section.behind.contains(column));
        let bound = other.zip(sync_ms).map(|(ms, sync_ms)| ms + syncs * sync_ms);
        (words, own, bound)
    };
    match (section.part, figure.name.as_str()) {
        (Part::Peak, _) => vec![
            times("times Kafka's", Side::Kafka, 1.5),
            times("times Kafka's at equal durability", Side::KafkaSync, 3.0),
        ],
        (Part::Neighbours, _) => vec![plus_syncs("alone plus three syncs", ALONE, 3.0)],
        (Part::Idle, CPU) => vec![("absolute", own, Some(1.0))],
        (Part::Idle, MEMORY) => vec![("absolute", own, Some(200.0))],
        (part, CPU) if part.brokers() == 1 => vec![times("times Kafka's", Side::Kafka, 0.25)],
        (_, CPU) => vec![times("times Kafka's", Side::Kafka, 0.125)],
        (_, P99) => vec![plus_syncs(
            "Kafka's plus two syncs",
            Side::Kafka.name(),
            2.0,
        )],
        _ => Vec::new(),
    }
}

pub(super) fn table(sections: &[Section]) -> String {
    let mut text = head("part | figure | aim | median | bound | verdict");
    let has_ottla = |section: &&Section| !section.columns.iter().all(|it| it.starts_with("Kafka"));
    for section in sections.iter().filter(has_ottla) {
        for figure in &section.figures {
            for (words, value, bound) in aims(section, figure) {
                let verdict = match value.zip(bound) {
                    None => "not compared",
                    Some((value, bound)) if section.part == Part::Peak && value >= bound => "met",
                    Some((value, bound)) if section.part != Part::Peak && value <= bound => "met",
                    Some(_) => "MISSED",
                };
                let [value, bound] = [value, bound].map(|it| it.map(short).unwrap_or_default());
                let (title, name) = (&section.title, &figure.name);
                text +=
                    &format!("| {title} | {name} | {words} | {value} | {bound} | {verdict} |\n");
            }
        }
    }
    text
}
