//! Removes credentials, and fields that often contain some, from the files of a support bundle.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

const REDACTED: &str = "REDACTED";

/// Fields of objects whose content users choose freely.
const FREE_FIELDS: [&str; 7] =
    ["annotations", "args", "command", "options", "volumeAttributes", "gitRepo", "fieldsV1"];

/// Join tokens, JSON Web Tokens, private keys, and passwords in URLs.
static CREDENTIALS: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b",
        r"eyJ[\w-]+\.[\w-]+\.[\w-]+",
        r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----",
        r"AGE-SECRET-KEY-\w+",
        r#"(?<scheme>://)[^/\s"]+(?<at>@)"#,
    ];
    Regex::new(&patterns.join("|")).expect("valid patterns")
});

/// The agent logs the command and the output of a lifecycle hook that has failed.
static HOOK_FAILURE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("(?<prefix>hook failed).*").expect("valid pattern"));

/// Reasons of events and container states whose messages contain the output of a probe or hook.
const OUTPUT_REASONS: [&str; 3] = ["Unhealthy", "ProbeWarning", "PostStartHookError"];

/// Replaces credentials that can be recognized by their form, and the details of failed hooks.
pub fn text(text: &str) -> String {
    let text = HOOK_FAILURE.replace_all(text, format!("$prefix {REDACTED}"));
    CREDENTIALS.replace_all(&text, format!("${{scheme}}{REDACTED}${{at}}")).into_owned()
}

/// Replaces the values of keys that contain a token or a password.
pub fn configuration(value: &mut Value) {
    for (key, value) in value.as_object_mut().into_iter().flatten() {
        let key = key.to_lowercase();
        match key == "token" || key.ends_with("password") {
            true => *value = REDACTED.into(),
            false => configuration(value),
        }
    }
}

/// Replaces annotations, commands, environment values, and messages with the output of containers in API objects.
pub fn objects(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(objects),
        Value::Object(fields) => {
            if fields
                .get("reason")
                .and_then(Value::as_str)
                .is_some_and(|reason| OUTPUT_REASONS.contains(&reason))
            {
                fields.insert("message".to_owned(), REDACTED.into());
            }
            for (key, value) in fields {
                let hide =
                    |field: Option<&mut Value>| field.into_iter().for_each(|field| *field = REDACTED.into());
                match key.as_str() {
                    key if FREE_FIELDS.contains(&key) => hide(Some(value)),
                    "env" => value
                        .as_array_mut()
                        .into_iter()
                        .flatten()
                        .for_each(|entry| hide(entry.get_mut("value"))),
                    "httpGet" => {
                        ["path", "httpHeaders"].into_iter().for_each(|field| hide(value.get_mut(field)))
                    }
                    "terminated" => hide(value.get_mut("message")),
                    _ => objects(value),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn credentials_are_recognized_by_their_form() {
        for (line, expected) in [
            ("token T1ff::abc123.0123456789abcdef used", "token T1ff::REDACTED used"),
            ("preStop hook failed error=[login x]\nnext", "preStop hook failed REDACTED\nnext"),
            ("Bearer eyJhbGc.eyJzdWI.c2ln-_", "Bearer REDACTED"),
            ("a -----BEGIN EC PRIVATE KEY-----\nx\n-----END EC PRIVATE KEY----- b", "a REDACTED b"),
            ("proxy http://jane:p@ss@proxy:3128/", "proxy http://REDACTED@proxy:3128/"),
            ("pull https://example.org/app@sha256:00", "pull https://example.org/app@sha256:00"),
        ] {
            assert_eq!(text(line), expected);
        }
    }

    #[test]
    fn values_that_users_choose_are_removed() {
        let mut pod = json!({
            "event": {"reason": "Unhealthy", "message": "hunter2"},
            "metadata": {"name": "web", "annotations": {"applied": "hunter2"}},
            "spec": {"containers": [{
                "args": ["--password=hunter2"], "env": [{"name": "PASSWORD", "value": "hunter2"}],
                "livenessProbe": {"exec": {"command": ["login", "hunter2"]}}, "startupProbe": {"httpGet": {"path": "/?key=hunter2"}},
            }]},
            "status": {"containerStatuses": [{"lastState": {"terminated": {"exitCode": 3, "message": "hunter2"}}}]},
        });
        objects(&mut pod);
        let mut file = json!({"token": "hunter2", "tokenFile": "/t", "bgp": {"password": "hunter2"}});
        configuration(&mut file);
        let all = format!("{pod}{file}");
        assert!(!all.contains("hunter2"), "{all}");
        assert!(["web", "PASSWORD", "exitCode", "/t"].iter().all(|kept| all.contains(kept)), "{all}");
    }
}
