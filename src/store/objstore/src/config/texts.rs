//! Keeps values as they are written where Thanos reads a text: `secret_key: 007123` is no number.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

type TextMap = BTreeMap<String, Option<String>>;

#[derive(Deserialize)]
struct File {
    config: Texts,
}

/// The keys of all providers whose values users choose freely.
#[derive(Deserialize, Serialize)]
struct Texts {
    bucket: Option<String>,
    container: Option<String>,
    directory: Option<String>,
    region: Option<String>,
    storage_account: Option<String>,
    access_key: Option<String>,
    secret_key: Option<String>,
    session_token: Option<String>,
    client_secret: Option<String>,
    put_user_metadata: Option<TextMap>,
    sse_config: Option<EncryptionTexts>,
}

#[derive(Deserialize, Serialize)]
struct EncryptionTexts {
    kms_key_id: Option<String>,
    kms_encryption_context: Option<TextMap>,
}

/// Puts the texts of `yaml` into its section `config`. The provider reports a section of another shape.
pub(super) fn restore(yaml: &str, config: &mut Value) {
    if let Ok(file) = serde_saphyr::from_str::<File>(yaml) {
        replace(config, &serde_json::json!(file.config));
    }
}

fn replace(value: &mut Value, text: &Value) {
    if let Some(map) = value.as_object_mut() {
        map.iter_mut().for_each(|(key, value)| replace(value, &text[key]));
    } else if text.is_string() {
        value.clone_from(text);
    }
}
