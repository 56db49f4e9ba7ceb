//! How well a word matches search terms, from 0 to 1. A word that begins with a term scores 1.

/// Fuzzy matching takes quadratic time, so it looks only at this many characters. A substring is found anywhere.
const FUZZY_CHARS_MAX: usize = 1024;
const SUBSTRING_SCORE: f64 = 0.9;

#[derive(Clone, Copy)]
pub(super) enum Algorithm {
    /// The characters of the term occur in their order.
    Subsequence,
    /// The term is a substring or, if there is a threshold, similar.
    JaroWinkler,
}

pub(super) struct Scorer {
    terms: Vec<(String, Vec<char>)>,
    algorithm: Algorithm,
    threshold: f64,
    case_sensitive: bool,
}

impl Scorer {
    pub fn new(terms: &[&str], algorithm: Algorithm, threshold: f64, case_sensitive: bool) -> Self {
        let terms = terms.iter().filter(|term| !term.is_empty()).map(|&term| {
            let term = if case_sensitive { term.to_owned() } else { term.to_lowercase() };
            let chars = term.chars().take(FUZZY_CHARS_MAX + 1).collect();
            (term, chars)
        });
        Self { terms: terms.collect(), algorithm, threshold, case_sensitive }
    }

    /// An upper estimate of the comparisons that `score` makes.
    pub fn cost(&self, word: &str) -> usize {
        self.terms.iter().map(|(term, _)| word.len() * (word.len() + term.len())).sum()
    }

    /// The best score of all terms; `None` if none matches. Without terms, every word matches.
    pub fn score(&self, word: &str) -> Option<f64> {
        if self.terms.is_empty() {
            return Some(1.0);
        }
        let word = if self.case_sensitive { word } else { &word.to_lowercase() };
        let chars: Vec<char> = word.chars().take(FUZZY_CHARS_MAX).collect();
        let scores = self.terms.iter().filter_map(|(term, term_chars)| {
            let substring = || word.contains(term).then_some(SUBSTRING_SCORE);
            let is_enough = |score: &f64| *score >= self.threshold;
            match self.algorithm {
                _ if word.starts_with(term) => Some(1.0),
                Algorithm::Subsequence => {
                    subsequence(term_chars, &chars).or_else(substring).filter(is_enough)
                }
                Algorithm::JaroWinkler if self.threshold == 0.0 => substring(),
                Algorithm::JaroWinkler => {
                    substring().or_else(|| Some(jaro_winkler(term_chars, &chars)).filter(is_enough))
                }
            }
        });
        scores.max_by(f64::total_cmp)
    }
}

/// Prometheus' measure: the squared lengths of the runs of matched characters, less the skipped share of the word, of
/// which the end counts half; relative to a single run.
fn subsequence(term: &[char], word: &[char]) -> Option<f64> {
    let from = |mut at: usize| {
        let (mut squares, mut run) = (0, 0);
        for wanted in term {
            let gap = word[at..].iter().position(|c| c == wanted)?;
            run = if gap == 0 { run + 1 } else { 1 };
            squares += 2 * run - 1;
            at += gap + 1;
        }
        let skipped = (at - term.len()) as f64 + (word.len() - at) as f64 / 2.0;
        Some((f64::from(squares) - skipped / word.len() as f64) / term.len().pow(2) as f64)
    };
    (0..word.len()).filter(|at| word[*at] == term[0]).map_while(from).max_by(f64::total_cmp)
}

/// Jaro's similarity, raised by a tenth of the rest for each of the first four characters that agree.
fn jaro_winkler(a: &[char], b: &[char]) -> f64 {
    let window = (a.len().max(b.len()) / 2).saturating_sub(1);
    let mut is_taken = vec![false; b.len()];
    let mut common = Vec::new();
    for (i, c) in a.iter().enumerate() {
        if let Some(j) =
            (i.saturating_sub(window)..b.len().min(i + window + 1)).find(|j| !is_taken[*j] && b[*j] == *c)
        {
            is_taken[j] = true;
            common.push(c);
        }
    }
    if common.is_empty() {
        return 0.0;
    }
    let count = common.len() as f64;
    let of_b = b.iter().zip(is_taken).filter_map(|(c, is_taken)| is_taken.then_some(c));
    let transpositions = of_b.zip(common).filter(|(x, y)| x != y).count() as f64 / 2.0;
    let jaro = (count / a.len() as f64 + count / b.len() as f64 + 1.0 - transpositions / count) / 3.0;
    let prefix = a.iter().zip(b).take(4).take_while(|(x, y)| x == y).count();
    jaro + prefix as f64 * 0.1 * (1.0 - jaro)
}

#[cfg(test)]
mod tests {
    use super::Algorithm::{JaroWinkler, Subsequence};
    use super::*;

    #[test]
    fn scores_in_thousandths() {
        let long = "a".repeat(100_000) + "end";
        for (algorithm, threshold, term, word, want) in [
            (JaroWinkler, 0.5, "martha", "MARHTA", Some(961)),
            (JaroWinkler, 0.5, "dixon", "dicksonx", Some(813)),
            (JaroWinkler, 0.9, "dixon", "dicksonx", None),
            (JaroWinkler, 0.0, "martha", "marhta", None),
            (JaroWinkler, 1.0, "cpu", "node_cpu", Some(900)),
            (Subsequence, 1.0, "no", "node", Some(1000)),
            (Subsequence, 0.0, "öß", "Größe", Some(875)),
            (Subsequence, 0.0, "ab", "a_ab", Some(875)),
            (Subsequence, 0.0, "ad", "abcd", Some(375)),
            (Subsequence, 0.4, "ad", "abcd", None),
            (Subsequence, 0.0, "da", "abcd", None),
            (Subsequence, 0.0, "aend", &long, Some(900)),
            (Subsequence, 0.0, "", "any", Some(1000)),
        ] {
            let score = Scorer::new(&[term], algorithm, threshold, false).score(word);
            assert_eq!(score.map(|s| (s * 1000.0).round() as i32), want, "{term}");
        }
    }
}
