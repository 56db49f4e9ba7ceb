//! `-h`, `--help`, `version`, `completion` and `man`. All come from the one definition of the command line.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Command};
use clap_complete::Shell;

use crate::{ToolResult, output};

/// The headings of `--help`, each with the beginnings of the names of its flags. The longest beginning counts.
const FLAG_GROUPS: &[(&str, &str)] = &[
    ("Cluster flags", "cluster. join node. roles zone"),
    ("HTTP flags", "web."),
    ("gRPC flags", "grpc"),
    (
        "Storage flags",
        "storage. objstore. consistency- ignore-deletion- index-cache- max-time min-time selector.",
    ),
    ("Compaction flags", "compact. deduplication. delete-delay downsampling. retention."),
    ("Query flags", "query no-query labels. store.limits."),
    ("Endpoint flags", "endpoint grpc-client- store.sd-"),
    ("Rule and alert flags", "rule alert eval- query.config query.http-method query.sd-files"),
    ("Remote write flags", "receive. remote-write. tsdb.max-exemplars tsdb.out-of-order."),
    ("Kubernetes flags", "kubernetes."),
    ("Tenant flags", "tenants."),
    ("Sidecar flags", "prometheus. reloader. shipper. tsdb."),
];
const OTHER_FLAGS: &str = "General flags";

/// The lines of commands in `-h`. Commands that are not named here stand in the last one.
const COMMAND_GROUPS: &[(&str, &str)] = &[
    ("Try and diagnose", "demo doctor debug bench"),
    ("Use a cluster", "query cluster rules unused-metrics import export compare"),
    ("Check files", "check test promql"),
    ("Work on files", "tsdb bucket certs"),
    ("Other", ""),
];

/// The flags of `-h`, with texts that fit into a line.
const USUAL_FLAGS: &[(&str, &str)] = &[
    ("config.file", "A prometheus.yml"),
    ("join", "Another node of the cluster. Repeatable"),
    ("storage.path", "Data directory [default: ./data]"),
    ("objstore.config-file", "A bucket for long-term storage"),
    ("web.listen-address", "API and pages [default: 0.0.0.0:9090]"),
    ("zone", "Copies of data go to different zones"),
];

/// Columns by which clap indents the text of a flag, and at most that of a command.
const FLAG_INDENT: usize = 10;
const COMMAND_INDENT: usize = 22;

/// Puts the flags of a node into groups. If `args` ask for help, it also fits that to the screen.
pub fn arrange(definition: Command, args: &[OsString]) -> Command {
    let with_heading = |arg: &Arg| (heading(arg.get_long().unwrap_or_default()), arg.get_id().clone());
    let mut flags = Vec::from_iter(definition.get_arguments().map(with_heading));
    flags.sort_by_key(|(heading, _)| FLAG_GROUPS.iter().position(|group| group.0 == *heading));
    // `mut_arg` moves a flag to the end, and the groups stand in the order of their first flags.
    let mut command = flags
        .into_iter()
        .fold(definition, |command, (heading, id)| command.mut_arg(id, |arg| arg.help_heading(heading)));
    let has = |word: &str| args.iter().any(|arg| arg == word);
    if has("-h") {
        command = command.clone().override_help(short_help(&command));
    }
    match output::terminal_width().filter(|_| has("-h") || has("--help") || has("help")) {
        Some(width) => wrapped(command, width.clamp(60, 120)),
        None => command,
    }
}

fn heading(flag: &str) -> &'static str {
    let all = FLAG_GROUPS
        .iter()
        .flat_map(|(heading, starts)| starts.split(' ').map(move |start| (*heading, start)));
    let best = all.filter(|(_, start)| flag.starts_with(start)).max_by_key(|(_, start)| start.len());
    best.map_or(OTHER_FLAGS, |(heading, _)| heading)
}

/// At most 24 lines of 80 columns.
fn short_help(command: &Command) -> String {
    let mut text = format!(
        "{}\n\nUsage: koios [FLAGS]    runs a node; no flag is required\n       koios COMMAND    try `koios demo`\n\nUsual flags:\n",
        command.get_about().unwrap_or_default()
    );
    for (name, meaning) in USUAL_FLAGS {
        let arg = command.get_arguments().find(|arg| arg.get_long() == Some(name));
        let value =
            arg.and_then(Arg::get_value_names).and_then(<[_]>::first).map_or("", |name| name.as_str());
        text += &format!("  {:<31}{meaning}\n", format!("--{name}={value}"));
    }
    text += "\nCommands:\n";
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let mut left = Vec::from_iter(visible.map(Command::get_name).chain(["help"]));
    for (heading, names) in COMMAND_GROUPS {
        let mut own = Vec::from_iter(names.split(' ').filter(|name| left.contains(name)));
        left.retain(|name| !own.contains(name));
        if names.is_empty() {
            own.append(&mut left);
        }
        text += &format!("  {heading:<19}{}\n", own.join(", "));
    }
    text + "\n`koios --help` lists all flags. `koios help COMMAND` explains a command.\n"
}

/// Breaks all texts at words, which clap does only with a further library.
fn wrapped(command: Command, width: usize) -> Command {
    let about = command.get_about().map(|about| wrap(&about.to_string(), width - COMMAND_INDENT));
    let command = command.mut_subcommands(|sub| wrapped(sub, width)).mut_args(|arg| {
        let text = arg.get_help().map(ToString::to_string).unwrap_or_default();
        // Clap adds the default and the variable behind the text.
        let has_notes = arg.get_env().is_some() || !arg.get_default_values().is_empty();
        let end = if has_notes && text.len() > width / 2 { "\n" } else { "" };
        arg.help(wrap(&text, width - FLAG_INDENT) + end).next_line_help(true)
    });
    about.into_iter().fold(command, Command::about)
}

fn wrap(text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + 1 + word.len() <= width) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

pub(crate) fn version(definition: &Command) -> ToolResult<bool> {
    print!("{}", definition.render_version());
    Ok(true)
}

pub(crate) fn completion(definition: &Command, shell: Shell) -> ToolResult<bool> {
    clap_complete::generate(shell, &mut definition.clone(), definition.get_name(), &mut output::Printer);
    Ok(true)
}

pub(crate) fn man(definition: &Command, directory: Option<&Path>) -> ToolResult<bool> {
    match directory {
        None => clap_mangen::Man::new(definition.clone()).render(&mut output::Printer)?,
        Some(dir) => std::fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(definition.clone(), dir))
            .map_err(|e| format!("cannot write to {}: {e}", dir.display()))?,
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_beginning_decides_the_group() {
        assert_eq!(
            ["grpc.listen-address", "grpc-client-tls-ca", "new"].map(heading),
            ["gRPC flags", "Endpoint flags", OTHER_FLAGS]
        );
    }

    #[test]
    fn lines_break_between_words() {
        assert_eq!(wrap("aa bb cc dddddd e", 5), "aa bb\ncc\ndddddd\ne");
    }
}
