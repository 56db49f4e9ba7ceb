//! Fits text and tables to a width. Nothing is cut off. Pure.

use std::collections::HashSet;

use console::measure_text_width;

/// Breaks a line between words. It goes on below its last column, if that begins in the first half.
pub(crate) fn wrap(line: &str, width: usize) -> String {
    if measure_text_width(line) <= width {
        return line.to_owned();
    }
    let starts = line
        .rmatch_indices("  ")
        .map(|(at, _)| measure_text_width(&line[..line.len() - line[at..].trim_start().len()]));
    let indent = starts.filter(|start| *start <= width / 2).max().unwrap_or(0);
    let (mut out, mut used) = (String::new(), 0);
    for word in line.split_inclusive(' ') {
        if word != " " && used > indent && used + measure_text_width(word.trim_end()) > width {
            out = format!("{}\n{:indent$}", out.trim_end(), "");
            used = indent;
        }
        out += word;
        used += measure_text_width(word);
    }
    out.trim_end().to_owned()
}

/// Prints the columns of a wide table in several tables, and wraps other lines. A table is a run of lines with the same
/// indent, whose columns are two spaces apart.
pub(crate) fn fit(text: &str, width: usize) -> String {
    let shape = |line: &str| line.trim().contains("  ").then(|| line.len() - line.trim_start().len());
    let lines = Vec::from_iter(text.lines().map(str::trim_end));
    let blocks = lines.chunk_by(|a, b| shape(a).is_some() && shape(a) == shape(b));
    blocks.flat_map(|block| split_table(block, width)).map(|line| wrap(&line, width) + "\n").collect()
}

/// Each part begins with the columns that tell the rows apart.
fn split_table(lines: &[&str], width: usize) -> Vec<String> {
    let rows = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.chars())));
    let end = rows.iter().map(Vec::len).max().unwrap_or(0) + 2;
    let is_blank = |at: usize| rows.iter().all(|row| row.get(at).is_none_or(|c| *c == ' '));
    let indent = (0..end).find(|at| !is_blank(*at)).unwrap_or(0);
    let starts =
        Vec::from_iter((indent + 2..end).filter(|at| is_blank(at - 2) && is_blank(at - 1) && !is_blank(*at)));
    let cells = |row: &[char], from: usize, to: usize| String::from_iter(row.iter().take(to).skip(from));
    let is_key =
        |to: &usize| rows.iter().map(|row| cells(row, 0, *to)).collect::<HashSet<_>>().len() == rows.len();
    let mut keys = starts.iter().copied().take_while(|to| *to <= width * 3 / 4);
    // Rows that look alike still have the same order in each part.
    let key = keys.clone().find(is_key).or_else(|| keys.next());
    if rows.len() == 1 || starts.is_empty() || end - 2 <= width {
        return lines.iter().map(ToString::to_string).collect();
    }
    let Some(key) = key else {
        // The first column leaves no room, so it gets lines of its own.
        let both = |row: &Vec<char>| {
            [
                cells(row, 0, starts[0]).trim_end().to_owned(),
                " ".repeat(indent + 4) + &cells(row, starts[0], end),
            ]
        };
        return rows.iter().flat_map(both).collect();
    };
    let (mut out, mut from) = (Vec::new(), key);
    while from < end {
        let mut ends = starts.iter().copied().chain([end]).filter(|to| *to > from);
        let first = ends.next().unwrap_or(end);
        let to = ends.take_while(|to| key + to - from - 2 <= width).last().unwrap_or(first);
        out.extend((from > key).then(String::new));
        let shown = rows.iter().filter(|row| from == key || row.len() > from);
        out.extend(shown.map(|row| (cells(row, 0, key) + &cells(row, from, to)).trim_end().to_owned()));
        from = to;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_between_words_and_keep_their_column() {
        assert_eq!(wrap("aa bb cc dddddd e", 5), "aa bb\ncc\ndddddd\ne");
        assert_eq!(wrap("ok  aa bb cc", 9), "ok  aa bb\n    cc");
    }

    #[test]
    fn a_wide_table_repeats_its_first_column() {
        let text = "title\nID  FROM  UNTIL  MARK\na   1     2 h    x\nb   3     4      y\n";
        assert_eq!(fit(text, 21), text);
        assert_eq!(
            fit(text, 15),
            "title\nID  FROM  UNTIL\na   1     2 h\nb   3     4\n\nID  MARK\na   x\nb   y\n"
        );
    }

    #[test]
    fn tables_without_a_short_key_keep_their_columns() {
        assert_eq!(
            fit("metric            n  share\nvery_long_metric  7  50%", 20),
            "metric\n    n  share\nvery_long_metric\n    7  50%\n"
        );
        assert_eq!(
            fit("a  same-value  1\na  same-value  2", 14),
            "a  same-value\na  same-value\n\na  1\na  2\n"
        );
    }
}
