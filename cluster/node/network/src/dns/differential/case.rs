//! The case of a seed: a name with its records, the habit of its server, and the queries of clients.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::wire::*;

/// Compression pointer to the name of the question.
pub const QUESTION: &[u8] = b"\xc0\x0c";

/// Types with the data of a record. `@` stands for a name that the server compresses.
const RECORDS: &[(u16, &[u8])] = &[
    (1, b"\xc0\x00\x02\x01"),
    (2, b"@"),
    (5, b"@"),
    (6, b"@@\0\0\0\x01\0\0\0\x02\0\0\0\x03\xff\xff\xff\xff\0\0\x0e\x10"),
    // NULL, without data.
    (10, b""),
    (12, b"@"),
    (12, b"\x0cMy Printer.\xc3\x04_ipp\x04_tcp\0"),
    // HINFO
    (13, b"\x07RFC8482\0"),
    (15, b"\0\x0a@"),
    // The null MX.
    (15, b"\0\0\0"),
    (16, b"\x06v=spf1\0\x04\xff\0\"\\"),
    (16, b"\0"),
    (16, b""),
    // RP
    (17, b"@@"),
    (28, b"\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x01"),
    (28, b"\0\0\0\0\0\0\0\0\0\0\xff\xff\xc0\0\x02\x01"),
    // SRV: RFC 2052 demanded compression.
    (33, b"\0\x01\0\x02\x13\xc4@"),
    (33, b"\0\0\0\0\0\0\0"),
    // NAPTR, also with an unusual flag.
    (35, b"\0\x01\0\x02\x01S\x03SIP\0@"),
    (35, b"\0\x01\0\x02\x01+\x03E2U\0\0"),
    // CERT without a certificate, DNAME, DS, SSHFP, RRSIG, NSEC, DNSKEY, NSEC3, TLSA
    (37, b"\0\x01\0\x02\x08"),
    (39, b"@"),
    (43, b"\x12\x34\x0d\x63digest"),
    (44, b"\x09\x09print"),
    (46, SIGNATURE),
    (47, b"\x04NeXt\x07Example\0\0\x01\x62"),
    (48, b"\x01\x01\x03\xfdkey"),
    (50, b"\x01\x01\0\0\0\x04hash\0\x01\x62"),
    (52, b"\x03\x01\x01digest"),
    // CSYNC with an unknown flag.
    (62, b"\0\0\0\x01\0\x07\0\x01\x62"),
    // SVCB and HTTPS: an alias; ALPN, a port, ECH and an unknown key; a protocol ID that is not UTF-8.
    (64, b"\0\0\x03Svc\x07Example\0"),
    (65, b"\0\x01\0\0\x01\0\x03\x02h2\0\x03\0\x02\x01\xbb\0\x05\0\x03ech\xff\x01\0\x01x"),
    (65, b"\0\x01\0\0\x01\0\x03\x02\xfa\xfa"),
    // SPF, URI
    (99, b"\x06v=spf1"),
    (256, b"\0\x01\0\x01https://example.org/"),
    // CAA: usual, with a reserved flag and a hyphen in its tag, and with a long tag.
    (257, b"\0\x05issueletsencrypt.org; a=b"),
    (257, b"\x01\x07is-sue1\xff"),
    (257, b"\x80\x13averyveryverylongtag"),
    // Unknown types, whose data looks like a compression pointer.
    (1234, b"\xc0\x0c\xc0\xff"),
    (65305, b"\xc0\xff"),
];
/// Data of an RRSIG record.
pub const SIGNATURE: &[u8] =
    b"\0\x01\x0d\x02\0\0\x01\x2c\x7f\xff\xff\xff\0\0\0\x01\x12\x34\x07Example\0signature";
const LABELS: &[&[u8]] = &[
    b"www",
    b"_sip",
    b"*",
    b"-a-",
    b"a.b",
    b"a b\\",
    b"xn--a",
    b"xn--bcher-kva",
    b"\xc3\x9c\xff",
    b"\0",
    b"0/25",
    &[b'x'; 63],
];
const DOMAINS: &[&[u8]] = &[b"\x03org\0", b"\x05local\0", b"\x07in-addr\x04arpa\0", b"\x03svc\0", b"\0"];
/// EDNS options: none, a cookie, NSID, a client subnet, padding and an unknown one.
const OPTIONS: &[&[u8]] = &[
    b"",
    b"",
    b"\0\x0a\0\x08_cookie_",
    b"\0\x03\0\0",
    b"\0\x08\0\x07\0\x01\x18\0\xc0\0\x02",
    b"\0\x0c\0\x02\0\0\xfd\xf0\0\x01x",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Records,
    /// A CNAME before the records.
    Alias,
    NoData,
    NxDomain,
    /// A response code without any record.
    Bare(u16),
}

/// Behaviour of the upstream server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    Correct,
    IgnoresSize,
    CutsInsideRecord,
    AppendsBytes,
    LowersQuestion,
    LacksEdns,
    /// Answers SERVFAIL, unless the query has the flag CD.
    FailsValidation,
    NeedsRd,
    LosesFirstQuery,
    SendsStrayDatagrams,
    OmitsQuestion,
    ChangesQuestion,
    Silent,
}

#[derive(Clone, Debug)]
pub struct Ask {
    pub query: Packet,
    pub is_tcp: bool,
}

#[derive(Debug)]
pub struct Case {
    pub seed: u64,
    /// In lower case.
    pub name: Vec<u8>,
    pub kind: u16,
    pub data: &'static [u8],
    pub count: u8,
    pub ttl: u32,
    pub content: Content,
    pub habit: Habit,
    pub is_signed: bool,
    /// AA and RA of the server.
    pub flags: u16,
    pub asks: Vec<Ask>,
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).unwrap()
}

fn flag(random: &mut StdRng, flag: u16, probability: f64) -> u16 {
    if random.random_bool(probability) { flag } else { 0 }
}

impl Case {
    pub fn new(seed: u64) -> Case {
        use Content::*;
        use Habit::*;
        let random = &mut StdRng::seed_from_u64(seed);
        let mut name = counted(format!("s{seed}").as_bytes());
        (0..random.random_range(0..4)).for_each(|_| name.extend(counted(pick(random, LABELS))));
        name.extend(pick(random, DOMAINS));
        let (kind, data) = if random.random_bool(0.2) { RECORDS[0] } else { pick(random, RECORDS) };
        let asked = if random.random_bool(0.03) { 255 } else { kind };
        let class = if random.random_bool(0.05) { pick(random, &[3, 4, 255]) } else { 1 };
        let error = Bare(pick(random, &[0, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED, 9]));
        let habit = match random.random_range(0..100) {
            0..50 => Correct,
            50..70 => pick(random, &[IgnoresSize, CutsInsideRecord]),
            70..94 => pick(
                random,
                &[AppendsBytes, LowersQuestion, LacksEdns, FailsValidation, NeedsRd, SendsStrayDatagrams],
            ),
            _ => pick(random, &[LosesFirstQuery, OmitsQuestion, ChangesQuestion, Silent]),
        };
        let rounds = if matches!(habit, ChangesQuestion | Silent) { 1 } else { 4 };
        Case {
            seed,
            kind,
            data,
            count: if matches!(kind, 5 | 6 | 39) { 1 } else { pick(random, &[1, 1, 2, 5, 28, 60, 250]) },
            ttl: pick(random, &[0, 1, 20, 300, 300, 86_400]),
            content: pick(random, &[Records, Records, Records, Records, Alias, NoData, NxDomain, error]),
            habit,
            is_signed: habit != LacksEdns && random.random(),
            flags: flag(random, AA, 0.2) | flag(random, RA, 0.9),
            asks: (0..rounds).map(|_| ask(random, &name, [asked, class])).collect(),
            name,
        }
    }
}

fn ask(random: &mut StdRng, name: &[u8], type_and_class: [u16; 2]) -> Ask {
    let mixes_case = random.random_bool(0.3);
    let letter = |byte: &u8| if mixes_case && random.random() { byte.to_ascii_uppercase() } else { *byte };
    let question = name.iter().map(letter).chain(numbers(&type_and_class)).collect();
    let flags =
        flag(random, RD, 0.9) | flag(random, AD, 0.4) | flag(random, CD, 0.15) | flag(random, NOTIFY, 0.01);
    let opt = random.random_bool(0.6).then(|| Record {
        name: vec![0],
        kind: OPT,
        class: pick(random, &[0, 512, 1200, 1232, 4096, 65_535]),
        ttl: u32::from(flag(random, 1, 0.03)) << 16 | u32::from(flag(random, DO as u16, 0.4)),
        data: pick(random, OPTIONS).to_vec(),
    });
    let query = Packet { id: random.random(), flags, question, opt, ..Packet::default() };
    Ask { query, is_tcp: random.random_bool(0.2) }
}
