//! The project's rules for log lines, checked in the sources: see `docs/operate/logs-and-traces.md`.

use super::tidy::report;
use super::tidy_structure::product_sources;

/// What is wrong with the arguments of a call that logs.
fn fault(arguments: &str) -> Option<&'static str> {
    let parts = Vec::from_iter(arguments.split('"'));
    let (code, texts) =
        (String::from_iter(parts.iter().step_by(2).copied()), parts.iter().skip(1).step_by(2));
    let mut fields = code.split(',').map(str::trim);
    // Lines of a long text are joined.
    let text = String::from_iter(texts.flat_map(|text| text.split("\\\n").map(str::trim_start)));
    let after_numbers =
        || text.split("} ").skip(1).filter_map(|rest| rest.split([' ', ',', '.', ':', ';']).next());
    if fields.clone().any(|field| field.starts_with('?') || field.contains("= ?")) || text.contains("?}") {
        Some("has the debug form of a value: write words, or implement Display")
    } else if fields
        .any(|field| ["ts", "level", "msg"].contains(&field.split(' ').next().unwrap_or_default()))
    {
        Some("has a key that every line has: choose another")
    } else if text.contains("  ") || text.contains("\\n") || text.contains("\\t") {
        Some("has a table or several lines: use fields")
    } else if after_numbers()
        .any(|word| "blocks files jobs nodes peers rules samples targets".split(' ').any(|w| w == word))
    {
        Some("can say \"1 targets\": use a field, or koios_model::format::counted")
    } else {
        None
    }
}

#[test]
fn log_lines_are_plain() {
    let (mut broken, mut calls) = (Vec::new(), 0);
    for (path, text) in product_sources() {
        for (at, name) in ["debug!(", "info!(", "warn!(", "error!(", "log_state!("]
            .into_iter()
            .flat_map(|name| text.match_indices(name))
        {
            let (rest, mut depth) = (&text[at + name.len()..], 1);
            let end = rest.find(|c| {
                depth += i32::from(c == '(') - i32::from(c == ')');
                depth == 0
            });
            let line = text[..at].lines().count();
            broken.extend(fault(&rest[..end.unwrap_or(0)]).map(|why| format!("{path}:{line}: {why}")));
            calls += 1;
        }
    }
    assert!(calls > 200, "only {calls} calls were found");
    report(broken);
}

#[test]
fn faults_of_log_lines_are_found() {
    for bad in
        ["?why, \"a\"", "err = ?why", "\"{why:?}\"", "level = 3, \"a\"", "\"a   b\"", "\"has {n} targets.\""]
    {
        assert!(fault(bad).is_some(), "{bad}");
    }
    assert_eq!(fault("targets = n, \"is {name} down? \\\n      Check it\""), None);
}
