//! Destination of a `clientConfig`.

use std::time::Duration;

use api::json::Value;
use http::Uri;

use https::{authority, host_and_port, redact_password};

/// Address of a webhook.
#[derive(Debug, PartialEq)]
pub(super) struct Target {
    /// URL in errors.
    pub url: String,
    /// Key of the circuit breaker: the URL without the timeout.
    pub breaker: String,
    /// Value of the `Host` header, with the Service's own port, whatever port its endpoints use.
    pub authority: String,
    /// Name that the certificate must have.
    pub name: String,
    pub port: u16,
    pub is_service: bool,
}

impl Target {
    /// Parses a `clientConfig`. `limit` is added to the query, so that the webhook knows its timeout.
    pub(super) fn from_config(config: &Value, limit: Duration) -> Result<Target, String> {
        let (authority, name, path, port) = match config["url"].as_str() {
            Some(url) => from_url(url)?,
            None => from_service(&config["service"])?,
        };
        let breaker = format!("https://{authority}{path}");
        let seconds = limit.as_secs() + u64::from(limit.subsec_nanos() > 0);
        let url = format!("{breaker}?timeout={seconds}s");
        Ok(Target { url, breaker, authority, name, port, is_service: !config["url"].is_string() })
    }
}

/// Authority, name, path and port.
type Parts = (String, String, String, u16);

fn from_url(url: &str) -> Result<Parts, String> {
    let bad = |why: &str| format!("{:?}: {why}", redact_password(url));
    let uri: Uri = url.parse().map_err(|_| bad("not a URL"))?;
    let (host, port) = host_and_port(&uri).map_err(bad)?;
    let host = host.to_owned();
    let authority = uri.authority().map_or_else(|| authority(&host, port), ToString::to_string);
    Ok((authority, host, clean(uri.path()), port))
}

fn from_service(service: &Value) -> Result<Parts, String> {
    let text = |field: &str| service[field].as_str().unwrap_or_default().to_owned();
    let namespace = text("namespace");
    let name = text("name");
    if name.is_empty() {
        return Err("webhook configuration must have either service or URL".to_owned());
    }
    let port = service["port"].as_u64().unwrap_or(443);
    let port = u16::try_from(port).map_err(|_| format!("invalid port {port}"))?;
    let dns = format!("{name}.{namespace}.svc");
    Ok((authority(&dns, port), dns, clean(&text("path")), port))
}

/// Returns an absolute path without repeated slashes, as Kubernetes sends it. envtest writes URLs like `https://HOST//PATH`.
fn clean(path: &str) -> String {
    let mut letters: Vec<char> = format!("/{path}").chars().collect();
    letters.dedup_by(|next, last| (*last, *next) == ('/', '/'));
    letters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn target_urls_and_hosts_include_ports_and_brackets() {
        let table = [
            (json!({"url": "https://a.b/c"}), "https://a.b/c?timeout=3s", "a.b", "a.b"),
            (json!({"url": "https://a.b//c//d"}), "https://a.b/c/d?timeout=3s", "a.b", "a.b"),
            (json!({"url": "https://a.b:8443"}), "https://a.b:8443/?timeout=3s", "a.b:8443", "a.b"),
            (json!({"url": "https://[::1]:1/x"}), "https://[::1]:1/x?timeout=3s", "[::1]:1", "::1"),
            (
                json!({"service": {"namespace": "n", "name": "s", "path": "/x/y"}}),
                "https://s.n.svc:443/x/y?timeout=3s",
                "s.n.svc:443",
                "s.n.svc",
            ),
            (
                json!({"service": {"namespace": "n", "name": "s", "port": 8443}}),
                "https://s.n.svc:8443/?timeout=3s",
                "s.n.svc:8443",
                "s.n.svc",
            ),
        ];
        for (config, url, authority, name) in table {
            let target = Target::from_config(&config, Duration::from_millis(2500)).unwrap();
            assert_eq!((&*target.url, &*target.authority, &*target.name), (url, authority, name));
            assert_eq!(format!("{}?timeout=3s", target.breaker), target.url);
        }
        for url in
            [None, Some("http://a"), Some("::"), Some("https://u:hunter2@a"), Some("http://u:hunter2@a")]
        {
            let why = Target::from_config(&json!({"url": url}), Duration::from_secs(1)).expect_err("refused");
            assert!(!why.contains("hunter2"), "{why}");
        }
    }
}
