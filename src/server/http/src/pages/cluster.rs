//! `/cluster`: the data of `/api/v1/cluster/overview` as text for terminals. A browser gets the document of all pages,
//! with the same text for when it runs no JavaScript.

use actix_web::http::header::ContentType;
use actix_web::{HttpRequest, HttpResponse, web};
use koios_cluster::Member;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use koios_status::overview::Overview;
use koios_status::overview::events::{HEALTH, KINDS};
use koios_status::{ClusterHealth, Coverage, StatusInput, ViewAgreement};

use super::app;
use crate::api::cluster::overview::{read_request, with_overview};
use crate::api::cluster::{HOUR_MS, HOURS, configuration, security};
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::ApiError;

/// Columns of the strip of the last hours.
const COLUMNS: usize = 72;
/// Maximum number of time ranges with problems.
const WEAK_SHOWN: usize = 10;
const HEAD: &str = "<noscript><meta http-equiv=refresh content=5></noscript>";

/// What the text has beside the overview.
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
}

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    let text = current_text(&state, &request).await;
    if !app::is_browser(&request) {
        return text.map_or_else(
            |e| e.plain(),
            |text| HttpResponse::Ok().content_type(ContentType::plaintext()).body(text),
        );
    }
    let text = format!("<pre class=terminal>{}</pre>", app::escape(&text.unwrap_or_else(|e| e.message)));
    app::html_response(app::document(&state.pages, HEAD, &format!("<noscript>{text}</noscript>")))
}

async fn current_text(state: &web::Data<ApiState>, request: &HttpRequest) -> Result<String, ApiError> {
    let mut request = read_request(&Params::from_url(request)?)?;
    // Scripts search the text for the present health and its causes, so earlier ones appear only on request.
    if request.events.kinds.is_empty() {
        request.events.kinds = KINDS.into_iter().filter(|kind| *kind != HEALTH).map(str::to_owned).collect();
    }
    let configuration = configuration::lines(&configuration::of(state));
    let security = serde_json::from_value(security(state)["lines"].take()).unwrap_or_default();
    with_overview(state, request, |status, overview| {
        text(&ClusterPage::of(status, overview, configuration, security), overview)
    })
    .await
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
        if !m.record.head.lost.is_empty() {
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
        overview: &Overview,
        configuration: Vec<String>,
        security: Vec<String>,
    ) -> Self {
        let members = status.view.members.values().filter(|m| overview.nodes.contains_key(&m.name));
        let mut rows: Vec<NodeRow> = members.map(|m| NodeRow::of(status, m)).collect();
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
            security,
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

/// The page as plain text: summary, one line per node, their load, data and compactions, events.
fn text(s: &ClusterPage, overview: &Overview) -> String {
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
    out.push_str(&overview.load_text(s.rows.iter().map(|row| row.name.as_str())));
    out.push_str(&overview.sites_text(s.now));
    out.push_str(&overview.holdings_text(s.now));
    out.push_str(&overview.compaction_text());
    if let Some((from, further)) = s.configuration.split_first() {
        out.push_str(&format!("\nconfiguration of {}: {from}\n", s.me));
        further.iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    }
    out.push_str(&format!("\nsecurity of {}\n", s.me));
    s.security.iter().for_each(|line| out.push_str(&format!("  {line}\n")));
    out.push_str(&overview.events_text());
    // Names can contain control characters, which a terminal would execute.
    out.chars().map(|c| if c.is_control() && c != '\n' { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_cluster::ClusterView;
    use koios_status::overview::OverviewRequest;
    use koios_status::overview::compaction::CompactionGroup;
    use koios_status::overview::events::{Event, EventFilter, EventHistory};

    #[test]
    fn the_text_says_everything_and_obeys_nobody() {
        let view = ClusterView { cluster: "<script>\u{1b}[2J".into(), ..ClusterView::default() };
        let catalogue = Default::default();
        let status = StatusInput {
            view: &view,
            catalogue: &catalogue,
            ejected: &|_| false,
            queue: &|_| Default::default(),
            endpoints: &[],
            problems: &[],
            configuration: &[],
            now_ms: 0,
        };
        let evil = |t: &str| format!("<img src=x onerror=\"{t}\">'&\u{1b}");
        let history = EventHistory::open(std::path::Path::new("absent"), 0);
        history.add([Event { what: evil("w"), why: evil("y"), ..Event::default() }], 0);
        let request =
            OverviewRequest { events: EventFilter { limit: 1, ..Default::default() }, ..Default::default() };
        let mut overview = Overview::new(&status, &Default::default(), &history, &request);
        overview.compaction.groups.push(CompactionGroup { name: evil("j"), ..Default::default() });
        let text =
            text(&ClusterPage::of(&status, &overview, vec![evil("c"), evil("d")], Vec::new()), &overview);
        assert!(text.contains("no node is ready") && text.contains("has not been read yet"), "{text}");
        assert!(text.contains("who compacts what") && text.contains("onerror=\"j\""), "{text}");
        assert!(text.contains("configuration of : <img"), "{text}");
        assert!(text.contains("events, newest first") && !text.contains('\u{1b}'), "{text}");
        let page = app::escape(&text);
        assert!(!page.contains("<script>") && !page.contains("<img"), "{page}");
        assert!(page.contains("&lt;img src=x onerror=&quot;w&quot;&gt;&#39;&amp;"), "{page}");
    }
}
