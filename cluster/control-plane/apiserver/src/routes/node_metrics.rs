//! `/api/v1/nodes/NAME/metrics`: the metrics of a node, for a Prometheus that cannot connect to it. They need the permission
//! `nodes/metrics`, as at the node itself. `nodes/proxy` would also allow commands in containers.

use api::Status;
use futures::StreamExt;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body_util::BodyExt;
use registry::storage::Store;

use crate::nodes::{Agents, agent_of_node};
use crate::reply::{ApiBody, BoxError, Reply};
use crate::request::RequestInfo;

pub(super) fn is_requested(info: &RequestInfo) -> bool {
    (&*info.group, &*info.resource, &*info.subresource, info.verb) == ("", "nodes", "metrics", "get")
}

pub(super) async fn serve(store: &Store, agents: &Agents, info: &RequestInfo) -> Result<Reply, Status> {
    if !["", "/cadvisor", "/probes", "/resource"].contains(&info.rest.as_str()) {
        return Err(Status::no_such_path());
    }
    let agent = agent_of_node(&store.local_view().await?, &info.name)?;
    let body =
        agents.get(&agent, &format!("/metrics{}", info.rest)).await.map_err(Status::service_unavailable)?;
    let mut reply =
        Reply::new(ApiBody::stream(body.into_data_stream().map(|piece| piece.map_err(BoxError::from))));
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    Ok(reply)
}
