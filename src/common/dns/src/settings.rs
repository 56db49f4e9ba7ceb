//! What the files of the system say about names: `/etc/resolv.conf`, `/etc/hosts` and `/etc/nsswitch.conf`.
//!
//! As in the C library, a line that cannot be understood is skipped, and a missing file is an empty one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

const PORT: u16 = 53;
/// Time for one server, as in Prometheus.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// The limits of resolv.conf(5).
const TIMEOUT_MAX_S: u64 = 30;
const NDOTS_MAX: usize = 15;

/// The content of `/etc/resolv.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolverSettings {
    pub servers: Vec<SocketAddr>,
    pub search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    pub ndots: usize,
    pub timeout: Duration,
    pub is_tcp_only: bool,
}

pub(crate) fn read(path: &str) -> String {
    koios_model::decode_text_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The words of each line, without comments.
fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default().split_whitespace().collect())
}

impl ResolverSettings {
    pub fn parse(text: &str) -> Self {
        let (servers, search) = Default::default();
        let mut settings = Self { servers, search, ndots: 1, timeout: DEFAULT_TIMEOUT, is_tcp_only: false };
        for words in lines(text) {
            match &words[..] {
                ["nameserver", address, ..] => settings.servers.extend(socket_address(address, PORT)),
                ["search" | "domain", domains @ ..] => {
                    let domains = domains.iter().map(|domain| domain.trim_matches('.').to_owned());
                    settings.search = domains.filter(|domain| !domain.is_empty()).collect();
                }
                ["options", options @ ..] => options.iter().for_each(|option| settings.set(option)),
                _ => {}
            }
        }
        if settings.servers.is_empty() {
            settings.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        settings
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u64>()) {
            ("ndots", Ok(dots)) => self.ndots = NDOTS_MAX.min(dots as usize),
            ("timeout", Ok(seconds)) => self.timeout = Duration::from_secs(seconds.clamp(1, TIMEOUT_MAX_S)),
            ("use-vc", _) => self.is_tcp_only = true,
            _ => {}
        }
    }

    /// The full names that `name` may stand for, in the order in which they are tried.
    pub fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<_> = self.search.iter().map(|domain| format!("{name}.{domain}.")).collect();
        let is_qualified = name.matches('.').count() >= self.ndots;
        names.insert(if is_qualified { 0 } else { names.len() }, format!("{name}."));
        names
    }
}

/// `None` if `host` is no IP address. A link-local one is followed by `%` and the name or number of its interface.
pub(crate) fn socket_address(host: &str, port: u16) -> Option<SocketAddr> {
    let Some((ip, interface)) = host.split_once('%') else {
        return Some(SocketAddr::new(host.parse().ok()?, port));
    };
    let of_name = || read(&format!("/sys/class/net/{interface}/ifindex")).trim().parse().ok();
    Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, interface.parse().ok().or_else(of_name)?).into())
}

/// The addresses of `name` in the text of `/etc/hosts`.
pub(crate) fn in_hosts(text: &str, name: &str) -> Vec<IpAddr> {
    let is_name = |word: &&str| word.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    lines(text).filter(|words| words.iter().skip(1).any(is_name)).filter_map(|w| w[0].parse().ok()).collect()
}

/// Whether the text of `/etc/nsswitch.conf` names a source of hosts that only the C library can ask, such as mDNS.
pub(crate) fn has_other_sources(text: &str) -> bool {
    let is_other = |word: &&str| !matches!(*word, "files" | "dns") && !word.contains(['[', '=', ']']);
    lines(text).any(|words| words.first() == Some(&"hosts:") && words[1..].iter().any(is_other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_read_as_the_c_library_reads_it() {
        let text = "domain old\r\nnameserver 127.0.0.2 # first\r\nnameserver wrong\n; nameserver 127.0.0.9\n\
            nameserver fe80::1%7\nsearch a.test. . b.test\noptions edns0 ndots:2 timeout:99 ndots:x use-vc\n";
        let settings = ResolverSettings::parse(text);
        assert_eq!(format!("{:?}", settings.servers), "[127.0.0.2:53, [fe80::1%7]:53]");
        assert_eq!((settings.timeout.as_secs(), settings.is_tcp_only), (30, true));
        assert_eq!(settings.candidates("x.y"), ["x.y.a.test.", "x.y.b.test.", "x.y."]);
        assert_eq!(settings.candidates("x.y.z"), ["x.y.z.", "x.y.z.a.test.", "x.y.z.b.test."]);
        assert_eq!(settings.candidates("x."), ["x."]);
        assert_eq!(format!("{:?}", ResolverSettings::parse("").servers), "[127.0.0.1:53]");
    }

    #[test]
    fn hosts_and_their_sources() {
        let hosts = "127.0.0.2 One one.test\n# 127.0.0.9 one\n::1\tsix one\nwrong one\n\n127.0.0.3 two # one";
        assert_eq!(format!("{:?}", in_hosts(hosts, "one.")), "[127.0.0.2, ::1]");
        assert!(has_other_sources("hosts: files mdns4_minimal [NOTFOUND=return] dns"));
        assert!(!has_other_sources("passwd: sss\nhosts: dns [!UNAVAIL=return] files # mdns"));
    }
}
