//! Requests of the server itself to agents.

use std::time::Duration;

use api::Status;
use api::json::Value;
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use super::dial::Agents;
use super::endpoint::Endpoint;

/// Maximum size of a response to [`Agents::request_json`].
const MAX_JSON_BYTES: usize = 64 << 10;

fn failure(agent: &Endpoint, reason: impl std::fmt::Display) -> Status {
    Status::service_unavailable(format!("{}: {reason}", agent.what))
}

impl Agents {
    async fn send(&self, method: Method, agent: &Endpoint, path: &str) -> Result<Response<Incoming>, Status> {
        let stream = self.connect_agent(agent).await?;
        let host = https::authority(&agent.host, agent.port);
        let response =
            tunnel::upgrade::send(stream, &host, http::Request::builder().method(method).uri(path));
        response.await.map_err(|error| failure(agent, error))
    }

    /// Returns the JSON object in a successful response.
    pub async fn request_json(
        &self,
        method: Method,
        agent: &Endpoint,
        path: &str,
        limit: Duration,
    ) -> Result<Value, Status> {
        let exchange = async {
            let (head, body) = self.send(method, agent, path).await?.into_parts();
            let body = Limited::new(body, MAX_JSON_BYTES).collect().await;
            let body = body.map_err(|error| failure(agent, error))?.to_bytes();
            match (head.status.as_u16(), serde_json::from_slice::<Value>(&body)) {
                (200, Ok(object)) if object.is_object() => Ok(object),
                _ => Err(failure(agent, format!("{}: {}", head.status, String::from_utf8_lossy(&body)))),
            }
        };
        let outcome = tokio::time::timeout(limit, exchange).await;
        outcome.unwrap_or_else(|_| Err(failure(agent, format!("no response within {} s", limit.as_secs()))))
    }

    /// Returns the body of a successful response, or the reason why there is none.
    pub(crate) async fn get(&self, agent: &Endpoint, path: &str) -> Result<Incoming, String> {
        let response = self.send(Method::GET, agent, path).await.map_err(|status| status.message)?;
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            status => Err(format!("{} returned {status}", agent.what)),
        }
    }

    /// Like [`Agents::get`], and reads the whole body.
    pub(crate) async fn read(
        &self,
        agent: &Endpoint,
        path: &str,
        max_bytes: usize,
        limit: Duration,
    ) -> Result<Bytes, String> {
        let read = async {
            let body = Limited::new(self.get(agent, path).await?, max_bytes).collect().await;
            Ok(body.map_err(|error| error.to_string())?.to_bytes())
        };
        tokio::time::timeout(limit, read)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {} s", limit.as_secs())))
    }
}
