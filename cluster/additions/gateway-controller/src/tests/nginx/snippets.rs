//! Compares the effects of generated snippets, which nginx gets as they are.

use super::{
    pair::{Case, Observation, Pair, Site, Transport},
    setting,
    wire::Ending,
};
use percent_encoding::percent_decode_str;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::collections::BTreeMap;

const REQUESTS_PER_HOST: u64 = 20;
const CONDITIONS: &[&str] = &[
    "($request_method = OPTIONS )",
    "( $request_method !~ ^(GET|HEAD)$ )",
    "($http_user_agent ~* \"(mobile)\" )",
    "($arg_v)",
    "($arg_V = \"2\")",
    "($uri = \"/app\")",
    "($uri ~ ^/old/(.*))",
    "($request_uri ~* \\.(js|css))",
    "($request_uri !~* \"^/(api|app)\")",
    "($request_uri ~ %20)",
    "($http_x_forwarded_proto != 'https')",
    "($cookie_mode = beta)",
    "($flag = 1)",
    "($scheme = http)",
];
const ANSWERS: &[&str] = &[
    "return 403;",
    "return 204;",
    "return 410 'gone';",
    "return 200 \"User-agent: *\\nDisallow: /\\n\";",
    "return 200 '{\"flag\": \"${flag}\", \"host\": \"$host\"}';",
    "return 301 $scheme://$host/new$is_args$args;",
    "return 308 https://other.test$request_uri;",
    "return https://other.test/;",
    "return 302 /login;",
];
const REWRITES: &[&str] = &[
    "rewrite ^/old/(.*)$ /app/$1 last;",
    "rewrite ^/old/(.*)$ /new/$1 permanent;",
    "rewrite ^/.well-known/nodeinfo /index.php?service=nodeinfo last;",
    "rewrite ^/api/v1/(.*) /v2/$1?;",
    "rewrite (?i)\\.HTML$ /page;",
    "rewrite ^(/app)$ $1/ redirect;",
    "rewrite ^/docs https://docs.test$request_uri? permanent;",
    "rewrite ^/find/(.*) /search?q=$1 last;",
    "rewrite ^/loop /loop/x last;",
    "set $flag 1;",
];
const BREAKS: &[&str] =
    &["rewrite ^/(api|app)/(.*)$ /$2 break;", "rewrite ^/.*\\.js$ /bundle break;", "break;"];
const HEADERS: &[&str] = &[
    "add_header X-Added 1;",
    "add_header X-Always \"$request_method $flag\" always;",
    "add_header Cache-Control 'public, immutable';",
    "more_set_headers \"X-Set: $host\" 'X-Backend: changed';",
    "more_clear_headers X-Hidden;",
];
const SETTINGS: &[&str] = &[
    "allow 10.0.0.0/8; deny all;",
    "deny 192.0.2.0/24; allow 127.0.0.0/8; deny all;",
    "server_tokens off; # a comment; with { signs",
    "proxy_set_header X-Passed $http_x_forwarded_proto;",
    "proxy_set_header X-Input $arg_v;",
    "default_type application/json;",
    "proxy_hide_header X-Hidden;",
];
/// No prefix lies below that of `^~`: the manual lists that difference.
const LOCATIONS: &[&str] = &[
    "= /robots.txt",
    "= /.well-known/caldav",
    "/metrics",
    "^~ /api/",
    "/docs/",
    "/app/admin",
    "~ ^/(?:config|data)/",
    "~* \\.(env|JS)$",
    "~ \"^/a.{2}/x\"",
    "~ /(?!app)[^/]+/secret",
];
const PATHS: &[&str] = &[
    "/",
    "/app",
    "/app/",
    "/app/admin/x",
    "/app/main.js",
    "/app/secret",
    "/x/secret",
    "/old/a%20b",
    "/old/admin",
    "/api/v1/users",
    "/api/x",
    "/api/.env",
    "/robots.txt",
    "/.well-known/caldav",
    "/.well-known/nodeinfo",
    "/metricsx",
    "/%6Detrics",
    "//config/a",
    "/Config/a",
    "/docs/a.html",
    "/a.Html",
    "/find/a%26b",
    "/loop",
];

fn choose(random: &mut StdRng, pieces: &[&'static str]) -> &'static str {
    pieces.choose(random).unwrap()
}

fn some(random: &mut StdRng, pieces: &[&'static str], most: usize) -> String {
    let count = random.random_range(0..=most);
    pieces.sample(random, count).map(|piece| format!("{piece}\n")).collect()
}

/// nginx allows no headers in the conditional blocks of a server.
fn steps(random: &mut StdRng, is_server: bool) -> String {
    let mut text = String::new();
    for _ in 0..random.random_range(0..4) {
        let pieces = *[REWRITES, REWRITES, BREAKS, ANSWERS].choose(random).unwrap();
        let step = choose(random, pieces);
        if pieces == ANSWERS || random.random_bool(0.4) {
            let headers = some(random, HEADERS, usize::from(!is_server));
            text += &format!("if {} {{ {headers} {step} }}\n", choose(random, CONDITIONS));
        } else {
            text += &format!("{step}\n");
        }
    }
    text
}

fn location(random: &mut StdRng, path: &str) -> String {
    let usual =
        ["deny all;", "allow all; log_not_found off;", "deny all; return 401;", "rewrite ^ /app/moved last;"];
    let pieces = if random.random_bool(0.5) { ANSWERS } else { &usual };
    format!("location {path} {{ {} {}}}\n", some(random, HEADERS, 1), choose(random, pieces))
}

fn site(random: &mut StdRng, number: u64) -> Site {
    // Defines the variable for all snippets of an Ingress.
    let flag = "if ($arg_never) { set $flag 0; }\n";
    let mut server = steps(random, true) + &some(random, HEADERS, 2);
    let count = random.random_range(0..4);
    for path in Vec::from_iter(LOCATIONS.sample(random, count)) {
        server += &location(random, path);
    }
    let mut own = |name: &str| {
        let settings = some(random, &SETTINGS[2..], 2) + &some(random, &SETTINGS[..2], 1);
        format!(
            "more_set_headers 'X-Path: {name}';\n{flag}{}{}{settings}",
            steps(random, false),
            some(random, HEADERS, 2)
        )
    };
    let (root, app) = (own("root"), own("app"));
    let root = vec![("server-snippet", format!("{flag}{server}")), ("configuration-snippet", root)];
    (format!("s{number}.test"), vec![("/", root), ("/app", vec![("configuration-snippet", app)])])
}

fn case(random: &mut StdRng, host: &str) -> Case {
    let method = choose(random, &["GET", "GET", "GET", "POST", "OPTIONS"]);
    let target = [choose(random, PATHS), choose(random, &["", "", "?v=2", "?v=0&w=%20"])].concat();
    let headers = some(
        random,
        &["User-Agent: A Mobile/1\r", "X-Forwarded-Proto: https\r", "Cookie: a=1; mode=beta\r"],
        2,
    );
    let status = choose(random, &["200 OK", "200 OK", "404 Not Found"]);
    Case {
        host: host.into(),
        transport: Transport::Plain,
        head: format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n"),
        body: String::new(),
        response: format!("HTTP/1.1 {status}\r\nX-Backend: 1\r\nX-Hidden: 1\r\nContent-Length: 2\r\n\r\nok"),
        ending: Ending::Stays,
    }
}

/// Returns the target and the headers that snippets change. URLs are decoded: nginx encodes rewritten ones in its own way.
fn summary(host: &str, observation: &Observation) -> Vec<String> {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let response = observation.client.as_ref().expect("a response");
    // nginx answers some methods with 405 instead of 404.
    let mut all = vec![response.status().replace("405", "404")];
    for request in &observation.backend {
        all.push(format!(
            "{} {:?} {:?}",
            decoded(&request.line),
            request.header("x-passed"),
            request.header("x-input")
        ));
    }
    all.extend(
        response.header("location").map(|url| decoded(url.trim_start_matches(&format!("http://{host}")))),
    );
    if observation.backend.is_empty() && ["200", "410"].contains(&response.status()) {
        all.push(format!("{:?} {}", response.header("content-type"), response.body));
    }
    let changed =
        response.headers.iter().filter(|(name, _)| name.starts_with("X-") || name == "Cache-Control");
    let mut changed = Vec::from_iter(changed.map(|(name, value)| format!("{name}: {value}")));
    changed.sort();
    all.extend(changed.into_iter().filter(|_| response.status() != "500"));
    all
}

#[tokio::test]
async fn snippets_act_as_in_nginx() {
    let (seed, count) = (setting("TRIREME_SEED", 1), setting("TRIREME_CASES", 600));
    let mut random = StdRng::seed_from_u64(seed);
    let sites = Vec::from_iter((0..count / REQUESTS_PER_HOST).map(|number| site(&mut random, number)));
    let pair = Pair::start(&sites).await;
    let mut statuses = BTreeMap::<_, u64>::new();
    let mut different = 0;
    for site in &sites {
        for case in (0..REQUESTS_PER_HOST).map(|_| case(&mut random, &site.0)) {
            let expected = summary(&site.0, &pair.observe(pair.nginx, &case, false).await);
            let found = summary(&site.0, &pair.observe(pair.proxy.address, &case, false).await);
            *statuses.entry(expected[0].clone()).or_default() += 1;
            if found != expected {
                different += 1;
                println!("{:?}\n{site:?}\n  nginx: {expected:?}\n  proxy: {found:?}", case.head);
            }
        }
    }
    println!(
        "statuses: {statuses:?}\nseed {seed}: {count} requests to {} hosts, {different} different",
        sites.len()
    );
    assert_eq!(different, 0);
    assert!(["200", "301", "403", "404"].iter().all(|status| statuses[*status] > count / 200));
}
