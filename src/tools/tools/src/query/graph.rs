//! A graph of one series in one line of text.

use koios_model::timestamp::rfc3339;

const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Stands where all values are NaN or infinite.
const NO_NUMBER: char = '·';

/// The times of a graph, milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeAxis {
    pub start: i64,
    pub end: i64,
    pub step_ms: i64,
}

impl TimeAxis {
    /// No more columns than steps, because an empty column means missing samples.
    pub fn columns(&self, room: usize) -> usize {
        self.steps().min(room as i128).max(1) as usize
    }

    fn steps(&self) -> i128 {
        (i128::from(self.end) - i128::from(self.start)).max(0) / i128::from(self.step_ms.max(1)) + 1
    }

    /// The lowest level is the smallest value of the series, and the highest its largest. A column shows the sample
    /// that is farthest from the average, so that neither a short peak nor a short drop is hidden.
    pub fn draw(&self, samples: &[(i64, f64)], columns: usize) -> String {
        let finite = Vec::from_iter(samples.iter().map(|sample| sample.1).filter(|value| value.is_finite()));
        let low = finite.iter().copied().fold(f64::INFINITY, f64::min);
        let high = finite.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let average: f64 = finite.iter().map(|value| value / finite.len() as f64).sum();
        let distance = |value: f64| if value.is_finite() { (value - average).abs() } else { -1.0 };
        let mut shown: Vec<Option<f64>> = vec![None; columns];
        for (ms, value) in samples {
            let step = (i128::from(*ms) - i128::from(self.start)) / i128::from(self.step_ms.max(1));
            let column =
                &mut shown[(step * columns as i128 / self.steps()).clamp(0, columns as i128 - 1) as usize];
            if column.is_none_or(|other| distance(*value) > distance(other)) {
                *column = Some(*value);
            }
        }
        let level = |value: Option<f64>| match value {
            None => ' ',
            Some(value) if !value.is_finite() => NO_NUMBER,
            // A constant that is not zero should not look like zero.
            Some(value) if low == high => LEVELS[if value == 0.0 { 0 } else { 3 }],
            Some(value) => {
                LEVELS[(((value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0) * 7.0).round() as usize).min(7)]
            }
        };
        shown.into_iter().map(level).collect()
    }

    pub fn describe(&self) -> String {
        let time =
            |ms| rfc3339(ms).split('.').next().unwrap_or_default().trim_end_matches('Z').replace('T', " ");
        format!("{} to {} UTC", time(self.start), time(self.end))
    }
}

/// Four or more significant digits.
pub(super) fn short_number(value: f64) -> String {
    match value.abs() {
        size if !size.is_finite() || size == 0.0 => koios_model::format::float_f(value),
        size if !(1e-4..1e12).contains(&size) => format!("{value:.3e}"),
        size => {
            let text = format!("{value:.*}", (3 - size.log10().floor() as i32).max(0) as usize);
            if text.contains('.') {
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            } else {
                text
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(values: &[f64], room: usize) -> String {
        let axis = TimeAxis { start: 0, end: (values.len() as i64 - 1) * 10, step_ms: 10 };
        let samples = (0..).step_by(10).zip(values.iter().copied()).filter(|(_, value)| *value != -1.0);
        axis.draw(&Vec::from_iter(samples), axis.columns(room))
    }

    #[test]
    fn gaps_peaks_and_drops_are_seen() {
        assert_eq!(draw(&[0.0, 1.0, -1.0, 7.0, f64::NAN], 80), "▁▂ █·");
        assert_eq!(draw(&[1.0, 1.0, 1.0, 1.0, 0.0, 1.0, 1.0, f64::INFINITY, 1.0], 3), "█▁█");
        assert_eq!(draw(&[0.0, 0.0, 0.0, 0.0, 9.0, 0.0], 2), "▁█");
        assert_eq!((draw(&[5.0, 5.0], 9), draw(&[0.0], 9)), ("▄▄".to_owned(), "▁".to_owned()));
        assert_eq!(draw(&[f64::MIN, f64::MAX], 9), "▁█");
    }

    #[test]
    fn numbers_are_short() {
        let numbers = [0.0, 1.0, 100.0, 0.123456, -1234.56, 1e15, 2e-7, f64::INFINITY].map(short_number);
        assert_eq!(numbers, ["0", "1", "100", "0.1235", "-1235", "1.000e15", "2.000e-7", "+Inf"]);
    }
}
