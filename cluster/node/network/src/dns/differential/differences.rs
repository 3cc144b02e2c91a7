//! Differences from dnsmasq. Each changes its response into the one that the cluster DNS must give.

use super::case::{Ask, Case, Habit};
use super::wire::*;

/// Maximum TTL with `cache 30`, as in kubeadm's Corefile.
const MAX_TTL: u32 = 30;

pub struct Difference {
    pub reason: &'static str,
    /// The response is `None` if dnsmasq has sent none.
    pub apply: fn(&Case, &Ask, &mut Option<Packet>),
}

/// The cluster DNS follows CoreDNS in those whose reason begins with that name. The others also differ from CoreDNS.
pub const DIFFERENCES: &[Difference] = &[
    Difference {
        reason: "CoreDNS answers SERVFAIL if no upstream server responds",
        apply: |case, _, response| replace(response, case.habit == Habit::Silent, SERVFAIL),
    },
    Difference {
        reason: "kept: a response to another question gives SERVFAIL, not the FORMERR of CoreDNS, because the query was valid",
        apply: |case, _, response| replace(response, case.habit == Habit::ChangesQuestion, SERVFAIL),
    },
    Difference {
        reason: "kept: an error without a question keeps its code, which CoreDNS replaces with FORMERR",
        apply: |case, _, response| {
            replace(response, case.habit == Habit::OmitsQuestion, case.flags | REFUSED)
        },
    },
    Difference {
        reason: "CoreDNS answers BADVERS to an unknown version of EDNS",
        // The lower bits of that code are zero.
        apply: |_, ask, response| replace(response, has_unknown_version(&ask.query), 0),
    },
    Difference {
        reason: "kept: NOTIFY gets NOTIMP, because a resolver has no zone to refresh; CoreDNS forwards it",
        apply: |_, ask, response| replace(response, ask.query.has(NOTIFY), NOTIMP),
    },
    Difference {
        reason: "CoreDNS gives all records the shortest TTL, and at most 30 s",
        apply: |_, _, response| {
            let mut records: Vec<_> = response.iter_mut().flat_map(|r| &mut r.sections).flatten().collect();
            let shortest = records.iter().map(|record| record.ttl).fold(MAX_TTL, u32::min);
            records.iter_mut().for_each(|record| record.ttl = shortest);
        },
    },
    Difference {
        reason: "kept: RA is always set, because resolvers skip a server without it; CoreDNS copies it",
        apply: |_, _, response| response.iter_mut().for_each(|response| response.flags |= RA),
    },
];

/// A difference in the size of a response, not in its content.
pub const EXPANDED_NAMES: &str =
    "CoreDNS expands the names in RP, SRV, NAPTR and DNAME records, which can need TCP";

pub fn has_unknown_version(query: &Packet) -> bool {
    query.opt.as_ref().is_some_and(|opt| opt.ttl >> 16 != 0)
}

fn replace(response: &mut Option<Packet>, applies: bool, flags: u16) {
    if applies {
        *response = Some(Packet { flags: RA | flags, ..Packet::default() });
    }
}
