//! The annotations that choose among backends and endpoints: canaries, sessions and retries.

use super::annotations::{Annotations, number, one_of};
use gateway::{
    config::{Retry, RetryConditions, Session, ValueMatch},
    pattern::Pattern,
    text::{Name, Value, quoted},
};

const TRIES: u32 = 3;
const MOST_TRIES: u32 = 20;

pub struct Canary {
    pub weight: u32,
    pub total: u32,
    /// Header matches in the order of precedence, and whether each leads to the canary.
    pub overrides: Vec<(Name, ValueMatch, bool)>,
}

pub fn canary(a: &mut Annotations<'_>) -> Canary {
    let mut overrides = Vec::new();
    let choices = [("always", true), ("never", false)];
    if let Some(header) = a.read("canary-by-header", Name::new) {
        let exact = a.read("canary-by-header-value", |value| Ok(ValueMatch::Exact(value.to_owned())));
        match exact.or(a.read("canary-by-header-pattern", Pattern::new).map(ValueMatch::Regex)) {
            Some(value) => overrides.push((header, value, true)),
            None => overrides
                .extend(choices.map(|(word, to)| (header.clone(), ValueMatch::Exact(word.into()), to))),
        }
    }
    let by_cookie = a.read("canary-by-cookie", |cookie| {
        let choice = |(word, to_canary): (&str, bool)| {
            let pattern = Pattern::new(&format!("(?:^|; *){}={word}(?:;|$)", regex::escape(cookie)))?;
            Ok((Name::new("cookie")?, ValueMatch::Regex(pattern), to_canary))
        };
        choices.into_iter().map(choice).collect::<Result<Vec<_>, String>>()
    });
    overrides.extend(by_cookie.into_iter().flatten());
    let total = a.read("canary-weight-total", number).unwrap_or(100).max(1);
    Canary { weight: a.read("canary-weight", number).unwrap_or(0).min(total), total, overrides }
}

/// Returns the session without the path of its cookie, and that path if it is given.
pub fn session<'a>(a: &mut Annotations<'a>) -> Option<(Session, Option<&'a str>)> {
    a.read("affinity", one_of(&[("cookie", ())]))?;
    a.read("affinity-mode", one_of(&[("balanced", ()), ("persistent", ())]));
    a.read("affinity-canary-behavior", one_of(&[("sticky", ())]));
    a.flag("session-cookie-change-on-failure");
    let name = a.read("session-cookie-name", Name::new).or_else(|| Name::new("INGRESSCOOKIE").ok())?;
    let max_age = a.read("session-cookie-max-age", number);
    let expires = a.read("session-cookie-expires", number);
    let mut text = |name| a.read(name, |text| Value::new(text).map(|_| text));
    let path = text("session-cookie-path");
    let attributes = [
        Some("HttpOnly".to_owned()),
        text("session-cookie-domain").map(|domain| format!("Domain={domain}")),
        text("session-cookie-samesite").map(|mode| format!("SameSite={mode}")),
        max_age.or(expires).map(|seconds| format!("Max-Age={seconds}")),
        a.flag("session-cookie-secure").filter(|is| *is).map(|_| "Secure".to_owned()),
    ];
    let cookie = attributes.into_iter().flatten().collect::<Vec<_>>().join("; ");
    Some((Session { name, cookie: Some(cookie), lifetime_seconds: None }, path))
}

/// Returns `None` if the proxy's own failover does the same.
pub fn retry(a: &mut Annotations<'_>, has_read_timeout: bool) -> Option<Retry> {
    let given = a.read("proxy-next-upstream", conditions);
    let tries = a.read("proxy-next-upstream-tries", |text| match number(text)? {
        0 => Ok(MOST_TRIES),
        tries @ ..=MOST_TRIES => Ok(tries),
        tries => Err(format!("it is {tries}, the limit is {MOST_TRIES}")),
    });
    let seconds = a.read("proxy-next-upstream-timeout", number).filter(|seconds| *seconds > 0);
    if given.is_none() && tries.is_none() && seconds.is_none() && !has_read_timeout {
        return None;
    }
    let (mut only, codes) = given.or_else(|| conditions("error timeout").ok())?;
    only.within_ms = seconds.map(|seconds| u64::from(seconds) * 1000);
    Some(Retry { attempts: tries.unwrap_or(TRIES) - 1, codes, backoff_ms: 0, only: Some(only) })
}

fn conditions(text: &str) -> Result<(RetryConditions, Vec<u16>), String> {
    let mut only = RetryConditions { errors: false, timeouts: false, non_idempotent: false, within_ms: None };
    let mut codes = Vec::new();
    for word in text.split_whitespace() {
        match (word, word.strip_prefix("http_").and_then(|code| code.parse().ok())) {
            ("error" | "invalid_header", _) => only.errors = true,
            ("timeout", _) => only.timeouts = true,
            ("non_idempotent", _) => only.non_idempotent = true,
            ("off", _) => {}
            (_, Some(code @ (403 | 404 | 429 | 500 | 502..=504))) => codes.push(code),
            _ => return Err(format!("{} is not a condition of proxy_next_upstream", quoted(word))),
        }
    }
    Ok((only, codes))
}
