//! Registry endpoints of an image: the mirrors of its registry, then the registry itself. Pure.

use regex::Regex;

use super::address::is_never_a_registry;
use crate::image::name::{ImageName, redact_credentials};
use crate::spec::{HostConfig, Mirror, RegistryConfig};

/// Key of the mirrors, or the certificates, of all registries without their own.
const ALL: &str = "*";

/// A repository on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Host with optional port; determines certificates and credentials.
    pub host: String,
    /// Base URL of repositories, `https://HOST/v2`.
    pub base: String,
    /// Name of the repository on this host.
    pub repository: String,
    /// Original registry, sent to mirrors that serve several registries (`ns` parameter).
    pub registry: Option<String>,
}

impl Endpoint {
    /// Returns the same endpoint with TLS, if it is a plain one of this machine: there, either may be meant.
    pub fn with_local_tls(&self) -> Option<Endpoint> {
        let rest = self.base.strip_prefix("http://").filter(|_| is_local(&self.host))?;
        Some(Endpoint { base: format!("https://{rest}"), ..self.clone() })
    }

    /// Returns the URL of `manifests/REFERENCE` or `blobs/DIGEST`.
    pub fn url(&self, path: &str) -> String {
        let url = format!("{}/{}/{path}", self.base, self.repository);
        match &self.registry {
            Some(registry) => format!("{url}?ns={registry}"),
            None => url,
        }
    }
}

/// Returns the endpoints for an image, in order. An invalid mirror is an error that contains its URL.
pub fn endpoints(cfg: &RegistryConfig, name: &ImageName) -> Result<Vec<Endpoint>, String> {
    let mirrors = cfg.mirrors.get(&name.registry).or_else(|| cfg.mirrors.get(ALL));
    let mut found = Vec::new();
    for mirror in mirrors.into_iter().flatten() {
        found.push(mirror_endpoint(cfg, mirror, name)?);
    }
    if !cfg.only_mirrors || found.is_empty() {
        let host = api_host(&name.registry);
        if is_never_a_registry(host) && settings(cfg, host).is_none() && !is_plain(cfg, host) {
            let reason = "it is not a valid registry address, unless the node's configuration contains it";
            return Err(reason.to_owned());
        }
        found.push(Endpoint {
            host: host.to_owned(),
            base: format!("{}://{host}/v2", scheme(cfg, host)),
            repository: name.repository.clone(),
            registry: None,
        });
    }
    // A mirror may be the registry itself.
    let mut seen = std::collections::HashSet::new();
    found.retain(|endpoint| seen.insert((endpoint.base.clone(), endpoint.repository.clone())));
    Ok(found)
}

fn mirror_endpoint(cfg: &RegistryConfig, mirror: &Mirror, name: &ImageName) -> Result<Endpoint, String> {
    let invalid =
        |reason: &str| format!("mirror {:?} of {}: {reason}", redact_credentials(&mirror.url), name.registry);
    let (scheme, rest) = match mirror.url.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(invalid("only http and https are supported")),
        None => (scheme(cfg, mirror.url.split('/').next().unwrap_or_default()), mirror.url.as_str()),
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if host.is_empty() || host.contains(['@', '?', '#']) {
        return Err(invalid("it must be http(s)://HOST[:PORT][/PATH]"));
    }
    let path = if path.trim_matches('/').is_empty() { "v2" } else { path.trim_matches('/') };
    let host = api_host(host);
    Ok(Endpoint {
        host: host.to_owned(),
        base: format!("{scheme}://{host}/{path}"),
        repository: rewrite(mirror, &name.repository).map_err(|e| invalid(&e))?,
        registry: (host != api_host(&name.registry)).then(|| name.registry.clone()),
    })
}

/// Returns the mirror's name of the repository, according to the first matching rewrite rule.
fn rewrite(mirror: &Mirror, repository: &str) -> Result<String, String> {
    for (text, replacement) in &mirror.rewrites {
        let pattern = pattern(text)?;
        if pattern.is_match(repository) {
            return Ok(pattern.replace_all(repository, replacement).into_owned());
        }
    }
    Ok(repository.to_owned())
}

fn pattern(text: &str) -> Result<Regex, String> {
    Regex::new(text).map_err(|e| format!("rewrite {text:?}: {e}"))
}

fn scheme(cfg: &RegistryConfig, host: &str) -> &'static str {
    if is_plain(cfg, host) { "http" } else { "https" }
}

/// Returns whether a host is accessed over plain HTTP. This machine always is.
pub fn is_plain(cfg: &RegistryConfig, host: &str) -> bool {
    let name = host.split(':').next().unwrap_or(host);
    is_local(host) || cfg.insecure_http.iter().any(|h| h == host || h == name)
}

fn is_local(host: &str) -> bool {
    matches!(host.split(':').next(), Some("localhost" | "127.0.0.1")) || host.starts_with("[::1]")
}

/// Returns the host that serves a registry.
fn api_host(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

/// Returns the settings of a host, configured with or without its port.
pub fn settings<'a>(cfg: &'a RegistryConfig, host: &str) -> Option<&'a HostConfig> {
    let configured = |name: &str| cfg.hosts.get(name);
    let hub = if host == "registry-1.docker.io" { configured("docker.io") } else { None };
    configured(host).or(hub).or_else(|| configured(host.split(':').next()?))
}

/// Returns the certificates for a host that serves a registry: its own, else those of the registry, else those for all hosts.
/// This machine needs no valid certificate, as it needs no TLS.
pub fn tls_settings(cfg: &RegistryConfig, host: &str, registry: &str) -> HostConfig {
    let only_tls = |settings: &HostConfig| {
        Some(HostConfig { auth: None, ..settings.clone() }).filter(|tls| *tls != HostConfig::default())
    };
    let inherited = || settings(cfg, registry).or_else(|| cfg.hosts.get(ALL)).and_then(only_tls);
    let found = settings(cfg, host).and_then(only_tls).or_else(inherited);
    found.unwrap_or(HostConfig { skip_verify: is_local(host), ..HostConfig::default() })
}

/// Checks the mirrors and the credentials.
pub fn check(cfg: &RegistryConfig) -> Result<(), String> {
    for (registry, mirrors) in &cfg.mirrors {
        let name =
            ImageName { registry: registry.clone(), repository: String::new(), tag: None, digest: None };
        for mirror in mirrors {
            mirror_endpoint(cfg, mirror, &name)?;
            mirror.rewrites.iter().try_for_each(|(text, _)| pattern(text).map(drop))?;
        }
    }
    if cfg.hosts.get(ALL).is_some_and(|all| all.auth.is_some()) {
        return Err(format!("configs: {ALL:?}: its `auth` would be sent to every registry: name each host"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(cfg: &RegistryConfig, image: &str) -> Vec<String> {
        let found = endpoints(cfg, &ImageName::parse(image).expect("name")).expect("endpoints");
        found.iter().map(|endpoint| endpoint.url("m")).collect()
    }

    fn mirror(url: &str, rewrites: &[(&str, &str)]) -> Mirror {
        let owned = |(a, b): &(&str, &str)| ((*a).to_owned(), (*b).to_owned());
        Mirror { url: url.to_owned(), rewrites: rewrites.iter().map(owned).collect() }
    }

    #[test]
    fn mirrors_precede_the_registry() {
        let mut cfg = RegistryConfig {
            insecure_http: vec!["reg.lan:5000".into()],
            mirrors: [
                ("docker.io".into(), vec![mirror("https://m.lan", &[]), mirror("http://h:1/v2/hub/", &[])]),
                ("quay.io".into(), vec![mirror("https://m.lan", &[("^org/(.*)", "copy/$1"), ("x", "y")])]),
                ("reg.lan".into(), vec![mirror("https://reg.lan", &[])]),
                ("*".into(), vec![mirror("127.0.0.1:5", &[])]),
            ]
            .into(),
            ..RegistryConfig::default()
        };
        for (image, expected) in [
            (
                "busybox",
                &[
                    "https://m.lan/v2/library/busybox/m?ns=docker.io",
                    "http://h:1/v2/hub/library/busybox/m?ns=docker.io",
                    "https://registry-1.docker.io/v2/library/busybox/m",
                ][..],
            ),
            ("quay.io/org/x", &["https://m.lan/v2/copy/x/m?ns=quay.io", "https://quay.io/v2/org/x/m"]),
            ("quay.io/x", &["https://m.lan/v2/y/m?ns=quay.io", "https://quay.io/v2/x/m"]),
            ("reg.lan/x", &["https://reg.lan/v2/x/m"]),
            ("reg.lan:5000/x", &["http://127.0.0.1:5/v2/x/m?ns=reg.lan:5000", "http://reg.lan:5000/v2/x/m"]),
        ] {
            assert_eq!(urls(&cfg, image), expected, "{image}");
        }
        cfg.only_mirrors = true;
        assert_eq!(urls(&cfg, "quay.io/x"), ["https://m.lan/v2/y/m?ns=quay.io"]);
        cfg.mirrors.clear();
        assert_eq!(urls(&cfg, "localhost/x"), ["http://localhost/v2/x/m"], "there is no mirror");
    }

    #[test]
    fn errors_name_the_invalid_mirror() {
        for bad in [
            mirror("ftp://a", &[]),
            mirror("https://", &[]),
            mirror("https://user:secret@a", &[]),
            mirror("a", &[("(", "")]),
        ] {
            let cfg = RegistryConfig {
                mirrors: [("*".to_owned(), vec![bad.clone()])].into(),
                ..RegistryConfig::default()
            };
            let error = endpoints(&cfg, &ImageName::parse("x").expect("name")).expect_err("refused");
            assert!(
                error.contains(&format!("{:?}", redact_credentials(&bad.url))) && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn link_local_addresses_must_be_configured() {
        let mut cfg = RegistryConfig::default();
        let found =
            |cfg: &RegistryConfig| endpoints(cfg, &ImageName::parse("169.254.169.254/latest").expect("name"));
        assert!(found(&cfg).expect_err("refused").contains("not a valid registry address"));
        cfg.insecure_http.push("169.254.169.254".into());
        assert!(found(&cfg).is_ok(), "the administrator has configured it");
    }
}
