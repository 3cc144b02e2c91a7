//! Answers DNS requests from the Corefile, the zone and the upstream servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{self, Name, RData, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use parking_lot::RwLock;
use rand::seq::SliceRandom;
use tokio::sync::watch;

use super::limiter::ClientLimiter;
use super::message::{Edns, Message, Question, Record, wire_name};
use super::routes::{Route, Routes};
use super::upstream::{Transport, UpstreamError};
use super::zone::{Answer, Zone};
use crate::metrics::DnsMetrics;

/// Limits of concurrently forwarded queries, in total and per client. Queries beyond them are answered with
/// SERVFAIL, because each one needs a socket. One client gets as many as kubeadm allows a pod of CoreDNS.
const MAX_FORWARDED: usize = 2000;
const MAX_FORWARDED_PER_CLIENT: usize = 1000;
/// Maximum wait of a query for an unknown name until all Services are loaded; shorter than the timeout of clients.
const LOAD_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of CNAMEs that are followed between the zone, the Corefile and upstream servers.
const MAX_ALIASES: usize = 4;
/// EDNS UDP payload size offered to clients (DNS flag day 2020).
const EDNS_PAYLOAD_BYTES: u16 = 1232;
/// Sizes of datagrams: every client accepts the first, and IPv4 carries no more than the second.
const MIN_UDP_BYTES: u16 = 512;
const MAX_UDP_BYTES: u16 = 65_507;

/// Request handler. Clones share their state.
#[derive(Clone)]
pub struct Handler {
    zone: Arc<RwLock<Zone>>,
    loaded: watch::Receiver<bool>,
    routes: watch::Receiver<Arc<Routes>>,
    forward_limiter: ClientLimiter,
    metrics: DnsMetrics,
}

/// A valid query.
struct Request {
    message: Message,
    question: Question,
    client: SocketAddr,
    transport: Transport,
}

/// A response without the header fields that are copied from the request.
#[derive(Default)]
struct Reply {
    code: ResponseCode,
    authoritative: bool,
    truncated: bool,
    /// The upstream server has validated all records with DNSSEC.
    authentic: bool,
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

    /// `sections`: answers and additional records.
    fn authoritative(code: ResponseCode, sections: [&[rr::Record]; 2]) -> Self {
        match sections.map(|records| records.iter().map(Record::try_from).collect()) {
            [Ok(answers), Ok(additionals)] => {
                Self { code, authoritative: true, answers, additionals, ..Self::default() }
            }
            _ => Self::error(ResponseCode::ServFail),
        }
    }

    fn forwarded(message: Message) -> Self {
        Self {
            code: message.metadata.response_code,
            authoritative: message.metadata.authoritative,
            truncated: message.metadata.truncation,
            authentic: message.metadata.authentic_data,
            answers: message.answers,
            authorities: message.authorities,
            additionals: message.additionals,
            alias: None,
        }
    }

    fn into_response(mut self, query: Message) -> Message {
        shuffle_addresses(&mut self.answers);
        let dnssec_ok = query.is_dnssec_ok();
        let mut metadata = Metadata::response_from_request(&query.metadata);
        // Only an OPT record has room for the upper bits of a code.
        let is_expressible = query.edns.is_some() || self.code.high() == 0;
        metadata.response_code = if is_expressible { self.code } else { ResponseCode::ServFail };
        metadata.authoritative = self.authoritative;
        metadata.truncation = self.truncated;
        metadata.recursion_available = true;
        // Other clients may take the flag for an error (RFC 6840, section 5.8).
        metadata.authentic_data = self.authentic && (query.metadata.authentic_data || dnssec_ok);
        Message {
            metadata,
            question: query.question,
            answers: self.answers,
            authorities: self.authorities,
            additionals: self.additionals,
            edns: query.edns.map(|_| Edns { payload: EDNS_PAYLOAD_BYTES, dnssec_ok, ..Edns::default() }),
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

    /// Returns the encoded response to a query. Other messages get none: two servers would answer each other forever.
    pub async fn respond(&self, query: &[u8], client: SocketAddr, transport: Transport) -> Option<Vec<u8>> {
        let started = Instant::now();
        let Header { metadata: header, counts } = Header::from_bytes(query).ok()?;
        if header.message_type != MessageType::Query {
            return None;
        }
        // As in CoreDNS. Compressed names would let many records take far more memory than their bytes.
        let is_small = counts.answers <= 1 && counts.authorities <= 1 && counts.additionals <= 2;
        let message =
            is_small.then(|| Message::decode(query).ok()).flatten().unwrap_or_else(|| Message::new(header));
        let limit = match transport {
            Transport::Udp => message.edns.as_ref().map_or(0, |edns| edns.payload).min(MAX_UDP_BYTES),
            Transport::Tcp => u16::MAX,
        };
        let response = match message.question.clone() {
            _ if header.op_code != OpCode::Query => Reply::error(ResponseCode::NotImp).into_response(message),
            None => Reply::error(ResponseCode::FormErr).into_response(message),
            Some(question) => {
                let request = Request { message, question, client, transport };
                let reply = self.reply(&request).await;
                let is_udp = transport == Transport::Udp;
                self.metrics.observe(is_udp, request.question.kind, reply.code, started.elapsed());
                reply.into_response(request.message)
            }
        };
        let encoded = response.encode(limit.max(MIN_UDP_BYTES));
        encoded.inspect_err(|error| tracing::debug!(%error, "cluster DNS: cannot encode a response")).ok()
    }

    async fn reply(&self, request: &Request) -> Reply {
        if request.message.edns.as_ref().is_some_and(|edns| edns.version != 0) {
            return Reply::error(ResponseCode::BADVERS);
        }
        let Ok(name) = Name::from_bytes(&request.question.name) else {
            return Reply::error(ResponseCode::FormErr);
        };
        let kind = request.question.kind;
        let mut reply = self.resolve(request, &name, kind).await;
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
                Reply { alias, ..Reply::authoritative(code, [&answers, &[]]) }
            }
            None => match self.answer_from_zone(&route, kind).await {
                Some(reply) => reply,
                None => self.forward(request, &route, kind).await,
            },
        };
        // Clients discard records of another name than that of their query.
        let (resolved, asked) = (wire_name(&route.name), wire_name(name));
        for record in reply.answers.iter_mut().filter(|record| record.name.eq_ignore_ascii_case(&resolved)) {
            record.name.clone_from(&asked);
        }
        reply.authentic &= resolved.eq_ignore_ascii_case(&asked);
        if route.is_logged {
            tracing::info!(client = %request.client, name = name.to_ascii(), %kind, code = ?reply.code, "DNS query");
        }
        reply
    }

    /// Returns `None` if the name is to be forwarded.
    async fn answer_from_zone(&self, route: &Route, kind: RecordType) -> Option<Reply> {
        let lookup = || self.zone.read().answer(&route.name, kind);
        let mut answer = lookup();
        if matches!(answer, Answer::NxDomain) && !*self.loaded.borrow() {
            // NXDOMAIN would be wrong as long as the zone is incomplete after a start.
            let mut loaded = self.loaded.clone();
            let wait = async { drop(loaded.wait_for(|is_loaded| *is_loaded).await) };
            if tokio::time::timeout(LOAD_TIMEOUT, wait).await.is_err() {
                return Some(Reply::error(ResponseCode::ServFail));
            }
            answer = lookup();
        }
        let is_delegated = || route.zone.as_ref().is_some_and(|zone| self.zone.read().delegates_to(zone));
        let found = |answers, more| Reply::authoritative(ResponseCode::NoError, [answers, more]);
        let negative = |code| Reply {
            code,
            authoritative: true,
            authorities: vec![self.zone.read().encoded_soa()],
            ..Reply::default()
        };
        let mut reply = match &answer {
            Answer::OutsideZone => return None,
            _ if matches!(kind, RecordType::AXFR | RecordType::IXFR) => Reply::error(ResponseCode::Refused),
            Answer::Records { answers, additionals } => found(answers, additionals),
            Answer::Cname { answers, target } => Reply { alias: Some(target.clone()), ..found(answers, &[]) },
            Answer::NoData => negative(ResponseCode::NoError),
            Answer::NxDomain if route.forward.is_some() && is_delegated() => return None,
            Answer::NxDomain => negative(ResponseCode::NXDomain),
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
        let client = request.client.ip();
        let Some(_permit) = self.forward_limiter.try_acquire(client) else {
            self.metrics.rejected.inc();
            return Reply::error(ResponseCode::ServFail);
        };
        let mut query = request.message.clone();
        query.question = Some(Question { name: wire_name(&route.name), kind, class: request.question.class });
        let error = match upstreams.query(query, (client, request.transport), *cache_seconds).await {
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
    if answers.len() < 2 {
        return;
    }
    let is_address = |record: &mut Record| matches!(record.kind, RecordType::A | RecordType::AAAA);
    let mut addresses: Vec<Record> = answers.extract_if(.., is_address).collect();
    addresses.shuffle(&mut rand::rng());
    answers.append(&mut addresses);
}
