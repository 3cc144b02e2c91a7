//! The webhook: sends the responses of the case that a request names.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pki::Pki;
use serde_json::Value;
use tokio::net::TcpListener;

use super::cases::{Case, Reply};
use super::document::bytes;
use crate::support::{https, loopback};

#[derive(Default)]
struct Script {
    replies: Vec<Reply>,
    /// The last review that was received. The request after a redirect may have none.
    review: Value,
    requests: Vec<String>,
}

pub struct Mock {
    pub url: String,
    scripts: Mutex<HashMap<String, Script>>,
}

impl Mock {
    pub async fn start(pki: &Pki, cases: &[Case]) -> Arc<Mock> {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(https::tls(pki)));
        let listener = TcpListener::bind(loopback()).await.unwrap();
        let script =
            |case: &Case| (case.name.clone(), Script { replies: case.replies.clone(), ..Script::default() });
        let url = format!("https://{}", listener.local_addr().unwrap());
        let mock = Arc::new(Mock { url, scripts: Mutex::new(cases.iter().map(script).collect()) });
        let shared = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, mock) = (acceptor.clone(), shared.clone());
                stream.set_nodelay(true).unwrap();
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(|request| mock.clone().reply(request));
                    // Returns an error when the client disconnects.
                    _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        mock
    }

    /// Returns method, presence of a body, and credentials of each request for a case.
    pub fn requests(&self, case: &Case) -> Vec<String> {
        self.scripts.lock().unwrap()[&case.name].requests.clone()
    }

    async fn reply(
        self: Arc<Self>,
        request: http::Request<Incoming>,
    ) -> hyper::Result<http::Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let body = String::from_utf8(body.collect().await?.to_bytes().into()).unwrap();
        let text = format!("{} {body}", head.uri);
        let number = text.split("case-").nth(1).unwrap_or_default().chars().take_while(char::is_ascii_digit);
        let mut scripts = self.scripts.lock().unwrap();
        let Some(script) = scripts.get_mut(&format!("case-{}", String::from_iter(number))) else {
            return Ok(http::Response::builder().status(404).body(Full::default()).unwrap());
        };
        if !body.is_empty() {
            script.review = serde_json::from_str(&body).unwrap();
        }
        let reply = script.replies[script.requests.len().min(script.replies.len() - 1)].clone();
        let credentials = head.headers.get("authorization").map_or("", |value| value.to_str().unwrap());
        script.requests.push(format!("{} {} {credentials}", head.method, !body.is_empty()));
        let mut response = http::Response::builder().status(reply.code);
        for (name, value) in reply.headers.iter().filter(|(_, value)| !value.is_empty()) {
            response = response.header(name, value.replace("$URL", &self.url));
        }
        let uid = |object: &Value| object["uid"].as_str().unwrap_or_default().to_owned();
        let request = &script.review["request"];
        let body = reply
            .body
            .replace("$UID", &uid(request))
            .replace("$OBJECT", &uid(&request["objects"][0]["metadata"]));
        Ok(response.body(Full::new(bytes(&body).into())).unwrap())
    }
}
