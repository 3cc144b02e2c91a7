//! The way to a server: directly, or through a proxy.

use anyhow::{Context, Result};
use https::{Proxies, Url, redact_password};

pub(crate) const PROXY_URL: &str = "proxy-url";

#[derive(Clone)]
pub(crate) struct Route {
    pub server: Url,
    pub proxy: Option<Proxy>,
    /// Name that certificates must have, instead of the host.
    pub tls_server_name: Option<String>,
}

impl Route {
    pub fn direct(server: Url) -> Self {
        Self { server, proxy: None, tls_server_name: None }
    }
}

#[derive(Clone)]
pub(crate) struct Proxy {
    /// May have a password.
    pub url: Url,
    /// The field or variable that names it.
    pub setting: &'static str,
}

/// Returns the proxy of the field `proxy-url`, or else that of the environment. `NO_PROXY` applies only to the latter.
pub(crate) fn select_proxy(field: Option<&str>, server: &Url) -> Result<Option<Proxy>> {
    if let Some(text) = field {
        return parse(PROXY_URL, text).map(Some);
    }
    let name = if server.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    match variable(name) {
        Some(text) if !is_exempt(server)? => {
            let scheme = if text.contains("://") { "" } else { "http://" };
            parse(name, &format!("{scheme}{text}")).map(Some)
        }
        _ => Ok(None),
    }
}

fn variable(name: &str) -> Option<String> {
    let values = [name, &name.to_lowercase()].map(std::env::var);
    values.into_iter().flatten().find(|value| !value.is_empty())
}

/// Returns whether the server is local, or listed in `NO_PROXY`.
fn is_exempt(server: &Url) -> Result<bool> {
    // `Proxies` takes no SOCKS proxy, so it gets a placeholder.
    let proxies = Proxies::from_variables(None, |name| match name {
        "NO_PROXY" => variable(name),
        "ALL_PROXY" => Some("proxy.invalid".to_owned()),
        _ => None,
    })?;
    Ok(proxies.for_url(server).is_none())
}

fn parse(setting: &'static str, text: &str) -> Result<Proxy> {
    let is_usable =
        |url: &Url| matches!(url.scheme(), "http" | "https" | "socks5" | "socks5h") && url.has_host();
    let url = Url::parse(text).ok().filter(is_usable).with_context(|| {
        format!("{setting} {:?} must be a URL with http://, https:// or socks5://", redact_password(text))
    })?;
    Ok(Proxy { url, setting })
}
