//! Reads the directives of a snippet, as nginx does in the place where ingress-nginx puts it.

use super::{
    headers::{self, Side},
    needless,
    snippet::{Modifier, Snippet, SnippetLocation},
    steps::{Steps, refusal},
    syntax::{self, Directive, SnippetError},
    variables::Variables,
};
use gateway::{
    config::{Condition, Original, PathMatch, Place, Replacement, RewriteEnd, Step, Test},
    path,
    text::quoted,
};
use ipnet::IpNet;
use std::{cmp::Reverse, net::IpAddr};

/// Estimated bytes of a directive in a routing table, besides its text.
const DIRECTIVE_BYTES: usize = 400;

#[derive(Clone, Copy, PartialEq)]
pub enum Scope {
    /// `server-snippet`.
    Server,
    /// `configuration-snippet`: the location of an Ingress's path.
    Path,
    /// `auth-snippet`.
    Authorization,
    /// A `location` of a snippet. It has no backend.
    Location,
}

struct Reader<'a> {
    steps: Steps<'a>,
    warnings: Vec<(&'static str, String)>,
    ignored: Vec<String>,
    headers: usize,
}

pub fn parse(text: &str, scope: Scope, variables: &Variables) -> Result<Snippet, SnippetError> {
    let directives = syntax::directives(text)?;
    let steps = Steps { variables, patterns: Default::default() };
    let mut reader = Reader { steps, warnings: Vec::new(), ignored: Vec::new(), headers: 0 };
    let mut snippet = reader.block(&directives, scope, None)?;
    if scope == Scope::Path {
        reader.nest_locations(&mut snippet)?;
    }
    reader.ignored.dedup();
    if !reader.ignored.is_empty() {
        let names = quoted(&reader.ignored.join(", "));
        reader
            .warnings
            .push(("AnnotationIgnored", format!("These directives of a snippet have no effect: {names}")));
    }
    let count = syntax::flattened(&directives).len();
    let bytes = 8 * text.len() + count * DIRECTIVE_BYTES + reader.steps.patterns.table_bytes();
    Ok(Snippet { text: text.to_owned(), warnings: reader.warnings, bytes, ..snippet })
}

/// Returns whether a snippet has only directives that restrict nothing and are not followed.
pub fn is_needless(text: &str) -> bool {
    let is_needless = |directive: &Directive| needless::is_reported(&directive.words()).is_some();
    syntax::directives(text).is_ok_and(|directives| directives.iter().all(is_needless))
}

/// Reads the two arguments of a directive such as `proxy_cookie_path`. `off` and `default` change nothing.
pub fn replacement(
    place: Place,
    arguments: &str,
    variables: &Variables,
) -> Result<Option<Replacement>, SnippetError> {
    let mut steps = Steps { variables, patterns: Default::default() };
    let directives = syntax::directives(arguments)?;
    match directives.iter().map(Directive::words).collect::<Vec<_>>().concat()[..] {
        ["off" | "default", ..] | [_, "off"] => Ok(None),
        [original, new] => read_replacement(&mut steps, place, original, new).map(Some),
        _ => Err(SnippetError::Syntax("it needs the original and its replacement")),
    }
}

fn read_replacement(
    steps: &mut Steps<'_>,
    place: Place,
    original: &str,
    new: &str,
) -> Result<Replacement, SnippetError> {
    let original = match (original.strip_prefix("~*"), original.strip_prefix('~')) {
        (Some(pattern), _) => Original::Pattern(steps.pattern(pattern, true)?),
        (_, Some(pattern)) => Original::Pattern(steps.pattern(pattern, place == Place::CookieDomain)?),
        _ => Original::Text(steps.variables.value(original)?),
    };
    Ok(Replacement { place, original, new: steps.variables.value(new)? })
}

/// Returns the argument of the first `default_type`.
fn default_type(directives: &[Directive]) -> Option<&str> {
    directives.iter().find_map(|directive| match directive.words()[..] {
        ["default_type", kind] => Some(kind),
        _ => None,
    })
}

impl Reader<'_> {
    fn block(
        &mut self,
        directives: &[Directive],
        scope: Scope,
        outer_type: Option<&str>,
    ) -> Result<Snippet, SnippetError> {
        let mut snippet = Snippet::default();
        let media_type = default_type(directives).or(outer_type);
        let mut addresses = Vec::new();
        for directive in directives {
            match (&directive.words()[..], &directive.block, scope) {
                (["if", ..], Some(inner), _) => {
                    snippet.steps.push(self.conditional(directive, inner, scope, media_type)?)
                }
                (["location", ..], Some(_), Scope::Server | Scope::Path) => {
                    snippet.locations.extend(self.location(directive, media_type)?);
                }
                (["return" | "rewrite" | "set" | "break", ..], None, _) => {
                    snippet.steps.push(self.step(directive, scope, media_type)?);
                }
                ([verb @ ("allow" | "deny"), range], None, Scope::Server | Scope::Path | Scope::Location) => {
                    addresses
                        .push((*verb == "allow", networks(range).ok_or_else(|| directive.unsupported())?));
                }
                (["default_type", _], None, _) => {}
                _ => self.setting(directive, scope, &mut snippet)?,
            }
        }
        snippet.lists_addresses = !addresses.is_empty();
        (snippet.allowed, snippet.denied) = allowed_and_denied(&addresses)?;
        Ok(snippet)
    }

    fn step(
        &mut self,
        directive: &Directive,
        scope: Scope,
        media_type: Option<&str>,
    ) -> Result<Step, SnippetError> {
        let step = self.steps.step(directive, media_type)?;
        let is_supported = match (&step, scope) {
            (Step::Rewrite { .. } | Step::Break, Scope::Authorization) => false,
            // nginx would serve a file.
            (Step::Rewrite { end: RewriteEnd::Break, .. } | Step::Break, Scope::Location) => false,
            _ => true,
        };
        if is_supported { Ok(step) } else { Err(directive.unsupported()) }
    }

    fn conditional(
        &mut self,
        directive: &Directive,
        inner: &[Directive],
        scope: Scope,
        media_type: Option<&str>,
    ) -> Result<Step, SnippetError> {
        let condition = self.steps.condition(directive)?;
        let Snippet { steps, headers, .. } = self.block(inner, scope, media_type)?;
        let is_conditional = |directive: &&Directive| {
            let words = directive.words();
            matches!(words[0], "return" | "rewrite" | "set" | "break")
                || headers::side(words[0]) == Some(Side::Response)
                || needless::is_reported(&words).is_some()
        };
        match inner.iter().find(|directive| !is_conditional(directive)) {
            Some(other) => Err(other.unsupported()),
            // There, the path is that of nginx's subrequest.
            None if scope == Scope::Authorization && condition.subject.is_none() => {
                Err(directive.unsupported())
            }
            None => Ok(Step::If { condition, steps, headers }),
        }
    }

    fn setting(
        &mut self,
        directive: &Directive,
        scope: Scope,
        snippet: &mut Snippet,
    ) -> Result<(), SnippetError> {
        let words = directive.words();
        if let Some(side) = headers::side(words[0]).filter(|_| directive.block.is_none()) {
            return self.header(&words, side, scope, snippet);
        }
        let mut replace = |place, original, new| read_replacement(&mut self.steps, place, original, new);
        match (&words[..], scope) {
            (["proxy_redirect", original, new], Scope::Path) => {
                snippet.replacements.push(replace(Place::Redirect, original, new)?)
            }
            (["proxy_cookie_path", original, new], Scope::Path) => {
                snippet.replacements.push(replace(Place::CookiePath, original, new)?);
            }
            (["proxy_cookie_domain", original, new], Scope::Path) => {
                snippet.replacements.push(replace(Place::CookieDomain, original, new)?);
            }
            (["proxy_ssl_name" | "grpc_ssl_name", name], Scope::Path | Scope::Server) => {
                snippet.backend_name = Some((*name).to_owned());
            }
            (["satisfy", "any"], Scope::Path) => snippet.is_any = true,
            (["underscores_in_headers", "on"] | ["ignore_invalid_headers", "off"], Scope::Server) => {
                snippet.keeps_unusual_names = true;
            }
            (["internal"], Scope::Location) => snippet.steps.insert(0, refusal(404)),
            _ if needless::is_reported(&words).ok_or_else(|| directive.unsupported())? => {
                self.ignored.push(words[0].into())
            }
            _ => {}
        }
        Ok(())
    }

    fn header(
        &mut self,
        words: &[&str],
        side: Side,
        scope: Scope,
        snippet: &mut Snippet,
    ) -> Result<(), SnippetError> {
        let (before, of_request) = (snippet.headers.count(), snippet.headers.request.len());
        let result = match (side, scope) {
            (Side::Proxied, Scope::Server) => Err(SnippetError::Unsupported(words[0].into())),
            _ => headers::add(words, self.steps.variables, &mut snippet.headers),
        };
        match result {
            // A header that is not added to a response admits nobody.
            Err(_)
                if matches!(words[0], "add_header" | "expires")
                    || (side, scope) == (Side::Proxied, Scope::Server) =>
            {
                self.ignored.push(words[..words.len().min(2)].join(" "));
            }
            result => result?,
        }
        self.headers += snippet.headers.count() - before;
        if side == Side::Request && scope != Scope::Authorization {
            let cleared = snippet.headers.request.extract_if(of_request.., |(_, value)| value.is_empty());
            snippet.cleared.extend(cleared.map(|(name, _)| name));
        }
        Ok(headers::within_limit(self.headers)?)
    }

    /// A location with an unsupported directive refuses only its own requests.
    fn location(
        &mut self,
        directive: &Directive,
        media_type: Option<&str>,
    ) -> Result<Option<SnippetLocation>, SnippetError> {
        let joined = directive.words()[1..].concat();
        let modifiers = [
            ("=", Modifier::Exact),
            ("^~", Modifier::Preferred),
            ("~*", Modifier::Regex),
            ("~", Modifier::Regex),
        ];
        let found = modifiers.into_iter().find(|(sign, _)| joined.starts_with(sign));
        let (sign, modifier) = found.unwrap_or(("", Modifier::Prefix));
        let text = &joined[sign.len()..];
        let path = match modifier {
            _ if directive.words.len() > 2 + usize::from(found.is_some()) => {
                return Err(directive.unsupported());
            }
            // Only `error_page` leads there.
            Modifier::Prefix if text.starts_with('@') => return Ok(None),
            Modifier::Regex => PathMatch::Location(self.steps.pattern(text, sign == "~*")?),
            Modifier::Exact => PathMatch::Exact(path::of_rule(text)?),
            Modifier::Prefix | Modifier::Preferred => PathMatch::StartsWith(path::of_rule(text)?),
        };
        let body = self.block(directive.inner(), Scope::Location, media_type);
        let is_closed = body.is_err();
        let body = body.unwrap_or_else(|error| {
            let message =
                format!("In the location {} of a snippet, {error}. Its requests get 503", quoted(text));
            self.warnings.push(("RequestsRefused", message));
            Snippet { steps: vec![refusal(503)], ..Snippet::default() }
        });
        Ok(Some(SnippetLocation { modifier, text: text.to_owned(), path, body, is_closed }))
    }

    /// Turns the locations within a path's location into its first steps.
    fn nest_locations(&mut self, snippet: &mut Snippet) -> Result<(), SnippetError> {
        let mut locations = std::mem::take(&mut snippet.locations);
        locations.sort_by_key(|location| {
            Reverse((
                location.modifier,
                if location.modifier == Modifier::Regex { 0 } else { location.text.len() },
            ))
        });
        for SnippetLocation { modifier, text, path, body, .. } in locations.into_iter().rev() {
            let end = if modifier == Modifier::Exact { "$" } else { "" };
            let pattern = match path {
                PathMatch::Location(pattern) => pattern,
                _ => self.steps.pattern(&format!("^{}{end}", regex::escape(&text)), false)?,
            };
            let last = refusal(if body.sources().is_some() { 403 } else { 404 });
            let Snippet { mut steps, headers, .. } = body;
            for step in &mut steps {
                if let Step::Rewrite { end: end @ RewriteEnd::Continue, .. } = step {
                    *end = RewriteEnd::Last;
                }
            }
            steps.push(last);
            let condition = Condition { subject: None, test: Test::Matches(pattern), is_negated: false };
            snippet.steps.insert(0, Step::If { condition, steps, headers });
        }
        Ok(())
    }
}

fn networks(word: &str) -> Option<Vec<IpNet>> {
    let words = if word == "all" { vec!["0.0.0.0/0", "::/0"] } else { vec![word] };
    words
        .into_iter()
        .map(|word| word.parse().or_else(|_| word.parse::<IpAddr>().map(IpNet::from)).ok())
        .collect()
}

/// Converts `allow` (true) and `deny`, of which the first that matches decides.
fn allowed_and_denied(rules: &[(bool, Vec<IpNet>)]) -> Result<(Vec<IpNet>, Vec<IpNet>), SnippetError> {
    let (mut allowed, mut denied) = (Vec::<IpNet>::new(), Vec::new());
    for (is_allowed, networks) in rules {
        let overlaps = |a: &IpNet| networks.iter().any(|b| a.contains(b) || b.contains(a));
        match (is_allowed, networks.len() > 1) {
            (true, true) => break,
            (false, true) if allowed.is_empty() => return Ok((allowed, networks.clone())),
            (false, true) => return Ok((allowed, denied)),
            (true, false) => allowed.extend(networks),
            (false, false) if allowed.iter().any(overlaps) => {
                return Err(SnippetError::Syntax("a deny overlaps an earlier allow"));
            }
            (false, false) => denied.extend(networks),
        }
    }
    Ok((Vec::new(), denied))
}
