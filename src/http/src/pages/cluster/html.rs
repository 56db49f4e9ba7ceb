//! The HTML page. All information that colors show is also there as text or symbols.

use koios_model::timestamp::rfc3339;
use koios_status::CoverageLevel;

use super::{ClusterPage, NodeRow, event_line, mark};
use crate::api::cluster::HOURS;
use crate::pages::app::escape;

const COLUMNS: [&str; 7] = ["Zone", "State", "Since", "HTTP", "gRPC", "Version", "Roles"];
pub const HEAD: &str = "<noscript><meta http-equiv=refresh content=5></noscript>";

/// The content of the page. Its styles are in `ui/src/styles`.
pub fn page(s: &ClusterPage) -> String {
    format!(
        "<div id=cluster class=stack><div id=live class=stack>{}</div><p id=stamp class=dim></p></div>\
         <script src=\"cluster/live.js\"></script>",
        live_part(s),
    )
}

fn card(title: &str, content: &str) -> String {
    format!("<section class=\"card stack\"><h2>{title}</h2>{content}</section>")
}

fn list(lines: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let items: String = lines.into_iter().map(|line| format!("<li>{}</li>", escape(line.as_ref()))).collect();
    format!("<ul>{items}</ul>")
}

/// The CSS class for a health color or for the state of a node.
fn tone(state: &str) -> &'static str {
    match state {
        "green" | "ready" => "good",
        "red" | "dead" => "bad",
        _ => "warn",
    }
}

/// The part of the page that is updated.
pub fn live_part(s: &ClusterPage) -> String {
    let colour = s.health.level.colour();
    let rows: String = s.rows.iter().map(row).collect();
    let nodes = format!(
        "<table class=\"table wide\"><thead><tr><th>Node<th>{}</thead><tbody>{rows}</tbody></table>",
        COLUMNS.join("<th>")
    );
    let cards = [
        card(&format!("Data of the last {HOURS} hours"), &strip(s)),
        card("Nodes", &nodes),
        card("Configuration of this node", &list(&s.configuration)),
        card("Security of this node", &list(&s.security)),
        if s.jobs.is_empty() {
            String::new()
        } else {
            card("Compaction of the shared bucket", &list(&s.jobs))
        },
        card("Events", &list(s.events.iter().map(event_line))),
    ];
    format!(
        "<p class=\"lead notice {tone}\" role=status>{mark} {level}: {sentence}</p>{issues}<p class=dim>cluster \
         {cluster} · {agree} · membership version {epoch} · served by {me} · {now}</p>{cards}",
        tone = tone(colour),
        issues = list(s.further()),
        cluster = escape(&s.cluster),
        mark = mark(colour),
        level = s.health.level.as_str(),
        sentence = escape(&s.health.sentence),
        agree = escape(&s.agreement.line),
        epoch = s.epoch,
        me = escape(&s.me),
        now = rfc3339(s.now),
        cards = cards.concat(),
    )
}

fn strip(s: &ClusterPage) -> String {
    let columns = &s.coverage.columns;
    let cells: String = columns
        .iter()
        .map(|c| {
            format!("<i class={} title=\"{} {}\"></i>", c.cover.as_str(), rfc3339(c.from), c.cover.as_str())
        })
        .collect();
    let count = |cover| columns.iter().filter(|c| c.cover == cover).count();
    let weak = list(s.weak());
    format!(
        "<div class=strip role=img aria-label=\"{missing} of {all} periods \
         may be incomplete, {single} have only one copy\">{cells}</div><div class=axis>\
         <span>{HOURS} h ago</span><span class=dim>green: complete · striped: one copy · red: may be \
         incomplete</span><span>now</span></div>{weak}",
        missing = count(CoverageLevel::Missing),
        single = count(CoverageLevel::SingleCopy),
        all = columns.len(),
    )
}

fn row(r: &NodeRow) -> String {
    let notes = if r.notes.is_empty() { String::new() } else { format!(" ({})", r.notes.join(", ")) };
    let state =
        format!("<span class=\"badge {}\">{} {}</span>{notes}", tone(r.state), mark(r.state), r.state);
    let [zone, age, http, grpc, version, roles] =
        [&r.zone, &r.age, &r.http, &r.grpc, &r.version, &r.roles].map(|text| escape(text));
    let cells = COLUMNS.iter().zip([zone, state, age, http, grpc, version, roles]);
    let cells: String =
        cells.map(|(title, cell)| format!("<td data-title={title}><div>{cell}</div>")).collect();
    format!("<tr><td><b>{}</b>{cells}</tr>", escape(&r.name))
}
