//! Makes alerts from the result of an expression by expanding the templates of their labels and annotations.
//!
//! Templates run on the compute pool and must not wait there for a query, which needs the same pool. So a round notes
//! the queries that it lacks, and the alerts that needed them are expanded again when they are answered.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use koios_model::cooperative::yield_now;
use koios_model::{Labels, LabelsBuilder, METRIC_NAME};
use koios_promql::{SampleValue, VectorSample};
use koios_template::{AlertData, Environment, Sample};

use crate::alert_state::{AlertContent, AlertResult};
use crate::backend::{RuleFailure, RuleQuery, compute, float_value};
use crate::group_runner::Evaluation;
use crate::rule::{ALERT_NAME, Rule};

/// Most rounds, and so most queries of one template that need each other's result.
const ROUNDS_MAX: usize = 100;
/// Most queries of the templates of one rule at one evaluation, and most samples in their results.
const QUERIES_MAX: usize = 10_000;
const QUERY_SAMPLES_MAX: usize = 1_000_000;
/// Most text of all alerts of one rule, bytes.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// The alerts for a result of `rule`.
pub(crate) async fn expand(
    e: Evaluation<'_>,
    rule: &Arc<Rule>,
    result: Vec<VectorSample>,
) -> Result<AlertResult, RuleFailure> {
    let count = result.len();
    let external = (e.options.external_labels.get(), e.options.external_url.clone());
    let mut work = Expansion::new(rule, e.t_ms, external, result);
    let (mut rounds, mut samples) = (0, 0);
    while !work.left.is_empty() {
        work = compute(e.backend, move || work.round()).await?;
        rounds += 1;
        for expr in work.wanted.take() {
            work.may_query =
                rounds < ROUNDS_MAX && work.answers.len() < QUERIES_MAX && samples < QUERY_SAMPLES_MAX;
            if work.may_query {
                let answer =
                    e.backend.query(RuleQuery::partial(&expr, e.t_ms)).await.map(|answer| answer.samples);
                samples += answer.as_ref().map_or(0, Vec::len);
                work.answers.insert(expr, answer);
            }
        }
    }
    if work.alerts.len() < count {
        let text = "vector contains metrics with the same labelset after applying alert labels";
        return Err(RuleFailure::Invalid(text.to_owned()));
    }
    Ok(work.alerts)
}

/// The labels of the alert for one sample, for a rule whose templates make no queries.
pub(crate) fn alert_labels(rule: &Arc<Rule>, sample: VectorSample, external: &(Labels, String)) -> Labels {
    let work =
        Expansion { may_query: false, ..Expansion::new(rule, sample.t_ms, external.clone(), vec![sample]) };
    work.round().alerts.into_keys().next().unwrap_or_default()
}

struct Expansion {
    rule: Arc<Rule>,
    t_ms: i64,
    external: (Labels, String),
    left: Vec<VectorSample>,
    alerts: AlertResult,
    answers: HashMap<String, Result<Vec<VectorSample>, RuleFailure>>,
    wanted: RefCell<BTreeSet<String>>,
    may_query: bool,
    /// The error of each template that reached a limit. It is not tried for further alerts.
    over_limit: Vec<Option<String>>,
    bytes: usize,
}

impl Expansion {
    /// `external` has `$externalLabels` and `$externalURL`.
    fn new(rule: &Arc<Rule>, t_ms: i64, external: (Labels, String), result: Vec<VectorSample>) -> Self {
        Self {
            rule: rule.clone(),
            t_ms,
            external,
            left: result,
            alerts: AlertResult::new(),
            answers: HashMap::new(),
            wanted: RefCell::default(),
            may_query: true,
            over_limit: vec![None; rule.templates.len()],
            bytes: 0,
        }
    }

    fn round(mut self) -> Self {
        for sample in std::mem::take(&mut self.left) {
            yield_now();
            let texts: Vec<_> = (0..self.rule.templates.len()).map(|at| self.text(at, &sample)).collect();
            let Some(texts) = texts.into_iter().collect::<Option<Vec<String>>>() else {
                self.left.push(sample);
                continue;
            };
            self.bytes += texts.iter().map(String::len).sum::<usize>();
            let (labels, annotations) = texts.split_at(self.rule.labels.len());
            let mut builder = LabelsBuilder::from_labels(&sample.labels);
            for (name, text) in self.rule.labels.keys().zip(labels) {
                builder.set(name, text);
            }
            let labels = builder.del(METRIC_NAME).set(ALERT_NAME, &self.rule.name).build();
            let annotations = Labels::from_pairs(self.rule.annotations.keys().zip(annotations));
            self.alerts.insert(labels, AlertContent { value: float_value(&sample), annotations });
        }
        self
    }

    /// The text of template `at`; `None` if it needs a query first.
    fn text(&mut self, at: usize, sample: &VectorSample) -> Option<String> {
        let error = |why: &str| Some(format!("<error expanding template: {why}>"));
        if let Some(why) = &self.over_limit[at] {
            return error(why);
        }
        let waits = Cell::new(false);
        let query = |expr: &str| match self.answers.get(expr) {
            Some(Ok(samples)) => Ok(samples.iter().map(to_template_sample).collect()),
            Some(Err(why)) => Err(why.to_string().into()),
            None if self.may_query => {
                waits.set(true);
                let mut wanted = self.wanted.borrow_mut();
                if wanted.len() < QUERIES_MAX {
                    wanted.insert(expr.to_owned());
                }
                Ok(Vec::new())
            }
            None => Err("the templates of this rule make too many or too large queries".into()),
        };
        let (external_labels, external_url) = (&self.external.0, self.external.1.as_str());
        let Sample { labels, value } = to_template_sample(sample);
        let data = AlertData { labels: &labels, value, external_labels, external_url };
        let environment = Environment { time_ms: self.t_ms, external_url, query: &query };
        match self.rule.templates[at].expand_alert(&data, &environment) {
            Err(e) if e.is_limit() => error(self.over_limit[at].insert(e.to_string())),
            _ if waits.get() => None,
            Err(e) => error(&e.to_string()),
            // Short texts stay, because labels decide where an alert is routed.
            Ok(text) if self.bytes > TEXT_BYTES_MAX && text.len() > 256 => {
                let why =
                    format!("the alerts of this rule have more than {} MB of text", TEXT_BYTES_MAX >> 20);
                error(self.over_limit[at].insert(why))
            }
            Ok(text) => Some(text),
        }
    }
}

fn to_template_sample(sample: &VectorSample) -> Sample {
    let value = match &sample.value {
        SampleValue::Float(v) => koios_template::SampleValue::Float(*v),
        SampleValue::Histogram(h) => koios_template::SampleValue::Histogram(h.clone()),
    };
    Sample { labels: sample.labels.clone(), value }
}
