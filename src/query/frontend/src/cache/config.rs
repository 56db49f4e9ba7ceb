//! Budgets of the cache, and Thanos' YAML for a response cache. As in Thanos, a zero or an empty text means the default.

use std::time::Duration;

use koios_config::yaml;
use koios_model::duration::parse_duration;
use koios_model::size::parse_size;
use koios_store::endpoints::spec::EndpointSpec;
use redis::{ClientTlsConfig, RedisConnectionInfo, TlsCertificates};
use serde_json::{Map, Value};

/// Where results are kept.
#[derive(Clone)]
pub struct CacheConfig {
    /// Budget in memory. 0 turns the cache off.
    pub memory_bytes: u64,
    /// Most keys in memory.
    pub items_max: Option<usize>,
    /// A result leaves the memory when nobody has asked for it for this long, milliseconds.
    pub idle_ms: u64,
    /// Budget on disk.
    pub disk_bytes: u64,
    /// Memcached or Redis.
    pub remote: Option<RemoteConfig>,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { memory_bytes: 128 << 20, items_max: None, idle_ms: 86_400_000, disk_bytes: 0, remote: None }
    }
}

/// Servers of Memcached or Redis.
#[derive(Clone)]
pub struct RemoteConfig {
    pub(super) addresses: Vec<EndpointSpec>,
    pub(super) timeout: Duration,
    pub(super) expiration_seconds: u64,
    pub(super) item_bytes_max: u64,
    /// `None` for Memcached.
    pub(super) redis: Option<RedisConfig>,
}

#[derive(Clone)]
pub(super) struct RedisConfig {
    pub login: RedisConnectionInfo,
    pub tls: Option<TlsCertificates>,
    /// If set, the addresses are those of Sentinels.
    pub master_name: Option<String>,
}

/// Fields that were not read yet.
struct YamlFields(Map<String, Value>);

fn text(value: &Value) -> Option<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let is_unset = ["", "0", "0s", "null", "{}", "[]"].contains(&text.as_str());
    (!is_unset && yaml::boolean(&text) != Some(false)).then_some(text)
}

impl YamlFields {
    fn section(&mut self, name: &str) -> Self {
        Self(self.0.remove(name).and_then(|value| value.as_object().cloned()).unwrap_or_default())
    }

    fn text(&mut self, name: &str) -> Option<String> {
        text(&self.0.remove(name)?)
    }

    /// A text that may also be `0` or `no`.
    fn free_text(&mut self, name: &str) -> Option<String> {
        yaml::text(&self.0.remove(name)?).filter(|text| !text.is_empty())
    }

    fn read<T>(
        &mut self,
        name: &str,
        example: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let wrong = |text: &str| format!("{text:?} is not valid for `{name}`. Write it like {example}");
        self.text(name).map(|text| parse(&text).ok_or_else(|| wrong(&text))).transpose()
    }

    fn millis(&mut self, name: &str) -> Result<Option<u64>, String> {
        self.read(name, "500ms or 6h", |text| parse_duration(text).ok().map(i64::unsigned_abs))
    }

    /// Thanos also takes `512M`, `1Gi`, `10 mb` and a number of bytes.
    fn bytes(&mut self, name: &str) -> Result<Option<u64>, String> {
        self.read(name, "512MB", |text| {
            parse_size(&format!("{}B", text.to_uppercase().replace(' ', "").trim_end_matches(['I', 'B'])))
                .ok()
        })
    }

    fn file(&mut self, name: &str) -> Result<Option<Vec<u8>>, String> {
        self.text(name)
            .map(|path| std::fs::read(&path).map_err(|e| format!("`{name}`: cannot read {path}: {e}")))
            .transpose()
    }

    fn redis(&mut self) -> Result<RedisConfig, String> {
        let mut login =
            RedisConnectionInfo::default().set_db(self.read("db", "1", |n| n.parse().ok())?.unwrap_or(0));
        if let Some(name) = self.free_text("username") {
            login = login.set_username(name);
        }
        if let Some(password) = self.free_text("password") {
            login = login.set_password(password);
        }
        let (mut files, mut tls) = (self.section("tls_config"), None);
        if self.text("tls_enabled").is_some() {
            let client = files.file("cert_file")?.zip(files.file("key_file")?);
            let client_tls =
                client.map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
            tls = Some(TlsCertificates { client_tls, root_cert: files.file("ca_file")? });
        }
        self.0.extend(files.0);
        Ok(RedisConfig { login, tls, master_name: self.free_text("master_name") })
    }

    fn remote(&mut self, is_redis: bool) -> Result<RemoteConfig, String> {
        let (list, timeout) = if is_redis { ("addr", "read_timeout") } else { ("addresses", "timeout") };
        let names: Vec<String> = match self.0.remove(list).unwrap_or_default() {
            Value::Array(all) => all.iter().filter_map(text).collect(),
            other => text(&other).iter().flat_map(|all| all.split(',')).map(str::to_owned).collect(),
        };
        if names.is_empty() {
            return Err(format!("`config.{list}` is missing. Name the servers as HOST:PORT"));
        }
        let address = |name: &String| {
            if name.contains('@') {
                Err(format!("`{list}` has a login. Write HOST:PORT, and use `username` and `password`"))
            } else {
                EndpointSpec::parse(name.trim()).map_err(|e| e.to_string())
            }
        };
        Ok(RemoteConfig {
            addresses: names.iter().map(address).collect::<Result<_, _>>()?,
            timeout: Duration::from_millis(self.millis(timeout)?.unwrap_or(if is_redis {
                3000
            } else {
                500
            })),
            // Memcached takes more than 30 days for a date.
            expiration_seconds: self
                .millis("expiration")?
                .map_or(86_400, |ms| ms / 1000)
                .clamp(1, 30 * 86_400),
            // Its limit of 1 MiB includes the key and a header.
            item_bytes_max: self
                .bytes("max_item_size")?
                .unwrap_or(if is_redis { u64::MAX } else { 1 << 20 })
                .saturating_sub(256),
            redis: is_redis.then(|| self.redis()).transpose()?,
        })
    }
}

/// What is wrong in the YAML of a cache, and how to write it. It never shows a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CacheConfigError(String);

impl CacheConfig {
    /// Applies Thanos' YAML. Returns the names of the fields that are set and have no effect.
    pub fn apply_yaml(&mut self, yaml: &str) -> Result<Vec<String>, CacheConfigError> {
        self.read_yaml(yaml).map_err(CacheConfigError)
    }

    fn read_yaml(&mut self, yaml: &str) -> Result<Vec<String>, String> {
        const FORM: &str = "Write `type:` with IN-MEMORY, MEMCACHED or REDIS, and its fields under `config:`";
        let root: Value = yaml::read(yaml)
            .map_err(|e| format!("invalid YAML at line {} column {}. {FORM}", e.line, e.column))?;
        if root.is_null() {
            return Ok(Vec::new());
        }
        let mut root = YamlFields(root.as_object().cloned().unwrap_or_default());
        let mut fields = root.section("config");
        match root.text("type").unwrap_or_default().to_uppercase().as_str() {
            "IN-MEMORY" => {
                self.memory_bytes = fields.bytes("max_size")?.unwrap_or(self.memory_bytes);
                self.items_max = fields.read("max_size_items", "2048", |n| n.parse().ok())?;
                self.idle_ms = fields.millis("validity")?.unwrap_or(self.idle_ms);
            }
            kind @ ("MEMCACHED" | "REDIS") => self.remote = Some(fields.remote(kind == "REDIS")?),
            other => return Err(format!("{other:?} is no type of cache. {FORM}")),
        }
        let unused = root.0.into_iter().chain(fields.0).filter(|(_, value)| text(value).is_some());
        Ok(unused.map(|(name, _)| name).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_thanos_are_read() {
        let mut config = CacheConfig::default();
        config.apply_yaml("\"config\":\r\n  \"max_size\": \"0\"\r\n  \"max_size_items\": 2048\r\n  validity: 6h\r\ntype: in-memory").unwrap();
        assert_eq!(
            (config.memory_bytes, config.items_max, config.idle_ms),
            (128 << 20, Some(2048), 21_600_000)
        );
        for size in ["1GB", "1 gib", "1Gi", "1073741824"] {
            config.apply_yaml(&format!("{{type: IN-MEMORY, config: {{max_size: {size}}}}}")).unwrap();
            assert_eq!(config.memory_bytes, 1 << 30);
        }
        let yaml = "{type: MEMCACHED, config: {addresses: [dnssrv+_c._tcp.m], timeout: 0s, max_async_concurrency: 20, auto_discovery: false}}";
        assert_eq!(config.apply_yaml(yaml).unwrap(), ["max_async_concurrency"]);
    }

    #[test]
    fn errors_say_the_fix_and_no_password() {
        for (yaml, part) in [
            ("type: DISK", "IN-MEMORY, MEMCACHED or REDIS"),
            ("{type: REDIS, config: {password: hunter2}}", "`config.addr` is missing"),
            ("{type: REDIS, config: {addr: 'u:hunter2@h:1'}}", "has a login"),
            ("config: {password: hunter2", "invalid YAML at line"),
            ("{type: IN-MEMORY, config: {validity: soon}}", "`validity`"),
        ] {
            let error = CacheConfig::default().apply_yaml(yaml).unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
        }
    }
}
