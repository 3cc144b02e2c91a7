//! Kubernetes' RequestInfo: verb, resource and name of a path and method.

use api::Status;
use http::Method;

use super::view::{self, View};

/// Attributes of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// Unmodified path.
    pub path: String,
    /// Resource request. For others only `path` and `verb` (the lower-case method) are set.
    pub is_resource: bool,
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`.
    pub verb: &'static str,
    pub group: String,
    pub version: String,
    /// Namespace for authorization. For a Namespace this is its own name.
    pub namespace: String,
    /// Namespaced path, `namespaces/NAMESPACE/RESOURCE`. False for a Namespace itself.
    pub in_namespace: bool,
    /// Plural name.
    pub resource: String,
    pub subresource: String,
    pub name: String,
    /// Path after the subresource (the path behind a proxy), with its leading slash.
    pub rest: String,
    /// The request is for a view. The other fields name the object that it is authorized as.
    pub view: Option<View>,
    /// The request opens a [heartbeat stream](rules::heartbeats).
    pub is_heartbeat_stream: bool,
    /// No route can match: a path segment is empty, or a path for watches is used for another verb.
    no_route: bool,
}

fn method_verb(method: &Method) -> &'static str {
    match *method {
        Method::GET => "get",
        Method::HEAD => "head",
        Method::POST => "post",
        Method::PUT => "put",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        Method::OPTIONS => "options",
        _ => "unknown",
    }
}

fn resource_verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::GET | Method::HEAD => "get",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "",
    }
}

fn decoded(segment: &str) -> String {
    percent_encoding::percent_decode_str(segment).decode_utf8_lossy().into_owned()
}

impl RequestInfo {
    /// Parses a request. `watch` and `field_name` come from the query: `?watch=true`, and the name in
    /// `fieldSelector=metadata.name=NAME`.
    pub(crate) fn parse(method: &Method, path: &str, watch: bool, field_name: Option<&str>) -> Self {
        let plain = Self {
            path: path.to_owned(),
            verb: method_verb(method),
            no_route: path.contains("//"),
            ..Self::default()
        };
        let segments: Vec<&str> = path.split('/').filter(|s| !s.is_empty()).collect();
        let (group, version, mut rest) = match segments.as_slice() {
            ["api", version, rest @ ..] if !rest.is_empty() => ("", *version, rest),
            ["apis", group, version, rest @ ..] if !rest.is_empty() => (*group, *version, rest),
            ["trireme", "v1", rest @ ..] => return plain.with_view(rest),
            _ => return plain,
        };
        let mut info = Self {
            is_resource: true,
            verb: resource_verb(method),
            group: group.to_owned(),
            version: version.to_owned(),
            ..plain
        };
        // Deprecated form: /api/v1/watch/namespaces/x/pods.
        let is_watch_path = rest[0] == "watch" && rest.len() > 1;
        if is_watch_path {
            rest = &rest[1..];
        }
        if rest[0] == "namespaces" && rest.len() > 1 {
            info.namespace = decoded(rest[1]);
            if rest.len() > 2 && !matches!(rest[2], "status" | "finalize") {
                rest = &rest[2..];
                info.in_namespace = true;
            } else if !info.group.is_empty() {
                // Only Namespaces of the core group are in the namespace of their own name.
                info.namespace.clear();
            }
        }
        info.resource = decoded(rest[0]);
        info.name = rest.get(1).map(|s| decoded(s)).unwrap_or_default();
        info.subresource = rest.get(2).map(|s| decoded(s)).unwrap_or_default();
        if rest.len() >= 3 {
            info.rest = after_segment(path, segments.len() - rest.len() + 3).to_owned();
        }
        // The current form only watches collections: a single object is selected with a field selector.
        info.set_collection_verb(is_watch_path || watch && info.name.is_empty(), field_name);
        // The path after the subresource belongs to the server behind a proxy, where empty segments may be
        // significant.
        info.no_route =
            path[..path.len() - info.rest.len()].contains("//") || is_watch_path && info.verb != "watch";
        info
    }

    /// `segments`: those after `/trireme/v1`.
    fn with_view(self, segments: &[&str]) -> Self {
        let Some((view, namespace, object)) = view::parse(self.verb, segments) else { return self };
        let [group, resource, name, subresource] = object.map(decoded);
        let version = if view == View::Usage { "v1beta1" } else { "v1" }.to_owned();
        let verb = view.verb(&name);
        let namespace = decoded(namespace);
        let view = Some(view);
        Self { is_resource: true, verb, group, version, namespace, resource, subresource, name, view, ..self }
    }

    fn set_collection_verb(&mut self, watch: bool, field_name: Option<&str>) {
        if self.verb == "get" && watch && self.subresource.is_empty() {
            self.verb = "watch";
        }
        if self.name.is_empty() {
            match self.verb {
                "get" => self.verb = "list",
                "delete" => self.verb = "deletecollection",
                _ => {}
            }
            if matches!(self.verb, "list" | "watch") {
                // An invalid name is ignored: authorization then checks access to the whole collection.
                self.name =
                    field_name.filter(|name| !name.contains(['/', '%'])).unwrap_or_default().to_owned();
            }
        }
    }

    /// Rejects paths that other servers could interpret differently, before any decision is based on them.
    ///
    /// # Errors
    /// 400 for an encoded slash within a segment, 404 for an empty segment and for a `watch/` path with another verb.
    pub(crate) fn check(&self) -> Result<(), Status> {
        let parts = [&self.namespace, &self.resource, &self.name, &self.subresource];
        if self.is_resource && parts.iter().any(|part| part.contains('/')) {
            return Err(Status::bad_request("a name in the path contains an encoded slash"));
        }
        if self.no_route { Err(Status::no_such_path()) } else { Ok(()) }
    }

    /// Returns whether the path (not only a field selector) names one object.
    pub(crate) fn names_object(&self) -> bool {
        !self.name.is_empty() && !matches!(self.verb, "list" | "watch" | "deletecollection")
    }

    /// Returns whether the verb changes data.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.verb, "create" | "update" | "patch" | "delete" | "deletecollection")
    }

    pub(crate) fn is_patch_of_node_lease(&self) -> bool {
        (self.verb, &*self.group, &*self.resource) == ("patch", "coordination.k8s.io", "leases")
            && self.namespace == "kube-node-lease"
            && self.subresource.is_empty()
    }

    /// Recognizes a heartbeat stream.
    pub(crate) fn with_content_type(mut self, content_type: &str) -> Self {
        self.is_heartbeat_stream =
            content_type == rules::heartbeats::MEDIA_TYPE && self.is_patch_of_node_lease();
        self
    }

    /// Returns whether the duration depends on the client. Such requests are neither limited nor timed like others.
    pub(crate) fn is_long_running(&self) -> bool {
        self.is_resource
            && (self.verb == "watch"
                || self.is_heartbeat_stream
                || matches!(self.subresource.as_str(), "log" | "exec" | "attach" | "portforward" | "proxy"))
    }

    /// Returns the metric label `scope`: `resource`, `namespace` or `cluster`; empty for paths without a resource.
    pub(crate) fn scope(&self) -> &'static str {
        if !self.is_resource {
            ""
        } else if self.names_object() || self.verb == "create" {
            "resource"
        } else if !self.namespace.is_empty() {
            "namespace"
        } else {
            "cluster"
        }
    }
}

/// Returns the path after the `count`-th segment, unmodified (percent-encoded, with its slashes).
fn after_segment(path: &str, count: usize) -> &str {
    let mut at = 0;
    for _ in 0..count {
        let start = at + path[at..].bytes().take_while(|b| *b == b'/').count();
        at = path[start..].find('/').map_or(path.len(), |i| start + i);
    }
    &path[at..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: Method, path: &str, watch: bool) -> String {
        let i = RequestInfo::parse(&method, path, watch, None);
        if !i.is_resource {
            return format!("{} {}", i.verb, i.path);
        }
        let place = if i.in_namespace { format!("in {}", i.namespace) } else { i.namespace };
        [i.verb, &i.group, &i.version, &place, &i.resource, &i.name, &i.subresource, &i.rest].join("|")
    }

    #[test]
    fn paths_are_parsed_like_kubernetes() {
        let get = Method::GET;
        let put = Method::PUT;
        let post = Method::POST;
        let patch = Method::PATCH;
        let delete = Method::DELETE;
        let head = Method::HEAD;
        let table = [
            (&get, "/api/v1/namespaces", "list||v1||namespaces|||"),
            (&get, "/api/v1/namespaces/other", "get||v1|other|namespaces|other||"),
            (&put, "/api/v1/namespaces/other/finalize", "update||v1|other|namespaces|other|finalize|"),
            (&put, "/api/v1/namespaces/other/status", "update||v1|other|namespaces|other|status|"),
            (&get, "/api/v1/watch/namespaces/other", "watch||v1|other|namespaces|other||"),
            // There are no Namespaces within a namespace, whatever their name.
            (&get, "/api/v1/namespaces/mine/namespaces", "list||v1|in mine|namespaces|||"),
            (&post, "/api/v1/namespaces/mine/namespaces", "create||v1|in mine|namespaces|||"),
            (&delete, "/api/v1/namespaces/mine/namespaces/other", "delete||v1|in mine|namespaces|other||"),
            (&delete, "/api/v1/namespaces/mine/namespaces/mine", "delete||v1|in mine|namespaces|mine||"),
            (&get, "/api/v1/watch/namespaces/mine/namespaces", "watch||v1|in mine|namespaces|||"),
            // Namespaces of other groups are cluster-scoped.
            (&get, "/apis/example.com/v1/namespaces/a", "get|example.com|v1||namespaces|a||"),
            (&get, "/apis/example.com/v1/namespaces/a/status", "get|example.com|v1||namespaces|a|status|"),
            (&get, "/api/v1/namespaces/other/pods", "list||v1|in other|pods|||"),
            (&get, "/api/v1/namespaces/other/pods/foo", "get||v1|in other|pods|foo||"),
            (&get, "/api/v1/pods?watch", "watch||v1||pods|||"),
            (&get, "/api/v1/namespaces/other/pods/foo?watch", "get||v1|in other|pods|foo||"),
            (&get, "/api/v1/watch/namespaces/other/pods", "watch||v1|in other|pods|||"),
            (&get, "/api/v1/watch/namespaces/other/pods/foo", "watch||v1|in other|pods|foo||"),
            (&head, "/api/v1/pods", "list||v1||pods|||"),
            (&get, "/api/v1/namespaces/other/pods/foo/log", "get||v1|in other|pods|foo|log|"),
            (&post, "/api/v1/namespaces/other/pods", "create||v1|in other|pods|||"),
            (&delete, "/api/v1/namespaces/other/pods", "deletecollection||v1|in other|pods|||"),
            (
                &patch,
                "/apis/apps/v1/namespaces/a/deployments/b/scale",
                "patch|apps|v1|in a|deployments|b|scale|",
            ),
            (&get, "/api/v1/nodes/n/proxy/stats/summary", "get||v1||nodes|n|proxy|/stats/summary"),
            (&get, "/api/v1/nodes/n/proxy//stats", "get||v1||nodes|n|proxy|//stats"),
            (
                &get,
                "/api/v1/namespaces/proxy/services/proxy/proxy/a%2Fb/",
                "get||v1|in proxy|services|proxy|proxy|/a%2Fb/",
            ),
            (&get, "/api/v1/namespaces/a/pods/b:80/proxy/", "get||v1|in a|pods|b:80|proxy|/"),
            (&get, "/apis/apps/v1", "get /apis/apps/v1"),
            (&get, "/api/v1", "get /api/v1"),
            (&get, "/healthz", "get /healthz"),
        ];
        for (method, path, expected) in table {
            let (path, watch) = path.strip_suffix("?watch").map_or((path, false), |path| (path, true));
            assert_eq!(parse(method.clone(), path, watch), expected, "{path}");
        }
    }

    #[test]
    fn field_selector_sets_the_name_for_list_and_watch() {
        let named = |method, name| {
            let info = RequestInfo::parse(&method, "/api/v1/namespaces/a/pods", false, Some(name));
            (info.verb, info.name)
        };
        assert_eq!(named(Method::GET, "b"), ("list", "b".to_owned()));
        assert_eq!(named(Method::GET, "b/log"), ("list", String::new()));
        assert_eq!(named(Method::DELETE, "b"), ("deletecollection", String::new()));
    }

    #[test]
    fn ambiguous_paths_are_rejected() {
        let table = [
            (Method::GET, "/api/v1/namespaces/a/pods/b%2Flog", 400),
            (Method::GET, "/api/v1/namespaces/a%2Fpods/b", 400),
            (Method::GET, "/api/v1/namespaces/a/pods/b/proxy/c%2Fd", 200),
            (Method::GET, "/api/v1/namespaces/a/pods/b/proxy//c//d", 200),
            (Method::GET, "/api/v1/namespaces/a/pods/b", 200),
            (Method::GET, "/api/v1/namespaces/a/pods/", 200),
            // An empty variable in a script could delete the namespace "pods" like this.
            (Method::DELETE, "/api/v1/namespaces//pods", 404),
            (Method::GET, "//api/v1/pods", 404),
            (Method::GET, "/apis/apps/v1//deployments", 404),
            (Method::GET, "/api/v1/namespaces/a/pods//log", 404),
            (Method::GET, "//metrics", 404),
            (Method::GET, "/openapi%2Fv3", 200),
            (Method::GET, "/", 200),
            (Method::GET, "/api/v1/watch/pods", 200),
            (Method::DELETE, "/api/v1/watch/namespaces/a/pods/b", 404),
            (Method::GET, "/api/v1/watch/namespaces/a/pods/b/log", 404),
        ];
        for (method, path, expected) in table {
            let checked = RequestInfo::parse(&method, path, false, None).check();
            assert_eq!(checked.map_or_else(|refused| refused.code, |()| 200), expected, "{method} {path}");
        }
    }
}
