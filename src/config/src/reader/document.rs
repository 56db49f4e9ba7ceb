//! Reads a YAML mapping that is not part of the configuration file.

use crate::error::ConfigErrors;
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml;
use crate::reader::yaml::{YamlNode, YamlSpan};

/// Reads the mapping with `read`. `name` is for messages; relative paths start at the working directory.
pub(crate) fn read_document<T>(
    text: &str,
    name: &str,
    read: impl FnOnce(&mut Section<'_>) -> T,
) -> Result<T, ConfigErrors> {
    let mut ctx = Ctx::new(name, text, &|_| None);
    ctx.dir.clear();
    let root = yaml::parse(text).unwrap_or_else(|fault| {
        ctx.fault(*fault);
        YamlNode::null(YamlSpan { line: 1, column: 1, len: 1 })
    });
    let mut section = Section::open(&ctx, &root, "");
    let value = read(&mut section);
    section.finish();
    let (errors, _) = ctx.finish();
    if errors.is_empty() { Ok(value) } else { Err(ConfigErrors(errors)) }
}
