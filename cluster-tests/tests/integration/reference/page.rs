//! A page of the reference, and the Markdown of its tables.
//!
//! A generated part stands between `<!-- generated: NAME -->` and `<!-- end -->`. All else is written in the page.

use std::fs;
use std::path::PathBuf;

use super::in_repository;

const WRITE_VARIABLE: &str = "KOIOS_WRITE_REFERENCE";
const END: &str = "<!-- end -->";

/// The cells of a table row. The first one names the row.
pub type Row = Vec<String>;

/// A heading, and the beginnings of the names that stand below it.
pub type Group = (&'static str, &'static [&'static str]);

pub struct Page {
    path: PathBuf,
    stored: String,
    generated: String,
    /// Names of the rows whose last cell nobody has written yet.
    undescribed: Vec<String>,
}

impl Page {
    pub fn open(name: &str) -> Self {
        let path = in_repository("docs/reference").join(name);
        let stored = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{name}: {e}"));
        Self { path, generated: stored.clone(), stored, undescribed: Vec::new() }
    }

    /// The text before a generated part, the part, and the text after it.
    fn split<'a>(text: &'a str, part: &str) -> [&'a str; 3] {
        let marker = format!("<!-- generated: {part} -->\n");
        let begin = text.find(&marker).unwrap_or_else(|| panic!("the page lacks {marker}")) + marker.len();
        let end = begin + text[begin..].find(END).unwrap_or_else(|| panic!("{part} lacks {END}"));
        [&text[..begin], &text[begin..end], &text[end..]]
    }

    /// The rows that a part has in the file, with their headers.
    pub fn stored_rows(&self, part: &str) -> impl Iterator<Item = Vec<&str>> {
        let [_, text, _] = Self::split(&self.stored, part);
        let rows = text.lines().filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
        rows.map(|row| row.split(" | ").collect())
    }

    pub fn fill(&mut self, part: &str, text: &str) {
        let [before, _, after] = Self::split(&self.generated, part);
        self.generated = format!("{before}\n{}\n\n{after}", text.trim());
    }

    /// Fills a part with a table whose last column is written in the page, because the product has no full text for it.
    pub fn fill_described(&mut self, part: &str, header: &[&str], mut rows: Vec<Row>) {
        for row in &mut rows {
            let stored = self.stored_rows(part).find(|cells| cells[0] == row[0]);
            let description = stored.and_then(|cells| Some(cells.last()?.replace("\\|", "|")));
            let description = description.unwrap_or_default();
            if description.is_empty() {
                self.undescribed.push(row[0].clone());
            }
            row.push(description);
        }
        self.fill(part, &table(header, &rows));
    }

    /// Compares the file with what was generated. With `KOIOS_WRITE_REFERENCE` it writes the file instead.
    pub fn finish(self) {
        let Self { path, stored, generated, undescribed } = self;
        let name = path.file_name().unwrap().display();
        if std::env::var_os(WRITE_VARIABLE).is_some() {
            fs::write(&path, &generated).unwrap();
        } else {
            let only_in = |sign: &str, text: &str, other: &str| -> String {
                let lines = text.lines().filter(|line| !other.lines().any(|same| same == *line));
                lines.map(|line| format!("{sign} {line}\n")).collect()
            };
            assert!(
                stored == generated,
                "{name} is out of date:\n{}{}Write it again with\n  \
                 {WRITE_VARIABLE}=1 cargo test --workspace --test integration reference::",
                only_in("-", &stored, &generated),
                only_in("+", &generated, &stored),
            );
        }
        assert!(undescribed.is_empty(), "{name}: write the last cell of the rows {}", undescribed.join(", "));
    }
}

pub fn table(header: &[&str], rows: &[Row]) -> String {
    assert!(!rows.is_empty(), "the table {header:?} has no rows");
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(header.len()));
    for row in rows {
        let cells = Vec::from_iter(row.iter().map(|cell| cell.replace('|', "\\|")));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// One table for each group. A row goes to the group with the longest beginning of its name.
pub fn grouped_tables(groups: &[Group], header: &[&str], rows: &[Row]) -> String {
    let heading_of = |row: &Row| {
        let name = row[0].trim_start_matches('`');
        let all =
            groups.iter().flat_map(|(heading, starts)| starts.iter().map(move |start| (heading, start)));
        let best = all.filter(|(_, start)| name.starts_with(**start)).max_by_key(|(_, start)| start.len());
        *best.unwrap_or_else(|| panic!("no group takes {name}")).0
    };
    let section = |(heading, _): &Group| {
        let own = Vec::from_iter(rows.iter().filter(|row| heading_of(row) == *heading).cloned());
        format!("### {heading}\n\n{}\n", table(header, &own))
    };
    groups.iter().map(section).collect()
}

pub fn code(text: &str) -> String {
    format!("`{text}`")
}

pub fn code_list<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(texts.into_iter().map(|text| code(text.as_ref()))).join(", ")
}

/// Plain text as Markdown: flags, paths and words that Markdown would change become code.
pub fn markdown(text: &str) -> String {
    let mark = |word: &str| {
        let name = word.trim_start_matches('(').trim_end_matches(['.', ',', ':', ';', ')']);
        let is_name = name.starts_with("--") || name.starts_with('/') || name.contains(['_', '<', '*', '[']);
        if is_name { word.replacen(name, &code(name), 1) } else { word.to_owned() }
    };
    let parts = text.split('`').enumerate().map(|(at, part)| {
        if at % 2 == 1 { code(part) } else { Vec::from_iter(part.split(' ').map(mark)).join(" ") }
    });
    parts.collect()
}

#[test]
fn names_in_plain_text_become_code() {
    assert_eq!(markdown("As --a, in <b>/c (d_e). `f_g h`"), "As `--a`, in `<b>/c` (`d_e`). `f_g h`");
}

#[test]
fn descriptions_stay_and_new_rows_are_reported() {
    let with_rows =
        |rows: &str| format!("a\n<!-- generated: p -->\n\n| n | d |\n|---|---|\n{rows}\n{END}\nb");
    let stored = with_rows("| gone | x |\n| kept | y \\| z |\n");
    let mut page = Page { path: PathBuf::new(), generated: stored.clone(), stored, undescribed: Vec::new() };
    page.fill_described("p", &["n", "d"], vec![vec!["kept".into()], vec!["new".into()]]);
    assert_eq!(page.generated, with_rows("| kept | y \\| z |\n| new |  |\n"));
    assert_eq!(page.undescribed, ["new"]);
}
