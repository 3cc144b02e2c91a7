//! Prometheus metrics of the service proxy, NetworkPolicies and the cluster DNS. The names are those of
//! kube-proxy and CoreDNS, so that existing dashboards work.

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use prometheus::{
    Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry,
};

/// Histogram buckets in seconds, from a DNS response to a full rewrite of a large table.
const BUCKETS: [f64; 14] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];

/// Metrics of the service proxy.
#[derive(Clone)]
pub struct ProxyMetrics {
    pub sync_duration: Histogram,
    pub last_sync: Gauge,
    pub sync_failures: IntCounter,
    pub full_syncs: IntCounter,
    pub frontends: IntGauge,
    pub stale_flows: IntCounter,
}

impl ProxyMetrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            sync_duration: histogram(
                "kubeproxy_sync_proxy_rules_duration_seconds",
                "Time to apply changed rules to the kernel",
            )?,
            last_sync: Gauge::new(
                "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
                "Time of the last successful sync",
            )?,
            sync_failures: IntCounter::new(
                "kubeproxy_sync_proxy_rules_nftables_sync_failures_total",
                "Syncs that the kernel rejected; the whole table is rewritten after each",
            )?,
            full_syncs: IntCounter::new(
                "kubeproxy_sync_proxy_rules_full_total",
                "Syncs that rewrote the whole table",
            )?,
            frontends: IntGauge::new("kubeproxy_frontends", "Addresses and ports of services")?,
            stale_flows: IntCounter::new(
                "kubeproxy_conntrack_reconciler_deleted_entries_total",
                "Deleted conntrack entries of UDP flows and unanswered TCP connections to removed endpoints",
            )?,
        };
        registry.register(Box::new(metrics.sync_duration.clone()))?;
        registry.register(Box::new(metrics.last_sync.clone()))?;
        registry.register(Box::new(metrics.sync_failures.clone()))?;
        registry.register(Box::new(metrics.full_syncs.clone()))?;
        registry.register(Box::new(metrics.frontends.clone()))?;
        registry.register(Box::new(metrics.stale_flows.clone()))?;
        Ok(metrics)
    }
}

/// Metrics of NetworkPolicies.
#[derive(Clone)]
pub struct PolicyMetrics {
    pub sync_duration: Histogram,
    pub sync_failures: IntCounter,
    pub isolated_pods: IntGauge,
}

impl PolicyMetrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            sync_duration: histogram(
                "trireme_network_policy_sync_duration_seconds",
                "Time to compute the rules of NetworkPolicies and to apply their changes",
            )?,
            sync_failures: IntCounter::new(
                "trireme_network_policy_sync_failures_total",
                "Changes of the rules of NetworkPolicies that the kernel rejected",
            )?,
            isolated_pods: IntGauge::new(
                "trireme_network_policy_isolated_pods",
                "Pods of this node that a NetworkPolicy selects",
            )?,
        };
        registry.register(Box::new(metrics.sync_duration.clone()))?;
        registry.register(Box::new(metrics.sync_failures.clone()))?;
        registry.register(Box::new(metrics.isolated_pods.clone()))?;
        Ok(metrics)
    }
}

/// Registers the number of announced addresses.
pub fn register_announced_addresses(registry: &Registry) -> Result<IntGauge, prometheus::Error> {
    let gauge = IntGauge::new(
        "trireme_load_balancer_announced_addresses",
        "Addresses of LoadBalancer Services that this node announces",
    )?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}

/// Registers the number of nodes with which traffic cannot be encrypted.
pub fn register_nodes_without_key(registry: &Registry) -> Result<IntGauge, prometheus::Error> {
    let gauge = IntGauge::new(
        "trireme_wireguard_nodes_without_key",
        "Other nodes that have no WireGuard key of their own; 0 without `--wireguard`",
    )?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}

/// Registers the number of repairs.
pub fn register_repairs(registry: &Registry) -> Result<IntCounterVec, prometheus::Error> {
    let repairs = IntCounterVec::new(
        Opts::new(
            "trireme_network_repairs_total",
            "Repairs of rules, routes, links, addresses and sysctls that another program has changed",
        ),
        &["part"],
    )?;
    registry.register(Box::new(repairs.clone()))?;
    Ok(repairs)
}

/// Metrics of the BGP sessions.
pub struct BgpMetrics {
    pub session_up: IntGaugeVec,
    pub announced: IntGaugeVec,
}

impl BgpMetrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            session_up: IntGaugeVec::new(
                Opts::new("trireme_bgp_session_up", "1 while the BGP session is established"),
                &["peer"],
            )?,
            announced: IntGaugeVec::new(
                Opts::new(
                    "trireme_bgp_announced_addresses",
                    "Addresses that this node announces to the peer",
                ),
                &["peer"],
            )?,
        };
        registry.register(Box::new(metrics.session_up.clone()))?;
        registry.register(Box::new(metrics.announced.clone()))?;
        Ok(metrics)
    }
}

/// Registers the number of invalid Corefiles.
pub fn register_reload_failures(registry: &Registry) -> Result<IntCounter, prometheus::Error> {
    counter(registry, "coredns_reload_failed_total", "Corefiles that were not applied because of an error")
}

/// Metrics of the DNS process.
#[derive(Clone)]
pub struct DnsMetrics {
    requests: IntCounterVec,
    responses: IntCounterVec,
    duration: Histogram,
    upstream_duration: HistogramVec,
    cache_requests: IntCounter,
    cache_hits: IntCounterVec,
    cache_misses: IntCounter,
    pub rejected: IntCounter,
    pub loops: IntCounter,
}

impl DnsMetrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let requests = Opts::new("coredns_dns_requests_total", "DNS requests by protocol and type");
        let responses = Opts::new("coredns_dns_responses_total", "DNS responses by response code");
        let upstream = HistogramOpts::new(
            "coredns_proxy_request_duration_seconds",
            "Time of requests to upstream DNS servers",
        );
        let hits = Opts::new("coredns_cache_hits_total", "Forwarded DNS queries that the cache answered");
        let metrics = Self {
            upstream_duration: HistogramVec::new(
                upstream.buckets(BUCKETS.to_vec()),
                &["proxy_name", "to", "rcode"],
            )?,
            cache_requests: counter(
                registry,
                "coredns_cache_requests_total",
                "Lookups in the cache of forwarded DNS queries",
            )?,
            cache_hits: IntCounterVec::new(hits, &["type"])?,
            cache_misses: counter(
                registry,
                "coredns_cache_misses_total",
                "Forwarded DNS queries that were not in the cache",
            )?,
            rejected: counter(
                registry,
                "coredns_forward_max_concurrent_rejects_total",
                "DNS queries that failed because too many were being forwarded",
            )?,
            loops: counter(
                registry,
                "trireme_dns_forwarding_loops_total",
                "Forwarded DNS queries that an upstream server sent back",
            )?,
            requests: IntCounterVec::new(requests, &["proto", "type"])?,
            responses: IntCounterVec::new(responses, &["rcode"])?,
            duration: histogram("coredns_dns_request_duration_seconds", "Time to answer a DNS request")?,
        };
        registry.register(Box::new(metrics.requests.clone()))?;
        registry.register(Box::new(metrics.responses.clone()))?;
        registry.register(Box::new(metrics.duration.clone()))?;
        registry.register(Box::new(metrics.upstream_duration.clone()))?;
        registry.register(Box::new(metrics.cache_hits.clone()))?;
        Ok(metrics)
    }

    /// Records one query with its response code and duration.
    pub fn observe(&self, udp: bool, kind: RecordType, code: ResponseCode, duration: Duration) {
        let kind = match kind {
            RecordType::A => "A",
            RecordType::AAAA => "AAAA",
            RecordType::SRV => "SRV",
            RecordType::PTR => "PTR",
            RecordType::CNAME => "CNAME",
            RecordType::TXT => "TXT",
            RecordType::SOA => "SOA",
            RecordType::NS => "NS",
            RecordType::ANY => "ANY",
            _ => "other",
        };
        self.requests.with_label_values(&[if udp { "udp" } else { "tcp" }, kind]).inc();
        self.responses.with_label_values(&[code_label(code)]).inc();
        self.duration.observe(duration.as_secs_f64());
    }

    /// Records one request to an upstream server. `code`: `None` without a response.
    pub fn observe_upstream(&self, server: SocketAddr, code: Option<ResponseCode>, duration: Duration) {
        let labels = ["forward", &server.to_string(), code.map_or("none", code_label)];
        self.upstream_duration.with_label_values(&labels).observe(duration.as_secs_f64());
    }

    /// Records the result of a lookup in the cache: whether the response has answers, or `None` for a miss.
    pub fn observe_cache(&self, has_answers: Option<bool>) {
        self.cache_requests.inc();
        match has_answers.map(|has_answers| if has_answers { "success" } else { "denial" }) {
            Some(kind) => self.cache_hits.with_label_values(&[kind]).inc(),
            None => self.cache_misses.inc(),
        }
    }
}

fn code_label(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::NotImp => "NOTIMP",
        _ => "other",
    }
}

fn histogram(name: &str, help: &str) -> Result<Histogram, prometheus::Error> {
    Histogram::with_opts(HistogramOpts::new(name, help).buckets(BUCKETS.to_vec()))
}

/// Registers a counter.
fn counter(registry: &Registry, name: &str, help: &str) -> Result<IntCounter, prometheus::Error> {
    let counter = IntCounter::new(name, help)?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}
