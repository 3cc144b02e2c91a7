//! Answers DNS requests from the Corefile, the zone and the upstream servers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_server::net::BufDnsStreamHandle;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, ResponseHandle, ResponseHandler};
use hickory_server::zone_handler::MessageResponseBuilder;
use parking_lot::RwLock;
use rand::seq::SliceRandom;
use tokio::sync::watch;

use super::limiter::ClientLimiter;
use super::routes::{Route, Routes};
use super::upstream::{Transport, UpstreamError};
use super::zone::{Answer, Zone};
use crate::metrics::DnsMetrics;

/// Limits of concurrently forwarded queries, in total and per client. Queries beyond them are answered with
/// SERVFAIL, because each one needs a socket.
const MAX_FORWARDED: usize = 1000;
const MAX_FORWARDED_PER_CLIENT: usize = 200;
/// Maximum wait of a query for an unknown name until all Services are loaded; shorter than the timeout of clients.
const LOAD_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of CNAMEs that are followed between the zone, the Corefile and upstream servers.
const MAX_ALIASES: usize = 4;
/// EDNS UDP payload size offered to clients (DNS flag day 2020).
const EDNS_PAYLOAD_BYTES: u16 = 1232;

/// Request handler. Clones share their state.
#[derive(Clone)]
pub struct Handler {
    zone: Arc<RwLock<Zone>>,
    loaded: watch::Receiver<bool>,
    routes: watch::Receiver<Arc<Routes>>,
    forward_limiter: ClientLimiter,
    metrics: DnsMetrics,
}

/// A response without the header fields that are copied from the request.
#[derive(Default)]
struct Reply {
    code: ResponseCode,
    authoritative: bool,
    truncated: bool,
    answers: Vec<Record>,
    authorities: Vec<Record>,
    additionals: Vec<Record>,
    /// Target of the last CNAME in `answers`, if its records are still missing.
    alias: Option<Name>,
}

impl Reply {
    fn error(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    fn authoritative(code: ResponseCode, answers: Vec<Record>) -> Self {
        Self { code, authoritative: true, answers, ..Self::default() }
    }

    fn forwarded(message: Message) -> Self {
        Self {
            code: message.metadata.response_code,
            authoritative: false,
            truncated: message.metadata.truncation,
            answers: message.answers,
            authorities: message.authorities,
            additionals: message.additionals,
            alias: None,
        }
    }
}

impl Handler {
    pub fn new(
        zone: Arc<RwLock<Zone>>,
        loaded: watch::Receiver<bool>,
        routes: watch::Receiver<Arc<Routes>>,
        metrics: DnsMetrics,
    ) -> Self {
        let forward_limiter = ClientLimiter::new(MAX_FORWARDED, MAX_FORWARDED_PER_CLIENT);
        Self { zone, loaded, routes, forward_limiter, metrics }
    }

    async fn reply(&self, request: &Request) -> Reply {
        if request.metadata.op_code != OpCode::Query || request.metadata.message_type != MessageType::Query {
            return Reply::error(ResponseCode::NotImp);
        }
        let Ok(info) = request.request_info() else { return Reply::error(ResponseCode::FormErr) };
        if info.query.query_class() != DNSClass::IN {
            return Reply::error(ResponseCode::Refused);
        }
        let kind = info.query.query_type();
        let mut reply = self.resolve(request, info.query.original().name(), kind).await;
        // The stub resolvers of C libraries do not follow CNAMEs.
        for _ in 0..MAX_ALIASES {
            let Some(target) = reply.alias.take() else { break };
            let Reply { answers, alias, truncated, .. } = self.resolve(request, &target, kind).await;
            reply.answers.extend(answers);
            (reply.alias, reply.truncated) = (alias, truncated);
        }
        reply
    }

    async fn resolve(&self, request: &Request, name: &Name, kind: RecordType) -> Reply {
        let routes = self.routes.borrow().clone();
        let Some(mut route) = routes.route(name, kind) else { return Reply::error(ResponseCode::ServFail) };
        let mut reply = match route.fixed.take() {
            Some((code, answers)) => {
                let alias = answers.iter().find_map(|record| match &record.data {
                    RData::CNAME(target) if kind != RecordType::CNAME => Some(target.0.clone()),
                    _ => None,
                });
                Reply { alias, ..Reply::authoritative(code, answers) }
            }
            None => match self.answer_from_zone(&route, kind).await {
                Some(reply) => reply,
                None => self.forward(request, &route, kind).await,
            },
        };
        // Clients discard records of another name than that of their query.
        for record in reply.answers.iter_mut().filter(|record| record.name == route.name) {
            record.name = name.clone();
        }
        if route.is_logged {
            tracing::info!(client = %request.src(), name = name.to_ascii(), %kind, code = ?reply.code, "DNS query");
        }
        reply
    }

    /// Returns `None` if the name is to be forwarded.
    async fn answer_from_zone(&self, route: &Route, kind: RecordType) -> Option<Reply> {
        let lookup = || {
            let zone = self.zone.read();
            (zone.answer(&route.name, kind), zone.soa())
        };
        let (mut answer, mut soa) = lookup();
        if matches!(answer, Answer::NxDomain) && !*self.loaded.borrow() {
            // NXDOMAIN would be wrong as long as the zone is incomplete after a start.
            let mut loaded = self.loaded.clone();
            let wait = async { drop(loaded.wait_for(|is_loaded| *is_loaded).await) };
            if tokio::time::timeout(LOAD_TIMEOUT, wait).await.is_err() {
                return Some(Reply::error(ResponseCode::ServFail));
            }
            (answer, soa) = lookup();
        }
        let is_delegated = || route.zone.as_ref().is_some_and(|zone| self.zone.read().delegates_to(zone));
        let found = |answers| Reply::authoritative(ResponseCode::NoError, answers);
        let negative = |code| Reply { authorities: vec![soa], ..Reply::authoritative(code, Vec::new()) };
        let mut reply = match answer {
            Answer::Records { answers, additionals } => Reply { additionals, ..found(answers) },
            Answer::Cname { answers, target } => Reply { alias: Some(target), ..found(answers) },
            Answer::NoData => negative(ResponseCode::NoError),
            Answer::NxDomain if route.forward.is_some() && is_delegated() => return None,
            Answer::NxDomain => negative(ResponseCode::NXDomain),
            Answer::OutsideZone => return None,
        };
        for record in reply.answers.iter_mut().chain(&mut reply.additionals) {
            record.ttl = route.cluster_ttl.unwrap_or(record.ttl);
        }
        Some(reply)
    }

    async fn forward(&self, request: &Request, route: &Route, kind: RecordType) -> Reply {
        let Some((upstreams, cache_seconds)) = &route.forward else {
            return Reply::error(ResponseCode::ServFail);
        };
        let client: IpAddr = request.src().ip();
        let Some(_permit) = self.forward_limiter.try_acquire(client) else {
            self.metrics.rejected.inc();
            return Reply::error(ResponseCode::ServFail);
        };
        let Ok(mut query) = Message::from_vec(request.as_slice()) else {
            return Reply::error(ResponseCode::FormErr);
        };
        query.queries = vec![Query::query(route.name.clone(), kind)];
        let transport = if request.protocol() == Protocol::Udp { Transport::Udp } else { Transport::Tcp };
        let error = match upstreams.query(query, (client, transport), *cache_seconds).await {
            Ok(message) => return Reply::forwarded(message),
            Err(error) => error,
        };
        match *error {
            UpstreamError::NotConfigured => return Reply::error(ResponseCode::Refused),
            UpstreamError::Loop(_) => {
                self.metrics.loops.inc();
                if self.metrics.loops.get().is_power_of_two() {
                    tracing::warn!(
                        name = route.name.to_ascii(),
                        "cluster DNS: {error}. Forward to another server"
                    );
                }
            }
            _ => tracing::debug!(%error, "cluster DNS: cannot forward a query"),
        }
        Reply::error(ResponseCode::ServFail)
    }
}

/// Shuffles the address records, because many clients use only the first one. CNAMEs stay before them.
fn shuffle_addresses(answers: &mut Vec<Record>) {
    let is_address = |record: &mut Record| matches!(record.data, RData::A(_) | RData::AAAA(_));
    let mut addresses: Vec<Record> = answers.extract_if(.., is_address).collect();
    addresses.shuffle(&mut rand::rng());
    answers.append(&mut addresses);
}

impl Handler {
    /// Returns the encoded response to a request.
    pub async fn respond(&self, request: &Request) -> Option<Vec<u8>> {
        let started = Instant::now();
        let mut reply = self.reply(request).await;
        shuffle_addresses(&mut reply.answers);
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.truncation = reply.truncated;
        metadata.recursion_available = true;
        let edns = request.edns.as_ref().map(|client_edns| {
            let mut edns = Edns::new();
            edns.set_max_payload(EDNS_PAYLOAD_BYTES.min(client_edns.max_payload().max(512)));
            edns
        });
        let mut builder = MessageResponseBuilder::from_message_request(request);
        if let Some(edns) = &edns {
            builder.edns(edns);
        }
        let response = builder.build(metadata, &reply.answers, &reply.authorities, [], &reply.additionals);
        let kind = request.queries.queries().first().map(|q| q.query_type());
        self.metrics.observe(request.protocol() == Protocol::Udp, kind, reply.code, started.elapsed());
        let (sender, mut responses) = BufDnsStreamHandle::new(request.src());
        let sent =
            ResponseHandle::new(request.src(), sender, request.protocol()).send_response(response).await;
        sent.inspect_err(|error| tracing::debug!(%error, "cluster DNS: cannot encode a response")).ok()?;
        Some(responses.next().await?.into_parts().0)
    }
}
