//! KMS plugins: Kubernetes' `v2.KeyManagementService`, gRPC over a Unix socket.
//!
//! A plugin is called when a data key is created, once per data key when a server starts, and for its status. It is
//! never called while a request is served: unwrapped data keys stay usable while the plugin is unavailable.

mod message;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use grpc::{Client, RpcError, code_name};
use parking_lot::Mutex;
use prost::Message;

use self::message::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use super::envelope::DekId;
use super::metrics::Metrics;
use super::wrap::Secret;

/// Kubernetes' limits for responses of a plugin.
const MAX_KEY_ID_BYTES: usize = 1024;
const MAX_CIPHERTEXT_BYTES: usize = 1024;
const MAX_ANNOTATION_BYTES: usize = 32 << 10;

/// Error of a call to a plugin.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum KmsError {
    /// The call failed.
    #[error("{method} of the KMS plugin {name} failed: {why}")]
    Call { name: String, method: &'static str, why: RpcError },
    /// The response is invalid.
    #[error("{method} of the KMS plugin {name} returned an invalid response: {why}")]
    InvalidResponse { name: String, method: &'static str, why: String },
}

/// Client of one plugin.
#[derive(Debug)]
pub(crate) struct Plugin {
    pub name: String,
    client: Client,
    timeout: Duration,
    metrics: Metrics,
    /// ID of the current key in the last status, or the error of that call.
    last: Mutex<Option<Result<String, KmsError>>>,
}

/// A secret encrypted by the plugin.
pub(crate) struct Encrypted {
    pub ciphertext: Vec<u8>,
    pub key_id: String,
    pub annotations: BTreeMap<String, Vec<u8>>,
}

impl Plugin {
    pub(crate) fn new(name: &str, socket: &str, timeout: Duration, metrics: &Metrics) -> Self {
        let name = name.to_owned();
        let metrics = metrics.clone();
        Self { name, client: Client::new(socket.as_ref()), timeout, metrics, last: Mutex::default() }
    }

    /// Returns whether both have the same name and settings.
    pub(crate) fn has_same_settings(&self, other: &Self) -> bool {
        (&self.name, self.client.socket(), self.timeout)
            == (&other.name, other.client.socket(), other.timeout)
    }

    /// Returns the result of the last status call, or `None` before the first one.
    pub(crate) fn last_status(&self) -> Option<Result<String, KmsError>> {
        self.last.lock().clone()
    }

    /// Calls the plugin's Status. Returns the ID of its current key.
    pub(crate) async fn status(&self) -> Result<String, KmsError> {
        let outcome = self.fetch_status().await;
        *self.last.lock() = Some(outcome.clone());
        outcome
    }

    async fn fetch_status(&self) -> Result<String, KmsError> {
        const METHOD: &str = "/v2.KeyManagementService/Status";
        let status: StatusResponse = self.call(METHOD, StatusRequest {}).await?;
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            let why = format!("unsupported version {:?}, expected \"v2\"", status.version);
            return Err(self.invalid_response(METHOD, why));
        }
        if status.healthz != "ok" {
            return Err(
                self.invalid_response(METHOD, format!("the plugin is not healthy: {:?}", status.healthz))
            );
        }
        self.key_id(METHOD, status.key_id)
    }

    pub(crate) async fn encrypt(&self, dek: DekId, secret: &Secret) -> Result<Encrypted, KmsError> {
        const METHOD: &str = "/v2.KeyManagementService/Encrypt";
        let request = EncryptRequest { plaintext: secret.to_vec(), uid: dek.to_string() };
        let EncryptResponse { ciphertext, key_id, annotations } = self.call(METHOD, request).await?;
        if ciphertext.is_empty() || ciphertext.len() > MAX_CIPHERTEXT_BYTES {
            return Err(self.invalid_response(METHOD, format!("a ciphertext of {} bytes", ciphertext.len())));
        }
        let key_id = self.key_id(METHOD, key_id)?;
        let size: usize = annotations.iter().map(|(k, v)| k.len() + v.len()).sum();
        let is_domain = |name: &String| name.contains('.') && api::formats::names::subdomain(name).is_empty();
        if size > MAX_ANNOTATION_BYTES || !annotations.keys().all(is_domain) {
            let why = "annotations must be named by domains and have less than 32 kB".to_owned();
            return Err(self.invalid_response(METHOD, why));
        }
        Ok(Encrypted { ciphertext, key_id, annotations })
    }

    pub(crate) async fn decrypt(&self, dek: DekId, encrypted: &Encrypted) -> Result<Secret, KmsError> {
        const METHOD: &str = "/v2.KeyManagementService/Decrypt";
        let request = DecryptRequest {
            ciphertext: encrypted.ciphertext.clone(),
            uid: dek.to_string(),
            key_id: encrypted.key_id.clone(),
            annotations: encrypted.annotations.clone(),
        };
        let DecryptResponse { plaintext } = self.call(METHOD, request).await?;
        Secret::try_from(plaintext.as_slice()).map_err(|_| {
            self.invalid_response(METHOD, format!("a plaintext of {} bytes, expected 32", plaintext.len()))
        })
    }

    fn key_id(&self, method: &'static str, id: String) -> Result<String, KmsError> {
        match id.len() {
            1..=MAX_KEY_ID_BYTES => Ok(id),
            length => Err(self.invalid_response(method, format!("a key_id of {length} bytes"))),
        }
    }

    fn invalid_response(&self, method: &'static str, why: String) -> KmsError {
        KmsError::InvalidResponse { name: self.name.clone(), method: short(method), why }
    }

    async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, KmsError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let start = Instant::now();
        let response = self.client.call(method, request, self.timeout).await;
        let code = response.as_ref().err().map_or("OK".to_owned(), |error| code_name(error.code));
        self.metrics.kms_call(&self.name, short(method), &code, start.elapsed());
        response.map_err(|why| KmsError::Call { name: self.name.clone(), method: short(method), why })
    }
}

/// Returns the name of a method without its service.
fn short(method: &'static str) -> &'static str {
    method.rsplit('/').next().unwrap_or(method)
}
