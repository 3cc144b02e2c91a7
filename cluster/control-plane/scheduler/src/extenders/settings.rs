//! Settings of an extender in the configuration, and the HTTP client that they describe.

use https::{Proxies, describe};
use k8s_openapi::ByteString;
use reqwest::{
    Certificate, ClientBuilder, Identity, Url,
    dns::{Addrs, Name, Resolve, Resolving},
};
use serde::Deserialize;
use std::{path::PathBuf, time::Duration};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ExtenderSettings {
    pub(super) url_prefix: String,
    pub(super) filter_verb: String,
    pub(super) prioritize_verb: String,
    pub(super) preempt_verb: String,
    pub(super) bind_verb: String,
    pub(super) weight: u16,
    pub(super) node_cache_capable: bool,
    pub(super) managed_resources: Vec<ManagedResource>,
    pub(super) ignorable: bool,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: TlsSettings,
    http_timeout: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ManagedResource {
    pub name: String,
    pub ignored_by_scheduler: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct TlsSettings {
    insecure: bool,
    server_name: String,
    ca_file: Option<PathBuf>,
    ca_data: Option<ByteString>,
    cert_file: Option<PathBuf>,
    cert_data: Option<ByteString>,
    key_file: Option<PathBuf>,
    key_data: Option<ByteString>,
}

impl ExtenderSettings {
    /// Returns the client, and the URL to put before verbs. Errors and warnings begin with the name of a field.
    pub(super) fn client(&self, warnings: &mut Vec<String>) -> Result<(reqwest::Client, String), String> {
        let url = Url::parse(&self.url_prefix).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = url.ok_or("urlPrefix: must be like http://HOST:PORT/PATH or https://HOST:PORT/PATH")?;
        let timeout = match self.http_timeout.as_str() {
            "" => Duration::ZERO,
            text => api::formats::duration::parse(text).ok_or("httpTimeout: must be a duration like 5s")?,
        };
        let timeout = if timeout.is_zero() { DEFAULT_TIMEOUT } else { timeout };
        let proxies = Proxies::from_environment(None).map_err(|error| format!("urlPrefix: {error}"))?;
        let builder = reqwest::Client::builder().proxy(proxies.into_reqwest()).http1_only().timeout(timeout);
        let mut builder = self.tls(builder, url.scheme() == "https", warnings)?;
        if !self.tls_config.server_name.is_empty() {
            let host = url.host_str().unwrap_or("").trim_matches(['[', ']']).to_owned();
            builder = builder.dns_resolver(FixedHost(host)).no_proxy();
            url.set_host(Some(&self.tls_config.server_name))
                .map_err(|error| format!("tlsConfig.serverName: {error}"))?;
        }
        let client = builder.build().map_err(|error| format!("tlsConfig: {}", describe(&error)))?;
        Ok((client, url.as_str().trim_end_matches('/').to_owned()))
    }

    fn tls(
        &self,
        builder: ClientBuilder,
        is_https: bool,
        warnings: &mut Vec<String>,
    ) -> Result<ClientBuilder, String> {
        let tls = &self.tls_config;
        let invalid = |error: reqwest::Error| format!("tlsConfig: {}", describe(&error));
        let ca = pem("caFile", &tls.ca_file, &tls.ca_data)?;
        // As in kube-scheduler, enableHTTPS without a CA means insecure.
        let is_insecure = tls.insecure || (self.enable_https && ca.is_empty());
        let roots = Certificate::from_pem_bundle(&ca).map_err(invalid)?;
        let mut builder = match (is_https, is_insecure) {
            (true, false) if roots.is_empty() => {
                return Err("tlsConfig: set caFile or caData to a PEM certificate, or insecure".to_owned());
            }
            (true, false) => builder.tls_certs_only(roots),
            _ => builder.tls_danger_accept_invalid_certs(true),
        };
        if is_https && is_insecure {
            warnings.push("tlsConfig: the extender's certificate is not verified: set caFile".to_owned());
        }
        let identity =
            [pem("certFile", &tls.cert_file, &tls.cert_data)?, pem("keyFile", &tls.key_file, &tls.key_data)?];
        if identity.iter().any(|part| !part.is_empty()) {
            builder = builder.identity(Identity::from_pem(&identity.join(&b'\n')).map_err(invalid)?);
        }
        // Redirects are followed, but not from HTTPS to HTTP.
        Ok(builder.https_only(is_https))
    }
}

/// Returns the data, or else the content of the file; empty if neither is set.
fn pem(field: &str, file: &Option<PathBuf>, data: &Option<ByteString>) -> Result<Vec<u8>, String> {
    match (data, file) {
        (Some(data), _) => Ok(data.0.clone()),
        (None, Some(path)) => std::fs::read(path)
            .map(base::config_file::to_text)
            .map(String::into_bytes)
            .map_err(|error| format!("tlsConfig.{field}: {}: {error}", path.display())),
        (None, None) => Ok(Vec::new()),
    }
}

/// Resolves the name in a certificate to the addresses of this host.
struct FixedHost(String);

impl Resolve for FixedHost {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move { Ok(Box::new(tokio::net::lookup_host((host, 0)).await?) as Addrs) })
    }
}
