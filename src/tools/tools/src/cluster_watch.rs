//! `koios cluster status --watch`: shows the text of `/cluster` again and again, until it is interrupted.

use std::time::Duration;

use console::{Term, truncate_str};
use reqwest::Method;

use crate::ToolResult;
use crate::client::ClientArgs;

const INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the screen of a terminal, and appends to a pipe. A node that does not answer ends it only at the first request,
/// because people watch while they restart nodes.
pub(crate) async fn run(url: &str, params: &[(&str, String)], client: &ClientArgs) -> ToolResult<bool> {
    let (client, terminal) = (client.open(true)?, Term::stdout());
    let mut has_answered = false;
    loop {
        let text = match client.request(Method::GET, url, "/cluster", params, RESPONSE_TIMEOUT).await {
            Ok((status, text)) if status.is_success() || has_answered => text,
            Ok((_, text)) => return Err(text.trim_end().into()),
            Err(why) if has_answered => format!("{why}\n"),
            Err(why) => return Err(why),
        };
        has_answered = true;
        let text = crate::output::without_codes(&text);
        let size = terminal.size_checked().filter(|_| terminal.is_term());
        let shown = size.map_or_else(
            || format!("{text}\n"),
            |(rows, columns)| screen(&text, rows.into(), columns.into()),
        );
        crate::output::print(shown.as_bytes());
        if crate::output::is_closed() {
            return Ok(true);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The text over the last one, without scrolling. The first line has the fix, so it is wrapped; the others are cut.
fn screen(text: &str, rows: usize, columns: usize) -> String {
    let (mut lines, columns) = (text.lines(), columns.saturating_sub(1).max(1));
    let first = Vec::from_iter(lines.next().unwrap_or_default().chars());
    let mut shown = Vec::from_iter(first.chunks(columns).map(String::from_iter));
    shown.extend(lines.map(|line| truncate_str(line, columns, "…").into_owned()));
    if shown.len() >= rows {
        let more = shown.split_off(rows.saturating_sub(2)).len();
        shown.push(
            truncate_str(&format!("… {more} more lines; enlarge the window"), columns, "").into_owned(),
        );
    }
    // Cursor to the top; then erase the rest of each line, and of the screen.
    format!("\x1b[H{}\x1b[K\n\x1b[J", shown.join("\x1b[K\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_keeps_the_whole_first_line_and_does_not_scroll() {
        let text = format!("{}\n{}\n{}", "a".repeat(50), "b".repeat(50), "c\n".repeat(9));
        let shown = console::strip_ansi_codes(&screen(&text, 6, 41)).into_owned();
        let lines = [
            "a".repeat(40),
            "a".repeat(10),
            "b".repeat(39) + "…",
            "c".into(),
            "… 8 more lines; enlarge the window".into(),
        ];
        assert_eq!(Vec::from_iter(shown.lines()), lines);
    }
}
