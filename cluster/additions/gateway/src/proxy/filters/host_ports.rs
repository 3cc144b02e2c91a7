//! Requests that arrive through the host of a local cluster, where each listener has another port.

use crate::config::HostPorts;
use crate::proxy::exchange::Target;
use http::{HeaderMap, HeaderValue, header, uri::Authority};

/// Returns whether browsers resolve this name to their own machine (RFC 6761, section 6.3).
pub fn is_localhost(host: &str) -> bool {
    host.rsplit('.').next() == Some("localhost")
}

fn usual_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

/// Returns the host port of the request's listener, if the request names it. Clients in the cluster do not.
pub fn used_by(target: &Target, ports: &HostPorts) -> Option<u16> {
    let host_port = *ports.get(&target.origin.port)?;
    let named = Authority::try_from(target.authority.as_bytes()).ok()?.port_u16();
    (named.unwrap_or(usual_port(target.origin.is_https)) == host_port).then_some(host_port)
}

/// Leads a redirect to the host port of the listener that it names.
pub fn correct_location(headers: &mut HeaderMap, target: &Target, ports: &HostPorts) {
    if let Some(location) = headers.get(header::LOCATION).and_then(|old| corrected(old, target, ports)) {
        headers.insert(header::LOCATION, location);
    }
}

fn corrected(location: &HeaderValue, target: &Target, ports: &HostPorts) -> Option<HeaderValue> {
    let (scheme, rest) = location.to_str().ok()?.split_once("://")?;
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let authority = Authority::try_from(authority).ok().filter(|_| !authority.contains('@'))?;
    let host = authority.host();
    let is_own = host.trim_start_matches("www.") == target.host.trim_start_matches("www.")
        || host.ends_with(".localhost");
    let port = authority.port_u16().unwrap_or(usual_port(scheme == "https"));
    if !is_own || !matches!(scheme, "http" | "https") || port == target.origin.port {
        return None;
    }
    let host_port = ports.get(&port).filter(|host_port| **host_port != port)?;
    format!("{scheme}://{host}:{host_port}{rest}").try_into().ok()
}
