//! The figures of one run of a part, and how figures are summarised and printed.

/// Samples by the name of their figure, in the order of each figure's first sample.
#[derive(Default)]
pub(crate) struct Report(Vec<(String, Vec<f64>)>);

impl Report {
    pub(crate) fn add(&mut self, figure: &str, value: f64) {
        match self.0.iter_mut().find(|(name, _)| name == figure) {
            Some((_, samples)) => samples.push(value),
            None => self.0.push((figure.to_owned(), vec![value])),
        }
    }

    /// Returns each figure with the median of its samples.
    pub(crate) fn medians(&self) -> impl Iterator<Item = (&str, f64)> {
        let all = self.0.iter();
        all.filter_map(|(name, samples)| Some((name.as_str(), median(samples)?)))
    }
}

/// Formats a figure briefly. The measurements are not accurate to more than three significant
/// digits.
pub(crate) fn short(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 || size.fract() == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        count if count % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

/// Returns the minimum, median and maximum.
fn spread(samples: &[f64]) -> Option<[f64; 3]> {
    let all = || samples.iter().copied();
    Some([
        all().reduce(f64::min)?,
        median(samples)?,
        all().reduce(f64::max)?,
    ])
}

/// Formats the median, and the range if the samples differ.
pub(crate) fn cell(samples: &[f64]) -> String {
    match spread(samples).map(|three| three.map(short)) {
        None => "-".to_owned(),
        Some([least, median, most]) if least == most => median,
        Some([least, median, most]) => format!("{median} ({least}–{most})"),
    }
}
