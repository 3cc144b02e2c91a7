//! Compares the bytes that backends and clients get, for generated requests and responses.
//!
//! A piece of a message is a text, or `TEXT => OTHER @REASON` for a difference that the manual lists: the proxy must do with
//! the text what nginx does with the other one. `|` is CRLF, `HOST` the host, and `LARGE` a body of 0x30000 bytes.

use super::{
    pair::{Case, Observation, Pair, Site, Transport, shortened},
    setting,
    wire::{Ending, Message},
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::collections::BTreeMap;

const METHODS: &[&str] =
    &["GET", "GET", "GET", "POST", "POST", "PUT", "HEAD", "DELETE", "PATCH", "OPTIONS", "PROPFIND"];
const RARE_METHODS: &[&str] = &["TRACE", "VERSION-CONTROL", "RPC_IN_DATA"];
const SEGMENTS: &[&str] = &[
    "a",
    "a",
    "index.php",
    "",
    "%7Euser",
    "%2e%2ex",
    "%c3%a9%2fb",
    "%21room%3Aexample%2Eorg",
    "%40a%5Fb",
    "a%20b",
    "a+b",
    "a;v=1",
    "{id}",
    "[1]",
    "\"q\"",
    "<b>",
    "^`",
    "a\\b",
    "\u{c3}\u{a9}",
    "\u{e9}",
    "https:",
    "...",
    ".a",
    "%25",
    "%0A",
    "*",
    "@a,b",
];
const RARE_PATHS: &[&str] = &[
    "/%",
    "/%zz",
    "/a%00",
    "/a/../b => /b @dot segments are resolved",
    "/a/%2e/b => /a/b @dot segments are resolved",
    "/a/..%2fb => /%zz @hidden dot segments get 400",
    "/a/..;/b => /%zz @hidden dot segments get 400",
    "/a\\..\\b => /%zz @hidden dot segments get 400",
];
const QUERIES: &[&str] = &[
    "",
    "",
    "",
    "?",
    "?a=1&b=%2f%2F+",
    "?query=up{job=\"node\"}",
    "?q=age:>30",
    "?t<now()",
    "?ids[]=1&x=^`\\",
    "?off=100%",
    "?q=\u{c3}\u{a9}",
    "?q=\u{e9}",
    "?a?b=/../",
    "?a='b'",
];
/// Request lines of HTTP/1, around the method `M` and the target `T`.
const RARE_LINES: &[&str] = &[
    "M T HTTP/1.0",
    "M T HTTP/1.0",
    "M  T  HTTP/1.1",
    "|M T HTTP/1.1",
    "M http://HOSTT HTTP/1.1",
    "M T HTTP/2.0",
    "M T HTTP/1.2",
    "M T b HTTP/1.1",
    "M T\u{1} HTTP/1.1",
    "M T HTTX/1.1",
    "M * HTTP/1.1",
];
const RARE_HOSTS: &[&str] = &["HOST:8443", "HOST.", "HOST:", "other.test", "a/b", "HOST|Host: HOST"];
const HEADERS: &[&str] = &[
    "Accept: */*",
    "SOAPAction: \"urn:x\"",
    "x-lower: 1",
    "X-Twice: 1|X-Twice: 2",
    "X-Empty:",
    "X-Spaces:   a  b  ",
    "X-Latin: caf\u{e9}",
    "X_Under: 1",
    "X.Dot: 1",
    "Cookie: a=1; b={\"c\":\"\u{c3}\u{a9}\"}",
    "Authorization: Bearer a.b",
    "Range: bytes=0-1",
    "Accept-Encoding: gzip",
    "X-Forwarded-For: 192.0.2.1, 192.0.2.2",
    "X-Forwarded-Host: forged.test|X-Forwarded-Proto: https|X-Real-IP: 192.0.2.1",
    "X-Request-ID: mine",
    "Proxy: http://forged.test",
    "Forwarded: for=192.0.2.1 =>  @Forwarded is removed",
];
const HTTP1_HEADERS: &[&str] = &[
    "Connection: close",
    "Connection: keep-alive|Keep-Alive: 300",
    "Expect: 100-continue",
    "TE: deflate",
    "X-Bare: 1\nX-Line: 2",
    "X-No-Colon",
    "X-Odd{1}: 1",
    "X-Folded: a| b",
    "X-Space : 1",
    "X-Null: a\0b",
    "X-Control: a\u{1}b => X-Control: a b @control characters become spaces",
    "Connection: X-Hop|X-Hop: 1 =>  @headers named in Connection are removed",
    "Upgrade: h2c|Connection: Upgrade =>  @no upgrade to HTTP/2",
];
const UPGRADES: &[&str] = &[
    "Upgrade: websocket|Connection: Upgrade",
    "Upgrade: WebSocket|Connection: keep-alive, Upgrade",
    "Upgrade: websocket",
    "Upgrade: SPDY/3.1|connection: upgrade",
];
/// Each has the rest of the head, and the body.
const BODIES: &[&str] = &[
    "Content-Length: 0||",
    "Content-Length: 5||hello",
    "content-length: 005||hello",
    "Content-Length: 196608||LARGE",
    "Transfer-Encoding: chunked||2|he|3|llo|0||",
    "Transfer-Encoding: Chunked||0||",
    "Transfer-Encoding: chunked||30000|LARGE|A;name=\"v\"|0123456789|000|X-Trailer: 1||",
    "Transfer-Encoding: chunked||5 |hello|0||",
];
const RARE_BODIES: &[&str] = &[
    "Content-Length: +5||hello",
    "Content-Length: 5, 5||hello",
    "Content-Length: 5|Content-Length: 5||hello",
    "Content-Length: 5|Transfer-Encoding: chunked||0||",
    "Transfer-Encoding: gzip, chunked||0||",
    "Transfer-Encoding: identity||",
    "Transfer-Encoding: chunked||0x5|hello|0||",
    "Transfer-Encoding: chunked||3|hello|0||",
    "Transfer-Encoding: chunked||fffffffffffffffff|hello|0||",
    "Transfer-Encoding: chunked||5\nhello\n0\n\n => Transfer-Encoding: chunked||z| @chunks of clients need CRLF",
];
const STATUSES: &[&str] = &[
    "HTTP/1.1 200 OK",
    "HTTP/1.1 200 OK",
    "HTTP/1.0 200 OK",
    "HTTP/1.1 200",
    "HTTP/1.1 200 ",
    "HTTP/1.1 200 Tr\u{e8}s bien",
    "HTTP/1.1 204 No Content",
    "HTTP/1.1 304 Not Modified",
    "HTTP/1.1 206 Partial Content",
    "HTTP/1.1 207 Multi-Status",
    "HTTP/1.1 302 Found",
    "HTTP/1.1 401 Unauthorized",
    "HTTP/1.1 404 File not found",
    "HTTP/1.1 500 Oops",
    "HTTP/1.1  599 Custom",
    "HTTP/1.1 103 Early Hints|Link: </a>||HTTP/1.1 200 OK => HTTP/1.1 200 OK @informational responses are dropped",
    "HTTP/1.1 100 Continue||HTTP/1.1 201 Created => HTTP/1.1 201 Created @informational responses are dropped",
];
const RESPONSE_HEADERS: &[&str] = &[
    "Content-Type: text/html; charset=utf-8",
    "ETag: \"1\"",
    "x-lower: 1",
    "X_Under: 1|X.Dot: 1",
    "X-Empty:",
    "X-Bare: 1\nX-Line: 2",
    "Content-Disposition: attachment; filename=\"caf\u{e9}.txt\"",
    "WWW-Authenticate: Negotiate|WWW-Authenticate: Basic realm=\"a\"",
    "Set-Cookie: a=1; Path=/; Domain=.inner.test|Set-Cookie: b=2;path=/app/x; domain=other.test; HttpOnly",
    "Set-Cookie: Path=/; Expires=Thu, 01 Jan 1970 00:00:00 GMT",
    "Refresh: 0; url=http://inner.test:8080/again",
    "Keep-Alive: timeout=5",
    "X-No-Colon",
];
const LOCATIONS: &[&str] = &[
    "Location: http://inner.test:8080/login?next=%2F",
    "Location: https://other.test/caf\u{c3}\u{a9} 1",
    "Location: ../up",
];
const RARE_RESPONSE_HEADERS: &[&str] = &[
    "X-Space : 1",
    "X-Folded: a| b",
    "X-Null: a\0b",
    "X-Odd{1}: 1 =>  @headers with invalid names are dropped",
];
/// The ways in which a response can end.
const ENDS: &[(&str, Ending)] = &[
    ("Content-Length: 5||hello", Ending::Stays),
    ("Content-Length: 5||hello", Ending::Stays),
    ("Content-Length: 0||", Ending::Stays),
    ("Connection: close|Content-Length: 196608||LARGE", Ending::Closes),
    ("Connection: close|Content-Length: 5||hello", Ending::Drops),
    ("Connection: close|Content-Length: 5||hello, and more", Ending::Closes),
    ("Connection: close|Content-Length: 5||hel", Ending::Closes),
    ("Connection: close|Content-Length: 5||hello", Ending::Early),
    ("Transfer-Encoding: chunked||2|he|3;x=y|llo|0||", Ending::Stays),
    ("Transfer-Encoding: chunked||5\nhello\n0\n\n", Ending::Stays),
    ("Connection: close|Transfer-Encoding: Chunked||30000|LARGE|0|X-Trailer: 1||", Ending::Drops),
    ("Connection: close|Transfer-Encoding: chunked|Content-Length: 3||5|hello|0||", Ending::Closes),
    ("Connection: close|Transfer-Encoding: chunked||5|hello|", Ending::Closes),
    ("Connection: close|Transfer-Encoding: chunked||5|hello|0|", Ending::Drops),
    ("Connection: close||hello", Ending::Closes),
    ("Connection: close||LARGE", Ending::Drops),
    ("Connection: close||", Ending::Drops),
    ("Connection: cl", Ending::Closes),
];

fn sites() -> Vec<Site> {
    let all: [(&str, &[(&'static str, &str)]); 6] = [
        ("plain", &[]),
        ("secure", &[("backend-protocol", "HTTPS")]),
        ("streaming", &[("proxy-request-buffering", "off")]),
        ("small", &[("proxy-body-size", "1k")]),
        (
            "texts",
            &[
                ("proxy-redirect-from", "http://inner.test:8080/"),
                ("proxy-redirect-to", "$scheme://$host/outer/"),
                ("proxy-cookie-path", "/ /outer/"),
                ("proxy-cookie-domain", "inner.test $host"),
            ],
        ),
        (
            "patterns",
            &[
                ("proxy-redirect-from", "~^http://[^/]+(/.*)$"),
                ("proxy-redirect-to", "https://$host$1"),
                ("proxy-cookie-path", "~*^/APP/(.+) \"/$1; Secure\""),
            ],
        ),
    ];
    let owned = |annotations: &[(&'static str, &str)]| {
        annotations.iter().map(|(name, value)| (*name, (*value).into())).collect()
    };
    all.into_iter()
        .map(|(name, annotations)| (format!("{name}.test"), vec![("/", owned(annotations))]))
        .collect()
}

/// Builds the texts of a case for the proxy, and for nginx.
struct Generator<'a> {
    random: &'a mut StdRng,
    reasons: Vec<&'static str>,
}

type Texts = [String; 2];

impl Generator<'_> {
    fn piece(&mut self, pieces: &[&'static str]) -> Texts {
        let piece = *pieces.choose(self.random).unwrap();
        let Some((own, rest)) = piece.split_once(" => ") else { return [piece.into(), piece.into()] };
        let (other, reason) = rest.rsplit_once(" @").unwrap();
        self.reasons.push(reason);
        [own.into(), other.into()]
    }

    fn usually(&mut self, usual: &[&'static str], rare: &[&'static str], is_rare_allowed: bool) -> Texts {
        let is_rare = is_rare_allowed && self.random.random_bool(0.08);
        self.piece(if is_rare { rare } else { usual })
    }

    /// Returns up to `most` different lines.
    fn lines(&mut self, pieces: &[&'static str], most: usize) -> Texts {
        let count = self.random.random_range(0..=most);
        let chosen = Vec::from_iter(pieces.sample(self.random, count).copied());
        let all = Vec::from_iter(chosen.into_iter().map(|piece| self.piece(&[piece])));
        [0, 1].map(|side| {
            all.iter()
                .filter(|texts| !texts[side].is_empty())
                .map(|texts| texts[side].clone() + "|")
                .collect()
        })
    }

    fn first_line(&mut self, is_http1: bool, is_upgrade: bool) -> Texts {
        let method =
            if is_upgrade { self.piece(&["GET"]) } else { self.usually(METHODS, RARE_METHODS, true) };
        let count = self.random.random_range(1..4);
        let usual: String =
            (0..count).map(|_| format!("/{}", SEGMENTS.choose(self.random).unwrap())).collect();
        let (path, query) = (self.usually(&["P"], RARE_PATHS, true), self.piece(QUERIES));
        let line = self.usually(&["M T HTTP/1.1"], RARE_LINES, is_http1 && !is_upgrade);
        [0, 1].map(|side| {
            let target = path[side].replace('P', &usual) + &query[side];
            let line = line[side].replacen(" T", " \u{2}", 1).replacen("HOSTT", "HOST\u{2}", 1);
            line.replacen('M', &method[side], 1).replace('\u{2}', &target)
        })
    }

    fn request(&mut self, is_http1: bool, is_upgrade: bool) -> Texts {
        let line = self.first_line(is_http1, is_upgrade);
        let is_usual = !is_http1 || is_upgrade || line[0].contains(" http://");
        let host = self.usually(&["HOST"], RARE_HOSTS, !is_usual);
        let headers = self.lines(HEADERS, 3);
        let more = if is_upgrade {
            self.piece(UPGRADES).map(|lines| lines + "|")
        } else {
            self.lines(HTTP1_HEADERS, usize::from(is_http1))
        };
        let body = match (is_upgrade || self.random.random_bool(0.4), is_http1) {
            (true, _) => self.piece(&["|"]),
            (false, true) => self.usually(BODIES, RARE_BODIES, true),
            (false, false) => self.piece(&["Content-Length: 5||hello", "|hello"]),
        };
        [0, 1].map(|side| {
            format!("{}|Host: {}|{}{}{}", line[side], host[side], headers[side], more[side], body[side])
        })
    }

    fn response(&mut self, is_upgrade: bool) -> (Texts, Ending) {
        if is_upgrade && self.random.random_bool(0.8) {
            let switch = "HTTP/1.1 101 Switching Protocols|Connection: Upgrade|Upgrade: websocket|Sec-WebSocket-Accept: a=||hi|";
            return (self.piece(&[switch]), Ending::Closes);
        }
        let (status, headers) = (self.piece(STATUSES), self.lines(RESPONSE_HEADERS, 3));
        let most = usize::from(self.random.random_bool(0.1));
        let rare = self.lines(RARE_RESPONSE_HEADERS, most);
        let location = self.lines(LOCATIONS, 1);
        let (end, ending) = *ENDS.choose(self.random).unwrap();
        (
            [0, 1].map(|side| {
                format!(
                    "{}|X-Backend: 1|{}{}{}{end}",
                    status[side], headers[side], location[side], rare[side]
                )
            }),
            ending,
        )
    }

    fn cases(&mut self, host: &str) -> [Case; 2] {
        let transport = *[Transport::Plain, Transport::Plain, Transport::Tls, Transport::Http2]
            .choose(self.random)
            .unwrap();
        let is_http1 = transport != Transport::Http2;
        let is_upgrade = is_http1 && self.random.random_bool(0.06);
        let (request, (response, ending)) = (self.request(is_http1, is_upgrade), self.response(is_upgrade));
        let complete = |text: &str| {
            text.replace('|', "\r\n").replace("HOST", host).replace("LARGE", &"x".repeat(0x30000))
        };
        [0, 1].map(|side| {
            let (head, body) = request[side].split_once("||").unwrap();
            let (head, body, response) =
                (complete(&format!("{head}||")), complete(body), complete(&response[side]));
            Case { host: host.into(), transport, head, body, response, ending }
        })
    }
}

/// Removes the headers that are each proxy's own, and the pages with which it refuses requests.
fn comparable(case: &Case, mut observation: Observation) -> Observation {
    let sort = |message: &mut Message, is_removed: &dyn Fn(&str) -> bool| {
        message.headers.retain(|(name, _)| !is_removed(&name.to_ascii_lowercase()));
        for (name, value) in &mut message.headers {
            let is_spelled_by_nginx = ["content-length", "upgrade"].contains(&&*name.to_ascii_lowercase());
            if case.transport == Transport::Http2 || is_spelled_by_nginx {
                name.make_ascii_lowercase();
            }
            if value.len() == 32 && name.eq_ignore_ascii_case("x-request-id") {
                *value = "new".into();
            }
        }
        message.headers.sort_by_key(|(name, _)| name.to_ascii_lowercase());
    };
    // Without buffering, nginx sends a length if all of the body has arrived already.
    let is_streamed = case.host == "streaming.test";
    for request in &mut observation.backend {
        sort(request, &|name| is_streamed && ["content-length", "transfer-encoding"].contains(&name));
    }
    if let Some(response) = &mut observation.client {
        if response.header("x-backend").is_none() && response.status() != "101" {
            // Of several faults, each proxy may find another one first.
            let is_malformed = ["405", "501", "505"].contains(&response.status());
            *response = Message {
                line: if is_malformed { "400" } else { response.status() }.into(),
                ..Message::default()
            };
        }
        let has_content = !["204", "304"].contains(&response.status());
        let own = ["server", "date", "connection", "transfer-encoding"];
        sort(response, &|name| own.contains(&name) || (name.starts_with("content-") && !has_content));
    }
    observation
}

#[tokio::test]
async fn messages_pass_as_through_nginx() {
    let (seed, count) = (setting("TRIREME_SEED", 1), setting("TRIREME_CASES", 600));
    let mut random = StdRng::seed_from_u64(seed);
    let sites = sites();
    let pair = Pair::start(&sites).await;
    let (mut kept, mut statuses) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, u64>::new());
    let (mut with_kept, mut different) = (0, 0);
    for _ in 0..count {
        let host = &sites.choose(&mut random).unwrap().0;
        let mut generator = Generator { random: &mut random, reasons: Vec::new() };
        let [own, other] = generator.cases(host);
        let expected = comparable(&other, pair.observe(pair.nginx, &other, false).await);
        let found = comparable(&own, pair.observe(pair.proxy.address, &own, true).await);
        *statuses.entry(expected.client.as_ref().map_or("none", Message::status).to_owned()).or_default() +=
            1;
        generator.reasons.iter().for_each(|reason| *kept.entry(*reason).or_default() += 1);
        with_kept += u64::from(found == expected && !generator.reasons.is_empty());
        if found != expected {
            different += 1;
            println!(
                "{}\n  nginx: {}\n  proxy: {}",
                shortened(&own),
                shortened(&expected),
                shortened(&found)
            );
        }
    }
    println!("statuses: {statuses:?}\nkept differences: {kept:#?}");
    let equal = count - with_kept - different;
    println!(
        "seed {seed}: {count} exchanges, {equal} equal, {with_kept} with kept differences, {different} different"
    );
    assert_eq!(different, 0);
    assert!(["101", "200", "400", "502", "none"].iter().all(|status| statuses[*status] > count / 100));
}
