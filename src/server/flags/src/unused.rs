//! Flags of Koios that have no effect without another flag. Command lines of Prometheus and Thanos have them, so they are
//! no error.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// Flags, and the flag that they need, with one of its values if that counts. A second one is enough too.
const NEEDS: [(&str, &str); 4] = [
    // `koios receive` has the second flag, and makes an external label of its only tenant.
    ("tenants.default", "tenants.enabled remote-write.address"),
    ("tenants.header tenants.limits-help tenants.max", "tenants.enabled"),
    ("rules.max-concurrent-evals", "enable-feature=concurrent-rule-eval"),
    ("grpc-client-server-name grpc-client-tls-skip-verify", "grpc-client-tls-secure"),
];

/// A message for each flag that is given without the one that it needs.
pub fn unused_flags(command: &Command, matches: &ArgMatches) -> Vec<String> {
    let is_given = |flag: &str| {
        let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        command.get_arguments().filter(|arg| arg.get_long() == Some(name)).any(|arg| {
            let id = arg.get_id().as_str();
            let has = |value: &str| {
                matches.get_raw(id).into_iter().flatten().any(|given| given.to_string_lossy().trim() == value)
            };
            matches.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue)
                && value.is_none_or(has)
        })
    };
    let lacking = NEEDS.iter().filter(|(_, needed)| !needed.split(' ').any(is_given));
    let lacking = lacking.map(|(flags, needed)| (flags, needed.split(' ').next().unwrap_or_default()));
    let unused = lacking.flat_map(|(flags, needed)| flags.split(' ').map(move |flag| (flag, needed)));
    let unused = unused.filter(|(flag, _)| is_given(flag));
    unused
        .map(|(flag, needed)| format!("--{flag} has no effect here, because --{needed} is not given"))
        .collect()
}
