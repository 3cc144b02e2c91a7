//! Paths of views, and the requests for objects that they are authorized as.

/// A view of objects: see `views/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum View {
    Logs,
    Usage,
    Why,
}

/// Group, resource, name and subresource of a `get`.
pub(super) type Object<'p> = [&'p str; 4];

/// Returns the view, namespace and object for the segments of a path after `/trireme/v1`.
pub(super) fn parse<'p>(segments: &[&'p str]) -> Option<(View, &'p str, Object<'p>)> {
    let (namespace, rest) = match *segments {
        ["namespaces", name, "why"] => return Some((View::Why, name, ["", "namespaces", name, ""])),
        ["namespaces", namespace, ref rest @ ..] => (namespace, rest),
        _ => ("", segments),
    };
    let (view, object) = match (namespace.is_empty(), rest) {
        (_, ["logs"]) => (View::Logs, ["", "pods", "", "log"]),
        (true, &[resource @ "nodes", name, "usage"]) | (false, &[resource @ "pods", name, "usage"]) => {
            (View::Usage, ["metrics.k8s.io", resource, name, ""])
        }
        (true, &[resource @ "nodes", name, "why"])
        | (false, &[resource @ ("pods" | "services" | "persistentvolumeclaims"), name, "why"]) => {
            (View::Why, ["", resource, name, ""])
        }
        (
            false,
            &[resource @ ("deployments" | "replicasets" | "statefulsets" | "daemonsets"), name, "why"],
        ) => (View::Why, ["apps", resource, name, ""]),
        (false, &[resource @ "jobs", name, "why"]) => (View::Why, ["batch", resource, name, ""]),
        _ => return None,
    };
    Some((view, namespace, object))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_stand_for_requests_for_objects() {
        for (path, expected) in [
            ("logs", Some((View::Logs, "", ["", "pods", "", "log"]))),
            ("namespaces/a/logs", Some((View::Logs, "a", ["", "pods", "", "log"]))),
            ("namespaces/a/pods/p/usage", Some((View::Usage, "a", ["metrics.k8s.io", "pods", "p", ""]))),
            ("namespaces/a/jobs/j/why", Some((View::Why, "a", ["batch", "jobs", "j", ""]))),
            ("namespaces/a/why", Some((View::Why, "a", ["", "namespaces", "a", ""]))),
            // A role in one namespace must not open a node.
            ("namespaces/a/nodes/n/usage", None),
            ("pods/p/why", None),
            ("members", None),
        ] {
            assert_eq!(parse(&path.split('/').collect::<Vec<_>>()), expected, "{path}");
        }
    }
}
