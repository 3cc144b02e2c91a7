//! Credential provider plugins: programs that obtain credentials for some registries.
//!
//! The protocol is the kubelet's (`credentialprovider.kubelet.k8s.io/v1`): a request on standard input, and a response
//! on standard output with its own cache duration.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Api;
use futures::future::{BoxFuture, FutureExt, Shared};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use parking_lot::Mutex;
use runtime::image::go;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::keyring::{self, Credential, Entry, Keyring, Source};
use super::provider_config::{self, CacheType, ConfigError, Provider, TokenAttributes};
use super::redact;
use crate::contact::service_account_token::{self, TokenOptions};
use crate::pod::spec;

/// Time limit for one run of a plugin.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Largest response that is accepted, in bytes.
const MAX_RESPONSE: u64 = 1 << 20;

/// Response of a plugin.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginResponse {
    api_version: String,
    cache_key_type: CacheKey,
    /// In Go's notation. Missing: the configured default; `0s`: not cached.
    cache_duration: Option<String>,
    auth: Option<BTreeMap<String, Entry>>,
}

/// Images to which a cached response applies.
#[derive(Clone, Copy, Debug, Deserialize)]
enum CacheKey {
    Image,
    Registry,
    Global,
}

/// Service account information for a plugin.
#[derive(Clone, Default)]
struct Identity {
    token: String,
    annotations: BTreeMap<String, String>,
    /// Identifies the service account in cache keys; empty without one.
    key: String,
    source: Option<Source>,
}

type Running = Shared<BoxFuture<'static, Result<Arc<PluginResponse>, String>>>;
type Entries = BTreeMap<String, Entry>;

struct Plugin {
    cfg: Provider,
    program: PathBuf,
    cached: Mutex<HashMap<String, (Instant, Entries)>>,
    /// Requests in progress. Callers with the same request share the response.
    running: Mutex<HashMap<String, Running>>,
}

/// All plugins of this node.
pub struct Providers {
    client: kube::Client,
    plugins: Vec<Plugin>,
}

impl Providers {
    /// Reads the configuration. The programs must be in the directory `programs`.
    pub fn open(config: &Path, programs: &Path, client: kube::Client) -> Result<Providers, ConfigError> {
        let mut plugins = Vec::new();
        for cfg in provider_config::read(config)? {
            let program = programs.join(&cfg.name);
            std::fs::metadata(&program)
                .map_err(|source| ConfigError::File { path: program.clone(), source })?;
            plugins.push(Plugin { cfg, program, cached: Mutex::default(), running: Mutex::default() });
        }
        Ok(Providers { client, plugins })
    }

    /// No plugins.
    pub fn none(client: kube::Client) -> Providers {
        Providers { client, plugins: Vec::new() }
    }

    /// Credentials of all plugins for a repository. Failures are logged and skipped, because other plugins may have
    /// credentials.
    pub async fn credentials(&self, pod: &Pod, repository: &str) -> Vec<Credential> {
        let mut found = Vec::new();
        for plugin in self.plugins.iter().filter(|plugin| plugin.matches(repository)) {
            match plugin.credentials(&self.client, pod, repository).await {
                Ok(credentials) => found.extend(credentials),
                Err(error) => {
                    let provider = &plugin.cfg.name;
                    let pod = spec::display(pod);
                    tracing::warn!(provider, image = repository, pod, "credential provider failed: {error}");
                }
            }
        }
        found
    }
}

impl Plugin {
    fn matches(&self, repository: &str) -> bool {
        self.cfg.match_images.iter().any(|pattern| keyring::matches(pattern, repository))
    }

    async fn credentials(
        &self,
        client: &kube::Client,
        pod: &Pod,
        image: &str,
    ) -> Result<Vec<Credential>, String> {
        let identity = match &self.cfg.token_attributes {
            Some(wanted) => match service_account_identity(client, pod, wanted).await? {
                Some(identity) => identity,
                None => return Ok(Vec::new()),
            },
            None => Identity::default(),
        };
        let source = identity.source.clone().unwrap_or(Source::Node);
        let entries = match self.cached(image, &identity.key) {
            Some(entries) => entries,
            None => self.fetch(image, identity).await?,
        };
        let mut keyring = Keyring::default();
        keyring.add(entries, |_| source.clone());
        Ok(keyring.lookup(image))
    }

    /// Valid cached response for this image.
    fn cached(&self, image: &str, identity: &str) -> Option<Entries> {
        let mut cached = self.cached.lock();
        cached.retain(|_, (until, _)| *until > Instant::now());
        let keys = [CacheKey::Image, CacheKey::Registry, CacheKey::Global]
            .map(|kind| cache_key(kind, image, identity));
        keys.iter().find_map(|key| cached.get(key)).map(|(_, entries)| entries.clone())
    }

    async fn fetch(&self, image: &str, identity: Identity) -> Result<Entries, String> {
        let request =
            cache_key(CacheKey::Image, image, &format!("{} {}", identity.key, sha256(&identity.token)));
        let running = {
            let mut running = self.running.lock();
            let begin = || {
                let work =
                    execute(self.program.clone(), self.cfg.clone(), image.to_owned(), identity.clone());
                work.map(|response| response.map(Arc::new)).boxed().shared()
            };
            running.entry(request.clone()).or_insert_with(begin).clone()
        };
        let response = running.await;
        self.running.lock().remove(&request);
        let response = response?;
        let entries = response.auth.clone().unwrap_or_default();
        let is_token =
            |entry: &Entry| !identity.token.is_empty() && *entry.password.expose() == identity.token;
        let by_token = self.cfg.token_attributes.as_ref().is_some_and(|t| t.cache_type == CacheType::Token);
        if !by_token && entries.values().any(is_token) {
            return Err(
                "the response contains the service account token: this requires cacheType Token".to_owned()
            );
        }
        let keep = match response.cache_duration.as_deref() {
            Some(text) => {
                api::formats::duration::parse(text).ok_or("invalid cacheDuration in the response")?
            }
            None => self.cfg.default_cache(),
        };
        if !keep.is_zero() {
            let key = cache_key(response.cache_key_type, image, &identity.key);
            self.cached.lock().insert(key, (Instant::now() + keep, entries.clone()));
        }
        Ok(entries)
    }
}

fn cache_key(kind: CacheKey, image: &str, identity: &str) -> String {
    let what = match kind {
        CacheKey::Image => image,
        CacheKey::Registry => image.split('/').next().unwrap_or_default(),
        CacheKey::Global => "<global>",
    };
    format!("{what}\n{identity}")
}

fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The pod's service account as the plugin requires it; `None` if the plugin does not apply to this pod.
async fn service_account_identity(
    client: &kube::Client,
    pod: &Pod,
    wanted: &TokenAttributes,
) -> Result<Option<Identity>, String> {
    let Some(name) = spec::spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty()) else {
        return Ok((!wanted.require_service_account).then(Identity::default));
    };
    let namespace = spec::namespace(pod);
    let api: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
    let account = api.get(name).await.map_err(|e| format!("failed to get service account: {e}"))?;
    let has = account.metadata.annotations.clone().unwrap_or_default();
    let mut annotations = BTreeMap::new();
    for key in &wanted.required_service_account_annotation_keys {
        // The service account does not have the required annotation: the plugin does not apply.
        let Some(value) = has.get(key) else { return Ok(None) };
        annotations.insert(key.clone(), value.clone());
    }
    let optional = wanted.optional_service_account_annotation_keys.iter();
    annotations.extend(optional.filter_map(|key| Some((key.clone(), has.get(key)?.clone()))));
    let uid = account.metadata.uid.unwrap_or_default();
    let audience = &wanted.service_account_token_audience;
    let options = TokenOptions { account_uid: Some(&uid), audience, expiration_s: None };
    let token = service_account_token::request(client, pod, options).await;
    let token = token.map_err(|e| format!("failed to get service account token: {e}"))?.token;
    let token = token.unwrap_or_default();
    let mut key = json!([namespace, name, uid, annotations]).to_string();
    if wanted.cache_type == CacheType::Token {
        key += &sha256(&token);
    }
    let source = Source::ServiceAccount { namespace: namespace.to_owned(), name: name.to_owned(), uid };
    Ok(Some(Identity { token, annotations, key, source: Some(source) }))
}

/// Runs the program once.
async fn execute(
    program: PathBuf,
    cfg: Provider,
    image: String,
    identity: Identity,
) -> Result<PluginResponse, String> {
    let mut request =
        json!({"apiVersion": cfg.api_version, "kind": "CredentialProviderRequest", "image": image});
    if !identity.token.is_empty() {
        request["serviceAccountToken"] = identity.token.as_str().into();
    }
    if !identity.annotations.is_empty() {
        request["serviceAccountAnnotations"] = json!(identity.annotations);
    }
    let mut command = tokio::process::Command::new(&program);
    command.args(&cfg.args).envs(cfg.env.iter().map(|v| (&v.name, v.value.expose()))).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let name = program.display();
    let work = async {
        let mut child = command.spawn().map_err(|e| format!("{name}: {e}"))?;
        let mut stdin = child.stdin.take();
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();
        let write = async {
            if let Some(mut stdin) = stdin.take() {
                // A program that does not read its input may have closed it.
                let _closed = stdin.write_all(request.to_string().as_bytes()).await;
            }
        };
        let ((), response, stderr) = tokio::join!(write, read(stdout), read(stderr));
        let status = child.wait().await.map_err(|e| format!("{name}: {e}"))?;
        if !status.success() {
            let found = go::json::<PluginResponse>(&response).ok().and_then(|response| response.auth);
            let found = found.unwrap_or_default();
            let received = found
                .values()
                .flat_map(|entry| [entry.password.expose().as_str(), entry.auth.expose().as_str()]);
            let sent = cfg.env.iter().map(|v| v.value.expose().as_str()).chain([identity.token.as_str()]);
            return Err(format!("{name}: {status}: {}", redact::error_output(&stderr, sent.chain(received))));
        }
        // The response is not quoted, because it may contain credentials.
        go::json::<PluginResponse>(&response).map_err(|_| format!("{name}: invalid response"))
    };
    let response =
        tokio::time::timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(format!("{name}: timed out")))?;
    if response.api_version != cfg.api_version {
        return Err(format!(
            "{name}: response has apiVersion {} instead of {}",
            response.api_version, cfg.api_version
        ));
    }
    Ok(response)
}

async fn read(stream: Option<impl tokio::io::AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // Reading from a pipe does not fail. If it ever did, the partial response would be parsed.
        let _end = stream.take(MAX_RESPONSE).read_to_end(&mut bytes).await;
    }
    bytes
}

#[cfg(test)]
#[path = "provider_tests.rs"]
mod tests;
