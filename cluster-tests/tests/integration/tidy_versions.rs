//! No source names an earlier version of Koios, so that code for one cannot stay unnoticed.
//!
//! Stored data is migrated in one place, and peers are told apart by general means. What the previous release still needs
//! says "the previous release" in its comment, which is how it is found after the next one.

use koios_model::Regexp;

use super::tidy::{files, report, root};

/// The starts of the paths that may name one: the migration, and the readers of what a start cannot migrate.
const READERS: [&str; 6] = [
    "src/state/migration/",
    // Checkpoints, which also come from WAL archives.
    "src/storage/tsdb/src/wal/record.rs",
    "src/storage/tsdb/src/shard/replay_checkpoint.rs",
    // Objects in a shared bucket.
    "src/upload/wal-archive/src/archive_object.rs",
    "src/compaction/bucket-compaction/src/shared_bucket/released_deletions.rs",
    "src/compaction/bucket-compaction/src/shared_bucket/cleanup.rs",
];
/// Lines with one of these name a version of another program, or of its protocols.
const OF_OTHERS: [&str; 4] =
    ["versions of Prometheus", "versions of Thanos", "Remote-Read-Version", "RemoteWriteProtocol::V1"];

/// Matches a text that names an earlier version, by its number or in words.
fn pattern() -> Regexp {
    let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    let minors = Vec::from_iter((1..minor).map(|minor| minor.to_string())).join("|");
    let forms = [
        &format!(r"(^|[^\d.])0\.({minors})\.\d+($|[^\d.]|\.$|\.\D)|version[ _]0[._]({minors})\b"),
        r"(earlier|older|old|released|former|legacy)[ _](koios|versions?|releases?)(\b|_)",
        r"(released|legacy)[ _](peers?|nodes?|calls?)|mod legacy",
        r"\bversions[ _](without|up to|before)",
    ];
    Regexp::new(&format!("(?i).*({}).*", forms.join("|"))).unwrap()
}

/// The numbers of the lines that name an earlier version. The words may go on in the next line.
fn naming_lines(text: &str, pattern: &Regexp) -> Vec<usize> {
    let lines = Vec::from_iter(text.lines().map(|line| line.trim_start_matches([' ', '/', '!', '*'])));
    let names = |text: &str| pattern.is_match(text) && !OF_OTHERS.iter().any(|words| text.contains(words));
    let is_naming = |at: &usize| {
        let (line, next) = (lines[*at], lines.get(at + 1).unwrap_or(&""));
        names(line) || names(&format!("{line} {next}")) && !names(next)
    };
    (0..lines.len()).filter(is_naming).map(|at| at + 1).collect()
}

#[test]
fn only_the_migration_and_some_readers_name_earlier_versions() {
    let (root, pattern, mut paths) = (root(), pattern(), Vec::new());
    ["src", "actors", "proto/koios", "ui/src"].iter().for_each(|top| files(&root.join(top), &mut paths));
    paths.retain(|path| {
        path.extension().is_some_and(|end| ["rs", "proto", "ts", "tsx"].iter().any(|e| end == *e))
    });
    let mut found = Vec::new();
    for path in paths {
        let lines = naming_lines(&std::fs::read_to_string(&path).unwrap(), &pattern);
        let path = path.strip_prefix(&root).unwrap().display();
        found.extend(lines.iter().map(|line| format!("{path}:{line}: names an earlier version")));
    }
    let unused = READERS.iter().filter(|start| !found.iter().any(|line| line.starts_with(**start)));
    let unused = Vec::from_iter(unused.map(|start| format!("{start} needs no exception any more")));
    found.retain(|line| !READERS.iter().any(|start| line.starts_with(start)));
    report([found, unused].concat());
}

#[test]
fn numbers_and_words_are_found() {
    let pattern = pattern();
    for text in [
        "self.version != \"0.1.0\"",
        "// Up to 0.3.0.",
        "/// Nodes of earlier\n/// versions send none.",
        "fn an_older_release_is_read() {",
        "// Versions without this key lack it.",
    ] {
        assert_eq!(naming_lines(text, &pattern), [1], "{text}");
    }
    let harmless = "// 10.0.1.0 and 0.1.0.7\n// The previous release needs it.\n// Old versions of Thanos\nis_legacy_label_name";
    assert_eq!(naming_lines(harmless, &pattern), [0; 0]);
}
