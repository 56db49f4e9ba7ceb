//! `koios check rules` and `koios test rules`, with the flags and exit codes of promtool.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use koios_model::Regexp;
use koios_rules::lint::{duplicate_rules, without_unknown_fields};
use koios_rules::unit_test::run_selected;
use koios_rules::{RuleText, UnitReport, read_rules};
use quick_xml::escape::escape;

/// promtool's exit code for files whose only faults are found by `--lint`.
pub(crate) const LINT_FAILED: u8 = 3;

#[derive(Args, Debug)]
pub struct CheckRulesArgs {
    /// What to look for besides errors.
    #[arg(long, value_delimiter = ',', default_value = "duplicate-rules", value_parser = ["all", "duplicate-rules", "none"])]
    lint: Vec<String>,
    /// Exit with code 3 if --lint finds something.
    #[arg(long)]
    lint_fatal: bool,
    /// Accept fields that only other programs know. A node refuses them.
    #[arg(long)]
    ignore_unknown_fields: bool,
    /// Files. Default: standard input.
    #[arg(default_value = "/dev/stdin", hide_default_value = true)]
    files: Vec<PathBuf>,
}

#[derive(Args, Debug)]
pub struct TestRulesArgs {
    /// Run only tests whose name contains a match of this regular expression. May be repeated.
    #[arg(long, value_name = "REGEX", value_parser = containing)]
    run: Vec<Regexp>,
    /// Also write the results to this file, as JUnit XML.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Has no effect: expected and actual results are always shown.
    #[arg(long = "diff")]
    _diff: bool,
    /// Files.
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

fn containing(text: &str) -> Result<Regexp, String> {
    Regexp::new(&format!(".*(?:{text}).*")).map_err(|e| e.to_string())
}

/// Checks rule files and prints the result for each.
pub fn check(args: &CheckRulesArgs) -> ExitCode {
    let (mut failed, mut linted) = (false, false);
    for path in &args.files {
        let groups = RuleText::read(path).and_then(|RuleText { file, text, .. }| {
            koios_rules::ignored_documents(&text).iter().for_each(|why| eprintln!("warning: {file}: {why}"));
            read_rules(&file, &if args.ignore_unknown_fields { without_unknown_fields(text) } else { text })
        });
        let Ok(groups) = groups.inspect_err(|why| eprintln!("error: {why}")) else {
            failed = true;
            continue;
        };
        println!(
            "{}: ok, {} rules found",
            path.display(),
            groups.iter().map(|g| g.rules.len()).sum::<usize>()
        );
        for (name, labels) in
            duplicate_rules(&groups).iter().filter(|_| args.lint.iter().all(|l| l != "none"))
        {
            eprintln!(
                "lint: {}: duplicate rule {name}{labels}. Their series can collide; give each a label of its own",
                path.display()
            );
            linted = true;
        }
    }
    if !failed && linted && args.lint_fatal { LINT_FAILED.into() } else { u8::from(failed).into() }
}

/// Runs test files and prints the failures.
pub fn test(args: &TestRulesArgs) -> ExitCode {
    let (mut passed, mut failed, mut suites) = (0, 0, String::new());
    for file in &args.files {
        let report =
            run_selected(file, &|name| args.run.is_empty() || args.run.iter().any(|r| r.is_match(name)));
        passed += report.passed;
        failed += report.failed.len();
        report.warnings.iter().for_each(|why| eprintln!("warning: {}: {why}", file.display()));
        report.failed.iter().for_each(|why| println!("{}: {why}", file.display()));
        suites += &junit_suite(file, &report);
    }
    println!("{passed} passed, {failed} failed");
    if let Some(path) = &args.junit
        && let Err(e) = std::fs::write(path, format!("<testsuites>\n{suites}</testsuites>\n"))
    {
        eprintln!("koios: --junit: cannot write {}: {e}", path.display());
        return ExitCode::FAILURE;
    }
    u8::from(failed > 0).into()
}

/// A file is one test case.
fn junit_suite(file: &Path, report: &UnitReport) -> String {
    let (name, failed) = (escape(file.to_string_lossy()), u8::from(!report.failed.is_empty()));
    let failures: String =
        report.failed.iter().map(|why| format!("<failure>{}</failure>", escape(why))).collect();
    format!(
        "<testsuite name=\"{name}\" tests=\"1\" failures=\"{failed}\"><testcase name=\"{name}\">{failures}</testcase></testsuite>\n"
    )
}
