//! Secrets of bootstrap tokens, with which nodes and servers join the cluster.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;

/// Returns a field of the token as text.
pub(crate) fn field<'a>(token: &'a Secret, name: &str) -> Option<&'a str> {
    std::str::from_utf8(&token.data.as_ref()?.get(name)?.0).ok()
}

/// Returns when the token expires; `None` if never. A token whose time cannot be parsed counts as expired: it is not
/// accepted either.
pub(crate) fn expiration(token: &Secret) -> Option<Timestamp> {
    token.data.as_ref()?.get("expiration")?;
    let parsed = field(token, "expiration").and_then(|text| text.parse().ok());
    Some(parsed.unwrap_or(Timestamp::UNIX_EPOCH))
}
