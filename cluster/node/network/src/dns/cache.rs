//! Cache of responses from upstream servers. Pure: the caller supplies the time.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use lru::LruCache;

use super::message::{Message, Question};

/// Maximum number of responses; the least recently used ones are dropped.
const MAX_ENTRIES: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
/// Responses with more records, or more bytes of names and data, are not cached.
const MAX_RECORDS: usize = 64;
const MAX_BYTES: usize = 4096;

/// Parts of a query on which the response depends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    question: Question,
    recursion_desired: bool,
    checking_disabled: bool,
    dnssec_ok: bool,
}

impl Key {
    /// Returns the key of a query; `None` if its response cannot be cached.
    pub fn new(query: &Message) -> Option<Key> {
        Some(Key {
            question: query.question.as_ref()?.to_lowercase(),
            recursion_desired: query.metadata.recursion_desired,
            checking_disabled: query.metadata.checking_disabled,
            dnssec_ok: query.is_dnssec_ok(),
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
    /// Returns the cached response, with the remaining TTL.
    pub fn get(&mut self, key: &Key, now: Instant) -> Option<Message> {
        let entry = self.0.get(key)?;
        let age = now.saturating_duration_since(entry.stored);
        if age >= entry.ttl {
            self.0.pop(key);
            return None;
        }
        let mut response = entry.response.clone();
        response.set_ttl((entry.ttl.as_secs() - age.as_secs()) as u32);
        Some(response)
    }

    /// Stores a response if it may be cached, for at most `max_seconds`. As in CoreDNS, that time also limits its TTLs, so
    /// that clients with their own cache notice a change as early. With 0, nothing changes.
    pub fn insert(&mut self, key: Key, response: &mut Message, max_seconds: u32, now: Instant) {
        let Some(shortest) = shortest_ttl(response).filter(|_| max_seconds > 0) else { return };
        let seconds = shortest.min(max_seconds);
        response.set_ttl(seconds);
        if seconds > 0 && is_cacheable(response, key.question.kind) {
            let ttl = Duration::from_secs(seconds.into());
            self.0.put(key, Entry { response: response.clone(), stored: now, ttl });
        }
    }
}

/// Returns the time for which a negative response is valid: the last field of its SOA record (RFC 2308).
fn negative_ttl(response: &Message) -> Option<u32> {
    let soa = response.authorities.iter().find(|record| record.kind == RecordType::SOA)?;
    soa.data.last_chunk().copied().map(u32::from_be_bytes)
}

fn shortest_ttl(response: &Message) -> Option<u32> {
    response.records().map(|record| record.ttl).chain(negative_ttl(response)).min()
}

fn is_cacheable(response: &Message, kind: RecordType) -> bool {
    let is_answered = response.answers.iter().any(|record| record.kind == kind || kind == RecordType::ANY);
    matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
        && !response.metadata.truncation
        && (is_answered || negative_ttl(response).is_some())
        && response.records().count() <= MAX_RECORDS
        && response.records().map(|record| record.name.len() + record.data.len()).sum::<usize>() <= MAX_BYTES
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{MessageType, Metadata, OpCode};

    use super::super::message::Record;
    use super::*;

    fn message(name: &[u8], answers: &[Record], authorities: &[Record]) -> Message {
        Message {
            question: Some(Question { name: name.to_vec(), kind: RecordType::A, class: 1 }),
            answers: answers.to_vec(),
            authorities: authorities.to_vec(),
            ..Message::new(Metadata::new(1, MessageType::Response, OpCode::Query))
        }
    }

    fn key(name: &[u8]) -> Key {
        Key::new(&message(name, &[], &[])).expect("key")
    }

    fn record(kind: RecordType, ttl: u32, data: &[u8]) -> Record {
        Record { name: vec![0], kind, class: 1, ttl, data: data.to_vec() }
    }

    fn address(ttl: u32) -> Record {
        record(RecordType::A, ttl, &[192, 0, 2, 1])
    }

    fn soa(ttl: u32, minimum: u32) -> Record {
        record(RecordType::SOA, ttl, &[&[0; 18][..], &minimum.to_be_bytes()].concat())
    }

    #[test]
    fn responses_are_cached_for_their_ttl() {
        let response = |code, answers: &[Record], authorities: &[Record], truncation| {
            let mut response = message(b"\0", answers, authorities);
            response.metadata.response_code = code;
            response.metadata.truncation = truncation;
            response
        };
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (mut response, expected) in [
            (response(NoError, &[address(300), address(7)], &[], false), Some(7)),
            (response(NoError, &[address(300)], &[], false), Some(30)),
            (response(NoError, &[address(0)], &[], false), None),
            (response(NoError, &[address(9)], &[], true), None),
            (response(NoError, &[record(RecordType::CNAME, 9, &[0])], &[], false), None),
            (response(NXDomain, &[], &[soa(60, 5)], false), Some(5)),
            (response(NoError, &[], &[soa(4, 60)], false), Some(4)),
            (response(NXDomain, &[], &[], false), None),
            (response(ServFail, &[], &[soa(60, 60)], false), None),
            (response(NoError, &vec![address(9); 65], &[], false), None),
            (response(NoError, &[address(9), record(RecordType::TXT, 9, &[0; MAX_BYTES])], &[], false), None),
        ] {
            let mut cache = Cache::default();
            cache.insert(key(b"\0"), &mut response, 30, Instant::now());
            assert_eq!(cache.0.pop(&key(b"\0")).map(|entry| entry.ttl.as_secs()), expected, "{response:?}");
        }
    }

    #[test]
    fn cached_responses_have_the_remaining_ttl_and_expire() {
        let mut cache = Cache::default();
        let mut response = message(b"\x01a\0", &[address(10), address(300)], &[]);
        let start = Instant::now();
        cache.insert(key(b"\x01b\0"), &mut response, 0, start);
        assert_eq!(response.answers[1].ttl, 300, "without a cache, TTLs stay as they are");
        cache.insert(key(b"\x01a\0"), &mut response, 30, start);
        let ttls = |response: Option<Message>| {
            response.map(|r| r.answers.iter().map(|record| record.ttl).collect::<Vec<_>>())
        };
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(ttls(cache.get(&key(b"\x01b\0"), start)), None);
        assert_eq!(ttls(cache.get(&key(b"\x01A\0"), at(4))), Some(vec![6, 6]));
        assert_eq!(ttls(cache.get(&key(b"\x01a\0"), at(10))), None);
        assert!(cache.0.is_empty());
    }
}
