//! Bearer tokens of WebSocket clients that cannot set headers (browsers): sent as one of the offered subprotocols,
//! next to at least one real subprotocol.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};

const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Returns the token, if any; fails if it is malformed.
pub(super) fn bearer_token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    let upgrade = headers.get(UPGRADE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !upgrade.eq_ignore_ascii_case("websocket") {
        return Ok(None);
    }
    let (tokens, others): (Vec<_>, Vec<_>) = protocols(headers).partition(|name| name.starts_with(PREFIX));
    let token = match tokens.as_slice() {
        [] => return Ok(None),
        [one] => &one[PREFIX.len()..],
        _ => return Err("multiple base64.bearer.authorization tokens specified"),
    };
    if others.is_empty() {
        return Err("missing additional subprotocol");
    }
    let token = URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    token.map(Some).ok_or("invalid base64.bearer.authorization token encoding")
}

/// Removes the token from the offered subprotocols.
pub(super) fn strip(headers: &mut HeaderMap) {
    if !protocols(headers).any(|name| name.starts_with(PREFIX)) {
        return;
    }
    let kept: Vec<&str> = protocols(headers).filter(|name| !name.starts_with(PREFIX)).collect();
    let value = HeaderValue::from_str(&kept.join(", ")).ok().filter(|value| !value.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(value) = value {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_token_is_read_from_subprotocols() {
        let secret = "base64url.bearer.authorization.k8s.io.c2VjcmV0";
        let table = [
            (vec!["v5.channel.k8s.io".to_owned()], Ok(None), "v5.channel.k8s.io"),
            (vec![format!("v5.channel.k8s.io, {secret}")], Ok(Some("secret")), "v5.channel.k8s.io"),
            (vec![secret.to_owned(), "a,b".to_owned()], Ok(Some("secret")), "a, b"),
            (vec![secret.to_owned()], Err("missing additional subprotocol"), ""),
            (
                vec![format!("a,{secret},{secret}")],
                Err("multiple base64.bearer.authorization tokens specified"),
                "a",
            ),
            (vec![format!("a,{PREFIX}?")], Err("invalid base64.bearer.authorization token encoding"), "a"),
        ];
        for (values, expected, left) in table {
            let mut headers = HeaderMap::new();
            for value in &values {
                headers.append(SEC_WEBSOCKET_PROTOCOL, value.parse().unwrap());
            }
            assert_eq!(bearer_token(&headers), Ok(None), "no WebSocket");
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
            assert_eq!(
                bearer_token(&headers).as_ref().map(Option::as_deref),
                expected.as_ref().copied(),
                "{values:?}"
            );
            strip(&mut headers);
            let found = headers.get(SEC_WEBSOCKET_PROTOCOL).map_or("", |value| value.to_str().unwrap());
            assert_eq!(found, left, "{values:?}");
        }
    }
}
