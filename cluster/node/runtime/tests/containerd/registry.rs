//! A registry with the habits of real ones, its token service, its object store and its mirror.

use std::collections::BTreeSet;

use super::dice::Dice;
use super::documents::{Image, digest_of, gzip};
use super::server::{MUTUAL, PLAIN, Request, Response, TLS};

/// The valid credentials, and their encoding. The password needs escaping in a form.
pub const USER: &str = "robot$ci";
pub const PASSWORD: &str = "p:w +&";
const BASIC: &str = "Basic cm9ib3QkY2k6cDp3ICsm";

#[derive(Clone, Default)]
pub struct Registry {
    pub image: Image,
    pub habits: BTreeSet<&'static str>,
    pub repository: String,
    pub scheme: &'static str,
    pub port: u16,
    realm: String,
    store: String,
    /// The requests that have had their one failure.
    failed: BTreeSet<String>,
    /// Number of tokens that were issued, and the used ones.
    issued: usize,
    used: BTreeSet<String>,
}

const CHALLENGES: [&str; 7] = [
    "",
    "",
    "challenge without a scope",
    "challenge with spaces",
    "challenge with escapes",
    "two challenges",
    "two scopes",
];
const TOKENS: [&str; 6] =
    ["", "", "access_token", "empty token beside access_token", "capitalized token", "text after the token"];
const FAULTS: [&str; 8] = [
    "429",
    "429 with Retry-After",
    "429 with a long Retry-After",
    "503",
    "broken bodies",
    "broken bodies, no ranges",
    "damaged blob",
    "missing blob",
];

impl Registry {
    pub fn generate(dice: &mut Dice) -> Registry {
        let image = Image::generate(dice);
        let (scheme, port) =
            match dice.one_of(&["plain HTTP", "private CA", "private CA", "client certificate"]) {
                "plain HTTP" => ("http", PLAIN),
                "private CA" => ("https", TLS),
                _ => ("https", MUTUAL),
            };
        let service = |dice: &mut Dice, host: &str, plain: &'static str| match dice.below(3) {
            _ if scheme == "https" && dice.habit(plain, 8) => format!("http://{host}:{PLAIN}"),
            0 => format!("{scheme}://127.0.0.2:{}", port + 1),
            _ => format!("{scheme}://{host}:{port}"),
        };
        let mut realm = String::new();
        if dice.one_of(&["", "basic", "token", "token", "anonymous token"]).ends_with("token") {
            realm = service(dice, "127.0.0.3", "plain token service");
            dice.one_of(&CHALLENGES);
            dice.one_of(&TOKENS);
            dice.habit("token for one use", 20);
            dice.one_of(&["", "only GET for tokens", "only POST for tokens"]);
        }
        let store = match dice.one_of(&["", "", "object store", "object store", "relative redirect"]) {
            "object store" => service(dice, "127.0.0.4", "plain object store") + "/store",
            "relative redirect" => "../../../../moved".to_owned(),
            _ => String::new(),
        };
        dice.one_of(&[
            "",
            "",
            "",
            "no HEAD",
            "no digest header",
            "trickling bodies",
            "charset",
            "compressed manifests",
        ]);
        if dice.below(3) == 0 {
            dice.one_of(&FAULTS);
        }
        let repository = format!("team/seed{}", dice.seed);
        Registry { image, repository, scheme, port, realm, store, ..Registry::default() }
    }

    fn has(&self, habit: &str) -> bool {
        self.habits.contains(habit)
    }

    pub fn respond(&mut self, request: &Request) -> Response {
        let (place, reference) = request.path.rsplit_once('/').expect("a path");
        let authorization = request.headers.get("authorization").map_or("", String::as_str);
        let place = place.strip_prefix("/cache").unwrap_or(place);
        let kind = place.strip_prefix(&format!("/v2/{}/", self.repository));
        let is_own = !request.headers["host"].starts_with("127.0.0.5");
        if place == "/jwt" {
            return self.issue_token(request, authorization);
        }
        match (place, kind) {
            // S3 refuses a signed URL with a second kind of credentials.
            ("/store", _) if !authorization.is_empty() => {
                Response::new(400, "only one auth mechanism allowed")
            }
            ("/store" | "/moved", _) => self.content(request, reference),
            (_, None) => Response::new(404, ""),
            _ if is_own == self.has("only the mirror has it") => Response::new(404, ""),
            _ if !self.admits(authorization) => self.challenge(authorization),
            (_, Some("blobs")) if self.is_foreign(reference) => Response::new(404, ""),
            (_, Some("blobs")) if !self.store.is_empty() => {
                Response::new(307, "").with("Location", format!("{}/{reference}?signature=a%2Fb", self.store))
            }
            _ => self.content(request, reference),
        }
    }

    fn is_foreign(&self, digest: &str) -> bool {
        let mut layers = self.image.layers.iter().filter(|layer| layer["digest"] == digest).peekable();
        !self.has("null annotations")
            && layers.peek().is_some()
            && layers.all(|layer| layer["urls"].is_array())
    }

    fn admits(&mut self, authorization: &str) -> bool {
        match authorization.strip_prefix("Bearer granted") {
            _ if self.has("basic") => authorization == BASIC,
            _ if self.realm.is_empty() => true,
            Some(number) => self.used.insert(number.to_owned()) || !self.has("token for one use"),
            None => false,
        }
    }

    fn challenge(&self, authorization: &str) -> Response {
        if self.has("basic") && !authorization.is_empty() && self.has("404 for wrong credentials") {
            return Response::new(404, "");
        }
        let refusal =
            Response::new(401, r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#);
        let basic = &b"Basic realm=\"Reposit\xf3rio\""[..];
        let realm = format!("{}/jwt/auth?account=1", self.realm);
        let scope = format!("repository:{}:pull", self.repository);
        let text = match CHALLENGES.into_iter().find(|habit| self.has(habit)).unwrap_or_default() {
            _ if self.has("basic") => return refusal.with("WWW-Authenticate", basic),
            "challenge without a scope" => format!(r#"Bearer realm="{realm}",service="mock""#),
            "challenge with spaces" => format!("bearer\tRealm=\"{realm}\" , service=mock, scope=\"{scope}\""),
            "challenge with escapes" => {
                format!(r#"Bearer note="\"a,b\"",realm="{}",service="mock""#, realm.replace('/', "\\/"))
            }
            "two scopes" => {
                format!(r#"Bearer realm="{realm}",service="mock",scope="repository:base:pull {scope}""#)
            }
            _ => format!(r#"Bearer realm="{realm}",service="mock",scope="{scope}""#),
        };
        let refusal =
            if self.has("two challenges") { refusal.with("WWW-Authenticate", basic) } else { refusal };
        refusal.with("WWW-Authenticate", text)
    }

    fn issue_token(&mut self, request: &Request, authorization: &str) -> Response {
        let has = |key: &str, value: &str| request.parameters.iter().any(|(k, v)| k == key && v == value);
        let is_post = request.method == "POST";
        let scope = format!("repository:{}:pull", self.repository);
        let has_scope =
            request.parameters.iter().any(|(key, value)| key == "scope" && is_post && value.contains(&scope));
        let form = TOKENS.into_iter().find(|habit| self.has(habit)).unwrap_or_default();
        if (is_post && self.has("only GET for tokens"))
            || (!is_post && self.has("only POST for tokens") && self.has("token"))
        {
            return Response::new(405, "");
        }
        let is_known = authorization == BASIC || (has("username", USER) && has("password", PASSWORD));
        if !(is_known || self.has("anonymous token"))
            || !has("service", "mock")
            || !(has_scope || has("scope", &scope))
        {
            return Response::new(401, r#"{"details":"incorrect username or password"}"#);
        }
        self.issued += 1;
        let token = format!("granted{}", self.issued);
        let body = match form {
            _ if is_post || form == "access_token" => {
                format!(r#"{{"access_token":"{token}","expires_in":300}}"#)
            }
            "empty token beside access_token" => {
                format!(r#"{{"token":"","access_token":"{token}","expires_in":null}}"#)
            }
            "capitalized token" => format!(r#"{{"Token":"{token}"}}"#),
            "text after the token" => format!("{{\"token\":\"{token}\"}}\n{{}}"),
            _ => format!(r#"{{"token":"{token}","issued_at":"2020-01-01T00:00:00Z"}}"#),
        };
        Response::new(200, body)
    }

    /// Returns the refusal of an overloaded registry, once for each request.
    fn failure(&mut self, request: &Request) -> Option<Response> {
        let response = match FAULTS.into_iter().find(|habit| self.has(habit))? {
            "429" => Response::new(429, "toomanyrequests"),
            "429 with Retry-After" => Response::new(429, "").with("Retry-After", "0"),
            "429 with a long Retry-After" => Response::new(429, "").with("Retry-After", "60"),
            "503" => Response::new(503, "<html>"),
            _ => return None,
        };
        self.failed.insert(format!("{} {}", request.method, request.path)).then_some(response)
    }

    fn content(&mut self, request: &Request, reference: &str) -> Response {
        let digest = if reference.contains(':') { reference } else { digest_of(&self.image.top) }.to_owned();
        let is_first_layer = self.image.layers[0]["digest"] == digest;
        let blob = self.image.blobs.get(&digest).filter(|_| !(is_first_layer && self.has("missing blob")));
        let Some((kind, mut body)) = blob.cloned() else { return Response::new(404, "") };
        if request.method == "HEAD" && self.has("no HEAD") {
            return Response::new(405, "");
        }
        if let Some(refusal) = self.failure(request) {
            return refusal;
        }
        if is_first_layer && self.has("damaged blob") {
            body[20] ^= 1;
        }
        let range = request.headers.get("range").filter(|_| !self.has("broken bodies, no ranges"));
        let from: Option<usize> =
            range.map(|range| range["bytes=".len()..].trim_end_matches('-').parse().expect("a range"));
        let mut response = match from {
            Some(from) => Response::new(206, &body[from..])
                .with("Content-Range", format!("bytes {from}-{}/{}", body.len() - 1, body.len())),
            None if self.has("compressed manifests")
                && request.method == "GET"
                && request.path.contains("/manifests/") =>
            {
                Response::new(200, gzip(&body)).with("Content-Encoding", "gzip")
            }
            None => Response::new(200, body),
        };
        let breaks =
            request.method == "GET" && (self.has("broken bodies") || self.has("broken bodies, no ranges"));
        response.breaks = breaks && self.failed.insert(request.path.clone());
        response.trickles = self.has("trickling bodies");
        let response = if self.has("no digest header") {
            response
        } else {
            response.with("Docker-Content-Digest", digest)
        };
        response.with("Content-Type", kind + if self.has("charset") { "; charset=utf-8" } else { "" })
    }
}
