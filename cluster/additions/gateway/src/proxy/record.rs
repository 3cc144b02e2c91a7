//! A connection of a client, and the record of each of its requests for metrics and the access log.

use super::{
    state::{
        State,
        access_log::{Line, RequestLine, milliseconds},
        limits::Permit,
        metrics::RouteMetrics,
    },
    upstream::pool::Endpoint,
};
use crate::{
    client_certificates::Authorities,
    config::{ClientValidation, Protocol},
};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

/// Status in logs if the client left before the response, as in nginx.
const CLIENT_CLOSED: u16 = 499;

/// An HTTP connection of a client.
pub struct Client {
    pub state: Arc<State>,
    pub peer: IpAddr,
    pub port: u16,
    /// The address and port that the PROXY protocol has reported.
    pub proxied: Option<(IpAddr, u16)>,
    pub tls: Option<Handshake>,
    /// `peer` and `port` as values of headers.
    pub headers: (HeaderValue, HeaderValue),
    pub started_requests: AtomicU64,
    pub ended_requests: AtomicU64,
}

pub struct Handshake {
    pub server_name: String,
    /// How the client's certificate was checked.
    pub validation: Option<ClientValidation>,
    pub certificates: Vec<CertificateDer<'static>>,
    pub verified: Mutex<Option<Verification>>,
}

/// The result of verifying a client's certificates, after the CAs and the depth that it applies to.
type Verification = (Arc<Authorities>, usize, Result<(), String>);

impl Client {
    pub fn new(
        state: Arc<State>,
        peer: IpAddr,
        port: u16,
        proxied: Option<(IpAddr, u16)>,
        tls: Option<Handshake>,
    ) -> Self {
        let headers = (peer.to_string().try_into().expect("an address is a valid header"), port.into());
        Self {
            state,
            peer,
            port,
            proxied,
            tls,
            headers,
            started_requests: 0.into(),
            ended_requests: 0.into(),
        }
    }

    pub fn protocol(&self) -> Protocol {
        if self.tls.is_some() { Protocol::Tls } else { Protocol::Http }
    }
}

/// Is written when it is dropped: at the end of the response, or when the client leaves.
pub struct Record {
    client: Arc<Client>,
    started: Instant,
    method: Method,
    target: Bytes,
    pub address: IpAddr,
    pub authority: Option<HeaderValue>,
    pub route: Option<Arc<RouteMetrics>>,
    pub endpoint: Option<Arc<Endpoint>>,
    pub status: Option<StatusCode>,
    pub bytes_sent: u64,
    pub error: Option<String>,
    pub permit: Option<Permit>,
}

impl Record {
    pub fn new(client: Arc<Client>, method: Method, target: Bytes) -> Self {
        client.started_requests.fetch_add(1, Relaxed);
        let started = Instant::now();
        let bytes_sent = 0;
        let address = client.proxied.map_or(client.peer, |(address, _)| address);
        let authority = None;
        let route = None;
        let endpoint = None;
        let status = None;
        let error = None;
        Self {
            client,
            started,
            method,
            target,
            address,
            authority,
            route,
            endpoint,
            status,
            bytes_sent,
            error,
            permit: None,
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let state = &self.client.state;
        let duration = self.started.elapsed();
        self.client.ended_requests.fetch_add(1, Relaxed);
        let route = self.route.as_ref().unwrap_or(&state.metrics.unrouted);
        state.metrics.observe(route, self.status.unwrap_or(StatusCode::BAD_REQUEST), duration);
        let Some(log) = &state.access_log else { return };
        let status = self.status.map_or(CLIENT_CLOSED, |status| status.as_u16());
        let path = self.target.split(|byte| *byte == b'?').next().unwrap_or_default();
        log.write(&Line {
            time: jiff::Timestamp::now(),
            client: self.address,
            host: self.authority.as_ref().and_then(|authority| authority.to_str().ok()).unwrap_or_default(),
            request: Some(RequestLine {
                method: self.method.as_str(),
                path: &String::from_utf8_lossy(path),
                status,
            }),
            bytes_sent: self.bytes_sent,
            duration_ms: milliseconds(duration),
            route: &route.name,
            endpoint: self.endpoint.as_ref().map(|endpoint| endpoint.name.as_str()),
            error: self.error.as_deref(),
        });
    }
}
