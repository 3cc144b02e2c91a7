//! Connections that do not carry HTTP: TCPRoutes, TLSRoutes, and Ingresses that pass TLS through.

use crate::config::{Filter, Protocol};
use crate::proxy::{
    filters::access::is_admitted,
    forward::{FAILOVERS, Failure},
    socket::Stream,
    state::{
        State,
        access_log::{Line, milliseconds},
        routing::Routing,
    },
    upstream::pool::{CONNECT_TIMEOUT, Connect, Pool},
};
use std::{net::IpAddr, sync::Arc, time::Instant};

pub struct Tunnel<'a> {
    pub state: &'a State,
    pub client: IpAddr,
    pub port: u16,
    pub protocol: Protocol,
    /// Server name of the TLS handshake.
    pub host: String,
    pub is_terminated: bool,
}

impl Tunnel<'_> {
    pub async fn serve(self, mut stream: Stream) {
        let started = Instant::now();
        let (route, pool) = self.find(&self.state.routing.load()).unwrap_or_default();
        let mut endpoint = None;
        let result = async {
            let pool = pool.ok_or("no valid rule or backend admits the connection")?;
            let mut backend =
                self.connect(&pool, &mut endpoint).await.map_err(|failure| failure.to_string())?;
            tokio::io::copy_bidirectional(&mut stream, &mut backend).await.map_err(|error| error.to_string())
        };
        let result = result.await;
        let Some(log) = &self.state.access_log else { return };
        log.write(&Line {
            time: jiff::Timestamp::now(),
            client: self.client,
            host: &self.host,
            request: None,
            bytes_sent: result.as_ref().map_or(0, |(_, sent)| *sent),
            duration_ms: milliseconds(started.elapsed()),
            route: &route,
            endpoint: endpoint.as_deref(),
            error: result.as_ref().err().map(String::as_str),
        });
    }

    /// Returns the name of the route, and the backend if the client is admitted.
    pub fn find(&self, routing: &Routing) -> Option<(String, Option<Arc<Pool>>)> {
        let listener = routing.listener(self.port, self.protocol, &self.host)?;
        let rule = &routing.config.rules[routing.entries(listener, &self.host).next()?.rule];
        let is_refused = rule.filters.iter().any(|filter| match routing.config.filter(filter) {
            Filter::Sources { allow, deny } => !is_admitted(allow, deny, self.client),
            other => other.is_restriction(),
        });
        let upstream =
            routing.choose_backend(rule).and_then(|backend| backend.upstream).filter(|_| !is_refused);
        Some((rule.route.clone(), upstream.map(|index| routing.pool(index))))
    }

    async fn connect(&self, pool: &Pool, name: &mut Option<String>) -> Result<Stream, Failure> {
        let options = Connect { timeout: CONNECT_TIMEOUT, is_http2: false, with_tls: self.is_terminated };
        let mut failure = Failure::NoEndpoint;
        for endpoint in (0..=FAILOVERS).take(pool.endpoints.len()).filter_map(|_| pool.choose()) {
            *name = Some(endpoint.name.clone());
            match pool.open(endpoint, options).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = Failure::Connect(error),
            }
        }
        failure.count(&self.state.metrics);
        Err(failure)
    }
}
