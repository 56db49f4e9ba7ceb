//! Reads a YAML document that is not the configuration file, and the empty one that gives the defaults.

use crate::error::ConfigErrors;
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml::YamlKind;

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

/// What `read` makes of a section without keys.
pub(crate) fn read_empty<T>(read: impl FnOnce(&mut Section<'_>) -> T) -> T {
    Section::open(&Ctx::default(), &YamlKind::Null.into(), "").read(read)
}

/// Implements `Default` with the reader of a section, so that each default stands once, beside its key.
macro_rules! default_by_reading {
    ($section:ty, $read:expr) => {
        impl Default for $section {
            fn default() -> Self {
                $crate::reader::document::read_empty($read)
            }
        }
    };
}
pub(crate) use default_by_reading;
