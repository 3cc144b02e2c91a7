//! Differential test: the cluster DNS and dnsmasq forward the same queries to equal servers, and must give the same responses.
//!
//! dnsmasq runs without a cache, so each of our cached responses is compared with a fresh one. Where dnsmasq differs from
//! CoreDNS, the source of CoreDNS 1.14 decides. `DNS_FIRST_SEED` and `DNS_SEEDS` select the cases.
//!
//! - `case`: pure; the case of a seed; `wire`: pure; messages
//! - `mock`: the upstream server; `client`: a stub resolver
//! - `differences`: the known differences, with their reasons

mod case;
mod client;
mod differences;
mod mock;
mod wire;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::StreamExt;
use test_support::{debian, ports, wait};
use tokio::process::{Child, Command};

use case::{Ask, Case, Habit};
use client::{Client, Exchange};
use differences::{DIFFERENCES, EXPANDED_NAMES, has_unknown_version};
use mock::Mock;
use wire::*;

const SEEDS: u64 = 400;
const PARALLEL_CASES: usize = 32;
/// dnsmasq repeats a query only when its client does.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Forwarder {
    client: Client,
    upstream: Mock,
}

/// Result of one query.
#[derive(Default)]
struct Verdict {
    problems: Vec<String>,
    differences: Vec<&'static str>,
    was_cached: bool,
    was_truncated: bool,
}

fn start_dnsmasq(upstream: SocketAddr) -> (SocketAddr, Child) {
    let address = ports::free_address();
    let options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces --cache-size=0 \
        --proxy-dnssec --edns-packet-max=4096";
    let child = Command::new(debian::program("dnsmasq", "dnsmasq-base"))
        .args(options.split(' '))
        .args([format!("--listen-address={}", address.ip()), format!("--port={}", address.port())])
        .arg(format!("--server={}#{}", upstream.ip(), upstream.port()))
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    wait::until("dnsmasq listens", || std::net::TcpStream::connect(address));
    (address, child)
}

/// Returns the parts of the final response that are compared. The order of records is free.
fn result(exchanges: &[Exchange]) -> Option<Packet> {
    let mut response = Packet::parse(exchanges.last()?.response.as_ref()?);
    response.sections.iter_mut().for_each(|section| section.sort());
    let flags = response.flags & (AA | TC | RA | AD | CODE);
    Some(Packet { flags, sections: response.sections, ..Packet::default() })
}

/// Returns the rules of the protocol that one of our responses breaks.
fn broken_rules(Exchange { ask, response }: &Exchange) -> Vec<String> {
    let Some(bytes) = response else { return vec!["no response".into()] };
    let response = Packet::parse(bytes);
    let query = &ask.query;
    let bad_version = u32::from(has_unknown_version(query) && !query.has(NOTIFY)) << 24;
    let opt = query.opt.as_ref().map(|opt| bad_version | (opt.ttl & DO));
    let is_address = |record: &Record| matches!(record.kind, 1 | 28);
    let rules = [
        (
            response.id == query.id && response.question == query.question,
            "the ID or the question has changed",
        ),
        ((response.flags ^ query.flags) & (QR | NOTIFY | RD | CD) == QR, "QR, the opcode, RD or CD is wrong"),
        (response.opt.as_ref().map(|opt| opt.ttl) == opt, "the OPT record is wrong"),
        (ask.is_tcp || bytes.len() <= query.udp_limit(), "the datagram is too large"),
        (
            response.sections[0].iter().skip_while(|r| !is_address(r)).all(|r| r.kind != 5),
            "a CNAME follows its addresses",
        ),
    ];
    rules.into_iter().filter(|(holds, _)| !holds).map(|(_, rule)| rule.to_owned()).collect()
}

/// Returns whether a response must be served from the cache for 20 s or longer.
fn is_cacheable(response: &Packet) -> bool {
    let records: Vec<_> = response.sections.iter().flatten().collect();
    let bytes: usize = records.iter().map(|record| record.name.len() + record.data.len()).sum();
    (1..=64).contains(&records.len()) && bytes <= 4096 && records[0].ttl >= 20
}

/// Restores the expected TTL in a response that has spent at most `age` in the cache.
fn undo_aging(found: &mut Option<Packet>, expected: &Option<Packet>, age: Duration) {
    let ttl = expected.iter().flat_map(|r| &r.sections).flatten().next().map_or(0, |record| record.ttl);
    let oldest = ttl.saturating_sub(age.as_secs() as u32);
    let records = found.iter_mut().flat_map(|r| &mut r.sections).flatten();
    records.filter(|record| (oldest..ttl).contains(&record.ttl)).for_each(|record| record.ttl = ttl);
}

/// Compares the responses to one query. `cache`: the time of each cacheable response, by the flags that it depends on.
async fn judge(
    [ours, theirs]: &[Forwarder; 2],
    (case, ask): (&Case, &Ask),
    cache: &mut HashMap<(u16, bool), Instant>,
    case_started: Instant,
) -> Verdict {
    let is_unanswered = matches!(case.habit, Habit::Silent | Habit::ChangesQuestion | Habit::OmitsQuestion);
    let their_client = if is_unanswered { Client { attempts: 1, ..theirs.client } } else { theirs.client };
    let reference = their_client.resolve(ask).await;
    let before = ours.upstream.received(case).len();
    let started = Instant::now();
    let exchanges = ours.client.resolve(ask).await;
    let forwarded = ours.upstream.received(case).split_off(before);

    let mut verdict =
        Verdict { problems: exchanges.iter().flat_map(broken_rules).collect(), ..Verdict::default() };
    let mut expected = result(&reference);
    for difference in DIFFERENCES {
        let unchanged = expected.clone();
        (difference.apply)(case, ask, &mut expected);
        verdict.differences.extend((expected != unchanged).then_some(difference.reason));
    }
    let mut found = result(&exchanges);
    undo_aging(&mut found, &expected, case_started.elapsed());
    if found != expected {
        verdict.problems.push(format!(
            "expected {:.600}\n  found {:.600}",
            format!("{expected:x?}"),
            format!("{found:x?}")
        ));
    }

    let is_truncated = |all: &[Exchange]| all.iter().any(|exchange| exchange.ask.is_tcp != ask.is_tcp);
    verdict.was_truncated = is_truncated(&exchanges);
    let has_fit = reference
        .iter()
        .all(|e| e.response.as_ref().is_some_and(|r| r.len() <= ask.query.udp_limit().min(4096)));
    if verdict.was_truncated && !is_truncated(&reference) && has_fit {
        match case.kind {
            17 | 33 | 35 | 39 => verdict.differences.push(EXPANDED_NAMES),
            _ => verdict.problems.push("truncated, although the response fits".into()),
        }
    }
    let options = |query: &Packet| query.opt.as_ref().map(|opt| opt.data.clone());
    if forwarded.first().is_some_and(|query| options(query) != options(&ask.query)) {
        verdict.problems.push("the EDNS options did not reach the upstream server".into());
    }
    if found.as_ref().is_some_and(is_cacheable) {
        verdict.was_cached = forwarded.is_empty();
        let query = &exchanges[exchanges.len() - 1].ask.query;
        let stored = cache.insert((query.flags & (RD | CD), query.has_do()), started);
        let is_fresh = stored.is_some() && case_started.elapsed() < Duration::from_secs(20);
        if is_fresh && !verdict.was_cached && exchanges.len() == 1 {
            verdict.problems.push("forwarded again, although the response was cacheable".into());
        }
    }
    verdict
}

async fn run_case(forwarders: &[Forwarder; 2], seed: u64) -> Vec<Verdict> {
    let case = Case::new(seed);
    let started = Instant::now();
    let mut cache = HashMap::new();
    let mut verdicts = Vec::new();
    for ask in &case.asks {
        let verdict = judge(forwarders, (&case, ask), &mut cache, started).await;
        for problem in &verdict.problems {
            let Case { kind, count, content, habit, .. } = &case;
            println!("seed {seed}: type {kind} x {count}, {content:?}, {habit:?}, {ask:x?}\n  {problem}");
        }
        verdicts.push(verdict);
    }
    verdicts
}

#[tokio::test]
async fn responses_equal_those_of_dnsmasq() {
    let variable =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = variable("DNS_FIRST_SEED", 1);
    let seeds = first..first + variable("DNS_SEEDS", SEEDS);
    let [our_upstream, their_upstream] = [Mock::start().await, Mock::start().await];
    let (server, _shutdown) = super::tests::serve(vec![our_upstream.address]).await;
    let ours = Client { server, attempts: 1, timeout: wait::TIMEOUT };
    let (server, _dnsmasq) = start_dnsmasq(their_upstream.address);
    let attempts = wait::TIMEOUT.div_duration_f64(RETRY_INTERVAL) as u32;
    let theirs = Client { server, attempts, timeout: RETRY_INTERVAL };
    let forwarders = [
        Forwarder { client: ours, upstream: our_upstream },
        Forwarder { client: theirs, upstream: their_upstream },
    ];

    let cases = futures::stream::iter(seeds.clone()).map(|seed| run_case(&forwarders, seed));
    let verdicts = cases.buffer_unordered(PARALLEL_CASES).concat().await;
    let mut differences = BTreeMap::new();
    for reason in verdicts.iter().flat_map(|verdict| &verdict.differences) {
        *differences.entry(reason).or_insert(0) += 1;
    }
    differences.iter().for_each(|(reason, count)| println!("{count:6}  {reason}"));
    let count = |holds: fn(&Verdict) -> bool| verdicts.iter().filter(|verdict| holds(verdict)).count();
    let failed = count(|verdict| !verdict.problems.is_empty());
    println!(
        "DNS seeds {seeds:?}: {} queries ({} cached, {} truncated), {} equal, {} with a known difference, {failed} failed",
        verdicts.len(),
        count(|verdict| verdict.was_cached),
        count(|verdict| verdict.was_truncated),
        count(|verdict| verdict.problems.is_empty() && verdict.differences.is_empty()),
        count(|verdict| verdict.problems.is_empty() && !verdict.differences.is_empty()),
    );
    assert_eq!(failed, 0, "repeat a case with DNS_FIRST_SEED=SEED DNS_SEEDS=1");
}
