//! Reads a document that is only a list of relabel rules, as that of `--selector.relabel-config`.

use crate::error::ConfigErrors;
use crate::name_schemes::NameScheme;
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml;
use crate::reader::yaml::{YamlKind, YamlNode};
use crate::relabel::{self, RelabelRule};

/// Reads the rules. An empty document has none.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_relabel_list(text: &str, file_name: &str) -> Result<Vec<RelabelRule>, ConfigErrors> {
    let ctx = Ctx::new(file_name, text, &|_| None);
    let mut rules = Vec::new();
    match yaml::parse(text) {
        Err(fault) => ctx.fault(*fault),
        Ok(YamlNode { kind: YamlKind::Null, .. }) => {}
        Ok(YamlNode { kind: YamlKind::Seq(items), .. }) => {
            for (i, item) in items.iter().enumerate() {
                rules.push(relabel::read(Section::open(&ctx, item, format!("[{i}]")), NameScheme::Utf8));
            }
        }
        Ok(other) => {
            let cause = format!("relabel rules must be a list, this is {}", other.describe());
            ctx.error(1102, other.span, cause, "start each rule with `- `");
        }
    }
    let (errors, _) = ctx.finish();
    if errors.is_empty() { Ok(rules) } else { Err(ConfigErrors(errors)) }
}
