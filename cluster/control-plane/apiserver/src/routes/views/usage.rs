//! `.../pods/NAME/usage` and `nodes/NAME/usage`: CPU, memory and network usage of the last day, which agents keep.

use std::time::Duration;

use api::Status;
use http::StatusCode;
use registry::storage::Store;

use crate::nodes::{Agents, agent_of_node, agent_of_pod};
use crate::reply::{self, Reply};
use crate::request::RequestInfo;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub(super) async fn series(store: &Store, agents: &Agents, info: &RequestInfo) -> Result<Reply, Status> {
    let view = store.local_view().await?;
    let (agent, path) = if info.resource == "pods" {
        let pod = view.get(&format!("/core/pods/{}/{}", info.namespace, info.name));
        let pod: api::json::Value = pod.ok_or_else(|| Status::not_found("", "pods", &info.name))?.parse()?;
        let namespace = &info.namespace;
        let name = &info.name;
        (agent_of_pod(&view, &pod)?, format!("/stats/history?namespace={namespace}&pod={name}"))
    } else {
        (agent_of_node(&view, &info.name)?, "/stats/history".to_owned())
    };
    drop(view);
    let body = agents.read(&agent, &path, MAX_RESPONSE_BYTES, TIMEOUT).await;
    Ok(reply::bytes(StatusCode::OK, "application/json", body.map_err(Status::service_unavailable)?))
}
