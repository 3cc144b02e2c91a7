//! Proxy settings of the environment, by the rules of Go's `x/net/http/httpproxy`, which Kubernetes follows.

use std::net::IpAddr;

use base::Secret;
use ipnet::IpNet;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::Url;

use crate::error::HttpsError;
use crate::url::redact_password;

/// Characters that would end the login of a URL.
const ENDS_LOGIN: &AsciiSet = &CONTROLS.add(b'/').add(b'\\').add(b'?').add(b'#').add(b'@');

/// The proxies for `https` and `http` URLs, and their exceptions.
#[derive(Clone, Debug)]
pub struct Proxies {
    /// The URLs may contain passwords.
    https: Option<Secret<Url>>,
    http: Option<Secret<Url>>,
    /// Entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
    /// The proxy is not from the environment.
    is_explicit: bool,
}

impl Proxies {
    /// Reads `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`, or their names in lower case. `instead`: a proxy that
    /// replaces those of the variables. It is used for local addresses, too: the nodes of a local cluster reach the host so.
    ///
    /// # Errors
    /// A proxy is not an HTTP or HTTPS URL.
    pub fn from_environment(instead: Option<&str>) -> Result<Proxies, HttpsError> {
        Self::from_variables(instead, |name| std::env::var(name).ok())
    }

    /// Like [`Proxies::from_environment`], with the variables that `get` returns.
    ///
    /// # Errors
    /// A proxy is not an HTTP or HTTPS URL.
    pub fn from_variables(
        instead: Option<&str>,
        get: impl Fn(&str) -> Option<String>,
    ) -> Result<Proxies, HttpsError> {
        let variable = |name: &str| {
            [name, &name.to_lowercase()].into_iter().filter_map(&get).find(|value| !value.is_empty())
        };
        let proxy = |name: &str| match (instead, variable(name)) {
            (Some(text), _) => parse("proxy", text).map(Some),
            (None, Some(text)) => parse(name, &text).map(Some),
            // Go ignores it, and it is often for SOCKS.
            (None, None) => Ok(variable("ALL_PROXY").and_then(|text| parse("ALL_PROXY", &text).ok())),
        };
        let exceptions = variable("NO_PROXY").unwrap_or_default().to_lowercase();
        let exceptions =
            exceptions.split(',').map(|entry| entry.trim().to_owned()).filter(|entry| !entry.is_empty());
        Ok(Proxies {
            https: proxy("HTTPS_PROXY")?.map(Secret::new),
            http: proxy("HTTP_PROXY")?.map(Secret::new),
            exceptions: exceptions.collect(),
            is_explicit: instead.is_some(),
        })
    }

    /// Returns the proxy for a URL; `None` for a direct connection.
    pub fn for_url(&self, url: &Url) -> Option<&Url> {
        let proxy = if url.scheme() == "https" { self.https.as_ref() } else { self.http.as_ref() }?.expose();
        let host = url.host_str()?.trim_matches(['[', ']']);
        let port = url.port_or_known_default()?;
        // A proxy would reach its own machine at such an address.
        let is_local = match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            Ok(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_link_local(),
            Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unicast_link_local(),
            Err(_) => host == "localhost",
        };
        ((self.is_explicit || !is_local)
            && !self.exceptions.iter().any(|entry| is_exception(entry, host, port)))
        .then_some(proxy)
    }

    /// Returns the setting for a client of reqwest. It replaces reqwest's own reading of the environment.
    pub fn into_reqwest(self) -> reqwest::Proxy {
        reqwest::Proxy::custom(move |url| self.for_url(url).cloned())
    }
}

fn parse(name: &str, text: &str) -> Result<Url, HttpsError> {
    let has_scheme = |(scheme, _): &(&str, &str)| scheme.chars().all(char::is_alphanumeric);
    let (scheme, rest) = text.split_once("://").filter(has_scheme).unwrap_or(("http", text));
    // A login is often written without escapes, as in `DOMAIN\user`. Its parts must not be taken for the host, or be shown.
    let text = match rest.rsplit_once('@') {
        Some((login, host)) => format!("{scheme}://{}@{host}", utf8_percent_encode(login, ENDS_LOGIN)),
        None => format!("{scheme}://{rest}"),
    };
    let invalid = || {
        HttpsError::Invalid(format!(
            "invalid {name} {:?}: must be like http://HOST:PORT",
            redact_password(&text)
        ))
    };
    Url::parse(&text).ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(invalid)
}

/// `entry`: `*`, a network, or an address or domain with an optional port. `.DOMAIN` and `*.DOMAIN` match only subdomains.
fn is_exception(entry: &str, host: &str, port: u16) -> bool {
    let ip = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry.parse::<IpNet>().or_else(|_| entry.parse::<IpAddr>().map(IpNet::from)) {
        return ip.is_some_and(|ip| network.contains(&ip));
    }
    let (name, wanted_port) = entry.rsplit_once(':').unwrap_or((entry, ""));
    let name = name.trim_matches(['[', ']']);
    let has_name = match (ip, name.trim_start_matches('*')) {
        (Some(ip), _) => name.parse() == Ok(ip),
        (None, suffix) if suffix.starts_with('.') => host.ends_with(suffix),
        (None, _) => host == name || host.ends_with(&format!(".{name}")),
    };
    entry == "*" || (has_name && (wanted_port.is_empty() || wanted_port.parse() == Ok(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(instead: Option<&str>, variables: &[(&str, &str)]) -> Result<Proxies, HttpsError> {
        Proxies::from_variables(instead, |name| {
            variables.iter().find(|v| v.0 == name).map(|v| v.1.to_owned())
        })
    }

    #[test]
    fn exceptions_follow_the_rules_of_go() {
        for (exceptions, url, is_direct) in [
            ("", "https://a.example", false),
            ("", "https://localhost:1", true),
            ("", "https://127.0.0.2", true),
            ("", "https://[::1]", true),
            ("", "https://169.254.1.1", true),
            ("*", "https://192.0.2.1", true),
            ("x, A.example", "https://a.example", true),
            ("a.example", "https://b.a.example", true),
            ("a.example", "https://ba.example", false),
            (".a.example", "https://a.example", false),
            ("*.a.example", "https://b.a.example", true),
            ("a.example:443", "https://a.example", true),
            ("a.example:443", "https://a.example:8443", false),
            ("10.0.0.0/8", "https://10.1.2.3:5", true),
            ("10.0.0.0/8", "https://11.1.2.3", false),
            ("2.3", "https://10.1.2.3", false),
            ("192.0.2.1:5", "https://192.0.2.1:5", true),
            ("fd00::1", "https://[fd00:0::1]", true),
            ("[fd00::1]:5", "https://[fd00::1]:5", true),
            ("[fd00::1]:5", "https://[fd00::1]:6", false),
        ] {
            let proxies = proxies(None, &[("https_proxy", "p:3128"), ("NO_PROXY", exceptions)]).unwrap();
            assert_eq!(proxies.for_url(&url.parse().unwrap()).is_none(), is_direct, "{exceptions} {url}");
        }
    }

    #[test]
    fn an_explicit_proxy_has_only_the_listed_exceptions() {
        let proxies = proxies(Some("http://p"), &[("NO_PROXY", "mirror")]).unwrap();
        let is_proxied = |url: &str| proxies.for_url(&url.parse().unwrap()).is_some();
        assert_eq!(
            ["https://a", "http://127.0.0.1:5000", "https://mirror"].map(is_proxied),
            [true, true, false]
        );
    }

    #[test]
    fn a_login_needs_no_escapes_and_is_never_shown() {
        for (text, login) in [
            (r"http://corp\joe:a%40b@p:1", "corp%5Cjoe:a%40b"),
            ("http://bob:123#a@p:1", "bob:123%23a"),
            ("jane:p@s://w?@p:1", "jane:p%40s%3A%2F%2Fw%3F"),
        ] {
            assert_eq!(parse("proxy", text).unwrap().as_str(), format!("http://{login}@p:1/"));
            let error = parse("proxy", &format!("{text}x")).unwrap_err().to_string();
            assert!(error.contains(":xxxxx@p:1x"), "{error}");
        }
    }

    #[test]
    fn the_scheme_selects_the_variable() {
        let select = |variables: &[(&str, &str)], url: &str| {
            proxies(None, variables).unwrap().for_url(&url.parse().unwrap()).map(ToString::to_string)
        };
        assert_eq!(select(&[("HTTP_PROXY", "p:1")], "https://a"), None);
        assert_eq!(select(&[("HTTP_PROXY", "p:1"), ("http_proxy", "q")], "http://a").unwrap(), "http://p:1/");
        assert_eq!(select(&[("ALL_PROXY", "p:1")], "https://a").unwrap(), "http://p:1/");
        let error = proxies(None, &[("HTTPS_PROXY", "socks5://u:secret@p")]).unwrap_err().to_string();
        assert_eq!(error, "invalid HTTPS_PROXY \"socks5://u:xxxxx@p\": must be like http://HOST:PORT");
    }
}
