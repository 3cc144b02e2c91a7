//! GET requests of the server itself to agents.

use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;

use super::dial::Agents;
use super::endpoint::Endpoint;

impl Agents {
    /// Returns the body of a successful response, or the reason why there is none.
    pub(crate) async fn get(&self, agent: &Endpoint, path: &str) -> Result<Incoming, String> {
        let stream = self.connect_agent(agent).await.map_err(|status| status.message)?;
        let host = https::authority(&agent.host, agent.port);
        let request = http::Request::get(path).header(HOST, host).body(Empty::<Bytes>::new());
        let request = request.map_err(|error| error.to_string())?;
        let response = async {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            // It ends when the response is dropped. Its errors reach the response, too.
            tokio::spawn(connection);
            sender.send_request(request).await
        };
        let response = response.await.map_err(|error| error.to_string())?;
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
