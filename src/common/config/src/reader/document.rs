//! Reads a YAML document that is not the configuration file.

use crate::error::ConfigErrors;
use crate::reader::section_reader::{Ctx, Section};

/// Reads the mapping with `read`. `name` is for messages; relative paths start at the working directory.
pub(crate) fn read_document<T>(
    text: &str,
    name: &str,
    read: impl FnOnce(&mut Section<'_>) -> T,
) -> Result<T, ConfigErrors> {
    let mut ctx = Ctx::new(name, text);
    ctx.dir.clear();
    let value = Section::open(&ctx, &ctx.parse(), "").read(read);
    ctx.finish().map(|_| value)
}
