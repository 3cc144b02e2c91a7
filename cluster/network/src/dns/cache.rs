//! Cache of responses from upstream servers. Pure: the caller supplies the time.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{RData, Record};
use lru::LruCache;

/// Maximum number of responses; the least recently used ones are dropped.
const MAX_ENTRIES: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
/// Responses with more records are not cached.
const MAX_RECORDS: usize = 64;

/// Parts of a query on which the response depends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    question: Query,
    recursion_desired: bool,
    checking_disabled: bool,
    dnssec_ok: bool,
}

impl Key {
    /// Returns the key of a query; `None` if its response cannot be cached.
    pub fn new(query: &Message) -> Option<Key> {
        let [question] = &query.queries[..] else { return None };
        Some(Key {
            question: question.clone(),
            recursion_desired: query.metadata.recursion_desired,
            checking_disabled: query.metadata.checking_disabled,
            dnssec_ok: query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
        })
    }
}

struct Entry {
    response: Message,
    stored: Instant,
    ttl: Duration,
}

/// Cached responses.
pub struct Cache(LruCache<Key, Entry>);

impl Default for Cache {
    fn default() -> Cache {
        Cache(LruCache::new(MAX_ENTRIES))
    }
}

impl Cache {
    /// Returns the cached response, with the remaining TTLs.
    pub fn get(&mut self, key: &Key, now: Instant) -> Option<Message> {
        let entry = self.0.get(key)?;
        let age = now.saturating_duration_since(entry.stored);
        if age >= entry.ttl {
            self.0.pop(key);
            return None;
        }
        let mut response = entry.response.clone();
        for record in records_mut(&mut response) {
            record.ttl = record.ttl.saturating_sub(age.as_secs() as u32);
        }
        Some(response)
    }

    /// Stores a response if it may be cached, for at most `max_seconds`.
    pub fn insert(&mut self, key: Key, response: &Message, max_seconds: u32, now: Instant) {
        if let Some(seconds) = ttl_seconds(response, max_seconds) {
            let ttl = Duration::from_secs(seconds.into());
            self.0.put(key, Entry { response: response.clone(), stored: now, ttl });
        }
    }
}

fn records_mut(response: &mut Message) -> impl Iterator<Item = &mut Record> {
    response.answers.iter_mut().chain(&mut response.authorities).chain(&mut response.additionals)
}

/// Returns how long a response may be cached. Negative ones need an SOA record, which limits the time (RFC 2308).
fn ttl_seconds(response: &Message, max_seconds: u32) -> Option<u32> {
    let is_final = matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    let records = || response.answers.iter().chain(&response.authorities);
    let negative = response.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum),
        _ => None,
    });
    let is_cacheable = is_final
        && !response.metadata.truncation
        && records().count() + response.additionals.len() <= MAX_RECORDS
        && (negative.is_some() || !response.answers.is_empty());
    let shortest = records().map(|record| record.ttl).chain(negative).min()?;
    Some(shortest.min(max_seconds)).filter(|ttl| is_cacheable && *ttl > 0)
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::SOA;
    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).expect("name")
    }

    fn query(text: &str) -> Message {
        let mut query = Message::query();
        query.add_query(Query::query(name(text), RecordType::A));
        query
    }

    fn address(ttl: u32) -> Record {
        Record::from_rdata(name("a.example."), ttl, RData::A(std::net::Ipv4Addr::LOCALHOST.into()))
    }

    fn soa(ttl: u32, minimum: u32) -> Record {
        let soa = SOA::new(name("ns.example."), name("mail.example."), 1, 1, 1, 1, minimum);
        Record::from_rdata(name("example."), ttl, RData::SOA(soa))
    }

    #[test]
    fn responses_are_cached_for_their_ttl() {
        let response = |code, answers: &[Record], authorities: &[Record], truncation| {
            let mut response = query("a.example.").into_response();
            response.metadata.response_code = code;
            response.metadata.truncation = truncation;
            response.answers = answers.to_vec();
            response.authorities = authorities.to_vec();
            response
        };
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (response, expected) in [
            (response(NoError, &[address(300), address(7)], &[], false), Some(7)),
            (response(NoError, &[address(300)], &[], false), Some(30)),
            (response(NoError, &[address(0)], &[], false), None),
            (response(NoError, &[address(9)], &[], true), None),
            (response(NXDomain, &[], &[soa(60, 5)], false), Some(5)),
            (response(NoError, &[], &[soa(4, 60)], false), Some(4)),
            (response(NXDomain, &[], &[], false), None),
            (response(ServFail, &[], &[soa(60, 60)], false), None),
            (response(NoError, &vec![address(9); 65], &[], false), None),
        ] {
            assert_eq!(ttl_seconds(&response, 30), expected, "{response:?}");
        }
    }

    #[test]
    fn cached_responses_have_the_remaining_ttl_and_expire() {
        let mut cache = Cache::default();
        let key = |text: &str| Key::new(&query(text)).expect("key");
        let mut response = query("a.example.").into_response();
        response.answers = vec![address(10), address(300)];
        let start = Instant::now();
        cache.insert(key("a.example."), &response, 30, start);
        let ttls = |response: Option<Message>| {
            response.map(|r| r.answers.iter().map(|record| record.ttl).collect::<Vec<_>>())
        };
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(ttls(cache.get(&key("b.example."), start)), None);
        assert_eq!(ttls(cache.get(&key("A.Example."), at(4))), Some(vec![6, 296]));
        assert_eq!(ttls(cache.get(&key("a.example."), at(10))), None);
        assert!(cache.0.is_empty());
    }
}
