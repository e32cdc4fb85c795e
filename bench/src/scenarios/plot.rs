//! Plots the main ratios on a logarithmic axis, as SVG. Costs are inverted, so that further right
//! is better in every row. The image has its own background, so that it is readable on any page.

/// The plotted figures, by scenario and name. A figure is a rate only if its name contains `MB/s`
/// or ends in `/s`.
pub(super) const FIGURES: &[(&str, &str)] = &[
    ("S1", "1 KB in batches of 16 KB: CPU-s/GB"),
    ("S1", "1 KB in batches of 16 KB: MB/s"),
    ("S1", "1 KB in batches of 1 MB: CPU-s/GB"),
    ("S1", "1 KB in batches of 1 MB: MB/s"),
    ("S2", "all kept: CPU-s per million records"),
    ("S2", "all kept: records/s"),
    ("S2b", "produce: CPU-s/GB"),
    ("S2b", "produce: MB/s"),
    ("S3", "acks=all: produce p50, ms"),
    ("S3", "acks=all: produce p99, ms"),
    ("S3", "acks=all: produce p99.9, ms"),
    ("S3b", "acknowledgements/s"),
    ("S4", "librdkafka: CPU-s/GB"),
    ("S4", "librdkafka: MB/s"),
    ("S5", "delivered: CPU-s/GB"),
    ("S6", "catch-up, MB/s"),
    ("S6", "produce during the catch-up, ms: 99th percentile"),
    ("S7", "first write to each, s"),
    ("S7", "idle: resident, MB"),
    ("S7", "after a clean stop: every partition is served, s"),
    ("S8", "classic: all join, s"),
    ("S8", "consumer: all join, s"),
    ("S9", "commits (requests)/s"),
    ("S10", "transactions/s"),
    ("S11", "compaction, MB/s of input"),
    ("S12", "peak: MB/s"),
    (
        "S13",
        "start on an empty folder to the first acknowledged record, ms",
    ),
    (
        "S14",
        "start after kill -9 to the first acknowledged record, s",
    ),
    ("S15", "idle, MB"),
    ("S15", "peak, MB"),
    ("S16", "lz4, both: CPU-s/GB"),
    ("S16", "zstd, both: CPU-s/GB"),
];

const WIDTH: usize = 920;
const AXIS_LEFT: f64 = 430.0;
const AXIS_WIDTH: f64 = 420.0;
const TOP: usize = 76;
const ROW_HEIGHT: usize = 19;
const STYLE: &str = "svg{color:#1f2328;font:12px sans-serif}.back{fill:#fff}\
    .ahead{color:#0969da}.behind{color:#bc4c00}text,circle{fill:currentColor}\
    path,circle{stroke:currentColor;stroke-width:1.5}.behind circle{fill:none}\
    @media(prefers-color-scheme:dark){svg{color:#e6edf3}.back{fill:#0d1117}\
    .ahead{color:#58a6ff}.behind{color:#f0883e}}";

pub(super) struct Row {
    pub(super) id: &'static str,
    pub(super) name: &'static str,
    /// The minimum, median and maximum.
    pub(super) ratios: [f64; 3],
}

impl Row {
    /// Returns the ratios, inverted for costs, so that a larger value is always better.
    fn gains(&self) -> [f64; 3] {
        let is_rate = self.name.contains("MB/s") || self.name.ends_with("/s");
        let power = if is_rate { 1 } else { -1 };
        self.ratios.map(|ratio| ratio.powi(power).clamp(1e-4, 1e4))
    }
}

pub(super) fn draw(rows: &[Row]) -> String {
    let powers = || rows.iter().flat_map(Row::gains).map(f64::log10);
    let (low, high) = (
        powers().fold(0.0, f64::min).floor(),
        powers().fold(1.0, f64::max).ceil(),
    );
    let x = |gain: f64| (AXIS_LEFT + (gain.log10() - low) / (high - low) * AXIS_WIDTH).round();
    let height = TOP + rows.len() * ROW_HEIGHT;
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}'>\n<style>{STYLE}</style>\n\
         <rect class='back' width='100%' height='100%'/>\n\
         <text x='12' y='22' font-size='15'>Ottla beside Apache Kafka: times better</text>\n\
         <text x='12' y='42'><tspan class='ahead' fill='currentColor'>● Ottla is better</tspan>\
         <tspan class='behind' fill='currentColor' dx='14'>○ Kafka is better</tspan>\
         <tspan dx='14'>— spread of the pairs</tspan></text>\n"
    );
    for power in low as i32..=high as i32 {
        let gain = 10_f64.powi(power);
        let (at, opacity) = (x(gain), if power == 0 { 0.5 } else { 0.15 });
        svg += &format!(
            "<path d='M{at} 64V{height}' opacity='{opacity}'/>\
             <text x='{at}' y='58' text-anchor='middle'>{gain}×</text>\n"
        );
    }
    for (index, row) in rows.iter().enumerate() {
        let (y, gain) = (TOP + index * ROW_HEIGHT, row.gains()[1]);
        let [from, median, to] = row.gains().map(x);
        let class = if gain >= 1.0 { "ahead" } else { "behind" };
        let (id, name) = (row.id, row.name.replace('&', "&amp;").replace('<', "&lt;"));
        svg += &format!(
            "<g transform='translate(0 {y})'><text x='12' y='4'>{id}</text>\
             <text x='46' y='4'>{name}</text><path d='M12 9.5H908' opacity='.07'/>\
             <g class='{class}'><path d='M{from} 0H{to}'/>\
             <circle cx='{median}' r='4'/>\
             <text x='908' y='4' text-anchor='end'>{gain:.1}×</text></g></g>\n"
        );
    }
    svg + "</svg>\n"
}
