//! Renders `docs/contributing/benchmarks/defaults.md`, which compares Ottla and Kafka with default
//! settings, and its summary for `docs/reference/benchmarks.md`.

use super::rows::{Figures, OpenLoop, RATES, Row, Rows, Shape, Side};
use crate::pages::head;
use crate::report::short;

const NOTHING: &str = "No figures are saved. `scripts/bench defaults` measures them.\n";

pub(super) fn whole(rows: &Rows) -> String {
    let preface = include_str!("preface.txt");
    if rows.all().is_empty() {
        return format!("{preface}\n{NOTHING}");
    }
    let mut conditions: Vec<&str> = Vec::new();
    for sentence in rows.all().iter().flat_map(|row| &row.conditions) {
        if !conditions.contains(&&**sentence) {
            conditions.push(sentence);
        }
    }
    let steal = rows
        .all()
        .iter()
        .map(|row| row.steal_percent)
        .fold(0.0, f64::max);
    format!(
        "{preface}\n`scripts/bench defaults` writes this page from \
         [defaults.json](defaults.json).\n\
         {}\nThe host took at most {steal:.0} % of the CPUs during a row.\n{}",
        conditions.join("\n"),
        tables(rows),
    )
}

/// Returns the mark for a CPU-starved Kafka. Ottla's figures are never marked, because it causes
/// its own CPU shortage.
fn mark(side: Side, is_starved: bool) -> &'static str {
    if side == Side::Kafka && is_starved {
        " †"
    } else {
        ""
    }
}

pub(super) fn tables(rows: &Rows) -> String {
    let mut text = String::new();
    for (at, (_, rate)) in RATES.iter().enumerate() {
        text += &format!("\n## Latency at {rate} records a second\n\n");
        let titles = "median, ms | 99th percentile, ms | syncs/s | disk writes/s | CPUs busy, % | \
                      compiling, %";
        text += &table(rows, titles, |side, figures| {
            Some(latency(side, figures.open_loops.get(at)?))
        });
    }
    text += "\n## Peak\n\n";
    let titles = "MB/s | CPU-s/GB | the bare loop's MB/s | the bare loop's CPU-s/GB | \
                  batches, KB | CPUs busy, % | compiling, %";
    text += &table(rows, titles, |side, figures| Some(peak(side, figures)));
    for row in rows.all().iter().filter(|row| row.figures.is_none()) {
        text += &format!("\n**This row has failed: {}.**\n", names(row).join("; "));
    }
    text
}

fn names(row: &Row) -> Vec<String> {
    vec![
        row.brokers.to_string(),
        row.shape.name().to_owned(),
        row.side.name().to_owned(),
    ]
}

fn table(
    rows: &Rows,
    titles: &str,
    cells: impl Fn(Side, &Figures) -> Option<Vec<String>>,
) -> String {
    let line = |row: &Row| {
        let cells = [names(row), cells(row.side, row.figures.as_ref()?)?].concat();
        Some(format!("| {} |\n", cells.join(" | ")))
    };
    let lines: String = rows.all().iter().filter_map(line).collect();
    head(&format!("brokers | partitions | side | {titles}")) + &lines
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

fn milliseconds(done: &OpenLoop, value: f64) -> String {
    let sign = if done.was_cut_off { "≥ " } else { "" };
    format!("{sign}{}", short(value))
}

fn latency(side: Side, done: &OpenLoop) -> Vec<String> {
    let mark = mark(side, done.is_starved());
    let disk = |at: usize| or_dash(done.disk.map(|disk| format!("{:.0}", disk[at])));
    vec![
        milliseconds(done, done.median_ms) + mark,
        milliseconds(done, done.p99_ms) + mark,
        disk(0),
        disk(1),
        format!("{:.0}", done.busy_percent),
        format!("{:.0}", done.compiling_percent.abs()),
    ]
}

fn peak(side: Side, figures: &Figures) -> Vec<String> {
    let (peak, bare) = (&figures.peak, figures.bare.as_ref());
    let mark = mark(side, figures.peak_is_starved());
    vec![
        short(peak.megabytes_per_second) + mark,
        short(peak.cpu_seconds_per_gigabyte) + mark,
        or_dash(bare.map(|bare| short(bare.megabytes_per_second))),
        or_dash(bare.map(|bare| short(bare.cpu_seconds_per_gigabyte))),
        or_dash(
            peak.batch_bytes
                .map(|bytes| format!("{:.0}", bytes as f64 / 1e3)),
        ),
        format!("{:.0}", peak.busy_percent),
        format!("{:.0}", peak.compiling_percent.abs()),
    ]
}

pub(super) fn summary(rows: &Rows) -> String {
    let mut keys: Vec<_> = rows
        .all()
        .iter()
        .map(|row| (row.brokers, row.shape))
        .collect();
    keys.dedup();
    if keys.is_empty() {
        return NOTHING.to_owned();
    }
    let mut text = head(
        "brokers | partitions | 99th percentile, ms: Ottla | Kafka | peak, MB/s: Ottla | Kafka",
    );
    for (brokers, shape) in keys {
        let cells = summary_cells(rows, brokers, shape).join(" | ");
        text += &format!("| {brokers} | {} | {cells} |\n", shape.name());
    }
    if text.contains('†') {
        text += "\n† Kafka lacked CPU time or warm-up on this machine, or did not keep up with \
                 the load, so this is no fair comparison.\n";
    }
    text
}

fn summary_cells(rows: &Rows, brokers: usize, shape: Shape) -> Vec<String> {
    let of = |side| rows.figures(brokers, shape, side);
    let tails = |side| {
        let tail = |one: &OpenLoop| milliseconds(one, one.p99_ms) + mark(side, one.is_starved());
        let cells: Vec<_> = of(side)?.open_loops.iter().map(tail).collect();
        (!cells.is_empty()).then(|| cells.join(" / "))
    };
    let peak = |side| {
        let figures = of(side)?;
        Some(short(figures.peak.megabytes_per_second) + mark(side, figures.peak_is_starved()))
    };
    let sides = [Side::Fast, Side::Kafka];
    let cells = sides.map(tails).into_iter().chain(sides.map(peak));
    cells.map(or_dash).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns rows with these 99th percentiles, in which both brokers have all CPUs busy at the
    /// higher rate.
    fn with_tails(ottla_ms: u32, kafka_ms: u32) -> Rows {
        let mut rows = Rows::default();
        for (side, p99_ms) in [("Kafka", kafka_ms), ("Fast", ottla_ms)] {
            let open_loop = |p99_ms: u32, busy_percent| {
                serde_json::json!({ "median_ms": 1, "p99_ms": p99_ms, "busy_percent": busy_percent,
                    "compiling_percent": 0, "overrun_percent": 0, "was_cut_off": false })
            };
            let row = serde_json::json!({
                "brokers": 3, "shape": "One", "side": side, "conditions": [], "steal_percent": 0,
                "figures": { "open_loops": [open_loop(7, 50), open_loop(p99_ms, 99)], "peak": {
                    "megabytes_per_second": 40, "cpu_seconds_per_gigabyte": 1, "batch_bytes": 1,
                    "busy_percent": 100, "compiling_percent": 0 } } });
            rows.replace(serde_json::from_value(row).unwrap());
        }
        rows
    }

    #[test]
    fn a_starved_kafka_is_marked_and_a_busy_ottla_is_not() {
        let text = summary(&with_tails(50, 900));
        assert!(
            text.contains("| 7 / 50 | 7 / 900 † | 40 | 40 |\n\n† "),
            "{text}"
        );
    }
}
