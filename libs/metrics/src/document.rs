//! Generates the metrics reference, `docs/reference/metrics.md`, from `METRICS`. A test checks that
//! the page matches the table.

use std::fmt::Write as _;

use super::table::METRICS;

const INTRODUCTION: &str = "\
# Metrics

`GET /metrics` on an address of `ottla.http.listeners` answers in the text format of Prometheus, or
as OpenMetrics if the request accepts that. Names that begin with `commitlog_` are guaranteed to be
stable; `kafka_` names are those of kafka_exporter and of the usual JMX exporter configuration, so
that existing dashboards and alerts work unchanged; `ottla_` names are specific to Ottla.
A value that
appears under several names is always the same under all of them.

With more partitions than `ottla.metrics.partition.limit`, series with a `partition` label are left
out, or summed per topic where the table says so. The same limit applies separately to the number of
group offsets. With more groups than `ottla.metrics.group.limit`, those without members
are left out first. `GET /metrics?detail=partition` returns all series, and `ottla_metrics_left_out`
counts what a response leaves out.

This page is generated from the table in `libs/metrics/src/table.rs`.

| name | type | unit | labels | meaning |
|---|---|---|---|---|
";

/// Returns the whole reference page as Markdown.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for metric in METRICS {
        let labels: Vec<String> = metric
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect();
        let name = metric.name;
        let kind = metric.kind.name();
        let unit = metric.unit;
        let help = metric.help;
        let labels = labels.join(", ");
        let _ = writeln!(page, "| `{name}` | {kind} | {unit} | {labels} | {help} |");
    }
    page
}
