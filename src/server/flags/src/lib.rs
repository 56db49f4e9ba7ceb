//! Translates command lines of Prometheus and of all components and tools of Thanos, so that units, images and charts keep
//! working. `overrides` has the flags of theirs that replace fields of the configuration.
//!
//! Runs before the command line is parsed. A flag without effect is removed and reported in the log. A flag that protects
//! something is never ignored: the start ends with the reason. All unknown flags are reported at once. A test keeps
//! docs/reference/compatible-flags.md equal to the tables.

pub mod hashring;
mod overrides;
mod program;
pub mod prometheus;
pub mod router;
pub mod table;
pub mod thanos;
mod thanos_defaults;
mod thanos_tools;
mod thanos_writers;
mod unused;
mod writer_defaults;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

pub use overrides::{ConfigOverrides, parse_label};
pub use program::tools_help;
use table::{PeerFlag, Program, Treatment};
pub use unused::unused_flags;

/// The end of a message that refuses a command line of Thanos.
const SEE_MANUAL: &str = "See docs/migrate/thanos-command-lines.md";

/// A command line that has only flags of Koios.
#[derive(Debug)]
pub struct CommandLine {
    /// The name of the program and its arguments.
    pub args: Vec<OsString>,
    /// A message for each flag without effect.
    pub notes: Vec<String>,
    /// Whether it named a component of Thanos.
    pub is_of_thanos: bool,
    /// Set if it is that of a router.
    pub router: Option<router::RouterFlags>,
}

/// Why a command line cannot be used. Each message names the flag or the file.
#[derive(Debug, thiserror::Error)]
pub enum FlagError {
    /// Commands or flags that Koios does not accept, each on a line of its own.
    #[error("{0}")]
    Refused(String),
    /// The file with the queues of remote write cannot be read.
    #[error("--remote-write.config-file: cannot read {}: {}", .0.display(), .1)]
    Unreadable(std::path::PathBuf, koios_model::TextError),
    /// The configuration in a flag is invalid.
    #[error("{0}")]
    Config(#[from] koios_config::ConfigErrors),
}

/// Translates the arguments for `command`. Those of a subcommand stay as they are.
///
/// # Errors
/// All flags that are unknown or that protect something Koios cannot protect.
pub fn accept(mut args: Vec<OsString>, command: &clap::Command) -> Result<CommandLine, FlagError> {
    let mut rest = args.split_off(args.len().min(1));
    program::drop_promtool_switches(&mut rest);
    let Some(program) = program::take_program(&mut rest, command).map_err(FlagError::Refused)? else {
        return Ok(CommandLine {
            args: [args, rest].concat(),
            notes: Vec::new(),
            is_of_thanos: false,
            router: None,
        });
    };
    let (is_of_thanos, words) = (program != Program::Prometheus, program.subcommand());
    // Subcommands do not have this flag.
    if let Some(version) = rest.iter().find(|arg| *arg == "--version").filter(|_| !words.is_empty()) {
        return Ok(CommandLine {
            args: [args, vec![version.clone()]].concat(),
            notes: Vec::new(),
            is_of_thanos,
            router: None,
        });
    }
    let command = words.iter().try_fold(command, |parent, word| parent.find_subcommand(word));
    let command = command.expect("BUG: a program has a subcommand that does not exist");
    args.extend(words.into_iter().map(OsString::from));
    let (kept, renamed, translated, files, notes, faults) = Default::default();
    let mut reader =
        ArgumentReader { command, program, kept, renamed, translated, files, notes, faults, router: None };
    let mut rest = rest.into_iter();
    while let Some(arg) = rest.next() {
        match split_flag(&arg).or_else(|| short_flag(&arg).filter(|_| is_of_thanos)) {
            Some(flag) => reader.read(flag, &mut rest),
            None => args.push(arg),
        }
    }
    if !reader.faults.is_empty() {
        return Err(FlagError::Refused(reader.faults.join("\n")));
    }
    for (old, flag) in std::mem::take(&mut reader.renamed) {
        if reader.is_given(&flag.0) {
            reader.ignore(&old, &format!("--{} is given too", flag.0))
        } else {
            reader.kept.push(flag)
        }
    }
    if is_of_thanos {
        reader.add_thanos_defaults().map_err(FlagError::Refused)?;
    }
    if reader.router.is_none() {
        reader.check_router_flags().map_err(FlagError::Refused)?;
    }
    // Always with `=`, because a value may begin with a dash.
    args.extend(reader.kept.into_iter().map(|(name, value)| {
        Vec::from_iter([format!("--{name}").into()].into_iter().chain(value)).join(OsStr::new("="))
    }));
    args.extend(reader.files);
    Ok(CommandLine { args, notes: reader.notes, is_of_thanos, router: reader.router })
}

/// A name without dashes, and the value.
type Flag = (String, Option<OsString>);

fn split_flag(arg: &OsStr) -> Option<Flag> {
    let mut parts = arg.as_bytes().strip_prefix(b"--")?.splitn(2, |b| *b == b'=');
    let name = String::from_utf8_lossy(parts.next()?).into_owned();
    Some((name, parts.next().map(|value| OsStr::from_bytes(value).to_owned())))
}

/// A flag of Thanos that is given by its letter, as `-o json`, `-ojson` or `-o=json`.
fn short_flag(arg: &OsStr) -> Option<Flag> {
    let (letter, value) = arg.to_str()?.strip_prefix('-')?.split_at_checked(1)?;
    let names = [("i", "issues"), ("l", "selector"), ("o", "output"), ("r", "repair"), ("w", "wait")];
    let (_, name) = names.into_iter().find(|(short, _)| *short == letter)?;
    Some((name.to_owned(), (!value.is_empty()).then(|| value.strip_prefix('=').unwrap_or(value).into())))
}

/// The long name of a flag and its aliases.
pub fn names(arg: &clap::Arg) -> impl Iterator<Item = &str> {
    arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default())
}

struct ArgumentReader<'a> {
    command: &'a clap::Command,
    program: Program,
    kept: Vec<Flag>,
    /// Flags that were given by another name, with that name.
    renamed: Vec<(String, Flag)>,
    /// Flags that `thanos_defaults` turns into others.
    translated: Vec<Flag>,
    /// Arguments that follow the flags.
    files: Vec<OsString>,
    notes: Vec<String>,
    faults: Vec<String>,
    router: Option<router::RouterFlags>,
}

impl ArgumentReader<'_> {
    fn own(&self, name: &str) -> Option<&clap::Arg> {
        self.command.get_arguments().find(|arg| names(arg).any(|n| n == name))
    }

    /// The value of a flag of Koios, given by any of its names or by its variable.
    fn value(&self, name: &str) -> Option<OsString> {
        let arg = self.own(name)?;
        let given = self.kept.iter().find(|(name, _)| names(arg).any(|n| n == name));
        given.and_then(|(_, value)| value.clone()).or_else(|| std::env::var_os(arg.get_env()?))
    }

    fn is_given(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// The flags of the named program. A node also takes those of all others that a node replaces.
    fn peer_flags(&self) -> impl Iterator<Item = PeerFlag> + use<> {
        let (program, is_node) = (self.program, |program: &Program| program.subcommand().is_empty());
        let is_shared = move |flag: &PeerFlag| {
            is_node(&program)
                && flag.programs.iter().any(is_node)
                && (!matches!(flag.treatment, Treatment::Translated(_))
                    || flag.name.starts_with(router::CLIENT))
        };
        table::all().filter(move |flag| flag.programs.contains(&program) || is_shared(flag))
    }

    /// The flag of the named program, else that of Koios, else that of any program.
    fn find(&self, name: &str) -> Option<PeerFlag> {
        let named = || self.peer_flags().filter(|f| f.name == name);
        let own = self.own(name).map(|arg| {
            let takes_value = arg.get_action().takes_values() && !arg.is_require_equals_set();
            PeerFlag { programs: &[], name: "", takes_value, treatment: Treatment::Own }
        });
        named().find(|f| f.programs.contains(&self.program)).or(own).or_else(|| named().next())
    }

    fn read(&mut self, (name, mut value): Flag, rest: &mut impl Iterator<Item = OsString>) {
        // Only `--`, the end of the flags.
        if name.is_empty() && value.is_none() {
            return;
        }
        let Some(flag) = self.find(&name) else { return self.read_negation(&name) };
        if flag.takes_value && value.is_none() {
            value = rest.next().filter(|next| !next.as_bytes().starts_with(b"--"));
            if value.is_none() {
                return self.faults.push(format!("--{name} needs a value: write --{name}=VALUE"));
            }
        }
        let text = value.as_ref().map(|v| v.to_string_lossy().into_owned());
        let is_empty = text.as_deref() == Some("");
        match flag.treatment {
            // For Thanos an empty value is none.
            _ if is_empty && self.program != Program::Prometheus && !flag.programs.is_empty() => {}
            Treatment::Own if name == "enable-feature" => self.read_features(&text.unwrap_or_default()),
            Treatment::Own => self.kept.push((name, value)),
            Treatment::NoEffect(why) => self.ignore(&name, why),
            _ if is_empty || (!flag.takes_value && text.as_deref() == Some("false")) => {}
            Treatment::Renamed(to) => {
                let (to, value) =
                    to.split_once('=').map_or((to, value), |(to, fixed)| (to, Some(fixed.into())));
                self.renamed.push((name, (to.to_owned(), value)));
            }
            Treatment::Translated(_) => self.translated.push((name, value)),
            Treatment::Refused(why) => {
                self.faults.push(format!("--{name} cannot be ignored: {why}. {SEE_MANUAL}"))
            }
            Treatment::Protects(why, met) if met.contains(&text.as_deref().unwrap_or("")) => {
                self.ignore(&name, why)
            }
            Treatment::Protects(why, _) => self.refuse(&name, why),
        }
    }

    /// As in Prometheus and Thanos, `--no-X` turns the switch `--X` off.
    fn read_negation(&mut self, name: &str) {
        let switch = name.strip_prefix("no-").unwrap_or(name);
        match self.find(switch).filter(|flag| !flag.takes_value).map(|flag| flag.treatment) {
            None => self.unknown(name),
            Some(Treatment::NoEffect(why)) => self.ignore(name, why),
            Some(_) => {
                self.kept.retain(|(name, _)| name != switch);
                // Such a switch may be on by default.
                if self.own(switch).is_some_and(clap::Arg::is_require_equals_set) {
                    self.kept.push((switch.to_owned(), Some("false".into())));
                }
            }
        }
    }

    fn read_features(&mut self, list: &str) {
        for feature in list.split(',') {
            match prometheus::OLD_FEATURES.iter().find(|(old, _)| *old == feature.trim()) {
                Some((old, why)) => self.ignore(&format!("enable-feature={old}"), why),
                // Prometheus 2 has no flag for it.
                None if feature.trim() == "agent" => self.kept.push(("agent".to_owned(), None)),
                None => self.kept.push(("enable-feature".to_owned(), Some(feature.into()))),
            }
        }
    }

    fn ignore(&mut self, name: &str, why: &str) {
        let note = format!("--{name} has no effect here, because {why}");
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    fn refuse(&mut self, name: &str, why: &str) {
        self.faults
            .push(format!("--{name} cannot be ignored: {why}. Let a proxy do this, and remove the flag"));
    }

    fn unknown(&mut self, name: &str) {
        let mut known: Vec<&str> = self.peer_flags().map(|f| f.name).collect();
        known.extend(self.command.get_arguments().flat_map(names));
        let (distance, near) =
            known.into_iter().map(|n| (strsim::osa_distance(name, n), n)).min().unwrap_or_default();
        let hint = if distance <= (name.len() / 3).max(1) {
            format!("did you mean --{near}?")
        } else {
            format!("see koios --help; the nearest known flag is --{near}")
        };
        self.faults.push(format!("unknown flag --{name}: {hint}"));
    }
}
