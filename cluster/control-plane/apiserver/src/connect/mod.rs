//! Access to agents of nodes (logs, exec, attach, port-forward), and to HTTP servers of pods, services and nodes
//! (proxy).

mod exchange;
pub(crate) mod join;
mod links;
mod options;
pub(crate) mod proxy;

pub(crate) use exchange::Exchanges;
pub(crate) use proxy::proxy;

use std::fmt::Write as _;

use api::Status;
use api::json::Value;
use http::StatusCode;
use http_body_util::{BodyExt, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::nodes::agent_of_pod;
use crate::reply::Reply;
use crate::reply::socket::{self, Content};
use crate::verbs::Call;

/// Maximum size in bytes of an agent's error message.
const MAX_ERROR_BYTES: usize = 50_000;

/// `pods/NAME/log`: streams the agent's response.
pub(crate) async fn log(call: &Call, exchanges: &Exchanges) -> Result<Reply, Status> {
    let pod = pod(call).await?;
    let container = container(call, &pod, call.request.query.get("container"))?;
    let target = agent_of_pod(&call.store().local_view().await?, &pod)?;
    let mut path = format!("/containerLogs/{}/{}/{}", call.namespace(), call.name(), encode(&container));
    append_query(&mut path, call.request.query.pairs().iter().filter(|(k, _)| k != "container"));
    let reply = exchange::forward(call, exchanges, &target, &path, exchange::Forwarded::Nothing).await?;
    if !reply.status().is_success() {
        return Err(agent_error(reply).await);
    }
    if socket::is_websocket_request(&call.request) {
        let open = exchanges.metrics.long_running(&call.request.info);
        let reply = reply.map(|body| body.keep(open));
        socket::upgrade_to_websocket(&call.request, Content::Log, reply, exchanges.stop.clone())
    } else {
        Ok(reply)
    }
}

/// Converts an agent's error response to an API status.
async fn agent_error(reply: Reply) -> Status {
    let code = reply.status();
    let text = match Limited::new(reply.into_body(), MAX_ERROR_BYTES).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).trim_end().to_owned(),
        Err(error) => {
            return Status::internal(format!("cannot read the node's response ({code}): {error}"));
        }
    };
    match code {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::NOT_FOUND => Status::failure(404, "NotFound", text),
        StatusCode::SERVICE_UNAVAILABLE => Status::service_unavailable(text),
        _ => Status::internal(format!("the node returned {code}: {text}")),
    }
}

/// `pods/NAME/exec`, `attach`, `portforward`: forwards the upgraded connection.
pub(crate) async fn session(call: &Call, exchanges: &Exchanges) -> Result<Reply, Status> {
    if !call.request.wants_upgrade() {
        return Err(Status::bad_request("Upgrade request required"));
    }
    let mut options = options::from_call(call)?;
    call.admit_connect(&mut options).await?;
    let pod = pod(call).await?;
    let what = call.request.info.subresource.as_str();
    let (mut path, query) = match what {
        "portforward" => {
            (format!("/portForward/{}/{}", call.namespace(), call.name()), options::ports(&options))
        }
        what => {
            let named = options["container"].as_str().unwrap_or_default();
            let container = container(call, &pod, named)?;
            let path = format!("/{what}/{}/{}/{}", call.namespace(), call.name(), encode(&container));
            (path, options::streams(&options))
        }
    };
    append_query(&mut path, query.iter());
    let target = agent_of_pod(&call.store().local_view().await?, &pod)?;
    exchange::forward(call, exchanges, &target, &path, exchange::Forwarded::Upgrade).await
}

async fn pod(call: &Call) -> Result<Value, Status> {
    let view = call.store().fresh_view().await?;
    let object = view.get(&call.key()).ok_or_else(|| call.not_found())?;
    Ok(object.parse()?)
}

/// Returns the name of the requested container, or of the only one.
fn container(call: &Call, pod: &Value, named: &str) -> Result<String, Status> {
    let names = |field: &str| -> Vec<String> {
        let list = pod["spec"][field].as_array().into_iter().flatten();
        list.filter_map(|c| c["name"].as_str()).map(str::to_owned).collect()
    };
    let containers = names("containers");
    let init = names("initContainers");
    let ephemeral = names("ephemeralContainers");
    if !named.is_empty() {
        let known = containers.iter().chain(&init).chain(&ephemeral).any(|n| n == named);
        return match known {
            true => Ok(named.to_owned()),
            false => {
                Err(Status::bad_request(format!("container {named} is not valid for pod {}", call.name())))
            }
        };
    }
    match containers.as_slice() {
        [only] => Ok(only.clone()),
        several => {
            let mut why = format!(
                "a container name must be specified for pod {}, choose one of: [{}]",
                call.name(),
                several.join(" ")
            );
            if !init.is_empty() {
                // Writing to a String cannot fail.
                _ = write!(why, " or one of the init containers: [{}]", init.join(" "));
            }
            Err(Status::bad_request(why))
        }
    }
}

/// Characters to percent-encode in a path segment: all but the unreserved ones (RFC 3986, section 2.3), because agents
/// do not decode names.
const RESERVED: AsciiSet = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

fn encode(text: &str) -> String {
    utf8_percent_encode(text, &RESERVED).to_string()
}

fn append_query<'q>(path: &mut String, pairs: impl Iterator<Item = &'q (String, String)>) {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (key, value) in pairs {
        query.append_pair(key, value);
    }
    let query = query.finish();
    if !query.is_empty() {
        path.push('?');
        path.push_str(&query);
    }
}
