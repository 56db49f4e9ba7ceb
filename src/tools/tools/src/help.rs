//! `-h`, `--help`, `version`, `completion` and `man`. All come from the one definition of the command line.

mod examples;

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
    ("Use a cluster", "query cluster rules unused-metrics import export backup restore compare"),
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

/// The width of help without a terminal, and the greatest on one. Columns.
const USUAL_WIDTH: usize = 80;
const WIDTH_MAX: usize = 120;

/// Puts the flags of a node into groups, and adds the examples.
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
    examples::add(command, "koios")
}

/// Ends the process with the help or the error of a command line. Clap breaks lines only with a further library.
pub fn exit(error: &clap::Error) -> ! {
    use clap::error::ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand};
    if !matches!(error.kind(), DisplayHelp | DisplayHelpOnMissingArgumentOrSubcommand) {
        error.exit();
    }
    let given = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok()).filter(|width| *width > 0);
    let width = given.unwrap_or_else(|| output::terminal_width().unwrap_or(USUAL_WIDTH).min(WIDTH_MAX));
    let has_styles = console::colors_enabled() && !error.use_stderr();
    let text = if has_styles { error.render().ansi().to_string() } else { error.render().to_string() };
    let text =
        Vec::from_iter(text.lines().map(|line| output::layout::wrap(line.trim_end(), width))).join("\n");
    if error.use_stderr() {
        eprintln!("{text}");
    } else {
        output::print((text + "\n").as_bytes());
    }
    std::process::exit(error.exit_code())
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
}
