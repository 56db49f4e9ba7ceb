//! Results in Memcached or Redis.
//!
//! A key belongs to one server by rendezvous hashing. After a failure that server is not asked for `PAUSE_NS`, and no
//! query waits for it until it has answered again. The others keep their keys. A server that redirects a key is part of
//! a Redis Cluster, and from then on the library routes its keys.

use std::sync::Arc;
use std::time::Duration;

use async_memcached::AsciiProtocol;
use futures::FutureExt;
use koios_cluster::Problem;
use koios_dns::AddressBook;
use koios_model::Clock;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo, RedisError};
use tokio::sync::{OnceCell, Semaphore};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::CacheKey;
use super::config::{RedisConfig, RemoteConfig};

const PAUSE_NS: u64 = 10_000_000_000;
/// Time for DNS, Sentinels, TLS and the login. A query does not wait so long, but the next one finds the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the addresses of the servers are kept.
const RESOLVED_NS: u64 = 60_000_000_000;
/// Most idle connections to one server.
const IDLE_MAX: usize = 8;
/// Most requests to one server at a time. Each has a connection.
const REQUESTS_MAX: usize = 32;
const FIX: &str = "check the server and --query-range.response-cache-config";

type CallResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

enum ServerConnection {
    Memcached(Box<async_memcached::Client>),
    Redis(MultiplexedConnection),
    RedisCluster(ClusterConnection),
}

/// The last failure of a server or of the search for servers, until the next success.
#[derive(Default)]
struct LastFailure(Mutex<Option<(String, u64)>>);

struct CacheServer {
    address: String,
    idle: Mutex<Vec<ServerConnection>>,
    /// Shared by all requests. It reconnects by itself.
    cluster: OnceCell<ClusterConnection>,
    requests: Semaphore,
    failure: LastFailure,
}

#[derive(Default)]
struct KnownServers {
    /// Those that keys are spread over.
    listed: Vec<Arc<CacheServer>>,
    resolved_until_ns: u64,
}

pub(super) struct RemoteCache {
    config: RemoteConfig,
    clock: Arc<dyn Clock>,
    servers: Mutex<KnownServers>,
    address_book: AddressBook,
    /// Held by the one request that searches for the servers.
    searching: tokio::sync::Mutex<()>,
    search_failure: LastFailure,
}

impl LastFailure {
    fn is_paused(&self, now_ns: u64) -> bool {
        self.0.lock().as_ref().is_some_and(|(_, at_ns)| now_ns.saturating_sub(*at_ns) < PAUSE_NS)
    }

    /// Logs the first of the failures in a row.
    fn record<T>(&self, what: &str, result: &CallResult<T>, now_ns: u64) {
        let failure = result.as_ref().err().map(|e| (format!("{what} cannot be used: {e}"), now_ns));
        *self.0.lock() = failure;
        koios_telemetry::log_state!(
            result.as_ref().err(),
            format_args!("{what} cannot be used, and queries go on without it; {FIX}"),
            cache = what
        );
    }

    fn cause(&self) -> Option<String> {
        self.0.lock().as_ref().map(|(cause, _)| cause.clone())
    }
}

impl KnownServers {
    fn at(&self, address: &str) -> Arc<CacheServer> {
        let new = || CacheServer {
            address: address.to_owned(),
            idle: Mutex::default(),
            cluster: OnceCell::new(),
            requests: Semaphore::new(REQUESTS_MAX),
            failure: LastFailure::default(),
        };
        self.listed.iter().find(|known| known.address == address).cloned().unwrap_or_else(|| Arc::new(new()))
    }
}

fn redis_address(config: &RedisConfig, address: &str) -> CallResult<ConnectionInfo> {
    let scheme = if config.tls.is_some() { "rediss" } else { "redis" };
    Ok(format!("{scheme}://{address}").into_connection_info()?)
}

async fn connect_cluster(config: &RedisConfig, address: &str) -> CallResult<ClusterConnection> {
    let seed = redis_address(config, address)?.set_redis_settings(config.login.clone());
    // A node that is down must leave time to ask the others.
    let mut client = ClusterClient::builder([seed]).connection_timeout(CONNECT_TIMEOUT / 2).retries(2);
    if let Some(certificates) = &config.tls {
        client = client.certs(certificates.clone());
    }
    Ok(client.build()?.get_async_connection().await?)
}

async fn connect_redis(
    config: &RedisConfig,
    address: &str,
    login: RedisConnectionInfo,
) -> CallResult<MultiplexedConnection> {
    let info = redis_address(config, address)?.set_redis_settings(login);
    let client = match &config.tls {
        Some(certificates) => redis::Client::build_with_tls(info, certificates.clone())?,
        None => redis::Client::open(info)?,
    };
    let unlimited =
        redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&unlimited).await?)
}

/// The address of the master, from the first Sentinel that answers. Sentinels may have its password or none.
/// The library's search has fixed timeouts, and needs the right to `ROLE` or `INFO`, which a user of a cache may lack.
async fn find_master(config: &RedisConfig, name: &str, sentinels: &[String]) -> CallResult<String> {
    let mut calls = Vec::new();
    for address in sentinels {
        for login in [RedisConnectionInfo::default(), config.login.clone().set_db(0)] {
            calls.push(Box::pin(async move {
                let mut sentinel = connect_redis(config, address, login).await?;
                let (host, port): (String, u16) = redis::cmd("SENTINEL")
                    .arg("get-master-addr-by-name")
                    .arg(name)
                    .query_async(&mut sentinel)
                    .await?;
                CallResult::Ok(if host.contains(':') {
                    format!("[{host}]:{port}")
                } else {
                    format!("{host}:{port}")
                })
            }));
        }
    }
    Ok(futures::future::select_ok(calls).await?.0)
}

impl RemoteCache {
    pub fn new(config: RemoteConfig, clock: Arc<dyn Clock>) -> Self {
        let (servers, address_book, searching, search_failure) = Default::default();
        Self { config, clock, servers, address_book, searching, search_failure }
    }

    pub fn name(&self) -> &'static str {
        if self.config.redis.is_some() { "Redis" } else { "Memcached" }
    }

    pub fn takes(&self, bytes: usize) -> bool {
        bytes as u64 <= self.config.item_bytes_max
    }

    /// The first server that failed at its last use, for `/cluster`.
    pub fn problem(&self) -> Option<Problem> {
        let of_server = || self.servers.lock().listed.iter().find_map(|server| server.failure.cause());
        let cause = self.search_failure.cause().or_else(of_server)?;
        Some(Problem { is_failing: false, cause, advice: format!("queries go on without it; {FIX}") })
    }

    fn server_of(&self, key: CacheKey) -> Option<Arc<CacheServer>> {
        let score = |server: &&Arc<CacheServer>| xxh3_64_with_seed(server.address.as_bytes(), key.0 as u64);
        self.servers.lock().listed.iter().max_by_key(score).cloned()
    }

    /// Whether the server of a key failed at its last use, or none was found.
    pub fn has_failed(&self, key: CacheKey) -> bool {
        self.server_of(key)
            .map_or_else(|| self.search_failure.cause(), |server| server.failure.cause())
            .is_some()
    }

    /// Writes `value`, or reads without one. `None` if that failed.
    pub async fn call(&self, key: CacheKey, value: Option<&[u8]>) -> Option<Option<Vec<u8>>> {
        self.update_servers().await;
        let server = self.server_of(key)?;
        let _permit = server.requests.acquire().await.ok()?;
        if server.failure.is_paused(self.clock.mono_ns()) {
            return None;
        }
        let answer = self.route(&server, key, value).await;
        let what = format!("{} at {}", self.name(), server.address);
        server.failure.record(&what, &answer, self.clock.mono_ns());
        if answer.is_err() {
            // The name may have another address by now, or the Sentinels another master.
            self.servers.lock().resolved_until_ns = 0;
        }
        answer.ok()
    }

    /// Searches for the servers if that is due. After a failure the known ones stay.
    async fn update_servers(&self) {
        let _searching = match self.searching.try_lock() {
            Ok(guard) => guard,
            Err(_) if self.servers.lock().listed.is_empty() => self.searching.lock().await,
            Err(_) => return,
        };
        let now_ns = self.clock.mono_ns();
        if now_ns < self.servers.lock().resolved_until_ns || self.search_failure.is_paused(now_ns) {
            return;
        }
        let found = tokio::time::timeout(CONNECT_TIMEOUT, self.find_addresses()).await;
        let found = found.unwrap_or_else(|late| Err(late.into()));
        self.search_failure.record(self.name(), &found, self.clock.mono_ns());
        if let Ok(addresses) = found {
            let mut servers = self.servers.lock();
            servers.listed = addresses.iter().map(|address| servers.at(address)).collect();
            servers.resolved_until_ns = now_ns + RESOLVED_NS;
        }
    }

    async fn find_addresses(&self) -> CallResult<Vec<String>> {
        let names = self.config.addresses.iter().map(|spec| spec.dns_address()).collect();
        let found = self.address_book.resolve(names).await;
        let addresses = Vec::from_iter(found.iter().flat_map(|name| name.addresses.clone()));
        if addresses.is_empty() {
            let problem = found.into_iter().find_map(|name| name.problem);
            return Err(problem.map_or_else(|| "its names have no addresses".into(), Into::into));
        }
        match &self.config.redis {
            Some(redis @ RedisConfig { master_name: Some(name), .. }) => {
                Ok(vec![find_master(redis, name, &addresses).await?])
            }
            _ => Ok(addresses),
        }
    }

    /// Sends a command to the server, or to the Redis Cluster that it is part of.
    async fn route(
        &self,
        server: &CacheServer,
        key: CacheKey,
        value: Option<&[u8]>,
    ) -> CallResult<Option<Vec<u8>>> {
        let Some(redis) = &self.config.redis else { return self.send(server, key, value).await };
        if !server.cluster.initialized() {
            match self.send(server, key, value).await {
                Err(e) if e.downcast_ref().and_then(RedisError::redirect_node).is_some() => {}
                answer => return answer,
            }
        }
        let cluster = server.cluster.get_or_try_init(|| connect_cluster(redis, &server.address).boxed());
        let cluster = tokio::time::timeout(CONNECT_TIMEOUT, cluster).await??.clone();
        let mut connection = ServerConnection::RedisCluster(cluster);
        tokio::time::timeout(self.config.timeout, self.command(&mut connection, key, value)).await?
    }

    /// Sends one command. Servers and proxies close idle connections, so a failure of one is followed by a new one.
    async fn send(
        &self,
        server: &CacheServer,
        key: CacheKey,
        value: Option<&[u8]>,
    ) -> CallResult<Option<Vec<u8>>> {
        let mut idle = server.idle.lock().pop();
        loop {
            let is_new = idle.is_none();
            let mut connection = match idle.take() {
                Some(idle) => idle,
                None => tokio::time::timeout(CONNECT_TIMEOUT, self.connect(&server.address)).await??,
            };
            let answer = tokio::time::timeout(self.config.timeout, self.command(&mut connection, key, value));
            let answer = match answer.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(found) => found,
                Err(e) if is_new => return Err(e),
                Err(_) => {
                    server.idle.lock().clear();
                    continue;
                }
            };
            let mut idle = server.idle.lock();
            if idle.len() < IDLE_MAX {
                idle.push(connection);
            }
            return Ok(answer);
        }
    }

    async fn connect(&self, address: &str) -> CallResult<ServerConnection> {
        Ok(match &self.config.redis {
            Some(redis) => ServerConnection::Redis(connect_redis(redis, address, redis.login.clone()).await?),
            None => ServerConnection::Memcached(
                async_memcached::Client::new(format!("tcp://{address}")).await?.into(),
            ),
        })
    }

    async fn command(
        &self,
        connection: &mut ServerConnection,
        key: CacheKey,
        value: Option<&[u8]>,
    ) -> CallResult<Option<Vec<u8>>> {
        let (name, seconds) = (format!("koios:{}", key.name()), self.config.expiration_seconds);
        let for_redis = |name: String| match value {
            Some(value) => redis::Cmd::set_ex(name, value, seconds),
            None => redis::Cmd::get(name),
        };
        let reply: redis::Value = match (connection, value) {
            (ServerConnection::Memcached(c), None) => {
                return Ok(c.get(name).await?.and_then(|found| found.data));
            }
            (ServerConnection::Memcached(c), Some(value)) => {
                return Ok(c.set(name, value, Some(seconds as i64), None).await.map(|()| None)?);
            }
            (ServerConnection::Redis(c), _) => for_redis(name).query_async(c).await?,
            (ServerConnection::RedisCluster(c), _) => for_redis(name).query_async(c).await?,
        };
        Ok(if let redis::Value::BulkString(found) = reply { Some(found) } else { None })
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;

    use super::*;
    use crate::cache::config::CacheConfig;

    #[tokio::test]
    async fn a_server_that_hangs_counts_as_failed_also_after_its_pause() {
        let (listener, mut config) =
            (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), CacheConfig::default());
        let address = listener.local_addr().unwrap();
        config
            .apply_yaml(&format!("{{type: MEMCACHED, config: {{timeout: 1ms, addresses: ['{address}']}}}}"))
            .unwrap();
        let (clock, key) = (ManualClock::at(0), CacheKey::of("", ""));
        let cache = RemoteCache::new(config.remote.unwrap(), clock.clone());
        assert!(!cache.has_failed(key));
        assert_eq!(cache.call(key, None).await, None);
        clock.advance_ms(60_000);
        assert!(cache.has_failed(key));
    }
}
