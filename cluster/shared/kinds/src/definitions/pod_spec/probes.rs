//! Validation of lifecycle hooks and probes.

use crate::definitions::checks::Errors;
use api::formats::names;
use api::json::{Value, get, int, items, text};

const PROBES: [&str; 3] = ["livenessProbe", "readinessProbe", "startupProbe"];

pub fn lifecycle_and_probes(container: &Value, path: &str, grace_period: Option<i64>, errors: &mut Errors) {
    if let Some(signal) = get(container, "lifecycle.stopSignal").as_str().filter(|name| !is_signal(name)) {
        let detail = "must be the name of a signal, such as SIGTERM or SIGRTMIN+1";
        errors.invalid(format!("{path}.lifecycle.stopSignal"), signal, detail);
    }
    for hook in ["postStart", "preStop"] {
        let handler = get(container, &format!("lifecycle.{hook}"));
        if !handler.is_null() {
            let at = format!("{path}.lifecycle.{hook}");
            if self::handler(handler, &at, errors) == Some("sleep")
                && let (Some(seconds), Some(limit)) = (int(handler, "sleep.seconds"), grace_period)
                && !(0..=limit).contains(&seconds)
            {
                let detail =
                    format!("must be non-negative and less than terminationGracePeriodSeconds ({limit})");
                errors.invalid(format!("{at}.sleep"), seconds, detail);
            }
        }
    }
    for name in PROBES {
        let probe = get(container, name);
        if probe.is_null() {
            continue;
        }
        let at = format!("{path}.{name}");
        self::probe(probe, &at, errors);
        match name {
            "readinessProbe" => {
                if let Some(seconds) = int(probe, "terminationGracePeriodSeconds") {
                    let detail = "must not be set for readinessProbes";
                    errors.invalid(format!("{at}.terminationGracePeriodSeconds"), seconds, detail);
                }
            }
            _ => {
                let threshold = int(probe, "successThreshold").unwrap_or_default();
                if threshold != 1 {
                    errors.invalid(format!("{at}.successThreshold"), threshold, "must be 1");
                }
            }
        }
    }
}

fn probe(probe: &Value, path: &str, errors: &mut Errors) {
    handler(probe, path, errors);
    for field in
        ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
    {
        errors.non_negative(probe, path, field);
    }
    errors.positive(probe, path, "terminationGracePeriodSeconds");
}

/// Validates the action of a hook or probe, and returns its kind.
fn handler(handler: &Value, path: &str, errors: &mut Errors) -> Option<&'static str> {
    let mut first = None;
    for kind in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        let action = get(handler, kind);
        if action.is_null() {
            continue;
        }
        let at = format!("{path}.{kind}");
        if *first.get_or_insert(kind) != kind {
            errors.forbidden(at, "may not specify more than 1 handler type");
            continue;
        }
        match kind {
            "exec" if items(action, "command").is_empty() => {
                errors.required(format!("{at}.command"), "");
            }
            "httpGet" => {
                errors.present(action, &at, "path");
                errors.port_or_name(&format!("{at}.port"), get(action, "port"));
                errors.supported(&format!("{at}.scheme"), text(action, "scheme"), &["HTTP", "HTTPS"]);
                for header in items(action, "httpHeaders") {
                    let name = text(header, "name");
                    errors.reasons(&format!("{at}.httpHeaders"), name, names::http_header(name));
                }
            }
            "tcpSocket" => errors.port_or_name(&format!("{at}.port"), get(action, "port")),
            "grpc" => {
                errors.port(&format!("{at}.port"), int(action, "port").unwrap_or_default());
            }
            _ => {}
        }
    }
    if first.is_none() {
        errors.required(path, "must specify a handler type");
    }
    first
}

fn is_signal(name: &str) -> bool {
    const NAMES: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT RTMAX RTMIN SEGV \
        STKFLT STOP SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";
    let Some(name) = name.strip_prefix("SIG") else { return false };
    NAMES.split(' ').any(|known| known == name)
        || (1..=15).any(|n| name == format!("RTMIN+{n}") || n < 15 && name == format!("RTMAX-{n}"))
}
