//! The manual: its commands work as they are printed, its links lead somewhere, and its pages stay short.
//! `docs/internals/testing.md` says how code blocks are written.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use koios_cluster_tests::binary::koios;
use koios_testing::{require, require_namespaces};

use crate::tidy::{files, report, root};

const PAGE_WORDS_MAX: usize = 1500;
/// Folders of `docs` whose pages are read from top to bottom.
const GUIDES: [&str; 4] = ["start", "migrate", "use", "operate"];
/// Folders of `docs` whose pages are for looking things up, and may have any length.
const REFERENCES: [&str; 2] = ["reference", "internals/formats"];

#[test]
#[ignore = "needs root, prometheus, promtool, prometheus-alertmanager, prometheus-node-exporter, openssl, curl, python3"]
fn commands_work_as_printed() {
    require_namespaces(&["--net", "--mount", "--pid", "--fork"]);
    require(&["prometheus", "promtool", "prometheus-alertmanager", "amtool", "prometheus-node-exporter"]);
    require(&["openssl", "curl", "python3", "ip"]);
    let script = root().join("cluster-tests/scripts/manual.py");
    let output = Command::new("python3").arg(script).arg(koios()).output().expect("python3 runs");
    // The failed pages come first, because a log may show only the beginning of this message.
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{text}");
}

/// All Markdown files of the repository with their texts.
fn pages() -> BTreeMap<PathBuf, String> {
    let mut all = Vec::new();
    files(&root(), &mut all);
    all.push(koios_testing::data("README.md"));
    all.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("a page");
        (path.canonicalize().expect("a page"), text)
    };
    all.into_iter().map(read).collect()
}

/// The lines outside code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(text: &str) -> Vec<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut anchors = Vec::new();
    for (_, line) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let mut anchor = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let count = counts.entry(anchor.clone()).or_default();
        anchors.push(if *count == 0 { anchor } else { format!("{anchor}-{count}") });
        *count += 1;
    }
    anchors
}

/// The targets of the links in a line, except those to other sites.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target).filter(|target| !target.contains("://"))
}

/// The file that a link on a page leads to, if it exists, and the anchor.
fn resolve<'a>(page: &Path, link: &'a str) -> (Option<PathBuf>, Option<&'a str>) {
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let path = if file.is_empty() { page.to_owned() } else { page.parent().expect("a folder").join(file) };
    (path.canonicalize().ok(), anchor)
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let pages = pages();
    let mut broken = Vec::new();
    for (page, text) in &pages {
        for (number, line) in prose(text) {
            for link in links(line) {
                let exists = match resolve(page, link) {
                    (None, _) => false,
                    (Some(_), None) => true,
                    (Some(file), Some(anchor)) => {
                        pages.get(&file).is_some_and(|text| anchors(text).iter().any(|a| a == anchor))
                    }
                };
                if !exists {
                    broken.push(format!("{}:{number}: links to {link}, which is not there", page.display()));
                }
            }
        }
    }
    report(broken);
}

#[test]
fn pages_are_short_unless_they_are_references() {
    let pages = pages();
    let docs = root().join("docs");
    let is_reference = |page: &Path| REFERENCES.iter().any(|folder| page.starts_with(docs.join(folder)));
    let mut broken = Vec::new();
    for (page, text) in pages.iter().filter(|(page, _)| page.starts_with(&docs) && !is_reference(page)) {
        let words = text.split_whitespace().filter(|word| word.contains(char::is_alphanumeric)).count();
        if words > PAGE_WORDS_MAX {
            broken.push(format!("{}: {words} words, at most {PAGE_WORDS_MAX}", page.display()));
        }
    }
    report(broken);
}

#[test]
fn guides_are_in_the_index() {
    let pages = pages();
    let docs = root().join("docs");
    let index = docs.join("README.md");
    let listed: Vec<PathBuf> = links(&pages[&index]).filter_map(|link| resolve(&index, link).0).collect();
    let is_guide =
        |page: &Path| GUIDES.iter().any(|folder| page.parent() == Some(docs.join(folder).as_path()));
    let mut broken = Vec::new();
    for page in pages.keys().filter(|page| is_guide(page)) {
        if !listed.contains(page) {
            broken.push(format!("{}: docs/README.md does not list it", page.display()));
        }
    }
    report(broken);
}

#[test]
fn anchors_are_those_of_github() {
    let page = "# From 0.1.0\n```sh\n# a comment\n```\n## `koios.query`, TLS & more\n## From 0.1.0\n";
    assert_eq!(anchors(page), ["from-010", "koiosquery-tls--more", "from-010-1"]);
}
