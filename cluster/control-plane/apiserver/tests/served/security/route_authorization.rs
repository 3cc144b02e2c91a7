//! Sends requests to all routes as a user without permissions, as users with exactly the required permission, and as
//! an anonymous user. The routes come from the router and the resource set, so new ones are included.

use std::collections::BTreeSet;

use crate::support::{Client, Cluster};
use futures::stream::{self, StreamExt};
use http::Method;
use serde_json::{Value, json};

/// Name of a namespace and an object that do not exist.
const ABSENT: &str = "walk";
const AT_ONCE: usize = 32;
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Paths that are open to everyone.
const PUBLIC: [&str; 5] = ["/healthz", "/livez", "/readyz", "/version", "/trireme/v1/join/server"];

/// Paths for which a permission is not sufficient: only the cluster's servers, members of system:masters, have
/// access to the first, and only nodes to the others.
const FOR_MEMBERS: [&str; 3] =
    ["/trireme/v1/encryption/keys", "/trireme/v1/tunnel", "/trireme/v1/tunnel/walk"];

/// Open to all authenticated users: `PATH` and `PATH/...`, and reviews of their own permissions.
const KNOWN: [&str; 3] = ["/api", "/apis", "/openapi"];
const REVIEWS: [&str; 3] = ["selfsubjectaccessreviews", "selfsubjectrulesreviews", "selfsubjectreviews"];

/// One kind of request.
#[derive(Clone, Debug)]
struct Route {
    method: Method,
    path: String,
    /// Rule that allows exactly this request.
    rule: Value,
    /// Open to anonymous users.
    public: bool,
    /// Open to authenticated users.
    known: bool,
}

fn is_at(path: &str, bases: &[&str]) -> bool {
    bases.iter().any(|base| path == *base || path.starts_with(&format!("{base}/")))
}

/// Returns the non-resource paths.
fn non_resource_routes() -> Vec<Route> {
    let mut routes = Vec::new();
    for (method, pattern) in apiserver::non_resource_routes() {
        let segments =
            pattern.split('/').map(|segment| if segment.starts_with('{') { ABSENT } else { segment });
        let path = &Vec::from_iter(segments).join("/");
        let methods = if method == "*" { vec!["get", "post"] } else { vec![method] };
        for method in methods {
            let public = PUBLIC.contains(&path.as_str());
            routes.push(Route {
                method: method.to_uppercase().parse().unwrap(),
                rule: json!({"verbs": [method], "nonResourceURLs": [path]}),
                public,
                known: public || is_at(path, &KNOWN),
                path: path.clone(),
            });
        }
    }
    routes
}

/// Returns the request for a verb on a collection or on an object in it.
fn request(verb: &str, collection: &str, sub: &str) -> (Method, String) {
    let object = format!("{collection}/{ABSENT}{sub}");
    match verb {
        "create" if sub.is_empty() => (Method::POST, collection.to_owned()),
        "create" => (Method::POST, object),
        "get" => (Method::GET, object),
        "list" => (Method::GET, collection.to_owned()),
        "watch" => (Method::GET, format!("{collection}?watch=true&timeoutSeconds=1")),
        "update" => (Method::PUT, object),
        "patch" => (Method::PATCH, object),
        "delete" => (Method::DELETE, object),
        // The selector matches nothing.
        "deletecollection" => (Method::DELETE, format!("{collection}?labelSelector={ABSENT}%3D{ABSENT}")),
        other => panic!("a verb that the walk does not know: {other}"),
    }
}

/// Returns every verb of every built-in resource and subresource.
fn resource_routes() -> Vec<Route> {
    let mut routes = Vec::new();
    for resource in kinds::ResourceSet::builtin().iter() {
        let root = match resource.group.as_str() {
            "" => format!("/api/{}", resource.version),
            group => format!("/apis/{group}/{}", resource.version),
        };
        let place = if resource.namespaced { format!("/namespaces/{ABSENT}") } else { String::new() };
        let collection = format!("{root}{place}/{}", resource.plural);
        let own = resource.verbs.iter().map(|verb| (verb.to_string(), String::new()));
        let subs = resource.subresources.iter();
        let subs = subs.flat_map(|s| s.verbs.iter().map(|verb| (verb.to_string(), format!("/{}", s.name))));
        for (verb, sub) in own.chain(subs) {
            let (method, path) = request(&verb, &collection, &sub);
            let session = matches!(sub.as_str(), "/exec" | "/attach" | "/portforward");
            // Sessions can start with GET or POST, so both verbs are required.
            let verbs = if session { json!(["get", "create"]) } else { json!([verb]) };
            routes.push(Route {
                method,
                path,
                rule: json!({
                    "verbs": verbs, "apiGroups": [resource.group],
                    "resources": [format!("{}{sub}", resource.plural)],
                }),
                public: false,
                known: REVIEWS.contains(&resource.plural.as_str()),
            });
        }
    }
    routes
}

fn all_routes() -> Vec<Route> {
    non_resource_routes().into_iter().chain(resource_routes()).collect()
}

/// Returns the status code, without waiting for the body.
async fn code(client: &Client, route: &Route) -> u16 {
    let content = match route.method {
        Method::PATCH => "application/merge-patch+json",
        _ => "application/json",
    };
    let body = if route.method == Method::GET { "" } else { "{}" };
    loop {
        let request = http::Request::builder()
            .method(route.method.clone())
            .uri(&route.path)
            .header("content-type", content)
            .body(http_body_util::Full::new(bytes::Bytes::from(body)))
            .unwrap();
        let code = client.send(request).await.status().as_u16();
        // A busy server rejects requests of low priority before it authorizes them. Clients repeat them.
        if code != 429 {
            return code;
        }
    }
}

/// Checks that a user without permissions gets 403 or 401, except for open routes.
async fn check_without_permissions(client: &Client, routes: &[Route], may: impl Fn(&Route) -> bool) {
    let answers = stream::iter(routes).map(|route| async move { (route, code(client, route).await) });
    let answers: Vec<_> = answers.buffered(AT_ONCE).collect().await;
    let is_refusal = |code: u16| matches!(code, 401 | 403);
    let holes: Vec<String> = answers
        .iter()
        // Joining is open to everyone. It rejects requests without a token itself.
        .filter(|(route, _)| !route.path.starts_with("/trireme/v1/join/"))
        .filter(|(route, code)| is_refusal(*code) == may(route))
        .map(|(route, code)| format!("{} {}: {code}", route.method, route.path))
        .collect();
    assert!(holes.is_empty(), "answered as they should not be:\n{}", holes.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_without_permissions_are_rejected_on_all_routes() {
    let cluster = Cluster::start().await;
    let routes = all_routes();
    assert!(routes.len() > 500, "{} routes", routes.len());
    let nobody = cluster.user("nobody", &["system:authenticated"]);
    check_without_permissions(&nobody, &routes, |route| route.known).await;
    let anonymous = cluster.user("system:anonymous", &["system:unauthenticated"]);
    check_without_permissions(&anonymous, &routes, |route| route.public).await;
    cluster.stop().await;
}

/// Grants the rule of route N to the user `walker-N`.
async fn grant(admin: &Client, number: usize, route: &Route) {
    let name = format!("walker-{number}");
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name},
        "rules": [route.rule],
    });
    admin.post(&format!("{RBAC}/clusterroles"), &role).await.expect(201);
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": name}],
    });
    admin.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
}

/// Waits until the server's RBAC index includes the last grant.
async fn wait_for_rbac_index(cluster: &Cluster, number: usize) {
    let walker = cluster.user(&format!("walker-{number}"), &["system:authenticated"]);
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {"namespace": "default"}});
    let nothing = |status: &Value| {
        // By default every user has two rules for reviews and one for paths.
        let count = |field: &str| status[field].as_array().map_or(0, Vec::len);
        count("resourceRules") + count("nonResourceRules")
    };
    let nobody = cluster.user("nobody", &["system:authenticated"]);
    let path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let usual = nothing(&nobody.post(path, &review).await.expect(201)["status"]);
    crate::support::until(|| walker.post(path, &review), |review| nothing(&review.body["status"]) > usual)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_allows_only_its_own_route() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    // Sessions need two verbs, which are in the same rule.
    let routes: Vec<Route> = all_routes().into_iter().filter(|route| !route.known).collect();
    let granted = stream::iter(routes.iter().enumerate()).map(|(n, route)| grant(&admin, n, route));
    granted.buffer_unordered(AT_ONCE).collect::<Vec<()>>().await;
    for number in [0, routes.len() / 2, routes.len() - 1] {
        wait_for_rbac_index(&cluster, number).await;
    }
    let cluster_ref = &cluster;
    let routes_ref = &routes;
    let answers = stream::iter(0..routes.len()).map(|n| async move {
        let walker = cluster_ref.user(&format!("walker-{n}"), &["system:authenticated"]);
        let own = &routes_ref[n];
        let other = &routes_ref[(n + 7) % routes_ref.len()];
        let mut wrong = BTreeSet::new();
        let answer = code(&walker, own).await;
        let more_is_asked = FOR_MEMBERS.contains(&own.path.as_str());
        if matches!(answer, 401 | 403) != more_is_asked {
            wrong.insert(format!("{} {} is answered {answer} to who may", own.method, own.path));
        }
        if own.rule != other.rule {
            let answer = code(&walker, other).await;
            if !matches!(answer, 401 | 403) {
                let why = format!("{} {} is answered {answer} to who may only", other.method, other.path);
                wrong.insert(format!("{why} {} {}", own.method, own.path));
            }
        }
        wrong
    });
    let wrong: Vec<_> = answers.buffered(AT_ONCE).collect().await;
    let wrong: Vec<String> = wrong.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    cluster.stop().await;
}
