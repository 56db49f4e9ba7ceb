//! Log lines: logfmt or JSON on standard error. The keys `ts level msg component node` come first and in that
//! order, as in Prometheus 3, then the fields of the event, then those of its spans.
//!
//! Invariants: each event is one line, whatever its fields contain. No key occurs twice in a line: a field `node` names another
//! node, so it becomes `peer`, and any other key that is taken gets a number, as in `level_2`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use koios_model::timestamp::rfc3339;
use koios_model::{Clock, SystemClock};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Span, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use crate::requests::TRACE_TARGET;

/// Crates of which only warnings and errors are logged.
const QUIET: &[&str] =
    &["hyper", "hyper_util", "h2", "reqwest", "rustls", "tower", "tonic", "chitchat", "actix", "mio"];
/// The modules whose component is not the name of their crate, or of their folder in `actors`. The first match counts.
/// Operators filter by components, so these stay when code moves.
const COMPONENTS: &[(&str, &str)] = &[
    ("scrape", "actors::ingest::scrape targets"),
    ("sending", "actors::ingest::remote_write"),
    ("ingest", "distributor heads"),
    ("admin", "actors::compaction::admin_actions deletion"),
    ("blocks", "actors::upload actors::store actors::compaction"),
    ("blocks", "block_upload bucket_compaction node_bucket node_storage wal_archive"),
    ("tenants", "cluster_config::limit_files"),
    ("configuration", "actors::cluster::configuration cluster_config"),
    ("status", "actors::cluster::status"),
    ("cluster", "block_copies membership placement"),
    ("rules", "ruler"),
    ("client", "http_client"),
    ("peer", "peer_calls"),
    ("remote", "remote_api"),
    ("sender", "remote_write_queue"),
    ("upstream", "remote_query"),
];
/// Maximum size of one field value, bytes.
const VALUE_MAX: usize = 16 << 10;
const LEVELS: [Level; 5] = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];

/// The level of the process.
static LEVEL: LazyLock<LevelLayer> = LazyLock::new(LevelLayer::default);

/// Something else than the log that gets the spans.
pub type SpanLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// `key=value`
    #[default]
    Logfmt,
    /// One JSON object per line.
    Json,
}

/// Why logging cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// Unknown level.
    #[error("unknown log level {0:?}; use debug, info, warn or error")]
    Level(String),
    /// Logging was already started in this process.
    #[error("logging is set up already")]
    Twice,
}

/// Hides events above a level, which can change. Clones share it.
#[derive(Clone, Default)]
struct LevelLayer(Arc<AtomicUsize>);

impl LevelLayer {
    fn get(&self) -> Level {
        LEVELS[self.0.load(Ordering::Relaxed)]
    }

    fn set(&self, name: &str) -> Result<(), LogError> {
        let level =
            Level::from_str(name.trim()).ok().and_then(|level| LEVELS.iter().position(|l| *l == level));
        self.0.store(level.ok_or_else(|| LogError::Level(name.to_owned()))?, Ordering::Relaxed);
        // Each call site keeps whether it is enabled.
        tracing::callsite::rebuild_interest_cache();
        Ok(())
    }

    fn shows(&self, metadata: &Metadata<'_>) -> bool {
        let (target, level) = (metadata.target(), *metadata.level());
        match target.starts_with("koios") {
            // The span of a library would hide that of the request from `requests::is_traced`.
            false if metadata.is_span() => false,
            // It reports each repeated request as information.
            false if target.starts_with("object_store") && level == Level::INFO => Level::DEBUG <= self.get(),
            false if QUIET.iter().any(|name| target.starts_with(name)) => {
                level <= self.get().min(Level::WARN)
            }
            _ => level <= self.get(),
        }
    }
}

impl<S: Subscriber> Layer<S> for LevelLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.shows(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.shows(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.get().into())
    }
}

/// The level of the log, as `--log.level` takes it.
pub fn log_level() -> String {
    LEVEL.get().as_str().to_lowercase()
}

/// Changes the level of the log, and logs that at the more detailed of both levels.
///
/// # Errors
/// An unknown level.
pub fn set_log_level(name: &str) -> Result<(), LogError> {
    let (before, after) =
        (LEVEL.get(), Level::from_str(name.trim()).map_err(|_| LogError::Level(name.to_owned()))?);
    let lowercase = |level: Level| level.as_str().to_lowercase();
    let report = || tracing::info!(from = lowercase(before), to = lowercase(after), "log level changed");
    if after < before {
        report();
    }
    LEVEL.set(name)?;
    if after > before {
        report();
    }
    Ok(())
}

/// Starts logging to standard error. `node` is this node's name, which every line has.
///
/// # Errors
/// An unknown level, or logging was started before.
pub fn init_logging(format: LogFormat, level: &str, node: &str, spans: SpanLayer) -> Result<(), LogError> {
    LEVEL.set(level)?;
    let write = |line: &str| {
        crate::recent_logs::remember(line);
        crate::log_output::write(line);
    };
    let lines =
        LogLineLayer { format, node: node.to_owned(), clock: SystemClock::shared(), write: Box::new(write) };
    Registry::default().with(spans).with(lines).with(LEVEL.clone()).try_init().map_err(|_| LogError::Twice)
}

/// The value that log lines in a span get for a field.
pub(crate) fn span_field(span: &Span, name: &str) -> Option<String> {
    span.with_subscriber(|(id, dispatch)| {
        dispatch.downcast_ref::<Registry>()?.span(id)?.scope().find_map(|span| {
            let extensions = span.extensions();
            extensions
                .get::<Fields>()?
                .pairs
                .iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.clone())
        })
    })?
}

type WriteLine = Box<dyn Fn(&str) + Send + Sync>;

struct LogLineLayer {
    format: LogFormat,
    node: String,
    clock: Arc<dyn Clock>,
    write: WriteLine,
}

/// The fields of a span, formatted once for all its events.
#[derive(Default)]
struct Fields {
    message: String,
    pairs: Vec<(&'static str, String)>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field.name(), format!("{value:?}"));
    }
}

impl Fields {
    fn put(&mut self, name: &'static str, mut value: String) {
        if value.len() > VALUE_MAX {
            value.truncate(value.floor_char_boundary(VALUE_MAX));
            value.push('…');
        }
        match name {
            "message" => self.message = value,
            _ => self.pairs.push((name, value)),
        }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LogLineLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id).filter(|span| span.metadata().target() != TRACE_TARGET) {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<Fields>()
        {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut line = Line { format: self.format, text: String::with_capacity(256), keys: Vec::new() };
        let metadata = event.metadata();
        line.pair("ts", &rfc3339(self.clock.now_ms()));
        line.pair("level", &metadata.level().to_string().to_lowercase());
        line.pair("msg", &fields.message);
        let named = fields.pairs.iter().find(|(n, _)| *n == "component");
        line.pair("component", named.map_or_else(|| component(metadata.target()), |(_, v)| v));
        line.pair("node", &self.node);
        for (name, value) in fields.pairs.iter().filter(|(n, _)| *n != "component") {
            line.pair(name, value);
        }
        for span in context.event_scope(event).into_iter().flatten() {
            let extensions = span.extensions();
            for (name, value) in extensions.get::<Fields>().iter().flat_map(|fields| &fields.pairs) {
                line.pair(name, value);
            }
        }
        (self.write)(&line.finish());
    }
}

/// Returns the component of a log target: `scrape` for `koios_scrape::fetch` and for `koios_actors::ingest::scrape::pool`.
fn component(target: &str) -> &str {
    let path = target.strip_prefix("koios_").unwrap_or(target);
    let is_inside = |module| {
        path.strip_prefix(module).is_some_and(|rest: &str| rest.is_empty() || rest.starts_with("::"))
    };
    let listed = COMPONENTS.iter().find(|(_, modules)| modules.split(' ').any(is_inside));
    listed.map_or_else(
        || path.trim_start_matches("actors::").split("::").next().unwrap_or(path),
        |(name, _)| name,
    )
}

struct Line {
    format: LogFormat,
    text: String,
    keys: Vec<Cow<'static, str>>,
}

impl Line {
    fn pair(&mut self, name: &'static str, value: &str) {
        let is_taken = |key: &str| self.keys.iter().any(|taken| taken == key);
        let name = if name == "node" && is_taken(name) { "peer" } else { name };
        let numbered = (2..).map(|number| Cow::Owned(format!("{name}_{number}")));
        let key =
            [Cow::Borrowed(name)].into_iter().chain(numbered).find(|key| !is_taken(key)).unwrap_or_default();
        self.write(&key, value);
        self.keys.push(key);
    }

    fn write(&mut self, key: &str, value: &str) {
        if self.format == LogFormat::Json {
            self.text.push(if self.text.is_empty() { '{' } else { ',' });
            quote(&mut self.text, key);
            self.text.push(':');
            return quote(&mut self.text, value);
        }
        self.text.extend([if self.text.is_empty() { "" } else { " " }, key, "="]);
        let plain = !value.is_empty()
            && value.bytes().all(|b| b > b' ' && b < 0x7f && !matches!(b, b'"' | b'=' | b'\\'));
        if plain { self.text.push_str(value) } else { quote(&mut self.text, value) }
    }

    fn finish(mut self) -> String {
        if self.format == LogFormat::Json {
            self.text.push('}');
        }
        self.text.push('\n');
        self.text
    }
}

/// Writes a JSON string. Logfmt parsers accept the same escapes.
fn quote(out: &mut String, text: &str) {
    koios_model::format::push_quoted(out, text, |c| c.is_control().then(|| format!("\\u{:04x}", c as u32)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::ManualClock;
    use parking_lot::Mutex;

    fn filter(level: &str) -> Result<LevelLayer, LogError> {
        let layer = LevelLayer::default();
        layer.set(level).map(|()| layer)
    }

    fn logged(format: LogFormat, level: &str, run: impl FnOnce()) -> String {
        // Call sites keep for the whole process whether they are enabled.
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock();
        let lines = Arc::new(Mutex::new(String::new()));
        let sink = lines.clone();
        let write = Box::new(move |line: &str| sink.lock().push_str(line));
        let clock = ManualClock::at(1_435_781_451_781);
        let layer = LogLineLayer { format, node: "n1".to_owned(), clock, write };
        let subscriber = Registry::default().with(layer).with(filter(level).unwrap());
        tracing::subscriber::with_default(subscriber, run);
        lines.lock().clone()
    }

    fn events() {
        let span = tracing::info_span!("job", job = "node", late = tracing::field::Empty);
        let _inside = span.enter();
        span.record("late", 7);
        tracing::info!(target: "koios_scrape::fetch", count = 3, reason = "a \"b\"\nc", "target \"x\" is down");
        tracing::debug!("not shown");
        tracing::warn!(component = "custom", "plain");
        tracing::info!(target: "hyper::client", "chatter");
    }

    #[test]
    fn logfmt_lines() {
        let want = "ts=2015-07-01T20:10:51.781Z level=info msg=\"target \\\"x\\\" is down\" component=scrape node=n1 count=3 \
                    reason=\"a \\\"b\\\"\\nc\" job=node late=7\n\
                    ts=2015-07-01T20:10:51.781Z level=warn msg=plain component=custom node=n1 job=node late=7\n";
        assert_eq!(logged(LogFormat::Logfmt, "info", events), want);
    }

    #[test]
    fn components_keep_their_names() {
        for (target, name) in [
            ("koios_targets::failure_log", "scrape"),
            ("koios_actors::ingest::shard", "ingest"),
            ("koios_cluster_config::limit_files", "tenants"),
            ("koios_cluster_config", "configuration"),
            ("koios_cluster::gossip", "cluster"),
            ("koios::start", "koios"),
        ] {
            assert_eq!(component(target), name);
        }
    }

    #[test]
    fn json_lines() {
        let all = logged(LogFormat::Json, "info", events);
        let want = "{\"ts\":\"2015-07-01T20:10:51.781Z\",\"level\":\"info\",\"msg\":\"target \\\"x\\\" is down\",\"component\":\"scrape\",\
                    \"node\":\"n1\",\"count\":\"3\",\"reason\":\"a \\\"b\\\"\\nc\",\"job\":\"node\",\"late\":\"7\"}";
        assert_eq!(all.lines().next().unwrap(), want);
        assert_eq!(all.lines().count(), 2);
    }

    #[test]
    fn no_key_occurs_twice() {
        let line = logged(LogFormat::Logfmt, "info", || {
            let _inside = tracing::info_span!("job", job = "outer", peer = "c").entered();
            tracing::info!(node = "b", level = 3, job = "inner", job = "again", "m");
        });
        let want = " level=info msg=m component=telemetry node=n1 peer=b level_2=3 job=inner job_2=again job_3=outer peer_2=c\n";
        assert!(line.ends_with(want), "{line}");
    }

    #[test]
    fn lines_and_calls_have_the_id_of_their_request_at_any_level() {
        use crate::requests::{Origin, REQUEST_ID_HEADER, ServedRequest, pass_on};
        for (sent, is_kept) in [("a-1", true), ("a b", false), ("", false)] {
            let mut passed = Vec::new();
            let line = logged(LogFormat::Logfmt, "error", || {
                let request =
                    ServedRequest::begin(|name| (name == REQUEST_ID_HEADER).then_some(sent), Origin::Client);
                let _inside = request.span.enter();
                tracing::error!("m");
                pass_on(|_, value| passed.push(value.to_owned()));
                passed.extend(request.headers().map(|(_, value)| value.to_owned()));
            });
            assert_eq!((passed.len(), &passed[0], passed[0] == sent), (2, &passed[1], is_kept));
            assert!(line.ends_with(&format!(" request_id={}\n", passed[0])), "{line}");
        }
    }

    #[test]
    fn levels_and_formats() {
        let retry = || tracing::info!(target: "object_store::client::retry", "backing off");
        assert_eq!(
            ["info", "debug"].map(|level| logged(LogFormat::Logfmt, level, retry).lines().count()),
            [0, 1]
        );
        assert_eq!(logged(LogFormat::Logfmt, "error", events), "");
        assert_eq!(logged(LogFormat::Logfmt, "debug", events).lines().count(), 3);
        assert!(filter("loud").is_err());
        let long = "x".repeat(1 << 20);
        assert!(logged(LogFormat::Logfmt, "info", || tracing::info!("{long}")).len() < VALUE_MAX + 200);
    }
}
