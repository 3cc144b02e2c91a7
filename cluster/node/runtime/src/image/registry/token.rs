//! Answers the authentication challenges of registries, with basic credentials or a token of their token service.

use std::time::Duration;

use base64::Engine;
use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};
use reqwest::{Method, Response, Url};
use serde::Deserialize;

use super::challenge::Challenge;
use super::redirects::{self, Content, host, origin};
use super::response::{MAX_DOCUMENT, RegistryError, check_status, read_limited};
use super::transport::{Request, Transport};
use crate::image::go;
use crate::spec::RegistryAuth;

/// Lifetime of a token without `expires_in`, as the distribution specification defines it, and the longest one.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Client ID for token services.
const CLIENT_ID: &str = "trireme";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Token {
    token: String,
    access_token: String,
    /// Seconds. Registries also send other types.
    expires_in: serde_json::Value,
}

/// Authentication for one repository.
pub struct Login<'a> {
    pub transport: &'a Transport,
    /// A URL of the registry.
    pub registry: &'a Url,
    pub repository: &'a str,
    pub auth: Option<&'a RegistryAuth>,
}

impl Login<'_> {
    /// Answers the challenge of the server `at` that URL. Returns the value of the `Authorization` header, and its lifetime.
    pub async fn answer(&self, at: &Url, headers: &HeaderMap) -> Result<(String, Duration), RegistryError> {
        if let Some(token) = self.auth.and_then(|auth| auth.token.as_ref()) {
            return Ok((format!("Bearer {}", token.expose()), MAX_LIFETIME));
        }
        let values = headers.get_all(WWW_AUTHENTICATE).iter();
        let challenges =
            Vec::from_iter(values.map(|v| Challenge::parse(&String::from_utf8_lossy(v.as_bytes()))));
        if let Some(bearer) = challenges.iter().find(|c| c.scheme == "bearer") {
            let realm = self.realm(at, bearer)?;
            let service = format!("token service {}", origin(&realm));
            return self.fetch_token(realm, bearer).await.map_err(|error| match error {
                RegistryError::NotFound => RegistryError::Unauthorized(format!("{service}: 404 Not Found")),
                other => other.at(&service),
            });
        }
        let basic = self.auth.filter(|auth| !auth.username.is_empty()).map(basic);
        match (challenges.iter().any(|c| c.scheme == "basic"), basic) {
            (true, Some(basic)) => Ok((basic, MAX_LIFETIME)),
            (true, None) => Err(RegistryError::Unauthorized("no basic auth credentials".into())),
            (false, _) => Err(RegistryError::Unauthorized("401 Unauthorized".into())),
        }
    }

    /// Returns the credentials, unless they are empty.
    fn credentials(&self) -> Option<&RegistryAuth> {
        self.auth.filter(|auth| !auth.username.is_empty() || !auth.password.expose().is_empty())
    }

    fn content(&self) -> Content {
        if self.credentials().is_some() { Content::Credentials } else { Content::AnonymousToken }
    }

    /// Returns the URL of the token service.
    fn realm(&self, at: &Url, challenge: &Challenge) -> Result<Url, RegistryError> {
        let missing = || RegistryError::Unauthorized("challenge without realm".into());
        let realm = Url::parse(challenge.get("realm").ok_or_else(missing)?);
        let mut realm = realm.map_err(|e| RegistryError::Other(format!("token realm: {e}")))?;
        // A registry behind a proxy that terminates TLS takes its own address for a plain one.
        if realm.scheme() == "http" && at.scheme() == "https" && host(&realm) == host(at) {
            realm.set_scheme("https").expect("http and https are interchangeable");
        }
        for from in [at, self.registry] {
            redirects::check(&self.transport.cfg, from, &realm, self.content())
                .map_err(|e| e.at("token service"))?;
        }
        Ok(realm)
    }

    async fn fetch_token(
        &self,
        realm: Url,
        challenge: &Challenge,
    ) -> Result<(String, Duration), RegistryError> {
        // The challenge may name no scope, or that of another request.
        let own = format!("repository:{}:pull", self.repository);
        let named = challenge.get("scope").unwrap_or_default().split_whitespace();
        let scopes: Vec<&str> = named.filter(|scope| *scope != own).chain([own.as_str()]).collect();
        let service = challenge.get("service").filter(|name| !name.is_empty());
        let response = match check_status(self.request_token(realm, &scopes, service).await?).await {
            // Services refuse a request with many kinds of status.
            Err(RegistryError::Other(text)) => return Err(RegistryError::Unauthorized(text)),
            response => response?,
        };
        let body = read_limited(response, MAX_DOCUMENT).await?;
        // The error is not quoted, because it may contain the token.
        let token: Token =
            go::json(&body).map_err(|_| RegistryError::Other("the response is no token".into()))?;
        let seconds = token.expires_in.as_u64().filter(|seconds| *seconds > 0);
        let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
        let value = [token.access_token.trim(), token.token.trim()].into_iter().find(|text| !text.is_empty());
        let value = value.ok_or_else(|| RegistryError::Other("the response has no token".into()))?;
        Ok((format!("Bearer {value}"), lifetime))
    }

    /// Uses Docker's protocol (GET) and OAuth 2 (POST), because some services have only one of them. An identity token,
    /// which has no user name, belongs to the second.
    async fn request_token(
        &self,
        realm: Url,
        scopes: &[&str],
        service: Option<&str>,
    ) -> Result<Response, RegistryError> {
        let service = service.map(|name| ("service", name));
        let mut get = Request::get(realm.clone(), self.content());
        get.url.query_pairs_mut().extend_pairs(scopes.iter().map(|scope| ("scope", *scope)).chain(service));
        let Some(auth) = self.credentials() else { return self.transport.send(self.registry, get).await };
        get.authorization = Some(basic(auth));
        let scope = scopes.join(" ");
        let password = auth.password.expose().as_str();
        let mut pairs =
            Vec::from_iter([("scope", scope.as_str()), ("client_id", CLIENT_ID)].into_iter().chain(service));
        match auth.username.as_str() {
            "" => pairs.extend([("grant_type", "refresh_token"), ("refresh_token", password)]),
            user => pairs.extend([("grant_type", "password"), ("username", user), ("password", password)]),
        }
        let post =
            Request { method: Method::POST, form: Some(form(&pairs)), ..Request::get(realm, get.content) };
        let [first, second] = if auth.username.is_empty() { [post, get] } else { [get, post] };
        let response = self.transport.send(self.registry, first).await?;
        if !matches!(response.status().as_u16(), 400 | 404 | 405) {
            return Ok(response);
        }
        let other = self.transport.send(self.registry, second).await?;
        Ok(if matches!(other.status().as_u16(), 400 | 404 | 405) { response } else { other })
    }
}

/// Returns the secrets of a credential, plain and in the encodings in which they are sent.
pub fn secrets(auth: &RegistryAuth) -> Vec<String> {
    let pairs = [("", auth.password.expose().as_str())];
    let encoded = form(&pairs).trim_start_matches('=').to_owned();
    vec![
        auth.password.expose().clone(),
        encoded,
        auth.token.clone().unwrap_or_default().into_exposed(),
        without_scheme(&basic(auth)),
    ]
}

/// Returns the value of an `Authorization` header without its scheme.
pub fn without_scheme(authorization: &str) -> String {
    authorization.split_once(' ').map_or(authorization, |(_, secret)| secret).to_owned()
}

fn form(pairs: &[(&str, &str)]) -> String {
    let mut url = Url::parse("http://form").unwrap_or_else(|e| unreachable!("a constant address: {e}"));
    url.query_pairs_mut().extend_pairs(pairs);
    url.query().unwrap_or_default().to_owned()
}

fn basic(auth: &RegistryAuth) -> String {
    let pair = format!("{}:{}", auth.username, auth.password.expose());
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_in_error_messages() {
        let auth = RegistryAuth { username: "ada".into(), password: "p&w".into(), token: Some("t0k".into()) };
        let message = format!("ada, p&w, p%26w, t0k and {} are wrong", without_scheme(&basic(&auth)));
        let RegistryError::Other(redacted) = RegistryError::Other(message).redact(&secrets(&auth)) else {
            panic!("another variant")
        };
        assert_eq!(redacted, "ada, ***, ***, *** and *** are wrong");
    }
}
