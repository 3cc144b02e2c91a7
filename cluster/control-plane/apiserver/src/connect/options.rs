//! Options of a connect request: the object for admission, and the query for the agent.

use api::Status;
use api::json::{Value, json};

use crate::verbs::Call;

/// Returns PodExecOptions, PodAttachOptions, PodPortForwardOptions, or the options object of a proxy subresource.
///
/// # Errors
/// A port is not a number.
pub(super) fn from_call(call: &Call) -> Result<Value, Status> {
    let query = &call.request.query;
    let kind = call.resource.subresource(&call.request.info.subresource).map_or("", |s| &s.kind);
    let mut options = json!({"kind": kind, "apiVersion": "v1"});
    match kind {
        "PodExecOptions" | "PodAttachOptions" => {
            for stream in ["stdin", "stdout", "stderr", "tty"] {
                if query.flag(stream) {
                    options[stream] = true.into();
                }
            }
            if !query.get("container").is_empty() {
                options["container"] = query.get("container").into();
            }
            if kind == "PodExecOptions" {
                options["command"] = query.all("command").collect();
            }
        }
        "PodPortForwardOptions" => {
            let ports = query.all("ports").flat_map(|list| list.split(','));
            let ports: Vec<u16> = ports.map(port).collect::<Result<_, _>>()?;
            if !ports.is_empty() {
                options["ports"] = ports.into();
            }
        }
        _ => {
            let rest = call.request.info.rest.trim_start_matches('/');
            let path = if rest.is_empty() { query.get("path") } else { rest };
            if !path.is_empty() {
                options["path"] = path.into();
            }
        }
    }
    Ok(options)
}

fn port(text: &str) -> Result<u16, Status> {
    text.trim().parse().map_err(|_| Status::bad_request(format!("ports: {text:?} is not a port")))
}

/// Streams and command as query parameters of the agent's API.
pub(super) fn streams(options: &Value) -> Vec<(String, String)> {
    let mut query = Vec::new();
    for (ours, agents) in [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")] {
        if options[ours] == true {
            query.push((agents.to_owned(), "1".to_owned()));
        }
    }
    let command = options["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
    query.extend(command.map(|word| ("command".to_owned(), word.to_owned())));
    query
}

/// Ports as query parameters; WebSocket clients specify them before the session starts.
pub(super) fn ports(options: &Value) -> Vec<(String, String)> {
    let ports = options["ports"].as_array().into_iter().flatten();
    ports.map(|port| ("ports".to_owned(), port.to_string())).collect()
}
