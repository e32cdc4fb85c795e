//! The performance targets. They are printed for developers and appear on no page.

use super::rows::{Figures, RATES, Row, Rows, Shape, Side};
use crate::pages::head;
use crate::report::short;

/// One measured figure and its target bound.
struct Line {
    case: String,
    figure: f64,
    bound: f64,
    /// How the bound was derived.
    basis: String,
}

/// Returns the lines that one row adds to a target, or `None` if a required figure was not
/// measured.
type Lines = fn(&Rows, &Row, &Figures) -> Option<Vec<Line>>;

/// Each target's description, whether its bound is an upper limit, and the function for its
/// figures.
const AIMS: [(&str, bool, Lines); 5] = [
    (
        "Syncs and disk writes a second at 1,000 partitions: at most twice those at one",
        true,
        disk,
    ),
    (
        "99th percentile at 1,000 partitions, ms: at most twice that at one",
        true,
        tail,
    ),
    (
        "The same with three replicas: at most twice class `memory`, plus two syncs",
        true,
        replicated,
    ),
    ("Peak, MB/s: at least 1.5 times Apache Kafka's", false, peak),
    (
        "CPU-s/GB at the peak: at most 1.5 times the bare loop's",
        true,
        cpu,
    ),
];

pub(super) fn table(rows: &Rows) -> String {
    let mut text = String::new();
    for (number, (words, is_ceiling, lines)) in (1..).zip(AIMS) {
        text += &format!("\nAim {number}. {words}\n\n");
        text += &head("brokers | partitions | side | case | figure | bound | from | verdict");
        for row in rows
            .all()
            .iter()
            .filter(|row| matches!(row.side, Side::Fast | Side::Slow))
        {
            let lines = row.figures.as_ref().and_then(|own| lines(rows, row, own));
            for Line {
                case,
                figure,
                bound,
                basis,
            } in lines.unwrap_or_default()
            {
                let is_met = if is_ceiling {
                    figure <= bound
                } else {
                    figure >= bound
                };
                text += &format!(
                    "| {} | {} | {} | {case} | {} | {} | {basis} | {} |\n",
                    row.brokers,
                    row.shape.name(),
                    row.side.name(),
                    short(figure),
                    short(bound),
                    if is_met { "met" } else { "MISSED" },
                );
            }
        }
    }
    text
}

fn times(case: &str, figure: f64, factor: f64, other: f64) -> Line {
    Line {
        case: case.to_owned(),
        figure,
        bound: factor * other,
        basis: format!("{factor} × {}", short(other)),
    }
}

fn disk(rows: &Rows, row: &Row, own: &Figures) -> Option<Vec<Line>> {
    (row.shape == Shape::Thousand).then_some(())?;
    let (one, mut lines) = (rows.figures(row.brokers, Shape::One, row.side)?, Vec::new());
    for ((many, one), (_, rate)) in own.open_loops.iter().zip(&one.open_loops).zip(RATES) {
        for (at, what) in ["syncs", "writes"].iter().enumerate() {
            lines.push(times(
                &format!("{what} at {rate}"),
                many.disk?[at],
                2.0,
                one.disk?[at],
            ));
        }
    }
    Some(lines)
}

/// Compares the 99th percentiles with twice those of another row.
fn twice_the_tails(own: &Figures, other: &Figures) -> Vec<Line> {
    let pairs = own.open_loops.iter().zip(&other.open_loops).zip(RATES);
    pairs
        .map(|((own, other), (_, rate))| {
            times(&format!("at {rate}"), own.p99_ms, 2.0, other.p99_ms)
        })
        .collect()
}

fn tail(rows: &Rows, row: &Row, own: &Figures) -> Option<Vec<Line>> {
    (row.shape == Shape::Thousand && row.brokers == 1).then_some(())?;
    Some(twice_the_tails(own, rows.figures(1, Shape::One, row.side)?))
}

fn replicated(rows: &Rows, row: &Row, own: &Figures) -> Option<Vec<Line>> {
    (row.shape == Shape::Thousand).then_some(())?;
    let memory = rows.figures(row.brokers, row.shape, Side::Memory)?;
    let (mut lines, sync_ms) = (twice_the_tails(own, memory), own.bare.as_ref()?.sync_ms);
    for line in &mut lines {
        line.bound += 2.0 * sync_ms;
        line.basis += &format!(" + 2 × {}", short(sync_ms));
    }
    Some(lines)
}

fn peak(rows: &Rows, row: &Row, own: &Figures) -> Option<Vec<Line>> {
    let kafka = rows.figures(row.brokers, row.shape, Side::Kafka)?;
    let case = if kafka.peak_is_starved() {
        "Kafka starved"
    } else {
        ""
    };
    let [own, kafka] = [own, kafka].map(|one| one.peak.megabytes_per_second);
    Some(vec![times(case, own, 1.5, kafka)])
}

fn cpu(_: &Rows, _: &Row, own: &Figures) -> Option<Vec<Line>> {
    let bare = own.bare.as_ref()?.cpu_seconds_per_gigabyte;
    Some(vec![times(
        "",
        own.peak.cpu_seconds_per_gigabyte,
        1.5,
        bare,
    )])
}
