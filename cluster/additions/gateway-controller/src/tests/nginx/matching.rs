//! Compares the choice of the path, for generated Ingresses and requests.

use super::{server::Nginx, setting};
use crate::tests::{
    lab::{Backend, PORT_OFFSET, Proxy, own_address, send},
    objects::{Objects, ingress},
};
use percent_encoding::percent_decode_str;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::{cmp::Reverse, collections::BTreeMap, fmt::Write};
use tokio::net::TcpStream;

const SETS: usize = 120;
const REQUESTS: usize = 40;
/// Each Ingress of a set has its own backend.
const BACKENDS: [&str; 7] = ["b0", "b1", "b2", "b3", "b4", "b5", "canary"];
const PATHS: [&str; 14] = [
    "/",
    "/admin",
    "/admin/",
    "/admin/users",
    "/api",
    "/api/",
    "/api/v1",
    "/auth",
    "/Docs",
    "/büro",
    "/my files",
    "/a:b@c",
    "/v1.0",
    "/index.html",
];
const EXPRESSIONS: [&str; 12] = [
    "/(.*)",
    "/?(.*)",
    "/api(/|$)(.*)",
    "/(admin|auth)(/.*)?$",
    "/api/v[0-9]+/(.+)",
    "/(?!api)(.*)",
    r"/(.*)\.html$",
    "/b.{2}ro(.*)",
    "/([^/]+)/users",
    "/docs|/auth",
    "/((?!admin).)*$",
    r"/my\sfiles/?(.*)",
];
const TARGETS: [&str; 7] = ["/", "/api", "/$1", "/$2", "/new/$1/$2", "/find?q=$1", "/$1?"];
const ENDINGS: [&str; 12] =
    ["", "", "", "/", "/users", "x", "/v2/a%20b", ".html", "/a%3Fb%25", "?k=v", "/%C3%A9?a=%20", "/a&b+c"];

struct Given {
    host: &'static str,
    kind: &'static str,
    path: &'static str,
    uses_regex: bool,
    target: Option<&'static str>,
    is_restricted: bool,
    /// Its weight, and whether it has endpoints.
    canary: Option<(u32, bool)>,
    backend: usize,
}

fn generate(random: &mut StdRng) -> Vec<Given> {
    let mut set = Vec::<Given>::new();
    let has_regex = random.random_bool(0.5);
    for backend in 0..random.random_range(2..=6) {
        let is_expression = has_regex && random.random_bool(0.4);
        let given = Given {
            host: ["www", "www", "www", "*"].choose(random).unwrap(),
            kind: if is_expression {
                "ImplementationSpecific"
            } else {
                ["Prefix", "Prefix", "Exact", "ImplementationSpecific"].choose(random).unwrap()
            },
            path: if is_expression { EXPRESSIONS.choose(random) } else { PATHS.choose(random) }.unwrap(),
            uses_regex: has_regex && random.random_bool(0.3),
            target: TARGETS.choose(random).copied().filter(|_| has_regex && random.random_bool(0.3)),
            is_restricted: random.random_bool(0.35),
            canary: random
                .random_bool(0.2)
                .then(|| (100 * random.random_range(0..=1), random.random_bool(0.7))),
            backend,
        };
        // ingress-nginx refuses a second Ingress for the same location. It also lets `/` hide an exact `/` among expressions.
        let is_same = |other: &Given| {
            let is_twin = other.path.trim_end_matches('/') == given.path.trim_end_matches('/');
            other.host == given.host && is_twin && (other.kind == "Exact") == (given.kind == "Exact")
        };
        let is_hidden = has_regex && (given.kind, given.path) == ("Exact", "/");
        if !set.iter().any(is_same) && !is_hidden {
            set.push(given);
        }
    }
    set
}

impl Given {
    fn is_rewritten(&self) -> bool {
        self.target.is_some_and(|target| target != self.path)
    }

    fn add_to(&self, objects: &mut Objects, set: usize) {
        let name = format!("s{set}-{}", self.backend);
        let host = format!("{}.s{set}.test", self.host);
        let annotations = [
            self.uses_regex.then_some(("use-regex", "true")),
            self.target.map(|target| ("rewrite-target", target)),
            self.is_restricted.then_some(("allowlist-source-range", "10.0.0.0/8")),
        ];
        let annotations: Vec<_> = annotations.into_iter().flatten().collect();
        objects.push(ingress(&name, &host, (self.kind, self.path), BACKENDS[self.backend], &annotations));
        if let Some((weight, has_endpoints)) = self.canary {
            let annotations = [
                ("canary", "true"),
                ("canary-by-header", "x-canary"),
                ("canary-weight", &weight.to_string()),
            ];
            let service = if has_endpoints { "canary" } else { "empty" };
            objects.push(ingress(
                &format!("{name}-canary"),
                &host,
                (self.kind, self.path),
                service,
                &annotations,
            ));
        }
    }

    /// Returns the directives of its locations.
    fn directives(&self) -> String {
        let restriction = if self.is_restricted { "allow 10.0.0.0/8; deny all;" } else { "" };
        let rewrite = self.target.filter(|_| self.is_rewritten());
        let rewrite = rewrite
            .map(|target| format!("rewrite \"(?i){}\" {target} break;", self.path))
            .unwrap_or_default();
        let upstream = match self.canary {
            Some((weight, true)) => format!("$b{}_{weight}", self.backend),
            _ => format!("b{}", self.backend),
        };
        format!("{restriction} {rewrite} proxy_pass http://{upstream};")
    }

    /// Returns its locations, given all paths of the host.
    fn locations(&self, host: &[&Given]) -> Vec<String> {
        let is_regex = host.iter().any(|given| given.uses_regex || given.is_rewritten());
        let has_exact = host.iter().any(|given| given.kind == "Exact" && given.path == self.path);
        let path = self.path.to_owned();
        let below = format!("{}/", self.path.trim_end_matches('/'));
        let mut paths = match self.kind {
            "Exact" => vec![("=", path)],
            _ if path == "/" || self.uses_regex || self.is_rewritten() => vec![("", path)],
            _ if has_exact => vec![("", below)],
            _ => vec![("", below), ("=", path)],
        };
        // The deliberate difference that docs/network/gateways.md describes for this type.
        let covers = |other: &&Given| {
            let is_text = other.kind == "ImplementationSpecific" && other.is_restricted;
            let rest =
                self.path.strip_prefix(other.path).filter(|rest| !rest.is_empty() && other.kind != "Exact");
            rest.is_some_and(|rest| is_text || rest.starts_with('/') || other.path.ends_with('/'))
        };
        let is_text =
            self.kind == "ImplementationSpecific" && (self.is_restricted || !host.iter().any(covers));
        paths.extend((is_text && !is_regex && !self.path.ends_with('/')).then(|| ("", self.path.to_owned())));
        let location = |(modifier, path)| {
            if is_regex { format!("~* \"^{path}\"") } else { format!("{modifier} \"{path}\"") }
        };
        paths.into_iter().map(location).collect()
    }
}

fn servers(set: &[Given], number: usize, listen: &str) -> String {
    let mut text = String::new();
    for name in ["www", "*"] {
        let mut host: Vec<_> = set.iter().filter(|given| given.host == name).collect();
        let Some(oldest) = host.first() else { continue };
        let restriction = if oldest.is_restricted { "deny all;" } else { "" };
        let name =
            if name == "*" { format!(r"~^[\w-]+\.s{number}\.test$") } else { format!("www.s{number}.test") };
        writeln!(text, "server {{ listen {listen}; server_name {name};").unwrap();
        // Among expressions, an older exact path would hide the restricted prefix of the same text. Here it does not.
        host.sort_by_key(|given| {
            Reverse((
                given.path.len(),
                given.path,
                given.is_restricted
                    && given.kind != "Exact"
                    && !given.uses_regex
                    && !given.is_rewritten()
                    && !given.path.ends_with('/'),
            ))
        });
        for given in &host {
            given.locations(&host).iter().for_each(|location| {
                writeln!(text, "  location {location} {{ {} }}", given.directives()).unwrap()
            });
        }
        if !host.iter().any(|given| given.path == "/" && given.kind != "Exact") {
            writeln!(text, "  location / {{ {restriction} try_files /none =404; }}").unwrap();
        }
        text += "}\n";
    }
    text
}

/// Returns a request for something near the paths of a set, in one of its encodings.
fn request(random: &mut StdRng, set: &[Given], number: usize) -> String {
    let near = set
        .choose(random)
        .map(|given| given.path)
        .filter(|path| PATHS.contains(path) && random.random_bool(0.7));
    let mut path = String::new();
    let mode = random.random_range(0..6);
    for (index, byte) in near.unwrap_or_else(|| PATHS.choose(random).unwrap()).bytes().enumerate() {
        let is_changed = random.random_bool(0.3);
        match (byte, mode) {
            (b'/', 0) if is_changed => path += ["//", "/./", "/x/../", "/x/%2e%2E/"].choose(random).unwrap(),
            (b'a'..=b'z', 1) if is_changed => path.push(byte.to_ascii_uppercase().into()),
            (_, 2) if is_changed && index > 0 => write!(path, "%{byte:02x}").unwrap(),
            (b'!'..=b'~', _) => path.push(byte.into()),
            _ => write!(path, "%{byte:02X}").unwrap(),
        }
    }
    let host = ["www", "www", "www", "WWW", "other", "a.b"].choose(random).unwrap();
    let canary = ["always", "never", "other"].choose(random).unwrap();
    format!("GET {host}.s{number}.test{path}{}|x-canary: {canary}", ENDINGS.choose(random).unwrap())
}

/// Returns the status, and the backend with the decoded path and query that it has received.
fn outcome(response: &str) -> String {
    let status = response.get(9..12).unwrap_or_default();
    let Some((before, after)) = response.split_once(" GET /") else { return status.to_owned() };
    let target = after.lines().next().unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let [path, query] = [path, query].map(|text| percent_decode_str(text).decode_utf8_lossy());
    let mut segments = Vec::new();
    path.split('/')
        .filter(|segment| !["", "."].contains(segment))
        .for_each(|s| if s == ".." { _ = segments.pop() } else { segments.push(s) });
    let backend = before.lines().last().unwrap().split(' ').next().unwrap();
    format!("{status} {backend} {segments:?} {} {query}", path.ends_with('/') || path.is_empty())
}

async fn start_nginx(listen: &str, backends: &[Backend], servers: &[String]) -> Nginx {
    let mut text = format!("server {{ listen {listen} default_server; return 404; }}\n");
    for (name, backend) in BACKENDS.iter().zip(backends) {
        writeln!(text, "upstream {name} {{ server {}; }}", backend.address).unwrap();
        for (weight, default) in [(0, *name), (100, "canary")] {
            writeln!(
                text,
                "map $http_x_canary ${name}_{weight} {{ always canary; never {name}; default {default}; }}"
            )
            .unwrap();
        }
    }
    Nginx::start(&(text + &servers.concat()), &[]).await
}

#[tokio::test]
async fn requests_go_where_nginx_sends_them() {
    let seed = setting("TRIREME_SEED", 1);
    let mut random = StdRng::seed_from_u64(seed);
    let mut objects = Objects::new("").service("empty", "TCP", &[]);
    let mut backends = Vec::new();
    for name in BACKENDS {
        backends.push(Backend::start(name, None).await);
        objects = objects.service(name, "TCP", &[backends.last().unwrap().address]);
    }
    let sets: Vec<_> = (0..SETS).map(|_| generate(&mut random)).collect();
    sets.iter()
        .enumerate()
        .for_each(|(number, set)| set.iter().for_each(|given| given.add_to(&mut objects, number)));
    assert_eq!(objects.warnings(), [""; 0]);
    let address = format!("{}:{PORT_OFFSET}", own_address());
    let servers: Vec<_> =
        sets.iter().enumerate().map(|(number, set)| servers(set, number, &address)).collect();
    let _nginx = start_nginx(&address, &backends, &servers).await;
    let ask_nginx = async |request: &str| {
        outcome(&send(Box::new(TcpStream::connect(&address).await.unwrap()), request, "").await)
    };
    let proxy = Proxy::start(&objects).await;
    let mut statuses = BTreeMap::<String, usize>::new();
    for (number, set) in sets.iter().enumerate() {
        for request in (0..REQUESTS).map(|_| request(&mut random, set, number)) {
            let mut expected = ask_nginx(&request).await;
            let found = outcome(&proxy.get(&request).await);
            *statuses.entry(expected[..3].to_owned()).or_default() += 1;
            // nginx redirects `/a` to a location `/a/`. Kubernetes does not, but the restriction must hold.
            if expected == "301" {
                let end = request.find(['?', '|']).unwrap();
                expected = ask_nginx(&format!("{}/{}", &request[..end], &request[end..])).await;
                if expected != "403" {
                    continue;
                }
            }
            assert_eq!(found, expected, "seed {seed}: {request}\n{}", servers[number]);
        }
    }
    assert!(
        ["200", "403", "404"].iter().all(|status| statuses[*status] > SETS * REQUESTS / 10),
        "{statuses:?}"
    );
}
