//! The flags and their values for `/api/v1/status/flags`, derived from the definition of the command line.
//!
//! Every user who may query can read the result. Switches, numbers, addresses and paths are shown. Any other value is
//! shown as `<secret>`, unless `PUBLIC_VALUE_NAMES` or `PUBLIC_FLAGS` allows it. So a new flag that takes YAML, a URL or
//! a token is hidden without further action.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use koios_config::{MaskedUrl, Secret};
use koios_model::Regexp;
use koios_model::duration::format_duration;
use koios_model::size::format_size;

use super::Settings;

/// The `value_name`s of text flags that never contain a secret.
const PUBLIC_VALUE_NAMES: &str =
    "ADDRESS FILE DIR FORMAT HEADER HOST:PORT LEVEL NAME NAME,... SELECTOR TENANT TIME VERSION";
/// Further `value_name`s without secrets. `changed` shows such a value as it was typed.
const PLAIN_VALUE_NAMES: &str = "ADDR BOOL DURATION HOST[:PORT] LABEL LIMITS N PATH REGEX ROLES SIZE ZONE";
/// Text flags that are shown although their `value_name` is not public. The password of a URL is masked.
const PUBLIC_FLAGS: &str =
    "alert.relabel-config alertmanagers.url label tenants.limits-help web.external-url web.page-title";
/// The beginnings of the names of flags that are not listed at all.
const UNLISTED: &str = "alert.query- endpoint-group endpoint.sd-config eval-interval grpc-client- index-cache-size labels. \
    config.check config.overlay-file \
    max-time min-time no-query. query-frontend. query-range. query.cache- query.default-evaluation-interval query.limit \
    query.tenant-label-name rule-file selector. shipper. store. zone.kubernetes-node compact. config.auto-reload deduplication. \
    delete-delay downsampling. label query.config query.http-method query.sd-files receive. reloader. remote-write. \
    retention. rule-query-offset tsdb. web.enable-reload";

/// The listed flags of `command`, with their values from the command line, the environment or their defaults.
pub fn from_command_line(command: &Command, matches: &ArgMatches) -> BTreeMap<String, String> {
    let is_unlisted = |name: &str| {
        ["objstore.config", "query"].contains(&name)
            || UNLISTED.split(' ').any(|start| name.starts_with(start))
    };
    let listed = command.get_arguments().filter_map(|arg| {
        let name = arg.get_long().filter(|name| !is_unlisted(name))?;
        Some((name.to_owned(), public_value(name, arg, matches).unwrap_or_else(|| Secret::MASK.to_owned())))
    });
    listed.collect()
}

/// The flags that the command line or the environment has set, also unlisted ones.
pub fn changed(command: &Command, matches: &ArgMatches) -> Vec<(String, String)> {
    let is_given = |arg: &&Arg| matches.value_source(arg.get_id().as_str()) > Some(ValueSource::DefaultValue);
    let given = command.get_arguments().filter(is_given).filter_map(|arg| Some((arg.get_long()?, arg)));
    let value = |name, arg| public_value(name, arg, matches).or_else(|| typed_value(name, arg, matches));
    given
        .map(|(name, arg)| (name.to_owned(), value(name, arg).unwrap_or_else(|| Secret::MASK.to_owned())))
        .collect()
}

fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

fn is_public(name: &str, arg: &Arg) -> bool {
    PUBLIC_VALUE_NAMES.split(' ').any(|public| public == value_name(arg))
        || PUBLIC_FLAGS.split(' ').any(|public| public == name)
}

/// The value as the command line has it. `None` if it may be a secret.
fn typed_value(name: &str, arg: &Arg, matches: &ArgMatches) -> Option<String> {
    let is_plain = is_public(name, arg) || PLAIN_VALUE_NAMES.split(' ').any(|plain| plain == value_name(arg));
    let values = matches.get_raw(arg.get_id().as_str()).filter(|_| is_plain)?;
    Some(Vec::from_iter(values.map(|text| MaskedUrl::new(text.to_string_lossy()).to_string())).join(","))
}

/// The value as text, which is empty if the flag is not set. `None` if the value may be a secret.
fn public_value(name: &str, arg: &Arg, matches: &ArgMatches) -> Option<String> {
    let (value_name, is_public) = (value_name(arg), is_public(name, arg));
    let values = Values { matches, id: arg.get_id().as_str() };
    let text = || match value_name {
        "URL" => values.join(|url: &String| MaskedUrl::new(url).to_string()),
        _ => values.join(String::clone).or_else(|| values.join(|text: &OsString| text.display().to_string())),
    };
    values
        .join(bool::to_string)
        .or_else(|| values.join(usize::to_string))
        .or_else(|| values.join(u32::to_string))
        .or_else(|| values.join(u64::to_string))
        .or_else(|| values.join(SocketAddr::to_string))
        .or_else(|| values.join(koios_cluster::Protections::to_string))
        .or_else(|| values.join(|path: &PathBuf| path.display().to_string()))
        .or_else(|| values.join(|regexp: &Regexp| regexp.as_str().to_owned()))
        .or_else(|| values.join(|ms: &i64| format_duration(*ms)).filter(|_| value_name == "DURATION"))
        .or_else(|| text().filter(|_| is_public))
        // The value of this flag is the content of its file.
        .or_else(|| {
            (value_name == "FILE").then_some(matches.get_raw(values.id)?.next()?.display().to_string())
        })
}

/// The parsed values of one flag.
struct Values<'a> {
    matches: &'a ArgMatches,
    id: &'a str,
}

impl Values<'_> {
    /// The values with commas between them. `None` if they have another type than `T`.
    fn join<T: Clone + Send + Sync + 'static>(&self, format: impl Fn(&T) -> String) -> Option<String> {
        let values = self.matches.try_get_many::<T>(self.id).ok()?;
        Some(Vec::from_iter(values.into_iter().flatten().map(format)).join(","))
    }
}

impl Settings {
    /// The listed flags. Where the configuration file or a limit decides too, the value is the one in effect.
    pub fn flags(&self) -> Vec<(String, String)> {
        let queue = self.args.alerting.queue_options();
        let config_file = self.config.file.as_ref().map(|file| file.display().to_string());
        let messages = Vec::from_iter(self.push_messages.iter().map(|message| message.as_str()));
        let in_effect = [
            ("alertmanager.drain-notification-queue-on-shutdown", queue.drain.to_string()),
            ("alertmanager.notification-batch-size", queue.batch_size.to_string()),
            ("cluster.listen-address", self.args.cluster_listen().to_string()),
            ("cluster.name", self.ring.cluster().to_owned()),
            ("cluster.static-peer", self.peers.join(",")),
            ("config.file", config_file.unwrap_or_default()),
            ("consistency-delay", format_duration(self.visibility.consistency_delay_ms)),
            ("grpc.listen-address", self.args.grpc_listen().to_string()),
            ("ignore-deletion-marks-delay", format_duration(self.visibility.ignore_deletion_marks_ms)),
            ("join", self.join.join(",")),
            ("log.level", self.log_level().to_owned()),
            ("node.name", self.node_name.clone().unwrap_or_default()),
            ("prometheus.url", self.args.sidecar.shown_url()),
            ("query.auto-downsampling", self.auto_downsampling().to_string()),
            ("query.lookback-delta", format_duration(self.lookback_ms)),
            ("query.max-concurrency", self.query_concurrency.to_string()),
            ("query.max-samples", self.query_samples_max.to_string()),
            ("query.partial-response", self.partial_response().unwrap_or(false).to_string()),
            ("query.replica-label", self.replica_labels().names.join(",")),
            ("query.timeout", format_duration(self.query_timeout_ms as i64)),
            ("roles", self.roles.names().join(",")),
            ("storage.tsdb.retention.size", format_size(self.retention.bytes)),
            ("storage.tsdb.retention.time", format_duration(self.retention.time_ms)),
            ("web.enable-otlp-receiver", self.accepts_otlp().to_string()),
            ("web.remote-write-receiver.accepted-protobuf-messages", messages.join(",")),
            ("web.route-prefix", self.route_prefix().to_string()),
            ("zone", self.zone.clone()),
        ];
        let mut flags = self.args.listed_flags.clone();
        flags.extend(in_effect.map(|(name, value)| (name.to_owned(), value)));
        flags.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::settings::cli::Cli;

    fn listed(command: Command, args: &[&str]) -> BTreeMap<String, String> {
        from_command_line(&command, &command.clone().get_matches_from([&["koios"], args].concat()))
    }

    /// Whoever adds a flag decides here whether it is listed, and checks that its value is no secret.
    #[test]
    fn the_listed_flags_are_those_of_the_surface_and_some_more() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-tests/data/surface-7e90c3c6.txt");
        let surface = std::fs::read_to_string(file).unwrap();
        let mut wanted =
            Vec::from_iter(surface.lines().filter_map(|l| l.strip_prefix("field status/flags.")));
        wanted.extend([
            "cluster.end-protection",
            "cluster.insecure",
            "objstore.take-over",
            "rules.all-sites",
            "tenants.accept",
        ]);
        wanted.sort_unstable();
        assert_eq!(Vec::from_iter(listed(Cli::command(), &[]).into_keys()), wanted);
    }

    #[test]
    fn values_are_normalized_and_secrets_are_hidden() {
        for (name, given, expected) in [
            ("web.listen-address", ":1", "0.0.0.0:1"),
            ("rules.alert.resend-delay", "120s", "2m"),
            ("rules.max-alerts", "007", "7"),
            ("web.max-notifications-subscribers", "3", "3"),
            ("web.config.file", "web.yml", "web.yml"),
            ("storage.path", "/d", "/d"),
            ("web.cors.origin", "a|b", "a|b"),
            ("enable-feature", "a,b", "a,b"),
            ("web.page-title", "Metrics", "Metrics"),
            ("web.enable-remote-write-receiver", "false", "false"),
            ("alertmanagers.url", "http://u:p@a", "http://u:<secret>@a"),
            ("alertmanagers.config", "password: p", "<secret>"),
        ] {
            assert_eq!(listed(Cli::command(), &[&format!("--{name}={given}")])[name], expected);
        }
        let defaults = listed(Cli::command(), &[]);
        assert_eq!(defaults["alertmanagers.config"], "");
        assert_eq!(defaults["web.enable-lifecycle"], "false");
        assert!(!defaults.values().any(|value| value == Secret::MASK), "{defaults:?}");
    }

    #[test]
    fn only_given_flags_count_as_changed() {
        let matches =
            Cli::command().get_matches_from(["koios", "--zone=b", "--objstore.config=secret_key: s"]);
        let given = BTreeMap::from_iter(changed(&Cli::command(), &matches));
        assert_eq!((given.len(), &*given["zone"], &*given["objstore.config"]), (2, "b", Secret::MASK));
    }

    #[test]
    fn changed_flags_without_secrets_have_their_values() {
        for (name, value) in [
            ("label", "a=\"b\""),
            ("query.replica-label", "replica"),
            ("query.timeout", "1m"),
            ("roles", "query,store"),
            ("storage.tsdb.retention.size", "1GB"),
            ("storage.tsdb.retention.time", "3d"),
            ("web.route-prefix", "/p"),
        ] {
            let matches = Cli::command().get_matches_from(["koios", &format!("--{name}={value}")]);
            assert_eq!(changed(&Cli::command(), &matches), [(name.to_owned(), value.to_owned())]);
        }
    }

    #[test]
    fn a_new_text_flag_is_hidden() {
        for value_name in ["TOKEN", "TEXT", "URL", "YAML"] {
            let command = Command::new("koios").arg(Arg::new("new").long("new").value_name(value_name));
            assert_eq!(listed(command, &["--new=http://token@host"])["new"], Secret::MASK);
        }
    }
}
