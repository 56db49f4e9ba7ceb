//! `info`: adds the data labels of info metrics to the series that they describe.
//!
//! Info series are matched by the identifying labels `job` and `instance`. Of several series of the same info
//! metric, the one with the newest sample is used. It is an error if two of them have equally new samples, or if
//! two info metrics have different values for a label.

use std::ops::Range;

use hashbrown::HashMap;
use koios_model::{Labels, LabelsBuilder, METRIC_NAME, Matcher};

use crate::aggregates::Groups;
use crate::api::{EvalError, MemoryCharge};
use crate::binary::go_labels;
use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::{CallNode, PlanNodeKind, SelectNode};

/// Work units for one info series at one step.
const STEP_WORK: usize = 64;

const IDENTIFYING: [&str; 2] = ["instance", "job"];

/// An info series, with the time of its sample at each step.
struct InfoRow {
    labels: Labels,
    /// The step at which `times` begins.
    first: usize,
    times: Vec<Option<i64>>,
}

impl InfoRow {
    fn time(&self, step: usize) -> Option<i64> {
        *self.times.get(step.checked_sub(self.first)?)?
    }
}

impl Ctx<'_> {
    pub(super) fn info_rows(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let PlanNodeKind::Select(select) = &c.args[1].kind else {
            return Err(EvalError::exec("info() has no select of info series"));
        };
        let infos = self.info_series(select, tl)?;
        let mut by_id: HashMap<Labels, Vec<usize>> = HashMap::new();
        for (i, info) in infos.iter().enumerate() {
            self.count_work(info.labels.heap_bytes())?;
            by_id.entry(info.labels.keep(&IDENTIFYING)).or_default().push(i);
        }
        let wanted: Vec<&Matcher> = select.matchers.iter().filter(|m| m.name != METRIC_NAME).collect();
        let needs_match = wanted.iter().any(|m| !m.matches_empty());
        let names: Vec<&Matcher> = select.matchers.iter().filter(|m| m.name == METRIC_NAME).collect();
        let base = self.collect(&c.args[0], tl)?;
        let (mut out, mut charge) = (Groups::new(), self.budget.charge());
        for row in &base.rows {
            self.count_row_work(row)?;
            // Info series do not get data labels themselves.
            let is_info = names.iter().all(|m| m.matches(row.labels.metric_name()));
            if is_info {
                add(&mut out, row.labels.clone(), row, row.col.steps(), &mut charge)?;
                continue;
            }
            let id = row.labels.keep(&IDENTIFYING);
            let candidates = if id.is_empty() { None } else { by_id.get(&id) };
            let mut cache: HashMap<Vec<usize>, Labels> = HashMap::new();
            for (step, _) in row.col.present() {
                self.count_work(STEP_WORK * (1 + candidates.map_or(0, Vec::len)))?;
                let chosen = newest(&infos, candidates.map_or(&[], Vec::as_slice), step)?;
                if chosen.is_empty() && needs_match {
                    continue;
                }
                let labels = match cache.get(&chosen) {
                    Some(l) => l.clone(),
                    None => {
                        let l = enriched(&row.labels, &chosen, &infos, &wanted)?;
                        cache.insert(chosen, l.clone());
                        l
                    }
                };
                add(&mut out, labels, row, step..step + 1, &mut charge)?;
            }
        }
        out.into_rows().try_for_each(sink)
    }

    fn info_series(&self, select: &SelectNode, tl: &Timeline) -> Res<Vec<InfoRow>> {
        let mut infos = Vec::new();
        let mut charge = self.budget.charge();
        let frame = self.lookback_windows(select);
        self.each_series(select, |_, labels, columns| {
            let steps = frame.steps(&columns.times, tl);
            let (first, mut times) = (steps.start, vec![None; steps.len()]);
            let mut histogram = false;
            self.each_instant(&frame, tl, columns, |i, at| {
                histogram |= columns.histogram(at).is_some();
                times[i - first] = Some(columns.times[at]);
            })?;
            if histogram {
                let text = format!("this should be an info metric, with float samples: {}", labels);
                return Err(EvalError::exec(text));
            }
            if times.iter().any(Option::is_some) {
                charge.add(times.len() as u64)?;
                infos.push(InfoRow { labels, first, times });
            }
            Ok(())
        })?;
        Ok(infos)
    }
}

/// Adds some steps of a row to the result with other labels.
fn add(
    out: &mut Groups<Column>,
    labels: Labels,
    row: &Row,
    steps: Range<usize>,
    charge: &mut MemoryCharge,
) -> Res<()> {
    let g = out.find(labels, row.drop_name, || Column::absent(row.col.steps()));
    if let added @ 1.. = out.list[g].2.widen(row.col.steps()) {
        charge.add(added)?;
    }
    for (i, point) in steps.filter_map(|i| Some((i, row.col.get(i).to_point()?))) {
        out.list[g].2.set(i, point);
    }
    Ok(())
}

/// For each info metric among the candidates, the series with the newest sample at a step.
fn newest(infos: &[InfoRow], candidates: &[usize], step: usize) -> Res<Vec<usize>> {
    let mut best: Vec<usize> = Vec::new();
    for &i in candidates {
        let Some(t) = infos[i].time(step) else {
            continue;
        };
        let name = infos[i].labels.metric_name();
        match best.iter_mut().find(|b| infos[**b].labels.metric_name() == name) {
            None => best.push(i),
            Some(b) => {
                let other = infos[*b].time(step).unwrap_or(i64::MIN);
                if other == t {
                    let (a, b) = (go_labels(&infos[*b].labels), go_labels(&infos[i].labels));
                    let text = format!(
                        "found duplicate series for info metric: existing {a} @ {other}, new {b} @ {t}"
                    );
                    return Err(EvalError::exec(text));
                }
                if t > other {
                    *b = i;
                }
            }
        }
    }
    Ok(best)
}

fn enriched(base: &Labels, chosen: &[usize], infos: &[InfoRow], wanted: &[&Matcher]) -> Res<Labels> {
    let mut added: HashMap<String, String> = HashMap::new();
    let mut builder = LabelsBuilder::from_labels(base);
    for &i in chosen {
        for (name, value) in infos[i].labels.iter() {
            let data = name != METRIC_NAME && !IDENTIFYING.contains(&name);
            let asked = wanted.is_empty() || wanted.iter().any(|m| m.name == name);
            if !data || !asked || base.get(name).is_some() {
                continue;
            }
            if added.get(name).is_some_and(|v| v != value) {
                return Err(EvalError::exec(format!("conflicting label: {name}")));
            }
            added.insert(name.to_owned(), value.to_owned());
            builder.set(name, value);
        }
    }
    Ok(builder.build())
}
