//! The connection that a kubeconfig file describes, with the proxy that `kubectl` would use.

use std::net::IpAddr;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use http::Uri;
use koios_config::{Authorization, BasicAuth, HttpClientConfig, HttpHeader, MaskedUrl, Secret, SecretSource};
use koios_http_client::ApiError;
use koios_http_client::api::{encode, with_scheme};
use koios_http_client::credentials::env;
use koios_http_client::document::Document;
use koios_http_client::http_client::read_secret;
use koios_model::text_encoding::read_text;
use koios_model::timestamp::parse_rfc3339;
use koios_runtime::disk::blocking;
use serde_json::Value;

use crate::credential_plugin;

/// Credentials are renewed this long before they expire.
const RENEWAL_MARGIN_MS: i64 = 60_000;

/// Where an API server is, and how to log in.
pub(crate) struct Endpoint {
    pub url: String,
    pub http: HttpClientConfig,
    /// Set if the credentials expire.
    pub renew_at_ms: Option<i64>,
}

impl Endpoint {
    /// A file with the token is read for each request, so the token may be rotated.
    pub fn new(url: &str, ca: Option<SecretSource>, token: Option<SecretSource>) -> Self {
        let authorization =
            token.map(|token| Authorization { kind: "Bearer".into(), credentials: Some(token) });
        let mut http = HttpClientConfig { authorization, follow_redirects: false, ..Default::default() };
        http.tls.ca = ca;
        Self { url: url.trim_end_matches('/').to_owned(), http, renew_at_ms: None }
    }
}

/// Reads the current context, and runs its credential plugin. The error has no content of the file.
pub(crate) async fn read(path: &Path, now_ms: i64) -> Result<Endpoint, ApiError> {
    // A message of the reader may quote a key, and not all secrets of this file are known by their names.
    let documents: Vec<Value> = koios_config::yaml::read_all(&read_text(path).map_err(|e| e.to_string())?)
        .map_err(|_| "the file is not valid; check it with `kubectl config view`")?;
    let named = |kind: &str, name: String| {
        let mut entries =
            documents.iter().map(|file| &file.item_with(&format!("{kind}s"), "name", &name)[kind]);
        entries.find(|entry| entry.is_object())
    };
    let current = documents.iter().find_map(|file| file.first_text(&["current-context"]));
    let context =
        named("context", current.unwrap_or_default()).ok_or("`current-context` names no context")?;
    let cluster = named("cluster", context.text("cluster")).ok_or("the current context names no cluster")?;
    let user = named("user", context.text("user")).unwrap_or(&Value::Null);
    let (url, dir) = (with_scheme("https", &cluster.text("server")), path.parent().unwrap_or(path));
    let server: Uri = url.parse().map_err(|_| "the cluster has no valid `server`")?;
    let ca = pem(cluster, "certificate-authority", dir)?;
    // As in kubectl, the file wins if it exists, because it is renewed.
    let has_file = blocking(|| dir.join(user.text("tokenFile")).is_file());
    let token = match inline(&user["token"]) {
        Some(token) if !has_file => Some(token),
        _ => file(user, "tokenFile", dir),
    };
    let basic = inline(&user["username"]).zip(inline(&user["password"]));
    let issued = if user["auth-provider"].is_object() {
        credential_plugin::of_provider(&user["auth-provider"], now_ms + RENEWAL_MARGIN_MS).await?
    } else if user["exec"].is_object() && token.is_none() && basic.is_none() {
        let info = user.flag("exec.provideClusterInfo").then(|| cluster_info(cluster, ca.as_ref()));
        credential_plugin::of_exec(&user["exec"], info.transpose()?, dir).await?
    } else {
        Value::Null
    };
    let mut endpoint =
        Endpoint::new(&url, ca, inline(&issued["token"]).or(token.filter(|_| basic.is_none())));
    endpoint.renew_at_ms =
        parse_rfc3339(&issued.text("expirationTimestamp")).map(|ms| ms - RENEWAL_MARGIN_MS);
    let http = &mut endpoint.http;
    let (username, password) = basic.filter(|_| issued.is_null()).unzip();
    http.basic_auth = username.is_some().then_some(BasicAuth { username, password });
    http.tls.cert = inline(&issued["clientCertificateData"]).or(pem(user, "client-certificate", dir)?);
    http.tls.key = inline(&issued["clientKeyData"]).or(pem(user, "client-key", dir)?);
    if http.tls.cert.is_some() != http.tls.key.is_some() {
        return Err("the user needs both `client-certificate` and `client-key`, or neither".into());
    }
    http.tls.insecure_skip_verify = cluster.flag("insecure-skip-tls-verify");
    http.tls.server_name = cluster.first_text(&["tls-server-name"]);
    http.headers = impersonation(user);
    let proxy = cluster.first_text(&["proxy-url"]).or_else(|| proxy_for(&server, env));
    http.proxy.url = proxy.map(|url| MaskedUrl::new(with_scheme("http", &url)));
    Ok(endpoint)
}

fn inline(value: &Value) -> Option<SecretSource> {
    value.first_text(&[""]).map(Secret::new).map(SecretSource::Inline)
}

fn file(section: &Value, key: &str, dir: &Path) -> Option<SecretSource> {
    section.first_text(&[key]).map(|name| SecretSource::File(dir.join(name)))
}

/// The text in `KEY-data`, else the file that `KEY` names.
fn pem(section: &Value, key: &str, dir: &Path) -> Result<Option<SecretSource>, ApiError> {
    let data = section.text(&format!("{key}-data")).replace(char::is_whitespace, "");
    let bytes = BASE64.decode(data).map_err(|_| format!("`{key}-data` is not valid base64"))?;
    Ok(inline(&String::from_utf8_lossy(&bytes).into()).or_else(|| file(section, key, dir)))
}

/// What a plugin gets with `provideClusterInfo`.
fn cluster_info(cluster: &Value, ca: Option<&SecretSource>) -> Result<Value, ApiError> {
    let keys = ["server", "insecure-skip-tls-verify", "proxy-url", "tls-server-name"];
    let mut info = Value::from_iter(keys.map(|key| (key, cluster[key].clone())));
    let ca = ca.map(|ca| read_secret(ca, "CA")).transpose()?;
    info["certificate-authority-data"] = ca.map(|ca| BASE64.encode(ca)).into();
    let extension = cluster.item_with("extensions", "name", "client.authentication.k8s.io/exec");
    info["config"] = extension["extension"].clone();
    Ok(info)
}

fn impersonation(user: &Value) -> Vec<HttpHeader> {
    let header = |name: &str, values: &Value| HttpHeader {
        name: format!("impersonate-{name}"),
        values: values.items("").iter().filter_map(inline).collect(),
    };
    let fixed = [("user", "as"), ("uid", "as-uid"), ("group", "as-groups")];
    let extra = user.entries("as-user-extra").into_iter();
    let extra = extra.map(|(key, values)| header(&format!("extra-{}", encode(key)), values));
    extra.chain(fixed.map(|(name, key)| header(name, &user[key]))).collect()
}

/// The proxy of the environment for a server, by the rules of Go.
fn proxy_for(server: &Uri, env: impl Fn(&str) -> Option<String>) -> Option<String> {
    let get = |name: &str| env(name).or_else(|| env(&name.to_ascii_lowercase()));
    let is_plain = server.scheme_str() == Some("http");
    let host = server.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
    let port = server.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let exceptions = get("NO_PROXY").unwrap_or_default().to_ascii_lowercase();
    let is_direct = is_local || exceptions.split(',').any(|entry| covers(entry.trim(), &host, port));
    get(if is_plain { "HTTP_PROXY" } else { "HTTPS_PROXY" }).filter(|_| !is_direct)
}

/// Whether an entry of `NO_PROXY` means this server. An entry that cannot be understood means none.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let entry =
        entry.strip_suffix(&format!(":{port}")).filter(|_| entry.parse::<IpAddr>().is_err()).unwrap_or(entry);
    let Ok(ip) = host.parse::<IpAddr>() else {
        let pattern = entry.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(entry);
        let domain = pattern.trim_start_matches('.');
        return entry == "*"
            || host == pattern
            || (!domain.is_empty() && host.ends_with(&format!(".{domain}")));
    };
    let (network, length) = entry.split_once('/').unwrap_or((entry, "128"));
    let common_bits = match (ip, network.trim_matches(['[', ']']).parse()) {
        (IpAddr::V4(a), Ok(IpAddr::V4(b))) if a != b => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), Ok(IpAddr::V6(b))) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (a, b) => return entry == "*" || b == Ok(a),
    };
    length.parse().is_ok_and(|length: u32| length <= common_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_read_as_go_reads_it() {
        for (no_proxy, server, is_direct) in [
            ("a.test,", "https://a.test", true),
            ("a.test,", "https://b.test", false),
            (",, not valid ,.", "https://a.test.", false),
            ("b.test, A.test", "https://api.a.test:6443", true),
            ("a.test", "https://aa.test", false),
            (".a.test", "https://a.test", false),
            ("*.a.test", "https://b.a.test", true),
            ("a.test:443", "https://a.test", true),
            ("a.test:443", "https://a.test:6443", false),
            ("b.test,*", "https://192.0.2.1", true),
            ("192.0.2.0/25,", "https://192.0.2.127", true),
            ("192.0.2.0/25,192.0.2.129", "https://192.0.2.128", false),
            ("192.0.2.1:6443", "https://192.0.2.1:6443", true),
            ("2001:db8::/32", "https://[2001:db8::1]", true),
            ("[2001:db8::1]:443", "https://[2001:db8::1]", true),
            ("", "https://127.0.0.1", true),
            ("", "http://a.test", true),
        ] {
            let variables = [("no_proxy", no_proxy), ("HTTPS_PROXY", "proxy.test:3128")];
            let env =
                |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
            assert_eq!(proxy_for(&server.parse().unwrap(), env).is_none(), is_direct, "{no_proxy} {server}");
        }
    }
}
