//! Session persistence. A session is `ENDPOINT.START`: proxies keep no state about it.

use crate::config::{Backend, Rule, Session};
use crate::proxy::{exchange::cookie, state::routing::Routing, upstream::pool::Endpoint};
use http::{HeaderMap, header};
use std::sync::Arc;

/// Returns the backend and endpoint of the request's session, if that has not expired and they still serve.
pub fn resume<'r>(
    routing: &'r Routing,
    rule: &'r Rule,
    request: &HeaderMap,
) -> Option<(&'r Backend, Arc<Endpoint>)> {
    let session = rule.session.as_ref()?;
    let value = match session.cookie {
        None => request.get(&*session.name)?.to_str().ok()?,
        Some(_) => cookie(request, session.name.text())?,
    };
    let (id, start) = value.split_once('.')?;
    let start: u64 = start.parse().ok()?;
    if session.lifetime_seconds.is_some_and(|lifetime| start.saturating_add(lifetime) <= now()) {
        return None;
    }
    rule.backends.iter().find_map(|backend| {
        let pool = routing.pool(backend.upstream?);
        let endpoint = pool.endpoints.iter().find(|endpoint| endpoint.id == id && !endpoint.is_avoided())?;
        Some((backend, endpoint.clone()))
    })
}

pub fn begin(session: &Session, endpoint: &Endpoint, is_tls: bool, response: &mut HeaderMap) {
    let value = format!("{}.{}", endpoint.id, now());
    let (name, value) = match &session.cookie {
        None => ((*session.name).clone(), value),
        Some(attributes) => {
            let secure = if is_tls && !attributes.ends_with("; Secure") { "; Secure" } else { "" };
            (header::SET_COOKIE, format!("{}={value}; {attributes}{secure}", session.name.text()))
        }
    };
    if let Ok(value) = value.try_into() {
        response.append(name, value);
    }
}

fn now() -> u64 {
    jiff::Timestamp::now().as_second().unsigned_abs()
}
