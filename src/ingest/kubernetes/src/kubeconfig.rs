//! The connection that a kubeconfig file describes, with the proxy that `kubectl` would use.
//!
//! `kube` can do this too, but it refuses values of `NO_PROXY` that other programs take, such as one that ends in a comma.

use std::net::IpAddr;
use std::path::Path;

use http::Uri;
use koios_http_client::credentials::env;
use kube::config::{ExecAuthCluster, Kubeconfig, KubeconfigError};

/// The error has no content of the file.
pub(crate) fn read(path: &Path) -> Result<kube::Config, String> {
    let file = Kubeconfig::read_from(path).map_err(|e| match e {
        // The message of the parser quotes the file.
        KubeconfigError::Parse(_) => {
            format!("{} is not valid; check it with `kubectl config view`", path.display())
        }
        other => format!("{}: {other}", path.display()),
    })?;
    of_current_context(file).map_err(|why| format!("{}: {why}", path.display()))
}

fn of_current_context(file: Kubeconfig) -> Result<kube::Config, String> {
    let context = file.contexts.into_iter().find(|named| Some(&named.name) == file.current_context.as_ref());
    let context = context.and_then(|named| named.context).ok_or("`current-context` names no context")?;
    let cluster = file.clusters.into_iter().find(|named| named.name == context.cluster);
    let cluster = cluster.and_then(|named| named.cluster).ok_or("the current context names no cluster")?;
    let user = file.auth_infos.into_iter().find(|named| Some(&named.name) == context.user.as_ref());
    let server = cluster.server.as_deref().and_then(|url| url.parse().ok());
    let mut config = kube::Config::new(server.ok_or("the cluster has no valid `server`")?);
    // This form has the CA, whether the file contains it or names it.
    let with_ca = ExecAuthCluster::try_from(&cluster).map_err(|e| e.to_string())?;
    if let Some(ca) = &with_ca.certificate_authority_data {
        let blocks = pem::parse_many(ca).map_err(|e| format!("the certificate authority is not PEM: {e}"))?;
        let certificates = blocks.into_iter().filter(|block| block.tag() == "CERTIFICATE");
        config.root_cert = Some(certificates.map(pem::Pem::into_contents).collect());
    }
    config.auth_info = user.and_then(|named| named.auth_info).unwrap_or_default();
    if let Some(plugin) = config.auth_info.exec.as_mut().filter(|plugin| plugin.provide_cluster_info) {
        plugin.cluster = Some(with_ca);
    }
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or(false);
    config.disable_compression = cluster.disable_compression.unwrap_or(false);
    config.tls_server_name = cluster.tls_server_name;
    let proxy =
        cluster.proxy_url.filter(|url| !url.is_empty()).or_else(|| proxy_for(&config.cluster_url, env));
    let proxy = proxy.map(|url| koios_http_client::api::with_scheme("http", &url).parse());
    config.proxy_url = proxy.transpose().map_err(|e| format!("the URL of the proxy is not valid: {e}"))?;
    Ok(config)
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
