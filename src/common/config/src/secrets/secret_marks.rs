//! Marks the secrets in parts of a configuration that are not read field by field, so that it is shown without them.

use crate::reader::section_reader::Ctx;
use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode};
use crate::secrets::secret::mask_url;

/// Each name of a secret in the configuration of Prometheus contains one of these.
const SECRET_NAMES: [&str; 7] = ["secret", "pass", "token", "key", "credential", "header", "certificate"];

pub(crate) fn mark_secrets(ctx: &Ctx<'_>, node: &YamlNode, is_secret: bool) {
    match &node.kind {
        YamlKind::Scalar { .. } if is_secret => ctx.mark_secret(node.span),
        YamlKind::Scalar { text, .. } if mask_url(text).is_some() => ctx.mark_url_secret(node.span),
        YamlKind::Scalar { .. } | YamlKind::Null => {}
        YamlKind::Seq(nodes) => nodes.iter().for_each(|n| mark_secrets(ctx, n, is_secret)),
        YamlKind::Map(entries) => entries.iter().for_each(|e| {
            let is_named = !e.key.ends_with("_file") && SECRET_NAMES.iter().any(|part| e.key.contains(part));
            mark_secrets(ctx, &e.value, is_secret || is_named);
        }),
    }
}

/// Keys whose single values are shown also where nothing has checked them.
const HARMLESS_KEYS: [&str; 8] =
    ["cloud", "client_id", "port", "refresh_interval", "region", "role", "server", "tenant_id"];

/// Marks every value that is not known to be harmless.
pub(crate) fn mark_unchecked(ctx: &Ctx<'_>, node: &YamlNode) {
    match &node.kind {
        YamlKind::Scalar { .. } => ctx.mark_secret(node.span),
        YamlKind::Null => {}
        YamlKind::Seq(nodes) => nodes.iter().for_each(|n| mark_unchecked(ctx, n)),
        YamlKind::Map(entries) => mark_unchecked_entries(ctx, entries),
    }
}

pub(crate) fn mark_unchecked_entries(ctx: &Ctx<'_>, entries: &[YamlEntry]) {
    for YamlEntry { key, key_span, value } in entries {
        let is_harmless = HARMLESS_KEYS.contains(&key.as_str()) || key.ends_with("_file");
        match &value.kind {
            YamlKind::Scalar { text, .. } if is_harmless && !text.contains([' ', '@']) => {}
            // A key without a value may be a secret that lacks the space after its key, or a part of one.
            YamlKind::Null => ctx.mark_secret(*key_span),
            _ => mark_unchecked(ctx, value),
        }
    }
}
