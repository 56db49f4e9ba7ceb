//! `/cluster`: the data of `/api/v1/cluster` as an HTML page for browsers, or as text for terminals.
//!
//! `ClusterPage` has the data for both. `html` creates the page, and `live.js` keeps it current. It needs
//! no JavaScript to be read. All texts from the network are escaped.

mod html;

use actix_web::http::header::{self, ContentType};
use actix_web::{HttpRequest, HttpResponse, web};
use koios_cluster::Member;
use koios_cluster::view::events::ClusterEvent;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use koios_status::{ClusterHealth, Coverage, StatusInput, ViewAgreement};

use super::app;
use crate::api::cluster::{HOUR_MS, HOURS, configuration, jobs, security};
use crate::api_state::ApiState;

/// Columns of the timeline in the text and on the page.
const COLUMNS: usize = 72;
/// Maximum number of events, and of time ranges with problems.
const EVENTS_SHOWN: usize = 12;
const WEAK_SHOWN: usize = 10;
/// Maximum number of compaction groups with pending work.
const JOBS_SHOWN: usize = 20;

/// All data of the page.
struct ClusterPage {
    cluster: String,
    me: String,
    epoch: u64,
    now: i64,
    health: ClusterHealth,
    agreement: ViewAgreement,
    coverage: Coverage,
    rows: Vec<NodeRow>,
    /// Source of this node's configuration, and differences to other nodes.
    configuration: Vec<String>,
    /// Certificates of this node, and which of its connections are encrypted.
    security: Vec<String>,
    /// Compactions of the shared bucket, one line per group.
    jobs: Vec<String>,
    /// Recent events, newest first.
    events: Vec<ClusterEvent>,
}

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    let mut events = state.events.events_since(state.events.last_seq().saturating_sub(EVENTS_SHOWN as u64));
    events.reverse();
    let jobs = jobs::list_jobs(&state).iter().take(JOBS_SHOWN).map(jobs::line).collect();
    let configuration = configuration::lines(&configuration::of(&state));
    let security = serde_json::from_value(security(&state)["lines"].take()).unwrap_or_default();
    let shown = koios_status::with_status_input(&state.querier, state.clock.now_ms(), |status| ClusterPage {
        security,
        ..ClusterPage::of(status, configuration, jobs, events)
    });
    if !app::is_browser(&request) {
        return HttpResponse::Ok().content_type(ContentType::plaintext()).body(text(&shown));
    }
    let part = request.query_string().split('&').any(|p| p == "part=1");
    app::html_response(if part {
        html::live_part(&shown)
    } else {
        app::document(&state.pages, html::HEAD, &html::page(&shown))
    })
}

/// Answers GET with the page's script.
pub async fn script() -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/javascript; charset=utf-8")
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(include_str!("cluster/live.js"))
}

fn mark(state: &str) -> &'static str {
    match state {
        "green" | "ready" => "●",
        "red" | "dead" => "✖",
        _ => "◐",
    }
}

struct NodeRow {
    name: String,
    /// State of the node as text.
    state: &'static str,
    /// Remarks after the state.
    notes: Vec<&'static str>,
    age: String,
    zone: String,
    http: String,
    grpc: String,
    version: String,
    roles: String,
}

impl NodeRow {
    fn of(status: &StatusInput<'_>, m: &Member) -> Self {
        let mut notes = Vec::new();
        if status.is_unreached(m) {
            notes.push("cannot connect from this node");
        }
        if status.is_busy(m) {
            notes.push("busy");
        }
        if m.is_ready() && m.name != status.view.me && m.record.ring_hash != status.view.ring_hash() {
            notes.push("disagrees on membership");
        }
        if !m.record.head.holes.is_empty() {
            notes.push("lost data");
        }
        if m.name == status.view.me {
            notes.push("this node");
        }
        Self {
            name: m.name.clone(),
            state: m.shown_state(),
            notes,
            age: format_duration((status.now_ms - koios_status::since(m)).max(0) / 1000 * 1000),
            zone: m.record.zone.clone(),
            http: m.record.http.to_string(),
            grpc: m.record.rpc.to_string(),
            version: match (&m.record.version, m.record.revision.as_str(), m.record.format_version) {
                (version, "", format) => format!("{version} (format {format})"),
                (version, commit, format) => format!("{version} ({commit}, format {format})"),
            },
            roles: m.record.roles.names().join(" "),
        }
    }
}

impl ClusterPage {
    fn of(
        status: &StatusInput<'_>,
        configuration: Vec<String>,
        jobs: Vec<String>,
        events: Vec<ClusterEvent>,
    ) -> Self {
        let mut rows: Vec<NodeRow> = status.view.members.values().map(|m| NodeRow::of(status, m)).collect();
        rows.sort_by(|a, b| (&a.zone, &a.name).cmp(&(&b.zone, &b.name)));
        Self {
            cluster: status.view.cluster.clone(),
            me: status.view.me.clone(),
            epoch: status.view.seq,
            now: status.now_ms,
            health: koios_status::health::health(status),
            agreement: koios_status::health::agreement(status.view),
            coverage: koios_status::coverage::compute(status, HOURS * HOUR_MS, COLUMNS),
            rows,
            configuration,
            security: Vec::new(),
            jobs,
            events,
        }
    }

    /// Time ranges with problems and their reasons, as text.
    fn weak(&self) -> Vec<String> {
        let line = |w: &koios_status::coverage::UncoveredRange| {
            let what = if w.cover == koios_status::CoverageLevel::Missing {
                "may be incomplete"
            } else {
                "only one copy"
            };
            format!("{} … {} {what}: {}", rfc3339(w.from), rfc3339(w.until), w.cause)
        };
        let mut lines: Vec<String> = self.coverage.weak.iter().take(WEAK_SHOWN).map(line).collect();
        if let Some(more) = self.coverage.weak.len().checked_sub(WEAK_SHOWN + 1) {
            lines.push(format!("{} more on /api/v1/cluster/coverage", more + 1));
        }
        lines
    }

    /// All issues except the first, worst first. The first one is in the summary.
    fn further(&self) -> impl Iterator<Item = String> + '_ {
        self.health.issues.iter().skip(1).map(|i| format!("{}: {}: {}", i.level.as_str(), i.cause, i.advice))
    }
}

/// An event as one line.
fn event_line(e: &ClusterEvent) -> String {
    let why = if e.details.why.is_empty() { String::new() } else { format!(" ({})", e.details.why) };
    format!("{}  {}{why}", rfc3339(e.at_ms), e.details.what)
}

/// The page as plain text: summary, timeline, one line per node, events.
fn text(s: &ClusterPage) -> String {
    let colour = s.health.level.colour();
    let mut out = format!(
        "{}  {} {}: {}\n{}  membership version {}  served by {}\n",
        s.cluster,
        mark(colour),
        s.health.level.as_str(),
        s.health.sentence,
        s.agreement.line,
        s.epoch,
        s.me
    );
    s.further().for_each(|line| out.push_str(&format!("  {line}\n")));
    let strip: String = s.coverage.columns.iter().map(|c| c.cover.glyph()).collect();
    out.push_str(&format!(
        "\ndata of the last {HOURS} h: {strip} now   \
         (█ complete  ▄ only one copy  ✖ may be incomplete  · no data)\n"
    ));
    s.weak().iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    out.push('\n');
    let width = |f: &dyn Fn(&NodeRow) -> usize| s.rows.iter().map(f).max().unwrap_or(0);
    let (name, state, age) = (width(&|r| r.name.len()), width(&|r| r.state.len()), width(&|r| r.age.len()));
    let (zone, http, grpc) = (width(&|r| r.zone.len()), width(&|r| r.http.len()), width(&|r| r.grpc.len()));
    for r in &s.rows {
        let notes = if r.notes.is_empty() { String::new() } else { format!("  [{}]", r.notes.join(", ")) };
        out.push_str(&format!(
            "zone {:zone$}  {:name$}  {} {:state$}  {:age$}  http {:http$}  grpc {:grpc$}  {}  {}{notes}\n",
            r.zone,
            r.name,
            mark(r.state),
            r.state,
            r.age,
            r.http,
            r.grpc,
            r.version,
            r.roles
        ));
    }
    if let Some((from, further)) = s.configuration.split_first() {
        out.push_str(&format!("\nconfiguration of {}: {from}\n", s.me));
        further.iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    }
    out.push_str(&format!("\nsecurity of {}\n", s.me));
    s.security.iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    if !s.jobs.is_empty() {
        out.push_str("\ncompaction of the shared bucket\n");
        s.jobs.iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    }
    if !s.events.is_empty() {
        out.push_str("\nevents, newest first\n");
        s.events.iter().for_each(|e| out.push_str(&format!("  {}\n", event_line(e))));
    }
    // Names can contain control characters, which a terminal would execute.
    out.chars().map(|c| if c.is_control() && c != '\n' { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_cluster::ClusterView;
    use koios_cluster::view::events::{EventDetails, EventKind};
    use koios_status::StatusInput;

    fn shown() -> ClusterPage {
        let view = ClusterView { cluster: "<script>\u{1b}[2J".into(), ..ClusterView::default() };
        let catalogue = Default::default();
        let status = StatusInput {
            view: &view,
            catalogue: &catalogue,
            ejected: &|_| false,
            queue: &|_| Default::default(),
            endpoints: &[],
            problems: &[],
            now_ms: 0,
        };
        let evil = |t: &str| format!("<img src=x onerror=\"{t}\">'&");
        let details =
            EventDetails { kind: EventKind::Member, node: evil("n"), what: evil("w"), why: evil("y") };
        ClusterPage::of(
            &status,
            vec![evil("c"), evil("d")],
            vec![evil("j")],
            vec![ClusterEvent { seq: 1, at_ms: 0, details }],
        )
    }

    #[test]
    fn names_are_escaped() {
        let page = html::page(&shown());
        assert!(!page.contains("<script>") && !page.contains("<img"), "{page}");
        assert!(page.contains("&lt;img src=x onerror=&quot;w&quot;&gt;&#39;&amp;"), "{page}");
        assert!(page.contains("<script src=\"cluster/live.js\""));
        assert!(!html::live_part(&shown()).contains("<html"));
    }

    #[test]
    fn the_text_says_everything_and_obeys_nobody() {
        let text = text(&shown());
        assert!(text.contains("no node is ready") && text.contains("has not been read yet"), "{text}");
        assert!(text.contains("compaction of the shared bucket\n  <img"), "{text}");
        assert!(text.contains("configuration of : <img"), "{text}");
        assert!(text.contains("events, newest first") && !text.contains('\u{1b}'), "{text}");
    }
}
