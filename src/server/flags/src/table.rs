//! The form of the tables of flags in `prometheus` and `thanos*`, and the search in them.

pub use crate::program::Program;

/// How Koios treats a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Koios has a flag of this name.
    Own,
    /// It stands for this flag of Koios, unless that is given too. A switch may stand for `name=value`.
    Renamed(&'static str),
    /// It has this effect, which `thanos_defaults` gives it by other flags.
    Translated(&'static str),
    /// Koios cannot do what it asks for, and going on would do harm. It ends the start with this reason and fix.
    Refused(&'static str),
    /// It has no effect, for this reason.
    NoEffect(&'static str),
    /// It protects something, and ends the start with this reason, unless it is empty or has one of these values.
    Protects(&'static str, &'static [&'static str]),
}

/// The programs that have some flags, the names of the flags, and their treatment. Names are separated by spaces, and
/// end with `=` if the flag takes a value.
pub type FlagGroup = (&'static [Program], &'static str, Treatment);

/// One flag of the tables.
#[derive(Clone, Copy, Debug)]
pub struct PeerFlag {
    /// The programs that have it.
    pub programs: &'static [Program],
    /// Its name without dashes.
    pub name: &'static str,
    /// False for a switch.
    pub takes_value: bool,
    /// What Koios does with it.
    pub treatment: Treatment,
}

/// All groups, in the order of the reference page.
pub fn groups() -> impl Iterator<Item = &'static FlagGroup> {
    use crate::{prometheus, thanos, thanos_tools, thanos_writers};
    [prometheus::FLAGS, thanos::FLAGS, thanos_writers::FLAGS, thanos_tools::FLAGS].into_iter().flatten()
}

/// All flags. A name occurs more than once if programs differ in it.
pub fn all() -> impl Iterator<Item = PeerFlag> {
    groups().flat_map(|&(programs, names, treatment)| {
        names.split(' ').map(move |name| PeerFlag {
            programs,
            name: name.trim_end_matches('='),
            takes_value: name.ends_with('='),
            treatment,
        })
    })
}
