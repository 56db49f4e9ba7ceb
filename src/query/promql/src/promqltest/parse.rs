//! Parses scripts into commands.

use koios_model::Labels;
use koios_model::duration::parse_duration;

use super::values::{SequenceValue, number, parse_metric, parse_series, parse_starts};

/// One command with its line number.
pub(super) struct ScriptCommand {
    pub line: usize,
    pub kind: CommandKind,
}

pub(super) enum CommandKind {
    Clear,
    Load {
        interval: i64,
        with_nhcb: bool,
        series: Vec<LoadedSeries>,
    },
    Eval(Box<EvalCommand>),
    /// A command that cannot be parsed.
    Broken(String),
}

pub(super) struct LoadedSeries {
    pub labels: Labels,
    pub values: Vec<SequenceValue>,
    pub starts: Vec<Option<i64>>,
}

/// How an expected text is compared.
#[derive(Clone, Debug)]
pub(super) enum ExpectedText {
    Any,
    Exact(String),
    Pattern(String),
}

/// Evaluation times.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvalTimes {
    pub start: i64,
    pub end: i64,
    /// 0 for an instant query.
    pub step: i64,
}

/// An `eval` command with its expectations.
#[derive(Default)]
pub(super) struct EvalCommand {
    pub query: String,
    pub times: Option<EvalTimes>,
    pub ordered: bool,
    pub fail: Option<ExpectedText>,
    pub warn: Vec<ExpectedText>,
    pub info: Vec<ExpectedText>,
    pub no_warn: bool,
    pub no_info: bool,
    pub string: Option<String>,
    pub scalar: Option<f64>,
    /// Times of an expected range vector.
    pub matrix: Option<EvalTimes>,
    pub series: Vec<(Labels, Vec<SequenceValue>)>,
}

impl EvalCommand {
    pub fn is_instant(&self) -> bool {
        self.times.is_some_and(|t| t.step == 0)
    }
}

/// Parses all commands of a script.
pub(super) fn parse_script(text: &str) -> Vec<ScriptCommand> {
    let lines: Vec<&str> =
        text.lines().map(str::trim).map(|l| if l.starts_with('#') { "" } else { l }).collect();
    let mut out = Vec::new();
    let mut i = 0;
    while i < lines.len() {
        let start = i;
        i += 1;
        if lines[start].is_empty() {
            continue;
        }
        let word = lines[start].split_whitespace().next().unwrap_or("").to_ascii_lowercase();
        let block = |from: usize| lines[from..].iter().take_while(|l| !l.is_empty()).count();
        let kind = match word.as_str() {
            "clear" => CommandKind::Clear,
            "load" | "load_with_nhcb" => {
                let n = block(i);
                let kind = load(lines[start], &lines[i..i + n]);
                i += n;
                kind.unwrap_or_else(CommandKind::Broken)
            }
            w if w.starts_with("eval") => {
                let n = block(i);
                let kind = eval(lines[start], &lines[i..i + n]);
                i += n;
                kind.map_or_else(CommandKind::Broken, |e| CommandKind::Eval(Box::new(e)))
            }
            _ => CommandKind::Broken(format!("invalid command {:?}", lines[start])),
        };
        out.push(ScriptCommand { line: start + 1, kind });
    }
    out
}

type ScriptResult<T> = Result<T, String>;

fn duration(text: &str) -> ScriptResult<i64> {
    let (sign, body) = match text.strip_prefix('-') {
        Some(b) => (-1, b),
        None => (1, text),
    };
    if let Some(seconds) = number(body) {
        return Ok(sign * (seconds * 1000.0).round() as i64);
    }
    parse_duration(body).map(|ms| sign * ms).map_err(|e| e.to_string())
}

fn load(head: &str, lines: &[&str]) -> ScriptResult<CommandKind> {
    let mut words = head.split_whitespace();
    let with_nhcb = words.next().is_some_and(|w| w.eq_ignore_ascii_case("load_with_nhcb"));
    let interval = duration(words.next().ok_or("load needs an interval")?)?;
    let mut series = Vec::new();
    let mut starts: Option<(Labels, Vec<Option<i64>>)> = None;
    for line in lines {
        let (labels, rest) = parse_metric(line)?;
        if let Some(items) = rest.trim_start().strip_prefix("@st") {
            starts = Some((labels, parse_starts(items)?));
            continue;
        }
        let (labels, values) = parse_series(line)?;
        let starts = match starts.take() {
            Some((l, s)) if l == labels => s,
            Some((l, _)) => return Err(format!("start timestamps of {l} without values")),
            None => Vec::new(),
        };
        series.push(LoadedSeries { labels, values, starts });
    }
    Ok(CommandKind::Load { interval, with_nhcb, series })
}

fn eval(head: &str, lines: &[&str]) -> ScriptResult<EvalCommand> {
    let (verb, rest) = head.split_once(char::is_whitespace).ok_or("eval needs a kind")?;
    let mut e = EvalCommand::default();
    match verb.to_ascii_lowercase().as_str() {
        "eval" => {}
        "eval_fail" => e.fail = Some(ExpectedText::Any),
        "eval_warn" => e.warn.push(ExpectedText::Any),
        "eval_info" => e.info.push(ExpectedText::Any),
        "eval_ordered" => e.ordered = true,
        other => return Err(format!("unknown command {other:?}")),
    }
    let rest = rest.trim_start();
    let (times, query) = if let Some(rest) = rest.strip_prefix("instant") {
        let rest = rest.trim_start().strip_prefix("at").ok_or("eval instant needs at")?.trim_start();
        let (at, query) = rest.split_once(char::is_whitespace).ok_or("eval needs a query")?;
        let t = duration(at)?;
        (EvalTimes { start: t, end: t, step: 0 }, query)
    } else if let Some(rest) = rest.strip_prefix("range") {
        range_times(rest)?
    } else {
        return Err(format!("invalid eval {head:?}"));
    };
    e.times = Some(times);
    e.query = query.trim().to_owned();
    for line in lines {
        expectation(&mut e, line)?;
    }
    Ok(e)
}

/// Parses `from A to B step S …`.
fn range_times(text: &str) -> ScriptResult<(EvalTimes, &str)> {
    let mut rest = text;
    let mut values = [0i64; 3];
    for (keyword, value) in ["from", "to", "step"].into_iter().zip(&mut values) {
        let after = rest.trim_start().strip_prefix(keyword).ok_or_else(|| format!("expected {keyword}"))?;
        let after = after.trim_start();
        let end = after.find(char::is_whitespace).unwrap_or(after.len());
        *value = duration(&after[..end])?;
        rest = &after[end..];
    }
    let [start, end, step] = values;
    Ok((EvalTimes { start, end, step }, rest))
}

fn expectation(e: &mut EvalCommand, line: &str) -> ScriptResult<()> {
    if let Some(text) = line.strip_prefix("expected_fail_message ") {
        e.fail = Some(ExpectedText::Exact(text.trim().to_owned()));
        return Ok(());
    }
    if let Some(text) = line.strip_prefix("expected_fail_regexp ") {
        e.fail = Some(ExpectedText::Pattern(text.trim().to_owned()));
        return Ok(());
    }
    if let Some(rest) = line.strip_prefix("expect range vector") {
        e.matrix = Some(range_times(rest)?.0);
        return Ok(());
    }
    if let Some(text) = line.strip_prefix("expect string ") {
        e.string = Some(crate::syntax::unquote(text.trim())?);
        return Ok(());
    }
    if let Some(rest) = line.strip_prefix("expect ") {
        let (what, text) = rest.trim().split_once(char::is_whitespace).unwrap_or((rest.trim(), ""));
        return annotation(e, what, text.trim());
    }
    if e.series.is_empty()
        && let Some(v) = number(line)
    {
        e.scalar = Some(v);
        return Ok(());
    }
    let (labels, values) = parse_series(line)?;
    if values.len() > 1 && e.is_instant() && e.matrix.is_none() {
        return Err("expecting multiple values in instant evaluation not allowed".to_owned());
    }
    e.series.push((labels, values));
    Ok(())
}

fn annotation(e: &mut EvalCommand, what: &str, text: &str) -> ScriptResult<()> {
    let text = if let Some(t) = text.strip_prefix("msg:") {
        ExpectedText::Exact(t.trim().to_owned())
    } else if let Some(t) = text.strip_prefix("regex:") {
        ExpectedText::Pattern(t.trim().to_owned())
    } else if text.is_empty() {
        ExpectedText::Any
    } else {
        return Err(format!("invalid expectation text {text:?}"));
    };
    match what {
        "ordered" => e.ordered = true,
        "fail" => e.fail = Some(text),
        "warn" => e.warn.push(text),
        "info" => e.info.push(text),
        "no_warn" => e.no_warn = true,
        "no_info" => e.no_info = true,
        other => return Err(format!("unknown expectation {other:?}")),
    }
    Ok(())
}
