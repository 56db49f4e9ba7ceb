//! The number of files that this process may have open, and how many of them clients may take.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Maximum number of HTTP connections. More than queries may wait, so that some remain for other requests.
const HTTP_MAX: u64 = 4096;
/// Maximum number of gRPC connections. A peer has up to four.
const GRPC_MAX: u64 = 1024;
/// With a low limit on open files, each server gets this share of it for connections, each of which takes two
/// files.
const SHARE: u64 = 8;

/// Raises the soft limit to the hard one, as Prometheus does. The soft limit of a shell or a service is 1024
/// for the sake of programs that use `select`.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// Maximum number of HTTP connections.
pub fn http_connections_max() -> usize {
    share(HTTP_MAX)
}

/// Maximum number of gRPC connections.
pub fn grpc_connections_max() -> usize {
    share(GRPC_MAX)
}

fn share(most: u64) -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files / SHARE).clamp(16, most) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_becomes_the_hard_one() {
        raise_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
        assert!((16..=4096).contains(&http_connections_max()) && grpc_connections_max() <= 1024);
    }
}
