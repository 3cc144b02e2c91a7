//! Labels of request metrics, as Kubernetes sets them.

use std::sync::Arc;

use http::Method;

use crate::request::RequestInfo;

/// Content type of server-side apply.
const APPLY: &str = "application/apply-patch+yaml";

/// Labels of a request.
#[derive(Clone)]
pub(crate) struct RequestLabels {
    pub info: Arc<RequestInfo>,
    pub verb: &'static str,
    /// The resource exists. Client input must not create labels, so requests of others share one set of labels.
    pub known: bool,
    pub dry_run: bool,
}

impl RequestLabels {
    /// Returns the values of the labels of requests.
    pub(super) fn values(&self) -> [&str; 6] {
        values(self.verb, &self.info, self.known)
    }
}

pub(super) fn values<'a>(verb: &'a str, info: &'a RequestInfo, known: bool) -> [&'a str; 6] {
    match known {
        true => [verb, &info.group, &info.version, &info.resource, &info.subresource, info.scope()],
        false => [verb, "", "", "", "", ""],
    }
}

/// Returns the label `verb`: the HTTP method, except that LIST, WATCH, APPLY and CONNECT are distinguished.
pub(crate) fn verb(method: &Method, info: &RequestInfo, content_type: &str) -> &'static str {
    if info.is_long_running() {
        return long_running_verb(info);
    }
    match *method {
        Method::GET | Method::HEAD if matches!(info.scope(), "namespace" | "cluster") => "LIST",
        Method::GET | Method::HEAD => "GET",
        Method::PATCH if content_type == APPLY => "APPLY",
        Method::PATCH => "PATCH",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

/// Returns the label `verb` of a watch, or of a request to a node, pod or Service.
pub(super) fn long_running_verb(info: &RequestInfo) -> &'static str {
    if info.verb == "watch" { "WATCH" } else { "CONNECT" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verbs_and_scopes_are_those_of_kubernetes() {
        let pods = "/api/v1/namespaces/a/pods";
        let table = [
            (Method::GET, "/api/v1/pods", "", "LIST cluster"),
            (Method::GET, pods, "", "LIST namespace"),
            (Method::HEAD, pods, "", "LIST namespace"),
            (Method::GET, "/api/v1/namespaces/a/pods/b", "", "GET resource"),
            (Method::GET, "/api/v1/namespaces/a", "", "GET resource"),
            (Method::GET, "/api/v1/namespaces/a/pods?watch", "", "WATCH namespace"),
            (Method::POST, pods, "application/json", "POST resource"),
            (Method::PUT, "/api/v1/namespaces/a/pods/b", "application/json", "PUT resource"),
            (Method::DELETE, "/api/v1/namespaces/a/pods/b", "", "DELETE resource"),
            (Method::DELETE, pods, "", "DELETE namespace"),
            (Method::PATCH, "/api/v1/nodes/n", "application/merge-patch+json", "PATCH resource"),
            (Method::PATCH, "/api/v1/nodes/n", "application/apply-patch+yaml", "APPLY resource"),
            (Method::GET, "/api/v1/namespaces/a/pods/b/log", "", "CONNECT resource"),
            (Method::POST, "/api/v1/namespaces/a/pods/b/exec", "", "CONNECT resource"),
            (Method::POST, "/api/v1/namespaces/a/services/b/proxy/x", "", "CONNECT resource"),
            (Method::GET, "/version", "", "GET "),
            (Method::OPTIONS, "/version", "", "other "),
        ];
        for (method, path, content_type, expected) in table {
            let (path, watch) = path.strip_suffix("?watch").map_or((path, false), |path| (path, true));
            let info = RequestInfo::parse(&method, path, watch, None);
            let found = format!("{} {}", verb(&method, &info, content_type), info.scope());
            assert_eq!(found, expected, "{method} {path}");
        }
    }
}
