//! Forwards queries to upstream servers, and caches the responses. Packets can get lost, so a query is sent again, to
//! each server in turn, until its time is over. A server that failed is tried last for a while.
//!
//! A question is forwarded once at a time: equal queries wait for its response. So a query that comes back through a
//! forwarding loop is not sent again.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, MessageType, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;

use super::cache::{Cache, Key};
use super::message::{Message, MessageError, Question};
use crate::metrics::DnsMetrics;

/// Time limit of a query; the usual timeout of clients.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the first attempt with each server. It grows by the same time in each further round.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a server that failed is tried last.
const FAILURE_PENALTY: Duration = Duration::from_secs(5);
/// Time for which the timeout of a shared query also answers equal ones: the retries of a forwarding loop end with it.
const TIMEOUT_HOLD: Duration = Duration::from_secs(2);
/// Largest UDP response accepted; a longer one is fetched over TCP.
const MAX_UDP_RESPONSE_BYTES: u16 = 4096;

/// Failure of a forwarded query.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("no upstream server is configured")]
    NotConfigured,
    #[error("upstream {server}: {source}")]
    Io { server: SocketAddr, source: io::Error },
    #[error("upstream {server}: timeout")]
    Timeout { server: SocketAddr },
    #[error("upstream {server}: invalid response")]
    InvalidResponse { server: SocketAddr },
    #[error("cannot encode the query")]
    Encoding,
    #[error("forwarding loop: the upstream server {0} has sent a query back to the cluster DNS")]
    Loop(IpAddr),
    #[error("the agent is stopping")]
    Stopped,
}

/// Transport of the client's query; also used to forward it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Servers, and how they are used.
pub struct UpstreamConfig {
    pub servers: Vec<SocketAddr>,
    /// They are tried in their order, not in a random one.
    pub is_sequential: bool,
    pub forces_tcp: bool,
}

/// Queries that get the same response, which can be a truncated one.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Exchange {
    key: Key,
    transport: Transport,
    /// Payload size of a query with EDNS.
    payload: Option<u16>,
}

type Outcome = Result<Message, Arc<UpstreamError>>;
/// Passes the outcome of a query to the equal ones that wait for it.
type Waiters = watch::Sender<Option<Outcome>>;

/// Upstream servers for names outside the cluster.
pub struct Upstreams {
    config: UpstreamConfig,
    /// Servers that failed, with the time of the last failure.
    failed: Mutex<HashMap<SocketAddr, Instant>>,
    cache: Mutex<Cache>,
    in_flight: Mutex<HashMap<Exchange, Waiters>>,
    metrics: DnsMetrics,
}

impl Upstreams {
    pub fn new(config: UpstreamConfig, metrics: DnsMetrics) -> Self {
        Self {
            config,
            failed: Mutex::default(),
            cache: Mutex::default(),
            in_flight: Mutex::default(),
            metrics,
        }
    }

    /// Answers a query of `client` from the cache, or forwards it. The ID of the response is not that of the query.
    pub async fn query(
        self: &Arc<Self>,
        mut query: Message,
        (client, transport): (IpAddr, Transport),
        cache_seconds: u32,
    ) -> Outcome {
        let key = Key::new(&query).ok_or(UpstreamError::Encoding)?;
        if cache_seconds > 0 {
            let known = self.cache.lock().get(&key, Instant::now());
            self.metrics.observe_cache(known.as_ref().map(|response| !response.answers.is_empty()));
            if let Some(known) = known {
                return Ok(known);
            }
        }
        // The response also serves clients that ask whether it is validated.
        query.metadata.authentic_data = true;
        if let Some(edns) = &mut query.edns {
            edns.payload = edns.payload.min(MAX_UDP_RESPONSE_BYTES);
        }
        let transport = if self.config.forces_tcp { Transport::Tcp } else { transport };
        let key = Exchange { key, transport, payload: query.edns.as_ref().map(|edns| edns.payload) };
        let mut outcome = {
            let mut in_flight = self.in_flight.lock();
            match in_flight.get(&key) {
                // Processes of the node share its loopback addresses with a resolver there.
                Some(_) if !client.is_loopback() && self.config.servers.iter().any(|s| s.ip() == client) => {
                    return Err(UpstreamError::Loop(client).into());
                }
                Some(sender) => sender.subscribe(),
                None => {
                    let (sender, receiver) = watch::channel(None);
                    in_flight.insert(key.clone(), sender.clone());
                    tokio::spawn(self.clone().fetch(query, key, cache_seconds, sender));
                    receiver
                }
            }
        };
        let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| Err(UpstreamError::Stopped.into()))
    }

    /// Forwards a query for all that wait for it.
    async fn fetch(
        self: Arc<Self>,
        query: Message,
        key: Exchange,
        cache_seconds: u32,
        waiting: watch::Sender<Option<Outcome>>,
    ) {
        let mut result = self.forward(&query, key.transport).await;
        if let Ok(response) = &mut result {
            self.cache.lock().insert(key.key.clone(), response, cache_seconds, Instant::now());
        }
        if matches!(result, Err(UpstreamError::Timeout { .. })) && waiting.receiver_count() > 1 {
            waiting.send_replace(Some(result.map_err(Arc::new)));
            tokio::time::sleep(TIMEOUT_HOLD).await;
            self.in_flight.lock().remove(&key);
        } else {
            self.in_flight.lock().remove(&key);
            waiting.send_replace(Some(result.map_err(Arc::new)));
        }
    }

    /// Forwards a query. A SERVFAIL or REFUSED response is returned only if no other server has a better one.
    async fn forward(&self, query: &Message, transport: Transport) -> Result<Message, UpstreamError> {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let mut last = Err(UpstreamError::NotConfigured);
        let mut servers = self.servers_by_preference();
        for round in 1.. {
            let mut silent = Vec::new();
            for server in servers {
                let remaining = deadline.saturating_duration_since(Instant::now());
                if remaining.is_zero() {
                    return last;
                }
                let started = Instant::now();
                let result =
                    query_server(server, query, transport, remaining.min(FIRST_TIMEOUT * round)).await;
                let code = result.as_ref().ok().map(|response| response.metadata.response_code);
                self.metrics.observe_upstream(server, code, started.elapsed());
                match &result {
                    Ok(response) if !is_server_failure(response) => {
                        self.failed.lock().remove(&server);
                        return result;
                    }
                    Err(UpstreamError::Timeout { .. }) => silent.push(server),
                    _ => {}
                }
                self.failed.lock().insert(server, Instant::now());
                if last.is_err() || result.is_ok() {
                    last = result;
                }
            }
            if silent.is_empty() {
                break;
            }
            servers = silent;
        }
        last
    }

    fn servers_by_preference(&self) -> Vec<SocketAddr> {
        let mut failed = self.failed.lock();
        failed.retain(|_, since| since.elapsed() < FAILURE_PENALTY);
        let mut servers = self.config.servers.clone();
        if !self.config.is_sequential {
            servers.shuffle(&mut rand::rng());
        }
        servers.sort_by_key(|s| failed.contains_key(s));
        servers
    }
}

fn is_server_failure(response: &Message) -> bool {
    matches!(response.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused)
}

async fn query_server(
    server: SocketAddr,
    query: &Message,
    transport: Transport,
    time_limit: Duration,
) -> Result<Message, UpstreamError> {
    let mut query = query.clone();
    query.metadata.id = rand::random();
    let bytes = query.encode(u16::MAX).map_err(|_| UpstreamError::Encoding)?;
    let attempt = async {
        match transport {
            Transport::Udp => query_udp(server, &bytes).await,
            Transport::Tcp => query_tcp(server, &bytes).await,
        }
    };
    let response = match timeout(time_limit, attempt).await {
        Err(_) => return Err(UpstreamError::Timeout { server }),
        Ok(result) => result.map_err(|source| UpstreamError::Io { server, source })?,
    };
    let response = decode_response(&response, &query, transport);
    response
        .filter(|response| is_response_to(response, &query))
        .ok_or(UpstreamError::InvalidResponse { server })
}

/// Decodes a response. A datagram that was cut, by its sender or by our buffer, becomes an empty response with the flag TC.
fn decode_response(bytes: &[u8], query: &Message, transport: Transport) -> Option<Message> {
    let is_oversized = transport == Transport::Udp && bytes.len() > MAX_UDP_RESPONSE_BYTES.into();
    match Message::decode(bytes) {
        Ok(response) if !is_oversized => Some(response),
        Ok(_) | Err(MessageError::Incomplete) if transport == Transport::Udp => {
            let mut metadata = Header::from_bytes(bytes).ok()?.metadata;
            metadata.truncation = true;
            Some(Message { question: query.question.clone(), ..Message::new(metadata) })
        }
        _ => None,
    }
}

fn is_response_to(response: &Message, query: &Message) -> bool {
    let header = &response.metadata;
    let is_same_question = match &response.question {
        Some(question) => {
            Some(question.to_lowercase()) == query.question.as_ref().map(Question::to_lowercase)
        }
        // Servers may leave the question out of a response that says nothing about the name.
        None if header.truncation => response.records().next().is_none(),
        None => !matches!(header.response_code, ResponseCode::NoError | ResponseCode::NXDomain),
    };
    header.id == query.metadata.id && header.message_type == MessageType::Response && is_same_question
}

/// Each query uses a new socket, and so a random source port: an attacker must guess more than the query ID
/// to forge a response.
async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; usize::from(MAX_UDP_RESPONSE_BYTES) + 1];
    loop {
        let len = socket.recv(&mut response).await?;
        if Header::from_bytes(&response[..len]).is_ok() && response[..2] == query[..2] {
            response.truncate(len);
            return Ok(response);
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&len.to_be_bytes(), query].concat()).await?;
    let len = stream.read_u16().await?;
    let mut response = vec![0; usize::from(len)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_that_fills_the_buffer_is_truncated() {
        let query = Message::decode(b"\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x01\0\x01").unwrap();
        let mut bytes = query.encode(512).unwrap();
        bytes.resize(usize::from(MAX_UDP_RESPONSE_BYTES) + 1, 0);
        let is_truncated =
            |transport| decode_response(&bytes, &query, transport).unwrap().metadata.truncation;
        assert_eq!([Transport::Udp, Transport::Tcp].map(is_truncated), [true, false]);
    }
}
