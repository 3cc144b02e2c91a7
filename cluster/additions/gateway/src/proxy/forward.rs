//! Sends a request to an upstream: failover, retries and time limits.

use super::{
    body::{BodyError, RequestBody},
    exchange::Outgoing,
    http1::reader::ReadError,
    response::{Backend, Response, ResponseBody},
    state::metrics::Metrics,
    upstream::{
        backend_http1::{ExchangeError, ResponseHead},
        pool::{CONNECT_TIMEOUT, Connect, Endpoint, Lease, Multiplexed, Pool, Sender},
    },
};
use crate::config::{Retry, Timeouts};
use http::{Request, StatusCode, Uri, header};
use http_body::Body;
use http_body_util::BodyExt;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use std::{error::Error, future::poll_fn, io, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

/// Further attempts that need no `retry` in the rule, because the request was not sent or is idempotent.
pub const FAILOVERS: u32 = 2;
/// Bodies up to this length are kept for retries. Requests with others are sent only once.
const RETRY_BODY_BYTES: u64 = 64 << 10;
/// Bytes that the library for HTTP/2 does not send in a target.
const ENCODED_FOR_HTTP2: &AsciiSet = &CONTROLS.add(b'"').add(b'#').add(b'<').add(b'>').add(b'`');

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the backend has no ready endpoint")]
    NoEndpoint,
    #[error("cannot connect: {}", https::explain(.0))]
    Connect(io::Error),
    /// A connection from the pool was closed, and the request can be repeated.
    #[error("the backend closed the connection: {}", https::explain(&**.0))]
    Stale(Box<dyn Error + Send + Sync>),
    #[error("invalid or missing response: {}", https::explain(&**.0))]
    Response(Box<dyn Error + Send + Sync>),
    #[error("timed out")]
    Timeout,
    #[error("{1}")]
    Request(StatusCode, String),
}

impl Failure {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoEndpoint => StatusCode::SERVICE_UNAVAILABLE,
            Self::Connect(_) | Self::Stale(_) | Self::Response(_) => StatusCode::BAD_GATEWAY,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::Request(status, _) => *status,
        }
    }

    pub fn count(&self, metrics: &Metrics) {
        let reason = match self {
            Self::NoEndpoint => "no_endpoint",
            Self::Connect(_) => "connect",
            Self::Stale(_) | Self::Response(_) => "response",
            Self::Timeout => "timeout",
            Self::Request(..) => return,
        };
        metrics.failures.with_label_values(&[reason]).inc();
    }
}

impl From<&BodyError> for Failure {
    fn from(error: &BodyError) -> Self {
        let is_too_large = matches!(error, BodyError::TooLarge);
        let status = if is_too_large { StatusCode::PAYLOAD_TOO_LARGE } else { StatusCode::BAD_REQUEST };
        Self::Request(status, error.to_string())
    }
}

pub struct Forward<'a> {
    pub pool: &'a Pool,
    pub metrics: &'a Metrics,
    pub timeouts: Timeouts,
    pub retry: Option<&'a Retry>,
    /// The endpoint to try first; afterwards, the last one that was tried.
    pub endpoint: Option<&'a Arc<Endpoint>>,
}

impl<'a> Forward<'a> {
    /// For requests that the proxy makes itself.
    pub fn within(limit: Duration, pool: &'a Pool, metrics: &'a Metrics) -> Self {
        let timeouts = Timeouts { request_ms: u64::try_from(limit.as_millis()).ok(), ..Timeouts::default() };
        Self { pool, metrics, timeouts, retry: None, endpoint: None }
    }

    pub async fn send(&mut self, request: &mut Outgoing) -> Result<Response, Failure> {
        let deadline = after(self.timeouts.request_ms);
        let attempts = self.attempts(request, deadline);
        let Some(deadline) = deadline else { return attempts.await };
        let result = timeout_at(deadline, Box::pin(attempts)).await;
        result.map_err(|_| Failure::Timeout).inspect_err(|failure| failure.count(self.metrics))?
    }

    async fn attempts(
        &mut self,
        request: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<Response, Failure> {
        let only = self.retry.and_then(|retry| retry.only);
        let has_method = request.method.is_idempotent()
            || (self.retry.is_some() && only.is_none_or(|only| only.non_idempotent));
        if has_method && request.body.size_hint().exact().is_some_and(|n| (1..=RETRY_BODY_BYTES).contains(&n))
        {
            let body = request.body.for_attempt().collect().await.map_err(|error| Failure::from(&error))?;
            request.body = RequestBody::Whole(Some(body.to_bytes()));
        }
        let is_repeatable = has_method && request.body.is_repeatable();
        let mut retries = self.retry.map_or(0, |retry| retry.attempts);
        let last_start = after(only.and_then(|o| o.within_ms));
        let mut failovers = if only.is_none() && self.pool.endpoints.len() > 1 { FAILOVERS } else { 0 };
        let mut pinned = self.endpoint.take();
        let mut may_reuse = true;
        loop {
            self.endpoint = pinned.take().or_else(|| self.pool.choose_after(self.endpoint));
            let deadline = after(self.timeouts.backend_ms).into_iter().chain(deadline).min();
            let result = match (self.endpoint, deadline) {
                (None, _) => Err(Failure::NoEndpoint),
                (Some(endpoint), None) => self.attempt(endpoint, request, may_reuse).await,
                (Some(endpoint), Some(deadline)) => {
                    let attempt = Box::pin(self.attempt(endpoint, request, may_reuse));
                    timeout_at(deadline, attempt).await.unwrap_or(Err(Failure::Timeout))
                }
            };
            let is_retried = match result.as_ref().inspect_err(|failure| failure.count(self.metrics)) {
                Err(failure) if failovers > 0 && self.fails_over(failure, is_repeatable) => {
                    failovers -= 1;
                    continue;
                }
                Err(Failure::Stale(_)) if may_reuse => {
                    (may_reuse, pinned) = (false, self.endpoint);
                    continue;
                }
                outcome => self.allows_retry(outcome, is_repeatable),
            };
            let has_time = || last_start.is_none_or(|last| Instant::now() < last);
            let Some(retry) = self.retry.filter(|_| is_retried && retries > 0 && has_time()) else {
                let mut response = result?;
                response.body_mut().deadline = deadline;
                response.body_mut().read_timeout = self.timeouts.read_ms.map(Duration::from_millis);
                return Ok(response);
            };
            drop(result);
            retries -= 1;
            sleep(Duration::from_millis(retry.backoff_ms)).await;
        }
    }

    /// Returns whether the conditions of the retry policy cover the outcome of an attempt.
    fn allows_retry(&self, outcome: Result<&Response, &Failure>, is_repeatable: bool) -> bool {
        let only = self.retry.and_then(|retry| retry.only);
        match outcome {
            Err(Failure::Request(..)) => false,
            Err(Failure::Connect(_) | Failure::NoEndpoint) => {
                only.is_none_or(|only| only.errors || only.timeouts)
            }
            _ if !is_repeatable => false,
            Err(Failure::Timeout) => only.is_none_or(|only| only.timeouts),
            Err(_) => only.is_none_or(|only| only.errors),
            Ok(response) => self.retry.is_some_and(|retry| retry.codes.contains(&response.status().as_u16())),
        }
    }

    fn fails_over(&self, failure: &Failure, is_repeatable: bool) -> bool {
        match failure {
            Failure::Connect(_) => true,
            Failure::Response(_) => is_repeatable && self.retry.is_none(),
            _ => false,
        }
    }

    async fn attempt(
        &self,
        endpoint: &Arc<Endpoint>,
        request: &mut Outgoing,
        may_reuse: bool,
    ) -> Result<Response, Failure> {
        let is_http2 = self.pool.is_http2 && !request.headers.contains_key(header::UPGRADE);
        let reused = may_reuse.then(|| endpoint.reuse(is_http2)).flatten();
        let is_reused = reused.is_some();
        let sender = match reused {
            Some(sender) => sender,
            None => {
                let timeout = self.timeouts.connect_ms.map_or(CONNECT_TIMEOUT, Duration::from_millis);
                let options = Connect { timeout, is_http2, with_tls: true };
                Box::pin(self.pool.handshake(endpoint, options)).await.map_err(Failure::Connect)?
            }
        };
        let may_repeat = is_reused && request.body.is_repeatable() && request.method.is_idempotent();
        let end = self.timeouts.read_ms.and_then(|_| request.body.on_end());
        let exchange = async {
            match sender {
                Sender::Http1(lease) => exchange_http1(lease, request, may_repeat).await,
                Sender::Http2(connection) => {
                    Box::pin(self.exchange_http2(connection, request, (is_reused, may_repeat))).await
                }
            }
        };
        let Some(limit) = self.timeouts.read_ms else { return exchange.await };
        let silence = async {
            _ = futures::future::OptionFuture::from(end).await;
            sleep(Duration::from_millis(limit)).await;
        };
        tokio::select! {
            result = exchange => result,
            () = silence => Err(Failure::Timeout),
        }
    }

    async fn exchange_http2(
        &self,
        connection: Arc<Multiplexed>,
        request: &mut Outgoing,
        (is_reused, may_repeat): (bool, bool),
    ) -> Result<Response, Failure> {
        let mut headers = request.headers.clone();
        let host = headers.remove(header::HOST);
        let builder = Uri::builder()
            .scheme(if self.pool.has_tls() { "https" } else { "http" })
            .authority(host.as_ref().map_or(&b""[..], |host| host.as_bytes()))
            .path_and_query(percent_encode(&request.target, ENCODED_FOR_HTTP2).to_string());
        let uri =
            builder.build().map_err(|error| Failure::Request(StatusCode::BAD_REQUEST, error.to_string()))?;
        let mut message = Request::new(request.body.for_attempt());
        (*message.method_mut(), *message.uri_mut(), *message.headers_mut()) =
            (request.method.clone(), uri, headers);
        let mut failed = match connection.sender.clone().try_send_request(message).await {
            Ok(response) => {
                return Ok(response.map(|body| ResponseBody::new(Backend::Http2(body, connection))));
            }
            Err(failed) => failed,
        };
        let unsent = failed.take_message().map(Request::into_body);
        let error = failed.into_error();
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        if let Some(error) = causes.find_map(|cause| cause.downcast_ref::<BodyError>()) {
            return Err(error.into());
        }
        let is_stale = may_repeat || (is_reused && unsent.is_some());
        if let Some(body) = unsent {
            request.body = body;
        }
        Err(if is_stale { Failure::Stale(error.into()) } else { Failure::Response(error.into()) })
    }
}

/// `may_repeat`: the connection was idle, and the request can be sent again.
async fn exchange_http1(
    mut lease: Lease,
    request: &mut Outgoing,
    may_repeat: bool,
) -> Result<Response, Failure> {
    let body = request.body.for_attempt();
    lease.start((&request.method, &request.target), (&request.headers, &request.spellings), body);
    match poll_fn(|cx| lease.poll_response(cx)).await {
        Ok(ResponseHead { status, reason, headers, spellings }) => {
            let mut body = ResponseBody::new(Backend::Http1(lease));
            (body.reason, body.spellings) = (reason, spellings);
            let mut response = Response::new(body);
            (*response.status_mut(), *response.headers_mut()) = (status, headers);
            Ok(response)
        }
        Err(ExchangeError::Request(error)) => Err((&error).into()),
        Err(ExchangeError::Response(error @ (ReadError::Closed | ReadError::Io(_))))
            if may_repeat && !lease.has_input() =>
        {
            Err(Failure::Stale(error.into()))
        }
        Err(ExchangeError::Response(error)) => Err(Failure::Response(error.into())),
    }
}

fn after(milliseconds: Option<u64>) -> Option<Instant> {
    milliseconds.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)))
}
