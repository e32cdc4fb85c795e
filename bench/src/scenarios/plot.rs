//! Ratios and their aims on a logarithmic axis, as SVG. Costs are turned over, so that further
//! right is better in every row. It has a background of its own, to be read on any page.

use super::table::Aim;

const WIDTH: usize = 920;
const AXIS_LEFT: f64 = 430.0;
const AXIS_WIDTH: f64 = 420.0;
const TOP: usize = 76;
const ROW_HEIGHT: usize = 19;
const STYLE: &str = "svg{color:#1f2328;font:12px sans-serif}.back{fill:#fff}\
    .met{color:#0969da}.missed{color:#bc4c00}text,circle{fill:currentColor}\
    path,circle{stroke:currentColor;stroke-width:1.5}.missed circle{fill:none}\
    @media(prefers-color-scheme:dark){svg{color:#e6edf3}.back{fill:#0d1117}\
    .met{color:#58a6ff}.missed{color:#f0883e}}";

pub(super) struct Row {
    pub(super) id: &'static str,
    pub(super) name: &'static str,
    pub(super) aim: Aim,
    /// The least, the median and the most.
    pub(super) ratios: [f64; 3],
}

impl Row {
    /// The three ratios and the aim, as "times better".
    fn gains(&self) -> [f64; 4] {
        let [least, median, most] = self.ratios;
        let power = if self.aim.is_ceiling() { -1 } else { 1 };
        [least, median, most, self.aim.bound()].map(|ratio| ratio.powi(power).clamp(1e-4, 1e4))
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
         <text x='12' y='42'><tspan class='met' fill='currentColor'>● aim met</tspan>\
         <tspan class='missed' fill='currentColor' dx='14'>○ aim missed</tspan>\
         <tspan dx='14'>| aim</tspan><tspan dx='14'>— spread of the pairs</tspan></text>\n"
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
        let [from, median, to, aim] = row.gains().map(x);
        let class = if row.aim.is_met(&row.ratios) {
            "met"
        } else {
            "missed"
        };
        let (id, name) = (row.id, row.name.replace('&', "&amp;").replace('<', "&lt;"));
        svg += &format!(
            "<g transform='translate(0 {y})'><text x='12' y='4'>{id}</text>\
             <text x='46' y='4'>{name}</text><path d='M12 9.5H908' opacity='.07'/>\
             <path d='M{aim} -6v12'/><g class='{class}'><path d='M{from} 0H{to}'/>\
             <circle cx='{median}' r='4'/>\
             <text x='908' y='4' text-anchor='end'>{gain:.1}×</text></g></g>\n"
        );
    }
    svg + "</svg>\n"
}
