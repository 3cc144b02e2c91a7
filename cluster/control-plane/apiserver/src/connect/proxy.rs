//! `pods/NAME/proxy`, `services/NAME/proxy`, `nodes/NAME/proxy`.

use api::Status;
use http::header::{CONTENT_SECURITY_POLICY, HeaderValue, LOCATION};
use http::{Method, StatusCode};
use registry::authorization::{Attributes, Target};

use super::exchange::{Exchanges, Forwarded, forward};
use super::links::Proxied;
use super::options;
use crate::authz::Authorizers;
use crate::nodes::{ProxyName, node_target, pod_target, service_target};
use crate::reply::{ApiBody, Reply};
use crate::verbs::Call;

/// Gives a page an origin of its own, so that its scripts cannot read the token of the console.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads";

pub(crate) async fn proxy(
    call: &Call,
    exchanges: &Exchanges,
    authorizers: &Authorizers,
    has_console: bool,
) -> Result<Reply, Status> {
    let info = &call.request.info;
    // Relative links in a page need the trailing slash after `proxy`.
    let is_read = matches!(call.request.method, Method::GET | Method::HEAD);
    if info.rest.is_empty()
        && is_read
        && call.request.query.get("path").is_empty()
        && !call.request.wants_upgrade()
    {
        return redirect(&info.path, call.request.query.raw());
    }
    let mut options = options::from_call(call)?;
    let requested = options["path"].clone();
    call.admit_connect(&mut options).await?;
    let changed = options["path"].as_str().filter(|path| requested != *path);
    let view = call.store().fresh_view().await?;
    let name = ProxyName::parse(&info.name)?;
    let target = match info.resource.as_str() {
        "pods" => pod_target(&view, call.namespace(), &name)?,
        "services" => service_target(&view, call.namespace(), &name)?,
        _ => node_target(&view, &name, &info.rest).await?,
    };
    let mut path = match (info.rest.as_str(), call.request.query.get("path")) {
        _ if changed.is_some() => format!("/{}", changed.unwrap_or_default().trim_start_matches('/')),
        ("", "") => "/".to_owned(),
        ("", path) => format!("/{}", path.trim_start_matches('/')),
        (rest, _) => rest.to_owned(),
    };
    if !call.request.query.raw().is_empty() {
        path.push('?');
        path.push_str(call.request.query.raw());
    }
    if target.agent_node.is_some() && info.verb == "get" && !is_read_only(&path) {
        require_create_permission(call, authorizers).await?;
    }
    let mut reply = forward(call, exchanges, &target, &path, Forwarded::Everything).await?;
    if has_console && !is_from_kubectl_proxy(call) {
        // In addition to the pod's own policies: browsers enforce all of them.
        reply.headers_mut().append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
    }
    if call.request.method == Method::HEAD || reply.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(reply);
    }
    let prefix = info.path.strip_suffix(info.rest.as_str()).unwrap_or(&info.path).to_owned();
    let authority = https::authority(&target.host, target.port);
    Ok(Proxied { prefix, authority }.rewrite_reply(reply).await)
}

/// Returns whether the browser talks to a proxy on its own machine. Pages then have that origin instead of the console's, and
/// dashboards need it for their requests. A page cannot add this header to a navigation.
fn is_from_kubectl_proxy(call: &Call) -> bool {
    let client = call.request.header("x-forwarded-for").split(',').next().unwrap_or_default();
    client.trim().parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// The agent trusts this server, so a user with read access only must not run commands through it.
async fn require_create_permission(call: &Call, authorizers: &Authorizers) -> Result<(), Status> {
    let info = &call.request.info;
    let target = Target::resource("", "nodes", "", &info.name).with(&info.version, "proxy");
    let wanted = Attributes { verb: "create", target };
    authorizers.require(&call.user, &wanted).await
}

/// Returns whether a GET of this path of the agent's API is read-only. Other paths start sessions in containers or to
/// their ports.
fn is_read_only(path: &str) -> bool {
    const READS: [&str; 9] =
        ["", "configz", "containerLogs", "healthz", "logs", "metrics", "pods", "runningpods", "stats"];
    READS.contains(&path.trim_start_matches('/').split(['/', '?']).next().unwrap_or_default())
}

fn redirect(path: &str, query: &str) -> Result<Reply, Status> {
    let to = if query.is_empty() { format!("{path}/") } else { format!("{path}/?{query}") };
    let mut reply = Reply::new(ApiBody::empty());
    *reply.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let value = HeaderValue::from_str(&to).map_err(|_| Status::bad_request("invalid path"))?;
    reply.headers_mut().insert(LOCATION, value);
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::is_read_only;

    #[test]
    fn session_paths_are_not_read_only() {
        for path in
            ["/", "/?path=/", "/metrics", "/metrics/cadvisor", "/pods/", "/containerLogs/n/p/c?tailLines=1"]
        {
            assert!(is_read_only(path), "{path}");
        }
        for path in [
            "/exec/n/p/c?command=sh",
            "//exec/n/p/c",
            "/attach/n/p/c",
            "/portForward/n/p",
            "/dial/10.0.0.1/80",
        ] {
            assert!(!is_read_only(path), "{path}");
        }
    }
}
