//! `command-line.md`: from the help of all commands, and from the environment variables in the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::{NodeSpec, binary, scratch};

use super::literals;
use super::page::{Page, Row, code, markdown, table};
use crate::tidy_structure::product_sources;

/// Beginnings of texts in the sources that look like environment variables, and that a release build does not read.
const NOT_VARIABLES: [&str; 12] = [
    "ONE_TO_ONE_NAT",
    "ALERTS_",
    "CARGO_",
    "KOIOS_ADOPT_",
    "KOIOS_CRASH_",
    "KOIOS_PANIC_",
    "KOIOS_REVISION",
    "KOIOS_STOP_",
    "NODE_DIR",
    "SERVER_NOT_FOUND",
    "TLS_",
    "USER_DOMAIN",
];

/// What `--help` prints for one command.
#[derive(Default)]
struct Help {
    about: String,
    usage: String,
    subcommands: Vec<String>,
    /// Flags and arguments as they are written, each with its text and its heading.
    flags: Vec<(String, String, String)>,
}

impl Help {
    fn of(command: &str) -> Self {
        let mut koios = Command::new(binary::koios());
        // The help shows the name of the program, and the values of variables that are set.
        koios.arg0("koios").env_clear().env("COLUMNS", "10000");
        let output = koios.args(command.split(' ').skip(1)).arg("--help").output().unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout).unwrap();
        let (about, rest) = text.split_once("Usage: ").expect(command);
        let mut lines = rest.lines().take_while(|line| *line != "Examples:");
        let mut help = Self { about: about.trim().to_owned(), ..Self::default() };
        help.usage = Vec::from_iter(lines.by_ref().map(str::trim).take_while(|l| !l.is_empty())).join("\n");
        let mut section = "";
        for line in lines.filter(|line| !line.trim().is_empty()) {
            if line.starts_with(' ') {
                help.add_line(section, line);
            } else {
                section = line;
            }
        }
        help.subcommands.retain(|name| name != "help");
        help.flags.retain(|(flag, ..)| !flag.contains("--help"));
        help
    }

    /// Clap indents an entry by two or six spaces, and the further lines of its text by more.
    fn add_line(&mut self, section: &str, line: &str) {
        let is_entry = line.len() - line.trim_start().len() <= 6;
        let (name, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        if section == "Commands:" {
            self.subcommands.extend(is_entry.then(|| name.to_owned()));
        } else if is_entry {
            let heading = section.trim_end_matches(':').replace("Options", "General flags");
            self.flags.push((name.to_owned(), text.trim().to_owned(), heading));
        } else if let Some((_, text, _)) = self.flags.last_mut() {
            // Values that have a text of their own are a list below that of the flag.
            let more = match line.trim().strip_prefix("- ").and_then(|item| item.split_once(':')) {
                Some((value, meaning)) => format!(" `{value}`: {}.", meaning.trim()),
                None if line.trim() == "Possible values:" => ".".to_owned(),
                None => format!(" {}", line.trim()),
            };
            text.push_str(&more);
        }
    }

    /// The rows of the flags. Adds the variables that they name, each with its flag.
    fn rows(&self, variables: &mut BTreeMap<String, String>) -> Vec<Row> {
        let row = |(flag, text, _): &(String, String, String)| {
            let mut text = text.clone();
            let [variable, default, values] =
                ["env", "default", "possible values"].map(|name| take_note(&mut text, name));
            let mut meaning = sentence(&text);
            if let Some(values) = values.filter(|values| values != "true, false") {
                meaning += &format!(" One of {}.", code(&values.replace(", ", "`, `")));
            }
            if let Some(default) = default.filter(|default| default != "\"\"") {
                meaning += &format!(" Default: {}.", code(default.trim_matches('"')));
            }
            if let Some(variable) = variable {
                let name = flag.split([' ', '[']).next().unwrap();
                variables.entry(variable.trim_end_matches('=').to_owned()).or_insert_with(|| code(name));
            }
            vec![code(flag), meaning.trim().to_owned()]
        };
        self.flags.iter().map(row).collect()
    }
}

/// Removes a note such as `[default: 5m]` from the text of a flag, and returns its value.
fn take_note(text: &mut String, name: &str) -> Option<String> {
    let (before, rest) = text.split_once(&format!("[{name}: "))?;
    let (value, after) = rest.split_once("] ").or_else(|| rest.rsplit_once(']'))?;
    let value = value.to_owned();
    *text = format!("{before}{after}");
    Some(value)
}

/// Clap removes the last full stop of a text.
fn sentence(text: &str) -> String {
    let text = text.trim().trim_end_matches('.');
    if text.is_empty() { String::new() } else { markdown(&format!("{text}.")) }
}

/// The commands below this one that have no subcommands themselves.
fn commands_below(command: &str, help: &Help) -> Vec<(String, Help)> {
    let below = |name: &String| {
        let command = format!("{command} {name}");
        let help = Help::of(&command);
        if help.subcommands.is_empty() { vec![(command, help)] } else { commands_below(&command, &help) }
    };
    help.subcommands.iter().flat_map(below).collect()
}

/// The names for `--enable-feature`, which a node lists when it refuses another one.
fn features() -> Vec<Row> {
    let root = scratch();
    let spec = NodeSpec::new("n0", root.path()).arg("--enable-feature=unknown");
    let (_, log) = spec.run_to_end(Duration::from_secs(60));
    let list = log.lines().find_map(|line| line.split_once("Known features: ")).expect(&log).1;
    BTreeSet::from_iter(list.split(", ")).into_iter().map(|name| vec![code(name)]).collect()
}

fn variables_in_sources() -> BTreeSet<String> {
    let in_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let is_variable = |name: &String| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.contains('_')
            && !name.ends_with('_')
            && !NOT_VARIABLES.iter().any(|start| name.starts_with(start))
    };
    product_sources().flat_map(|(_, text)| literals(&text, in_name)).filter(is_variable).collect()
}

#[test]
fn the_page_has_every_command_flag_and_variable() {
    let (mut page, node, mut variables) = (Page::open("command-line.md"), Help::of("koios"), BTreeMap::new());
    let flags = Vec::from_iter(node.flags.iter().map(|flag| &flag.2).zip(node.rows(&mut variables)));
    let group = |flags: &[(&String, Row)]| {
        let rows = Vec::from_iter(flags.iter().map(|(_, row)| row.clone()));
        format!("### {}\n\n{}\n", flags[0].0, table(&["flag", "meaning"], &rows))
    };
    page.fill("flags", &String::from_iter(flags.chunk_by(|a, b| a.0 == b.0).map(group)));
    page.fill_described("features", &["feature", "effect"], features());

    let (mut overview, mut sections) = (Vec::new(), String::new());
    for (command, help) in commands_below("koios", &node) {
        let link = format!("[`{command}`](#{})", command.replace(' ', "-"));
        let summary = help.about.lines().next().unwrap_or_default();
        overview.push(vec![link, sentence(summary.split(". ").next().unwrap_or_default())]);
        let about = Vec::from_iter(help.about.split("\n\n").map(sentence)).join("\n\n");
        sections += &format!("### {command}\n\n{about}\n\n```text\n{}\n```\n\n", help.usage);
        if !help.flags.is_empty() {
            sections += &(table(&["argument", "meaning"], &help.rows(&mut variables)) + "\n");
        }
    }
    page.fill("commands", &format!("{}\n{sections}", table(&["command", "purpose"], &overview)));

    let others = variables_in_sources().into_iter().filter(|name| !variables.contains_key(name));
    let others = others.map(|name| vec![code(&name)]).collect();
    page.fill_described("other variables", &["variable", "meaning"], others);
    let rows = Vec::from_iter(variables.into_iter().map(|(name, flag)| vec![code(&name), flag]));
    page.fill("variables", &table(&["variable", "flag"], &rows));
    page.finish();
}
