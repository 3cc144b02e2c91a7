//! Secret.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, ensure, get, members, remove, set_text, text};
use api::resource::{Resource, Strategy};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::definitions::builtin::{Builtin, Col};
use crate::definitions::config_map::{MAX_SIZE, decoded_size, immutable_data};
use api::formats::{byte_string, names};
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const SECRET: Builtin = Builtin::new("", "v1", "Secret", "secrets", "S6u1pOWzb84=")
    .namespaced()
    .columns(SECRET_COLUMNS)
    .selectable(&[("type", "")])
    .strategy(&Secret);

const SECRET_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Type", "string", "", 0),
    ("Data", "string", "", 0),
    ("Age", "string", "", 0),
];

struct Secret;

impl Strategy for Secret {
    fn default(&self, _r: &Resource, object: &mut Value) {
        set_text(object, "type", "Opaque");
        // `stringData` is write-only: it is merged into `data` and takes precedence.
        let Some(Value::Object(plain)) = remove(object, "stringData") else {
            return;
        };
        for (key, value) in plain {
            let encoded = STANDARD.encode(value.as_str().unwrap_or_default());
            ensure(object, "data").insert(key, encoded.into());
        }
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let mut size = 0;
        for (key, value) in members(object, "data") {
            errors.reasons(&format!("data[{key}]"), key, names::config_key(key));
            size += decoded_size(value);
        }
        if size > MAX_SIZE {
            errors.push(FieldError::too_long("data", MAX_SIZE));
        }
        validate_type(object, &mut errors);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "type");
        immutable_data(&["data"], new, old, &mut errors);
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            name_cell(object),
            text_cell(object, "type"),
            members(object, "data").count().into(),
            age_cell(object, now),
        ]
    }
}

/// Checks that a Secret of a known type has the required keys.
fn validate_type(object: &Value, errors: &mut Errors) {
    let holds = |key: &str| get(object, "data").get(key);
    let mut needs = |keys: &[&str]| {
        for key in keys.iter().filter(|key| holds(key).is_none()) {
            errors.required(format!("data[{key}]"), "");
        }
    };
    match text(object, "type") {
        "kubernetes.io/service-account-token" => {
            let account = "kubernetes.io/service-account.name";
            let given = get(object, "metadata.annotations").get(account).and_then(Value::as_str);
            if given.unwrap_or_default().is_empty() {
                errors.required(format!("metadata.annotations[{account}]"), "");
            }
        }
        "kubernetes.io/dockercfg" => json_key(object, ".dockercfg", errors),
        "kubernetes.io/dockerconfigjson" => json_key(object, ".dockerconfigjson", errors),
        "kubernetes.io/basic-auth" if holds("username").is_none() && holds("password").is_none() => {
            needs(&["username", "password"]);
        }
        "kubernetes.io/ssh-auth" if holds("ssh-privatekey").is_none_or(|key| key == "") => {
            errors.required("data[ssh-privatekey]", "");
        }
        "kubernetes.io/tls" => needs(&["tls.crt", "tls.key"]),
        _ => {}
    }
}

fn json_key(object: &Value, key: &str, errors: &mut Errors) {
    let path = format!("data[{key}]");
    let Some(encoded) = get(object, "data").get(key).and_then(Value::as_str) else {
        errors.required(path, "");
        return;
    };
    let parsed = byte_string::decode(encoded).map_err(|e| e.to_string());
    let parsed = parsed.and_then(|bytes| serde_json::from_slice::<Value>(&bytes).map_err(|e| e.to_string()));
    let detail = match parsed {
        Ok(Value::Object(_) | Value::Null) => return,
        Ok(_) => "must be a JSON object".to_owned(),
        Err(error) => error,
    };
    errors.invalid(path, "<secret contents redacted>", detail);
}
