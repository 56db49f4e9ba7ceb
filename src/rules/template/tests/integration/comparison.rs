//! The same templates in Prometheus and here: results and error texts must be equal.
//!
//! The cases use only what Prometheus 2.42 and 3 have in common.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use koios_testing::require;
use serde_json::{Value, json};

use crate::{EXTERNAL_URL, LIBRARY, PARAMS, alert, cases, console};

/// Runs promtool beside a rule file with the alert `A<i>` for each template.
fn promtool(dir: &Path, templates: &[String], arguments: [&str; 3]) -> String {
    let rule = |(i, text)| json!({"alert": format!("A{i}"), "expr": "load", "annotations": {"text": text}});
    let rules: Value = templates.iter().enumerate().map(rule).collect();
    fs::write(dir.join("rules.yml"), json!({"groups": [{"name": "g", "rules": rules}]}).to_string()).unwrap();
    let output = Command::new("promtool").args(arguments).current_dir(dir).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Every verb and every function for numbers, with values of all kinds.
fn number_cases() -> Vec<String> {
    let floats = "0.0 -0.0 0.5 2.5 -1.0 0.000012345 0.99999 59.99 60.0 999.95 1024.0 -3661.5 86400.0 1234567.0 1e-30 1.7e9";
    let others = r#"0 7 -255 1e21 "héllo" "" true nil $externalLabels"#;
    let verbs = "v d s q t f e g E G T 5v -8v 08v .2v .0f .2f 8.3f -8.1f 08.2f +.1f .3e .1g .4g .10g #.4g #.0f 5d 05d .3d .2s 7s";
    let all = |values: &str, call: String| {
        values.split(' ').map(|v| format!("{{{{{call} {v}}}}}|")).collect::<String>()
    };
    let printed =
        verbs.split(' ').map(|verb| all(&format!("{floats} {others}"), format!("printf \"%{verb}\"")));
    let humanized = ["", "1024", "Duration", "Percentage", "Timestamp"]
        .map(|kind| all(&format!(r#"{floats} 12 "1500" "NaN" "+Inf" "-Inf""#), format!("humanize{kind}")));
    printed.chain(humanized).collect()
}

#[test]
#[ignore = "needs promtool"]
fn alerts_expand_as_in_promtool() {
    require(&["promtool"]);
    let templates = [cases(include_str!("../cases/alerts.txt")), number_cases()].concat();
    let expectation = |(i, text): (usize, &String)| {
        let name = format!("A{i}");
        let text = alert(&name, text).unwrap_or_else(|e| format!("<error expanding template: {e}>"));
        let labels = json!({"instance": "db1.example.org:9100", "job": "nöde"});
        json!({"alertname": name, "eval_time": "0s", "exp_alerts": [{"exp_labels": labels, "exp_annotations": {"text": text}}]})
    };
    let series = [
        ("load{instance='db1.example.org:9100',job='nöde'}", "1234.5678"),
        ("disk{device='c'}", "1"),
        ("disk{device='a'}", "2.5"),
        ("disk{device='b'}", "3000000"),
    ];
    let test = json!({"rule_files": ["rules.yml"], "tests": [{
        "interval": "1m",
        "external_labels": {"site": "north"},
        "external_url": EXTERNAL_URL,
        "input_series": series.map(|(series, values)| json!({"series": series, "values": values})),
        "alert_rule_test": templates.iter().enumerate().map(expectation).collect::<Value>(),
    }]});
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("test.yml"), test.to_string()).unwrap();
    let report = promtool(dir.path(), &templates, ["test", "rules", "test.yml"]);
    assert!(report.contains("SUCCESS"), "`exp` is from Koios, `got` from promtool:\n{report}");
}

#[test]
#[ignore = "needs promtool"]
fn syntax_errors_are_those_of_promtool() {
    require(&["promtool"]);
    let (dir, templates) = (tempfile::tempdir().unwrap(), cases(include_str!("../cases/syntax_errors.txt")));
    let report = promtool(dir.path(), &templates, ["check", "rules", "rules.yml"]);
    let mut different = Vec::new();
    for (i, text) in templates.iter().enumerate() {
        let ours = alert(&format!("A{i}"), text).expect_err(text);
        let theirs = report.lines().find(|line| line.contains(&format!("__alert_A{i}:"))).unwrap_or_default();
        if !theirs.ends_with(ours.cause()) {
            different.push(format!("{text}\n  {ours}\n  {theirs}"));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn get(url: &str) -> String {
    let params =
        PARAMS.iter().flat_map(|(name, value)| ["--data-urlencode".to_owned(), format!("{name}={value}")]);
    String::from_utf8(Command::new("curl").args(["-sG", url]).args(params).output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "needs prometheus, curl"]
fn consoles_are_escaped_as_in_prometheus() {
    require(&["prometheus", "curl"]);
    let (dir, page) = (tempfile::tempdir().unwrap(), include_str!("../cases/console.html"));
    for (name, text) in [("a.lib", LIBRARY), ("page.html", page), ("empty.yml", "")] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let flags = format!(
        "--config.file=empty.yml --storage.tsdb.path=data --web.console.templates=. --web.console.libraries=. \
         --web.listen-address={address} --web.external-url={EXTERNAL_URL}"
    );
    let child =
        Command::new("prometheus").args(flags.split(' ')).current_dir(&dir).stderr(Stdio::null()).spawn();
    let _prometheus = Prometheus(child.unwrap());
    let is_ready = |_| {
        std::thread::sleep(Duration::from_millis(200));
        get(&format!("http://{address}/prefix/-/ready")).contains("Ready")
    };
    assert!((0..600).any(is_ready), "Prometheus did not start");
    let (ours, theirs) =
        (console("page.html", page).unwrap(), get(&format!("http://{address}/prefix/consoles/page.html")));
    let different: Vec<_> = ours.lines().zip(theirs.lines()).filter(|(a, b)| a != b).collect();
    assert!(ours == theirs, "{different:#?}");
}
