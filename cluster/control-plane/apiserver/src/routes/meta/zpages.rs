//! Debugging pages `/statusz` and `/flagz`: as text for people, and as objects of `config.k8s.io`.

use std::collections::{BTreeMap, BTreeSet};

use api::Status;
use api::json::{Value, json};
use http::StatusCode;
use http::header::ACCEPT;
use jiff::Timestamp;

use crate::metrics::version::Version;
use crate::reply::{self, Reply};
use crate::request::{Negotiated, Request, ZPage};

/// Name of the component in both pages.
const COMPONENT: &str = "apiserver";

/// Paths that are no debugging pages.
const OTHER_PATHS: [&str; 5] = ["api", "apis", "openid", "openapi", ".well-known"];

/// Returns the first segments of the paths of debugging pages.
fn debugging_paths(paths: &[&str]) -> BTreeSet<String> {
    let segments = paths.iter().filter_map(|path| path.split('/').nth(1));
    let pages = segments.filter(|segment| !segment.is_empty() && !OTHER_PATHS.contains(segment));
    pages.map(|segment| format!("/{segment}")).collect()
}

/// Serves `/statusz`: start time, version and paths of this server.
pub(crate) fn statusz(
    release: &str,
    started: Timestamp,
    request: &Request,
    paths: &[&str],
) -> Result<Reply, Status> {
    let version = Version::new(release);
    let uptime = Timestamp::now().as_second().saturating_sub(started.as_second()).max(0);
    let emulated = format!("{}.{}", version.emulation_major, version.emulation_minor);
    let binary = version.git_version.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
    let paths = debugging_paths(paths);
    let text = format!(
        "\nStarted: {}\nUp: {} hr {:02} min {:02} sec\nGo version: {}\nBinary version: {binary}\nEmulation version: {emulated}\nPaths: {}\n",
        started.strftime("%a %b %e %H:%M:%S UTC %Y"),
        uptime / 3600,
        uptime / 60 % 60,
        uptime % 60,
        version.go_version,
        paths.iter().map(String::as_str).collect::<Vec<_>>().join(" "),
    );
    let object = json!({
        "startTime": started.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        "uptimeSeconds": uptime,
        "goVersion": version.go_version,
        "binaryVersion": binary,
        "emulationVersion": emulated,
        "paths": paths,
    });
    page(request, "Statusz", &text, object)
}

/// Serves `/flagz`: the options that were set for this server, without credentials.
pub(crate) fn flagz(options: &BTreeMap<String, String>, request: &Request) -> Result<Reply, Status> {
    let text: String = options.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    page(request, "Flagz", &text, json!({"flags": options}))
}

fn page(request: &Request, kind: &str, text: &str, mut object: Value) -> Result<Reply, Status> {
    let (media_type, version) = match ZPage::from_accept(request.header(ACCEPT), kind)? {
        ZPage::Text => {
            let name = kind.to_lowercase();
            let warning = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility guarantees and is for debugging purposes only.";
            return Ok(reply::text(StatusCode::OK, format!("\n{COMPONENT} {name}\n{warning}\n{text}")));
        }
        ZPage::Object { media_type, version } => (media_type, version),
    };
    object["kind"] = kind.into();
    object["apiVersion"] = format!("config.k8s.io/{version}").into();
    object["metadata"] = json!({"name": COMPONENT});
    let accept = Negotiated { media_type, ..Negotiated::JSON };
    let mut reply = reply::value(StatusCode::OK, accept, &object, request.pretty());
    if version == "v1alpha1" {
        let name = kind.to_lowercase();
        let warning =
            format!("This version of the {name} endpoint is deprecated. Please use a newer version.");
        reply::warn(&mut reply, &[warning]);
    }
    Ok(reply)
}
