//! Results in Memcached or Redis.
//!
//! A key belongs to one server by rendezvous hashing; a Redis Cluster may redirect it. After a failure no server is
//! asked for `PAUSE_NS`, so that queries do not wait for them one after the other.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_memcached::AsciiProtocol;
use koios_dns::AddressBook;
use koios_model::Clock;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{IntoConnectionInfo, RedisConnectionInfo, RedisError};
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
/// Most requests at a time. Each has a connection.
const REQUESTS_MAX: usize = 32;

type CallResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

enum ServerConnection {
    Memcached(Box<async_memcached::Client>),
    Redis(MultiplexedConnection),
}

#[derive(Default)]
struct ServerState {
    addresses: Vec<String>,
    idle: HashMap<String, Vec<ServerConnection>>,
    resolved_until_ns: u64,
    paused_until_ns: u64,
    has_failed: bool,
}

pub(super) struct RemoteCache {
    config: RemoteConfig,
    clock: Arc<dyn Clock>,
    state: Mutex<ServerState>,
    address_book: AddressBook,
    requests: tokio::sync::Semaphore,
}

async fn connect_redis(
    config: &RedisConfig,
    address: &str,
    login: RedisConnectionInfo,
) -> CallResult<MultiplexedConnection> {
    let scheme = if config.tls.is_some() { "rediss" } else { "redis" };
    let info = format!("{scheme}://{address}").into_connection_info()?.set_redis_settings(login);
    let client = match &config.tls {
        Some(certificates) => redis::Client::build_with_tls(info, certificates.clone())?,
        None => redis::Client::open(info)?,
    };
    let unlimited =
        redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&unlimited).await?)
}

/// The address of the master, from the first Sentinel that answers. Sentinels may have its password or none.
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
        Self {
            config,
            clock,
            state: Mutex::default(),
            address_book: AddressBook::default(),
            requests: tokio::sync::Semaphore::new(REQUESTS_MAX),
        }
    }

    pub fn name(&self) -> &'static str {
        if self.config.redis.is_some() { "Redis" } else { "Memcached" }
    }

    pub fn takes(&self, bytes: usize) -> bool {
        bytes as u64 <= self.config.item_bytes_max
    }

    /// Writes `value`, or reads without one. `None` if that failed.
    pub async fn call(&self, key: CacheKey, value: Option<&[u8]>) -> Option<Option<Vec<u8>>> {
        let _permit = self.requests.acquire().await.ok()?;
        if self.clock.mono_ns() < self.state.lock().paused_until_ns {
            return None;
        }
        let work = async {
            let answer = self.call_server(self.server(key).await?, key, value).await;
            let moved = answer
                .as_ref()
                .err()
                .and_then(|e| Some(e.downcast_ref::<RedisError>()?.redirect_node()?.0.to_owned()));
            match moved {
                Some(address) => self.call_server(address, key, value).await,
                None => answer,
            }
        };
        let answer = tokio::time::timeout(CONNECT_TIMEOUT + self.config.timeout, work)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let mut state = self.state.lock();
        let had_failed = std::mem::replace(&mut state.has_failed, answer.is_err());
        if let Err(e) = &answer {
            (state.paused_until_ns, state.resolved_until_ns) = (self.clock.mono_ns() + PAUSE_NS, 0);
            state.idle.clear();
            if !had_failed {
                let fix = "check the server and --query-range.response-cache-config";
                tracing::warn!(err = %e, "{} cannot be used, and queries go on without it; {fix}", self.name());
            }
        }
        answer.ok()
    }

    async fn server(&self, key: CacheKey) -> CallResult<String> {
        if self.clock.mono_ns() >= self.state.lock().resolved_until_ns {
            let names = self.config.addresses.iter().map(|spec| spec.dns_address()).collect();
            let found = self.address_book.resolve(names).await;
            let mut addresses = Vec::from_iter(found.iter().flat_map(|name| name.addresses.clone()));
            if let Some(problem) =
                found.into_iter().find_map(|name| name.problem).filter(|_| addresses.is_empty())
            {
                return Err(problem.into());
            }
            if let Some(redis @ RedisConfig { master_name: Some(name), .. }) = &self.config.redis
                && !addresses.is_empty()
            {
                addresses = vec![find_master(redis, name, &addresses).await?];
            }
            let mut state = self.state.lock();
            state.idle.retain(|address, _| addresses.contains(address));
            (state.addresses, state.resolved_until_ns) = (addresses, self.clock.mono_ns() + RESOLVED_NS);
        }
        let state = self.state.lock();
        let best =
            state.addresses.iter().max_by_key(|address| xxh3_64_with_seed(address.as_bytes(), key.0 as u64));
        Ok(best.ok_or("its names have no addresses")?.clone())
    }

    async fn call_server(
        &self,
        address: String,
        key: CacheKey,
        value: Option<&[u8]>,
    ) -> CallResult<Option<Vec<u8>>> {
        let idle = self.state.lock().idle.get_mut(&address).and_then(Vec::pop);
        let mut connection = match (idle, &self.config.redis) {
            (Some(idle), _) => idle,
            (None, Some(redis)) => {
                ServerConnection::Redis(connect_redis(redis, &address, redis.login.clone()).await?)
            }
            (None, None) => ServerConnection::Memcached(
                async_memcached::Client::new(format!("tcp://{address}")).await?.into(),
            ),
        };
        let (name, seconds) = (format!("koios:{}", key.name()), self.config.expiration_seconds);
        let command = async {
            CallResult::Ok(match (&mut connection, value) {
                (ServerConnection::Memcached(c), None) => c.get(name).await?.and_then(|found| found.data),
                (ServerConnection::Memcached(c), Some(value)) => {
                    c.set(name, value, Some(seconds as i64), None).await.map(|()| None)?
                }
                (ServerConnection::Redis(c), None) => redis::cmd("GET").arg(name).query_async(c).await?,
                (ServerConnection::Redis(c), Some(value)) => redis::cmd("SETEX")
                    .arg(name)
                    .arg(seconds)
                    .arg(value)
                    .exec_async(c)
                    .await
                    .map(|()| None)?,
            })
        };
        let found = tokio::time::timeout(self.config.timeout, command).await??;
        let mut state = self.state.lock();
        let idle = state.idle.entry(address).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(found)
    }
}
