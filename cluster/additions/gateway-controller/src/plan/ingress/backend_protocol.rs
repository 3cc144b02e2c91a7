//! The annotations for the protocol towards backends, and for its TLS.

use super::annotations::{Annotations, Effect, one_of};
use crate::plan::references::{CA_KEY, PRIVATE_KEY, text};
use gateway::{
    certificates::bundle,
    config::{Trust, UpstreamTls},
    text::quoted,
};

/// Values of `backend-protocol` with their flags: HTTP/2, TLS.
const PROTOCOLS: [(&str, (bool, bool)); 5] = [
    ("HTTP", (false, false)),
    ("AUTO_HTTP", (false, false)),
    ("HTTPS", (false, true)),
    ("GRPC", (true, false)),
    ("GRPCS", (true, true)),
];
/// Server names that stand for the host of the Ingress.
const HOST_VARIABLES: [&str; 4] = ["$host", "$http_host", "$best_http_host", "$server_name"];

#[derive(Default)]
pub struct Protocol {
    pub is_http2: bool,
    /// An empty server name stands for that of the backend.
    tls: Option<UpstreamTls>,
}

impl Protocol {
    /// TLS is not verified, which is the default of ingress-nginx for backends and authorization servers.
    pub fn new(is_http2: bool, has_tls: bool) -> Self {
        let server_name = String::new();
        let tls =
            UpstreamTls { server_name, trust: Trust::Anyone, names: vec![], uris: vec![], identity: None };
        Self { is_http2, tls: has_tls.then_some(tls) }
    }

    /// `snippet_name` is the `proxy_ssl_name` of a snippet.
    pub fn read(a: &mut Annotations<'_>, snippet_name: Option<&str>) -> Self {
        let (is_http2, has_tls) =
            match a.peek("backend-protocol").is_some_and(|name| name.eq_ignore_ascii_case("FCGI")) {
                true => a.require("backend-protocol", one_of(&PROTOCOLS)),
                false => a.read("backend-protocol", one_of(&PROTOCOLS)),
            }
            .unwrap_or_default();
        let is_name = |name: &str| {
            HOST_VARIABLES.contains(&name)
                || api::formats::names::subdomain(&name.to_ascii_lowercase()).is_empty()
        };
        let name = a.read("proxy-ssl-name", |name| {
            is_name(name).then_some(name).ok_or_else(|| format!("{} is not a host name", quoted(name)))
        });
        let switch = || one_of(&[("on", true), ("off", false)]);
        a.read("proxy-ssl-server-name", switch());
        let is_usable = a.has("proxy-ssl-secret") || a.peek("proxy-ssl-verify") == Some("off");
        let verifies = is_usable && a.require("proxy-ssl-verify", switch()).unwrap_or(false);
        let lookup = a.scope.lookup;
        let credentials = a.secret("proxy-ssl-secret", Effect::Closes, |secret| {
            let authorities =
                verifies.then(|| bundle(&text(secret, CA_KEY)).map_err(|error| format!("{CA_KEY}: {error}")));
            let identity = (!text(secret, PRIVATE_KEY).is_empty()).then(|| lookup.certificate(secret));
            Ok((authorities.transpose()?, identity.transpose()?))
        });
        let mut protocol = Self::new(is_http2, has_tls);
        if let Some(tls) = &mut protocol.tls {
            let (authorities, identity) = credentials.unwrap_or_default();
            tls.server_name =
                name.or(snippet_name.filter(|name| is_name(name))).unwrap_or_default().to_owned();
            tls.trust = authorities.map_or(Trust::Anyone, |pem| Trust::Cas(pem.into()));
            tls.identity = identity.map(|certificate| certificate.pair.clone());
        }
        protocol
    }

    /// Replaces a variable in the server name by the key of a host, unless that is a wildcard.
    pub fn set_host(&mut self, host: &str) {
        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.server_name.starts_with('$')) {
            tls.server_name = if host.starts_with('.') { "" } else { host }.to_owned();
        }
    }

    /// Returns the TLS settings for the backend with this DNS name.
    pub fn tls(&self, backend: &str) -> Option<UpstreamTls> {
        let mut tls = self.tls.clone()?;
        if tls.server_name.is_empty() {
            backend.clone_into(&mut tls.server_name);
        }
        Some(tls)
    }
}
