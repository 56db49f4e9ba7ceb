//! The bounds of buckets as text. The histograms of a family mostly have the same ones.

/// Positions that are remembered. Later ones share the last entry.
const POSITIONS_MAX: usize = 256;

/// The last bound at each position of a histogram or summary, with its text.
pub struct BoundTexts {
    format: fn(f64) -> String,
    last: Vec<Option<(u64, String)>>,
}

impl BoundTexts {
    /// Knows no bound yet.
    pub fn new(format: fn(f64) -> String) -> Self {
        Self { format, last: Vec::new() }
    }

    /// The text of a bound. Any position gives the same one.
    #[inline]
    pub fn get(&mut self, position: usize, bound: f64) -> &str {
        let at = position.min(POSITIONS_MAX);
        if at >= self.last.len() {
            self.last.resize(at + 1, None);
        }
        self.last[at].take_if(|(bits, _)| *bits != bound.to_bits());
        &self.last[at].get_or_insert_with(|| (bound.to_bits(), (self.format)(bound))).1
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn another_bound_at_a_position_has_its_own_text() {
        let mut texts = super::BoundTexts::new(crate::format::float_f);
        let all = [(1, 0.0), (1, -0.0), (0, 0.0), (1, 2.5), (1, 2.5), (1000, 3.0), (1001, 4.0)];
        assert_eq!(all.map(|(at, bound)| texts.get(at, bound).to_owned()).join(" "), "0 -0 0 2.5 2.5 3 4");
    }
}
