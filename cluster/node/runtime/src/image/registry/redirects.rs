//! Restricts redirects and token service addresses sent by registries: they must not lead to addresses that
//! only this machine can reach (server-side request forgery).

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use super::address::{is_loopback, is_never_a_registry};
use super::hosts;
use super::response::RegistryError;
use crate::spec::RegistryConfig;

/// Subject of a request. It decides whether a registry with TLS may refer to a server without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// A blob or manifest whose digest is known, so that nobody can change it.
    Verified,
    /// A token for which no credentials are sent.
    AnonymousToken,
    /// The manifest of a tag, which decides what the node runs.
    Tag,
    /// A token for which credentials are sent.
    Credentials,
}

/// Checks whether the server at `from` may refer to `to`.
pub fn check(cfg: &RegistryConfig, from: &Url, to: &Url, content: Content) -> Result<(), RegistryError> {
    if from.origin() == to.origin() {
        return Ok(());
    }
    let refuse = |reason: &str| Err(RegistryError::Other(format!("{} is refused: {reason}", origin(to))));
    if is_loopback(&host(to)) && !is_loopback(&host(from)) {
        return refuse("it is an address of this machine");
    }
    if is_never_a_registry(&host(to)) {
        return refuse("it is not a valid registry address");
    }
    if !matches!(to.scheme(), "http" | "https") {
        return refuse("only http and https are supported");
    }
    let is_harmless = match content {
        Content::Verified => true,
        // The registry gets the token, so it must not come from a service of the node's network.
        Content::AnonymousToken => from.host_str() == to.host_str(),
        Content::Tag | Content::Credentials => false,
    };
    if !is_harmless && is_downgrade(cfg, from, to) {
        return refuse(&format!(
            "it is not encrypted: to use it anyway, set --insecure-registry {}",
            host(to)
        ));
    }
    Ok(())
}

/// Returns whether a server that a pod can choose refers to one without TLS, which the node's configuration does not name.
/// Pods can choose servers with TLS, and ports of this machine. The other plain registries are the administrator's.
pub fn is_downgrade(cfg: &RegistryConfig, from: &Url, to: &Url) -> bool {
    let leaves_machine = is_loopback(&host(from)) && !is_loopback(&host(to));
    (from.scheme() == "https" || leaves_machine) && to.scheme() == "http" && !hosts::is_plain(cfg, &host(to))
}

/// Returns whether credentials for `from` may be sent to `to`: it is the same server, or has TLS and the same name or a
/// subdomain of it.
pub fn is_same_service(from: &Url, to: &Url) -> bool {
    let prefix = to.host_str().zip(from.host_str()).and_then(|(to, from)| to.strip_suffix(from));
    let is_below = prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'));
    from.origin() == to.origin() || (is_below && to.scheme() == "https")
}

/// Returns the host, with the port if the URL contains one.
pub fn host(url: &Url) -> String {
    let name = url.host_str().unwrap_or_default();
    url.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"))
}

/// Returns the part of a URL that errors show. The rest may contain a signature.
pub fn origin(url: &Url) -> String {
    format!("{}://{}", url.scheme(), host(url))
}

/// Resolver that refuses this machine's and link-local addresses for one name. Without TLS, no certificate keeps a name
/// from leading there. Other names are those of proxies.
pub struct RestrictedResolver(pub String);

impl Resolve for RestrictedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let is_restricted = name.as_str() == self.0;
        Box::pin(async move {
            let addresses = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            let mut texts = addresses.iter().map(ToString::to_string);
            if is_restricted && texts.any(|text| is_loopback(&text) || is_never_a_registry(&text)) {
                let name = name.as_str();
                return Err(
                    format!("{name} has a local address: to use it, set --insecure-registry {name}").into()
                );
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(cfg: &RegistryConfig, from: &Url, to: &Url, content: Content) -> String {
        check(cfg, from, to, content).err().map(|error| format!("{error:?}")).unwrap_or_default()
    }

    #[test]
    fn credentials_stay_within_a_service() {
        for (to, expected) in [
            ("http://reg.example/b", true),
            ("https://reg.example:5000/", true),
            ("https://eu.reg.example/", true),
            ("http://reg.example:9000/", false),
            ("https://otherreg.example/", false),
            ("https://example/", false),
        ] {
            let url = |text: &str| Url::parse(text).expect(text);
            assert_eq!(is_same_service(&url("http://reg.example/a"), &url(to)), expected, "{to}");
        }
    }

    #[tokio::test]
    async fn a_restricted_name_must_not_have_a_local_address() {
        for (restricted, is_resolved) in [("localhost", false), ("blobs.example", true)] {
            let found =
                RestrictedResolver(restricted.into()).resolve("localhost".parse().expect("name")).await;
            assert_eq!(found.is_ok(), is_resolved, "{restricted}");
        }
    }

    #[test]
    fn redirects_are_restricted_to_registries() {
        let cfg = RegistryConfig { insecure_http: vec!["blobs.lan".into()], ..RegistryConfig::default() };
        for (from, to, expected) in [
            ("https://reg.example/v2/a", "https://cdn.example/a", ""),
            ("https://reg.example/v2/a", "https://10.0.0.9/a", ""),
            ("https://reg.example/v2/a", "http://blobs.lan:80/a", ""),
            ("http://127.0.0.1:5000/v2/a", "http://localhost:5001/a", ""),
            ("http://m.lan:1/v2/a", "http://m.lan:1/b", ""),
            ("https://reg.example/v2/a", "http://cdn.example/a", "not encrypted"),
            ("http://m.lan:1/v2/a", "http://m.lan:2/b", ""),
            ("http://127.0.0.1:5000/v2/a", "http://10.0.0.5/a", "not encrypted"),
            ("https://reg.example/v2/a", "http://100.100.100.200/a", "not a valid registry address"),
            ("https://reg.example/v2/a", "http://[fd00:ec2::254]/a", "not a valid registry address"),
            ("https://reg.example/v2/a", "https://127.0.0.1:10250/pods", "address of this machine"),
            ("https://reg.example/v2/a", "https://localhost/", "address of this machine"),
            ("https://reg.example/v2/a", "https://x.localhost./", "address of this machine"),
            ("https://reg.example/v2/a", "http://0x7f.1/", "address of this machine"),
            ("https://reg.example/v2/a", "http://[::ffff:127.0.0.1]/", "address of this machine"),
            ("https://reg.example/v2/a", "https://0/", "address of this machine"),
            ("https://reg.example/v2/a", "http://169.254.169.254/latest", "not a valid registry address"),
            ("http://127.0.0.1:5000/v2/a", "http://169.254.169.254/latest", "not a valid registry address"),
            ("http://127.0.0.1:5000/v2/a", "https://[fe80::1]/", "not a valid registry address"),
            ("http://127.0.0.1:5000/v2/a", "ftp://127.0.0.1/", "only http and https"),
        ] {
            let url = |text: &str| Url::parse(text).expect(text);
            let reason = refusal(&cfg, &url(from), &url(to), Content::Tag);
            assert_eq!(refusal(&cfg, &url(from), &url(to), Content::AnonymousToken), reason);
            let for_blob = refusal(&cfg, &url(from), &url(to), Content::Verified);
            assert_eq!(for_blob.is_empty(), matches!(expected, "" | "not encrypted"), "{from} {to}");
            assert!(
                reason.is_empty() == expected.is_empty() && reason.contains(expected),
                "{from} {to}: {reason}"
            );
        }
    }
}
