//! The programs whose command lines Koios takes, and which of them some arguments are meant for.

use std::ffi::OsString;

use super::{names, split_flag};

/// A program whose command line Koios takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `prometheus`
    Prometheus,
    /// `thanos sidecar`
    Sidecar,
    /// `thanos store`
    Store,
    /// `thanos query`
    Query,
    /// `thanos query-frontend`
    QueryFrontend,
    /// `thanos receive`
    Receive,
    /// `thanos rule`
    Rule,
    /// `thanos compact --wait`
    Compact,
    /// `thanos compact`
    CompactOnce,
    /// `thanos tools bucket web`
    Web,
    /// `thanos tools bucket ls`
    Ls,
    /// `thanos tools bucket inspect`
    Inspect,
    /// `thanos tools bucket verify`
    Verify,
    /// `thanos tools bucket mark`
    Mark,
    /// `thanos tools bucket cleanup`
    Cleanup,
    /// `thanos tools bucket retention`
    Retention,
    /// `thanos tools bucket downsample`
    Downsample,
    /// `thanos tools bucket replicate`
    Replicate,
    /// `thanos tools bucket upload-blocks`
    UploadBlocks,
    /// `thanos tools bucket rewrite`
    Rewrite,
    /// `thanos tools rules-check`
    RulesCheck,
}

/// Each program, its words, and the subcommand of Koios that does its work. Without one, a node does.
const PROGRAMS: [(Program, &str, &str); 21] = [
    (Program::Prometheus, "prometheus", ""),
    (Program::Sidecar, "sidecar", ""),
    (Program::Store, "store", ""),
    (Program::Query, "query", ""),
    (Program::QueryFrontend, "query-frontend", ""),
    (Program::Receive, "receive", ""),
    (Program::Rule, "rule", ""),
    (Program::Compact, "compact --wait", ""),
    (Program::CompactOnce, "compact", "bucket compact"),
    (Program::Web, "tools bucket web", ""),
    (Program::Ls, "tools bucket ls", "bucket ls"),
    (Program::Inspect, "tools bucket inspect", "bucket inspect"),
    (Program::Verify, "tools bucket verify", "bucket verify"),
    (Program::Mark, "tools bucket mark", "bucket mark"),
    (Program::Cleanup, "tools bucket cleanup", "bucket cleanup"),
    (Program::Retention, "tools bucket retention", "bucket retention"),
    (Program::Downsample, "tools bucket downsample", "bucket downsample"),
    (Program::Replicate, "tools bucket replicate", "bucket replicate"),
    (Program::UploadBlocks, "tools bucket upload-blocks", "bucket upload-blocks"),
    (Program::Rewrite, "tools bucket rewrite", "bucket rewrite"),
    (Program::RulesCheck, "tools rules-check", "check rules"),
];

/// Flags with a value that Thanos also takes before and between the words of a command.
const EARLY_FLAGS: &str = "--log.level --log.format --tracing.config --tracing.config-file --debug.name \
    --auto-gomemlimit.ratio --objstore.config --objstore.config-file";
const EARLY_SWITCH: &str = "--enable-auto-gomemlimit";

const PROMTOOL_COMMANDS: &str = "check debug promql test tsdb";
/// The features that promtool needs to read experimental PromQL.
const PROMQL_FEATURES: &str = "promql-binop-fill-modifiers promql-duration-expr promql-experimental-functions \
    promql-extended-range-selectors";

impl Program {
    fn row(self) -> (Self, &'static str, &'static str) {
        PROGRAMS.into_iter().find(|row| row.0 == self).expect("BUG: a program is not in the table")
    }

    /// The words that name it, which follow `thanos`.
    pub fn words(self) -> &'static str {
        self.row().1
    }

    /// The words of the subcommand of Koios that does its work; none if a node does.
    pub fn subcommand(self) -> Vec<&'static str> {
        self.row().2.split_whitespace().collect()
    }
}

/// The positions of the first words, which may be those of a command of Thanos.
fn word_positions(texts: &[String]) -> Vec<usize> {
    let (mut positions, mut at) = (Vec::new(), 0);
    while let Some(text) = texts.get(at) {
        let (name, has_value) = text.split_once('=').map_or((&**text, false), |(name, _)| (name, true));
        if !text.starts_with('-') {
            positions.push(at);
        } else if EARLY_FLAGS.split(' ').any(|early| early == name) {
            at += usize::from(!has_value);
        } else if name != EARLY_SWITCH {
            break;
        }
        at += 1;
    }
    positions
}

/// The words of the commands that follow `tools`.
fn tools() -> Vec<&'static str> {
    PROGRAMS.iter().filter_map(|row| row.1.strip_prefix("tools ")).collect()
}

/// The help of `koios tools`, if the arguments ask for it. It is no subcommand, so clap has none.
pub fn tools_help(args: &[OsString]) -> Option<String> {
    let texts = Vec::from_iter(args.iter().skip(1).map(|arg| arg.to_str().unwrap_or_default()));
    let (help, words): (Vec<&str>, Vec<&str>) =
        texts.into_iter().partition(|text| ["help", "-h", "--help", "--help-long"].contains(text));
    (!help.is_empty() && matches!(words[..], ["tools"] | ["tools", "bucket"])).then(|| {
        format!(
            "Run a tool with the command line of Thanos. Each has its own --help\n\n\
             Usage: koios tools <COMMAND>\n\nCommands:\n  {}",
            tools().join("\n  ")
        )
    })
}

/// Removes the flags with which promtool enables what is always enabled here. It takes them anywhere in a command.
pub(crate) fn drop_promtool_switches(args: &mut Vec<OsString>) {
    let is_on = |list: &str| list.split(',').all(|name| PROMQL_FEATURES.split(' ').any(|on| on == name));
    let (mut kept, mut rest) = (Vec::<OsString>::new(), args.iter().peekable());
    while let Some(arg) = rest.next() {
        let text = arg.to_str().unwrap_or_default();
        let is_switch = text == "--experimental"
            || text.strip_prefix("--enable-feature=").is_some_and(is_on)
            || (text == "--enable-feature"
                && rest.next_if(|list| list.to_str().is_some_and(is_on)).is_some());
        if !is_switch {
            kept.push(arg.clone());
        }
    }
    let is_command = |first: &OsString| PROMTOOL_COMMANDS.split(' ').any(|name| first == name);
    // `query` alone is the Querier of Thanos.
    let is_query = kept.len() > 1 && kept[0] == "query" && !kept[1].as_encoded_bytes().starts_with(b"-");
    if is_query || kept.first().is_some_and(is_command) {
        *args = kept;
    }
}

/// Whether a word after `koios query` is a flag that the subcommand of that name does not have.
fn is_of_thanos_query(word: &str, command: &clap::Command) -> bool {
    let own = command.find_subcommand("query").into_iter().flat_map(clap::Command::get_arguments);
    split_flag(word.as_ref())
        .is_some_and(|(flag, _)| own.flat_map(names).chain(["help"]).all(|name| name != flag))
}

/// Finds the program of the arguments, which lack the name of the binary, and removes its words. `None` for a subcommand
/// of Koios.
///
/// # Errors
/// They name a tool of Thanos that Koios does not have.
pub(crate) fn take_program(
    args: &mut Vec<OsString>,
    command: &clap::Command,
) -> Result<Option<Program>, String> {
    let texts = Vec::from_iter(args.iter().map(|arg| arg.to_string_lossy().into_owned()));
    let positions = word_positions(&texts);
    let words = Vec::from_iter(positions.iter().map(|at| &*texts[*at]));
    let named = |(_, name, _): &&(Program, &str, &str)| words.starts_with(&Vec::from_iter(name.split(' ')));
    let Some(&(program, name, _)) = PROGRAMS[1..].iter().find(named) else {
        return match words[..] {
            ["tools", ..] => {
                Err(format!("`koios tools` takes these commands of Thanos: {}", tools().join(", ")))
            }
            _ => Ok((positions.first() != Some(&0)).then_some(Program::Prometheus)),
        };
    };
    // `koios query instant` is a subcommand.
    let is_flag_of_node = |next: &String| is_of_thanos_query(next, command);
    if program == Program::Query && positions[0] == 0 && !texts.get(1).is_some_and(is_flag_of_node) {
        return Ok(None);
    }
    positions[..name.split(' ').count()].iter().rev().for_each(|at| drop(args.remove(*at)));
    let last_wait = texts.iter().rfind(|text| ["--wait", "-w", "--no-wait"].contains(&text.as_str()));
    let waits = last_wait.is_some_and(|text| text != "--no-wait");
    Ok(Some(if program == Program::CompactOnce && waits { Program::Compact } else { program }))
}
