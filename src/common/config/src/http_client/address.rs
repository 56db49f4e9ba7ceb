//! Addresses of targets as Go takes them: IPv6 may lack its brackets, and may name an interface.

use std::borrow::Cow;
use std::net::Ipv6Addr;

/// `HOST[:PORT]` as a URL has it. Without brackets, the last part of an IPv6 address is its port if the rest is an address.
pub fn url_authority(address: &str) -> Cow<'_, str> {
    let bracketed = |host: &str, port: &str| {
        let (ip, interface) = host.split_once('%').unwrap_or((host, ""));
        let mark = if interface.is_empty() { "" } else { "%25" };
        ip.parse::<Ipv6Addr>().ok().map(|_| format!("[{ip}{mark}{interface}]{port}"))
    };
    let authority = match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => bracketed(host, port),
        None => {
            let with_port = address.rfind(':').and_then(|at| bracketed(&address[..at], &address[at..]));
            with_port.or_else(|| bracketed(address, ""))
        }
    };
    authority.map_or(address.into(), Cow::Owned)
}

/// A URL without the interface of its IPv6 address (RFC 6874), which the crate `url` refuses, and that interface.
pub fn split_interface(url: &str) -> (Cow<'_, str>, Option<&str>) {
    let split = || {
        let (start, rest) = url.split_once("://[")?;
        let (host, end) = rest.split_once(']')?;
        let (ip, interface) = host.split_once("%25")?;
        Some((format!("{start}://[{ip}]{end}").into(), Some(interface)))
    };
    split().unwrap_or((url.into(), None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_gets_its_brackets_and_keeps_its_interface() {
        for (address, want) in [
            ("host:9100", "host:9100"),
            ("u:p@10.0.0.1:1", "u:p@10.0.0.1:1"),
            ("[::1]:9100", "[::1]:9100"),
            ("fd00::4:9100", "[fd00::4]:9100"),
            ("fd00:0:0:0:0:0:0:4:19100", "[fd00:0:0:0:0:0:0:4]:19100"),
            ("fd00::4", "[fd00::4]"),
            ("[fe80::4%eth0]:9100", "[fe80::4%25eth0]:9100"),
            ("fe80::4%eth0:9100", "[fe80::4%25eth0]:9100"),
        ] {
            assert_eq!(url_authority(address), want);
        }
        let split = split_interface("http://[fe80::4%25eth0]:1/a%25");
        assert_eq!(split, ("http://[fe80::4]:1/a%25".into(), Some("eth0")));
        assert_eq!(split_interface("http://[::1]/%25").1, None);
    }
}
