//! Validation of the fields that depend on a pod's operating system.

use std::sync::LazyLock;

use regex::Regex;

use super::container_list::with_paths;
use crate::definitions::checks::Errors;
use api::formats::names;
use api::json::{Value, flag, get, has, text};

const OPTIONS: &str = "securityContext.windowsOptions";

/// Fields of Linux in the security context of a pod or container.
const OF_LINUX: [&str; 16] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];

/// Checks that the pod spec at `path` has no fields of another operating system than its own.
pub fn validate_os(spec: &Value, path: &str, errors: &mut Errors) {
    const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";
    host_processes(spec, path, errors);
    if !has(spec, "os") {
        return;
    }
    let pod_and_containers = std::iter::once((spec, path.to_owned())).chain(with_paths(spec, path));
    match text(spec, "os.name") {
        "" => errors.required(format!("{path}.os.name"), ""),
        "linux" => {
            for (_, at) in pod_and_containers.filter(|(owner, _)| has(owner, OPTIONS)) {
                errors.forbidden(format!("{at}.{OPTIONS}"), "windows options cannot be set for a linux pod");
            }
        }
        "windows" => {
            for field in ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"] {
                if has(spec, field) {
                    errors.forbidden(format!("{path}.{field}"), NOT_ON_WINDOWS);
                }
            }
            for (owner, at) in pod_and_containers {
                for field in OF_LINUX.iter().filter(|field| has(get(owner, "securityContext"), field)) {
                    errors.forbidden(format!("{at}.securityContext.{field}"), NOT_ON_WINDOWS);
                }
            }
        }
        other => errors.supported(&format!("{path}.os"), other, &["linux", "windows"]),
    }
}

/// Either all containers are host processes, in the host's network, or none.
fn host_processes(spec: &Value, path: &str, errors: &mut Errors) {
    const FIELD: &str = "securityContext.windowsOptions.hostProcess";
    let of_pod = get(spec, FIELD).as_bool();
    let mut any = false;
    let mut all = true;
    for (container, at) in with_paths(spec, path) {
        let own = get(container, FIELD).as_bool();
        if let (Some(own), Some(of_pod)) = (own, of_pod)
            && own != of_pod
        {
            let detail =
                format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            errors.invalid(format!("{at}.{FIELD}"), own, detail);
        }
        let is_host_process = own.or(of_pod).unwrap_or_default();
        any |= is_host_process;
        all &= is_host_process;
    }
    if any && !all {
        let detail =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.invalid(path, "", detail);
    }
    if any && !flag(spec, "hostNetwork") {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(format!("{path}.hostNetwork"), false, detail);
    }
}

/// Validates the `windowsOptions` in the security context at `path`.
pub fn validate_options(context: &Value, path: &str, errors: &mut Errors) {
    let options = get(context, "windowsOptions");
    if options.is_null() {
        return;
    }
    let path = &format!("{path}.windowsOptions");
    errors.name_if_set(options, path, "gmsaCredentialSpecName", names::subdomain);
    errors.name_if_set(options, path, "gmsaCredentialSpec", |spec| match spec.len() {
        0 => vec!["gmsaCredentialSpec cannot be an empty string".into()],
        65_537.. => vec!["gmsaCredentialSpec size must be under 64 KiB".into()],
        _ => Vec::new(),
    });
    errors.name_if_set(options, path, "runAsUserName", |name| {
        user_name(name).into_iter().map(|reason| format!("runAsUserName{reason}")).collect()
    });
}

/// Returns why `USER` or `DOMAIN\USER` is invalid.
fn user_name(name: &str) -> Vec<&'static str> {
    static DOMAIN: LazyLock<Regex> = LazyLock::new(|| {
        const LABEL: &str = "[a-zA-Z0-9]([-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?";
        let net_bios = r#"[^\\/:*?"<>|.][^\\/:*?"<>|]{0,14}"#;
        Regex::new(&format!(r"^({net_bios}|{LABEL}(\.{LABEL})*)$")).expect("a valid pattern")
    });
    let (domain, user) = name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    if name.is_empty() {
        return vec![" cannot be an empty string"];
    } else if name.contains(|c: char| c.is_ascii_control()) {
        return vec![" cannot contain control characters"];
    } else if user.contains('\\') {
        return vec![" cannot contain more than one backslash"];
    }
    let rules = [
        (domain.is_some_and(|domain| domain.len() >= 256), "'s Domain length must be under 256 characters"),
        (
            domain.is_some_and(|domain| !DOMAIN.is_match(domain)),
            "'s Domain doesn't match the NetBios nor the DNS format",
        ),
        (user.is_empty(), "'s User cannot be empty"),
        (user.len() > 104, "'s User length must not be longer than 104 characters"),
        (
            !user.is_empty() && user.trim_matches(['.', ' ']).is_empty(),
            "'s User cannot contain only periods or spaces",
        ),
        (
            user.contains(|c| r#""/:;|=,+*?<>@[]"#.contains(c)),
            r#"'s User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ];
    rules.into_iter().filter_map(|(is_broken, reason)| is_broken.then_some(reason)).collect()
}
