//! HTTP requests to an ACME server.

use crate::plan::Order;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, header::RETRY_AFTER};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use std::{error::Error, ops::Range, sync::Arc, time::Duration};

const RESPONSE_BYTES: usize = 1 << 20;

pub type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub struct Server {
    client: https::Client,
    /// The pause that the server has asked for in its last refusal.
    pub retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Server {
    pub fn new(order: &Order) -> Result<Self, Failure> {
        let roots = https::Roots::from_pem_or_machine(order.ca.as_deref().unwrap_or_default().as_bytes())?;
        Ok(Self {
            client: https::Client::new(https::config_with_roots(roots).with_no_client_auth())?,
            retry_after: Arc::default(),
        })
    }

    /// Returns the times between which the server suggests renewing a certificate, and when to ask again (RFC 9773).
    /// `None` if it has no such information.
    pub async fn renewal_window(
        &self,
        directory: &str,
        id: &str,
    ) -> Result<Option<(Range<Timestamp>, Option<Duration>)>, Failure> {
        let (directory, _) = self.get(directory).await?;
        let Some(url) = directory["renewalInfo"].as_str() else { return Ok(None) };
        let (information, pause) = self.get(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
        let time =
            |name| information["suggestedWindow"][name].as_str().unwrap_or_default().parse::<Timestamp>();
        Ok(Some((time("start")?..time("end")?, pause)))
    }

    async fn get(&self, url: &str) -> Result<(Value, Option<Duration>), Failure> {
        let request =
            http::Request::get(url).header(http::header::USER_AGENT, "trireme").body(Bytes::new())?;
        let response = self.client.send(request, RESPONSE_BYTES).await?;
        if !response.status().is_success() {
            return Err(format!("{url}: {}", response.status()).into());
        }
        Ok((serde_json::from_slice(response.body())?, retry_after(response.headers(), Timestamp::now())))
    }
}

fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let date = || jiff::fmt::rfc2822::parse(text).ok()?.timestamp().duration_since(now).try_into().ok();
    text.parse().ok().map(Duration::from_secs).or_else(date)
}

impl HttpClient for Server {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let server = self.clone();
        let url = request.uri().clone();
        let failed = move |error| instant_acme::Error::Other(format!("{url}: {error}").into());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = http::Request::from_parts(head, body.to_bytes());
            let response = server.client.send(request, RESPONSE_BYTES).await.map_err(failed)?;
            if matches!(response.status().as_u16(), 429 | 503) {
                *server.retry_after.lock() = retry_after(response.headers(), Timestamp::now());
            }
            Ok(response.map(Full::new).into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_given_in_seconds_or_as_a_date() {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        for (value, seconds) in
            [("90", Some(90)), ("Thu, 01 Jan 2026 01:00:00 GMT", Some(3600)), ("soon", None)]
        {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
