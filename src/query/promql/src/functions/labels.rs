//! `label_replace` and `label_join`.

use koios_model::{METRIC_NAME, Regexp};

use crate::api::EvalError;
use crate::engine::{Ctx, Res, Row, RowSink, Timeline};
use crate::plan::CallNode;
use crate::syntax::valid_label_name;

/// Maximum size of a label value that a function creates or runs a regular expression on, bytes. Without it,
/// doubling a label 40 times would need a terabyte. And a running regular expression cannot be interrupted.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Limit for the estimated size of an expansion, before the exact size is known.
const EXPANSION_BYTES_MAX: usize = 1 << 20;
/// Maximum for the size of a value times the size of the regular expression's program. It limits a single match to
/// about 50 ms.
const REGEXP_RUN_MAX: usize = 128 << 20;
/// Work units of a regular expression per byte, and of building labels per byte.
const REGEXP_WORK: usize = 64;
const BUILD_WORK: usize = 4;

fn too_long(func: &str, label: &str) -> EvalError {
    EvalError::exec(format!(
        "{func}(): value of label {label:?} would be longer than {VALUE_BYTES_MAX} bytes"
    ))
}

impl Ctx<'_> {
    pub(super) fn label_replace_rows(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let text = |i: usize| self.text(&c.args[i]);
        let (dst, replacement, src, pattern) = (text(1), text(2), text(3), text(4));
        let regexp = Regexp::new(pattern).map_err(|_| {
            EvalError::exec(format!("invalid regular expression in label_replace(): {pattern}"))
        })?;
        if !valid_label_name(dst) {
            let message = format!("invalid destination label name in label_replace(): {dst}");
            return Err(EvalError::exec(message));
        }
        let (program, mut memory) = (regexp.program_bytes(), self.budget.charge());
        memory.add_bytes(program as u64)?;
        self.count_work(program)?;
        let groups = replacement.bytes().filter(|b| *b == b'$').count();
        self.relabelled(c, tl, sink, dst, |row| {
            let value = row.labels.value(src);
            if value.len() > VALUE_BYTES_MAX {
                return Err(too_long(c.func.name, src));
            }
            if value.len().saturating_mul(program) > REGEXP_RUN_MAX {
                return Err(EvalError::exec(format!(
                    "regular expression in label_replace() is too complex for a label value of {} bytes",
                    value.len()
                )));
            }
            self.count_work(REGEXP_WORK * value.len())?;
            if groups.saturating_mul(value.len()).saturating_add(replacement.len()) > EXPANSION_BYTES_MAX {
                return Err(too_long(c.func.name, dst));
            }
            Ok(regexp.expand(value, replacement))
        })
    }

    pub(super) fn label_join_rows(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let (dst, separator) = (self.text(&c.args[1]), self.text(&c.args[2]));
        let sources: Vec<&str> = c.args[3..].iter().map(|a| self.text(a)).collect();
        if let Some(bad) = sources.iter().find(|s| !valid_label_name(s)) {
            return Err(EvalError::exec(format!("invalid source label name in label_join(): {bad}")));
        }
        if !valid_label_name(dst) {
            return Err(EvalError::exec(format!("invalid destination label name in label_join(): {dst}")));
        }
        self.relabelled(c, tl, sink, dst, |row| {
            let values: Vec<&str> = sources.iter().map(|s| row.labels.value(s)).collect();
            let length = values.iter().map(|v| v.len() + separator.len()).sum::<usize>();
            if length > EXPANSION_BYTES_MAX {
                return Err(too_long(c.func.name, dst));
            }
            Ok(Some(values.join(separator)))
        })
    }

    /// Sets a label on every row. A metric name that is set here is no longer marked for removal.
    fn relabelled(
        &self,
        c: &CallNode,
        tl: &Timeline,
        sink: RowSink<'_>,
        name: &str,
        f: impl Fn(&Row) -> Res<Option<String>>,
    ) -> Res<()> {
        let mut collected = self.collect(&c.args[0], tl)?;
        let mut charge = self.budget.charge();
        for row in &mut collected.rows {
            self.count_work(BUILD_WORK * row.labels.heap_bytes())?;
            let Some(value) = f(row)? else {
                continue;
            };
            if value.len() > VALUE_BYTES_MAX {
                return Err(too_long(c.func.name, name));
            }
            self.count_work(BUILD_WORK * value.len())?;
            charge.add_bytes(value.len() as u64)?;
            row.labels = row.labels.with(name, &value);
            if name == METRIC_NAME {
                row.drop_name = false;
            }
        }
        let rows = std::mem::take(&mut collected.rows);
        self.emit_merged(rows, sink)
    }
}
