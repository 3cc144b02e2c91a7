//! Sends requests to a registry and to the servers that it names, and follows their redirects.
//!
//! A self-hosted registry consists of several services, of which the node's configuration names only one. A token service
//! or an object store without certificates of its own therefore gets those of the registry.

use std::collections::HashMap;
use std::time::SystemTime;

use parking_lot::Mutex;
use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HeaderMap, LOCATION};
use reqwest::{Client, Method, Response, StatusCode, Url};

use super::redirects::{self, Content, host, origin};
use super::response::{RegistryError, connection_error, status_error};
use super::{hosts, tls};
use crate::spec::{HostConfig, RegistryConfig};

const MAX_REDIRECTS: usize = 10;

/// A request, which a redirect changes.
#[derive(Clone)]
pub struct Request {
    pub method: Method,
    pub url: Url,
    pub headers: HeaderMap,
    pub authorization: Option<String>,
    /// Body of a POST request, URL-encoded.
    pub form: Option<String>,
    pub content: Content,
}

impl Request {
    /// Returns a GET request without headers.
    pub fn get(url: Url, content: Content) -> Request {
        let headers = HeaderMap::new();
        Request { method: Method::GET, url, headers, authorization: None, form: None, content }
    }

    /// Continues at another URL. Credentials stay within a service, and object stores refuse them beside a signature.
    fn redirect(&mut self, to: Url, status: StatusCode) {
        let is_trusted = self.url.origin() == to.origin()
            || (self.content != Content::Verified && redirects::is_same_service(&self.url, &to));
        self.authorization.take_if(|_| !is_trusted);
        let keeps_body = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if self.form.take_if(|_| !(is_trusted && keeps_body)).is_some() {
            self.method = Method::GET;
        }
        self.url = to;
    }
}

/// HTTP clients for all registries.
pub struct Transport {
    pub cfg: RegistryConfig,
    /// Clients by their TLS settings, with the times at which the files of those were written.
    clients: Mutex<HashMap<HostConfig, (Vec<SystemTime>, Client)>>,
}

impl Transport {
    /// Creates no clients; these are created when they are first used.
    pub fn new(cfg: RegistryConfig) -> Transport {
        Transport { cfg, clients: Mutex::default() }
    }

    /// Sends a request on behalf of the registry at that URL. Returns the first response that is no redirect.
    pub async fn send(&self, registry: &Url, mut request: Request) -> Result<Response, RegistryError> {
        let first = request.url.origin();
        for _ in 0..=MAX_REDIRECTS {
            let response = match self.send_once(registry, &request).await {
                Err(error) if request.url.origin() != first => {
                    return Err(error.at(&format!("redirect to {}", origin(&request.url))));
                }
                response => response?,
            };
            let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            let Some(location) = location else { return Ok(response) };
            let to = request.url.join(&String::from_utf8_lossy(location.as_bytes()));
            let to = to.map_err(|error| RegistryError::Other(format!("invalid redirect: {error}")))?;
            for from in [&request.url, registry] {
                redirects::check(&self.cfg, from, &to, request.content).map_err(|e| e.at("redirect"))?;
            }
            request.redirect(to, response.status());
        }
        Err(RegistryError::Other(format!("more than {MAX_REDIRECTS} redirects")))
    }

    async fn send_once(&self, registry: &Url, request: &Request) -> Result<Response, RegistryError> {
        let url = &request.url;
        let is_restricted = redirects::is_downgrade(&self.cfg, registry, url);
        let client = match url.host_str().filter(|_| is_restricted) {
            Some(name) => {
                tls::client(&self.cfg, &HostConfig::default(), Some(name)).map_err(RegistryError::Other)?
            }
            None => self.client(hosts::tls_settings(&self.cfg, &host(url), &host(registry)))?,
        };
        let mut builder =
            client.request(request.method.clone(), url.clone()).headers(request.headers.clone());
        if let Some(value) = &request.authorization {
            builder = builder.header(AUTHORIZATION, value);
        }
        if let Some(form) = &request.form {
            builder = builder.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.clone());
        }
        let response = match builder.header(ACCEPT_ENCODING, "identity").send().await {
            Err(error) if https::describe(&error).ends_with(https::PROXY_REFUSED) => {
                let reason = self.refusal_of_proxy(url).await;
                let reason = reason.unwrap_or_else(|| "the HTTP proxy cannot connect to it".to_owned());
                return Err(RegistryError::Unreachable(reason));
            }
            response => response.map_err(connection_error)?,
        };
        let status = response.status();
        // The server may be any one of the node's network, whose pages must not appear in events.
        if is_restricted && status.as_u16() >= 400 {
            return Err(status_error(status, status.to_string(), None));
        }
        Ok(response)
    }

    /// Repeats a refused CONNECT request, because the HTTP client discards the response.
    async fn refusal_of_proxy(&self, url: &Url) -> Option<String> {
        let proxies = tls::proxies(&self.cfg).ok()?;
        let target = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
        let tunnel = https::dial::open_tunnel(proxies.for_url(url)?, &target);
        let refusal = tokio::time::timeout(tls::CONNECT_TIMEOUT, tunnel).await.ok()?.err()?.to_string();
        Some(match refusal.strip_prefix("502 Bad Gateway: ") {
            Some(explanation) => explanation.to_owned(),
            None => format!("the HTTP proxy answers {refusal}"),
        })
    }

    /// Returns the client with these settings. It is replaced when their certificates have been renewed.
    fn client(&self, settings: HostConfig) -> Result<Client, RegistryError> {
        let authorities = Vec::from_iter(settings.ca_file.iter().flat_map(|path| tls::ca_files(path)));
        let files = authorities.iter().chain(settings.identity.iter().flat_map(|(chain, key)| [chain, key]));
        let mut written = https::Roots::machine_version();
        written.extend(files.filter_map(|path| path.metadata().ok()?.modified().ok()));
        let mut clients = self.clients.lock();
        if let Some((_, client)) = clients.get(&settings).filter(|(known, _)| *known == written) {
            return Ok(client.clone());
        }
        let client = tls::client(&self.cfg, &settings, None).map_err(RegistryError::Other)?;
        clients.insert(settings, (written, client.clone()));
        Ok(client)
    }
}
