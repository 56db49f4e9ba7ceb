//! Reads the entries of all mechanisms in a job.
//!
//! A node starts with mistakes in these entries. So such an entry is left out and the file is read; a reload
//! refuses it (`Config::discovery_mistakes`). Secrets are masked by their key, which must not change: nodes compare masked texts.

use super::mechanisms::{Client, Kind, MECHANISMS, Mechanism};
use super::{ProviderConfig, Setting};
use crate::cluster_part::{has_secret, resolve};
use crate::error::ConfigError;
use crate::http_client::{HttpClientConfig, SecretSource, source, tls, url};
use crate::reader::section_reader::{Section, one_of};
use crate::reader::yaml::{YamlKind, YamlNode};
use crate::secrets::redacted_yaml::mask_node;
use crate::secrets::secret::MaskedUrl;
use crate::yaml_writer::field_text;

/// The valid entries, and a message for each mistake in the others.
pub(crate) fn read(job: &mut Section<'_>) -> (Vec<ProviderConfig>, Vec<String>) {
    let (mut providers, mut problems) = (Vec::new(), Vec::new());
    for mechanism in MECHANISMS {
        providers
            .extend(valid_entries(job, mechanism.key, &mut problems, &|s| Some(read_entry(s, mechanism))));
    }
    (providers, problems)
}

/// The valid entries of the list `key`. Adds a message for each mistake in the others to `problems`.
pub(crate) fn valid_entries<T>(
    job: &mut Section<'_>,
    key: &'static str,
    problems: &mut Vec<String>,
    read: &dyn Fn(&mut Section<'_>) -> Option<T>,
) -> Vec<T> {
    let (ctx, mut valid) = (job.ctx, Vec::new());
    if !job.mark_secrets(key) {
        return valid;
    }
    let (entries, errors) = ctx.apart(|| job.sections(key));
    let mut report = |errors: Vec<ConfigError>| {
        for ConfigError { location: at, cause, fix, .. } in errors {
            problems.push(format!("an entry of `{key}` ({}:{}): {cause}; {fix}", at.file, at.line));
        }
    };
    if !errors.is_empty() {
        job.skip(key);
    }
    report(errors);
    for section in entries {
        let written = section.entries;
        let (entry, mistakes) = ctx.apart(|| section.read(read));
        if !mistakes.is_empty() {
            crate::secrets::secret_marks::mark_unchecked_entries(ctx, written);
        }
        valid.extend(entry.filter(|_| mistakes.is_empty()));
        report(mistakes);
    }
    valid
}

fn read_entry(s: &mut Section<'_>, mechanism: &Mechanism) -> ProviderConfig {
    let secrets = s.ctx.secrets();
    let name = mechanism.key.trim_end_matches("_sd_configs");
    let mut http = HttpClientConfig::default();
    match mechanism.client {
        Client::All => http = HttpClientConfig::read(s),
        Client::Tls => http.tls = s.nested("tls_config", tls).unwrap_or_default(),
        Client::None => http.proxy.from_environment = true,
    }
    let all = mechanism.required.iter().chain(mechanism.optional);
    let options = all.map(|&(key, kind)| (key, setting(s, key, kind))).collect();
    let refresh_ms = s.nonzero_duration("refresh_interval").unwrap_or(mechanism.refresh_s * 1000);

    let mut written = YamlNode::from(YamlKind::Map(s.entries.to_vec()));
    let has_secret = has_secret(&written, &secrets);
    resolve(&mut written, &s.ctx.paths());
    mask_node(&mut written, &secrets);
    let identity = field_text(name, &written, 0);

    let config = ProviderConfig { mechanism: name, refresh_ms, http, options, identity, has_secret };
    for (key, _) in mechanism.required.iter().filter(|(key, _)| config.secret(key).is_none()) {
        require(s, key, "this service discovery");
    }
    check_combinations(s, &config);
    config
}

fn setting(s: &mut Section<'_>, key: &'static str, kind: Kind) -> Setting {
    let one = |text: &str| Setting::Texts(vec![MaskedUrl::new(text)]);
    match kind {
        Kind::Text(default) => one(s.string(key).as_deref().unwrap_or(default)),
        Kind::Url(default) if s.string(key).is_none_or(|text| text.is_empty()) => one(default),
        Kind::Url(_) => Setting::Texts(url(s, key).into_iter().collect()),
        Kind::Choice(words) => {
            let chosen = s.text(key).filter(|t| !t.text.is_empty()).and_then(|written| {
                let known = words.iter().copied().find(|word| word.eq_ignore_ascii_case(&written.text));
                known.or_else(|| {
                    one_of(s.ctx, key, &written, &words.iter().map(|w| (*w, *w)).collect::<Vec<_>>())
                })
            });
            one(chosen.unwrap_or(words[0]))
        }
        Kind::Number(default) => Setting::Number(s.integer_in(key, 0..=65_535).unwrap_or(default)),
        Kind::Duration(seconds) => {
            Setting::Number(s.nonzero_duration(key).map_or(seconds * 1000, i64::unsigned_abs))
        }
        Kind::Flag(default) => Setting::Flag(s.boolean_or(key, default)),
        Kind::List => Setting::Texts(s.strings(key).into_iter().map(MaskedUrl::new).collect()),
        Kind::Pairs => {
            Setting::Filters(s.pairs(key).into_iter().map(|(n, v)| (n.text, vec![v.text])).collect())
        }
        Kind::Filters => Setting::Filters(s.each(key, filter)),
        Kind::Secret => Setting::Secret(s.secret(key).map(SecretSource::Inline)),
        Kind::SecretOrFile(file) => Setting::Secret(source(s, key, file)),
        Kind::File => Setting::Secret(s.path(key).map(SecretSource::File)),
    }
}

fn filter(s: &mut Section<'_>) -> (String, Vec<String>) {
    require(s, "name", "a filter");
    require(s, "values", "a filter");
    (s.string("name").unwrap_or_default(), s.strings("values"))
}

fn require(s: &Section<'_>, key: &str, needed_by: &str) {
    if s.raw(key).is_none_or(YamlNode::is_empty) {
        s.missing(key, format!("add `{key}:`, which {needed_by} needs"));
    }
}

fn check_combinations(s: &Section<'_>, config: &ProviderConfig) {
    let exclude = |own: &[&str], others: &[&str]| {
        own.iter().for_each(|key| others.iter().for_each(|other| s.exclusive(key, other)));
    };
    match config.mechanism {
        "dns" if config.text("type") != "SRV" => require(s, "port", "every type but SRV"),
        "azure" if config.text("authentication_method") == "OAuth" => {
            for key in ["tenant_id", "client_id", "client_secret"] {
                require(s, key, "`authentication_method: OAuth`");
            }
        }
        "oci" if config.text("auth") == "api_key" => {
            for key in ["tenancy", "user", "fingerprint", "key_file"] {
                require(s, key, "`auth: api_key`");
            }
        }
        "oci" => exclude(&["auth"], &["tenancy", "user", "fingerprint", "key_file"]),
        "consul" => {
            exclude(&["token"], &["authorization", "oauth2"]);
            exclude(&["username", "password"], &["basic_auth"]);
        }
        "marathon" => exclude(
            &["auth_token", "auth_token_file"],
            &["basic_auth", "authorization", "bearer_token", "bearer_token_file"],
        ),
        "nerve" | "serverset" if config.texts("paths").iter().any(|path| !path.starts_with('/')) => {
            s.invalid(1208, "paths", "a path is not absolute", "start each path with `/`");
        }
        _ => {}
    }
}
