//! Credentials on disk: `client.pem` and `serving.pem` (each with certificates and key, so that these always match) and
//! `ca.crt` (the trusted CAs, the issuing one first).

use std::io;
use std::path::{Path, PathBuf};

use base::Secret;
use base::atomic_file::{self, Durability, FileMode};
use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::Serialize;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

const CA: &str = "ca.crt";
const CLIENT: &str = "client.pem";
const SERVING: &str = "serving.pem";
const KEY_HEADER: &str = "-----BEGIN PRIVATE KEY-----";

/// Error of a credentials file.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// Error of the operating system.
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    /// The file's content is unusable.
    #[error("{0} contains no valid certificate with its key")]
    Invalid(&'static str),
}

/// A certificate chain and its key, PEM.
#[derive(Clone, Debug)]
pub struct Identity {
    pub cert_pem: String,
    pub key_pem: Secret,
}

/// All credentials of a node.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub ca_pem: String,
    pub client: Identity,
    /// `None` until the first one is issued.
    pub serving: Option<Identity>,
}

/// Properties of a certificate, in the form of the Node's annotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CertificateInfo {
    pub usage: String,
    pub subject: String,
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub fingerprint: String,
}

impl CertificateInfo {
    pub(super) fn with_usage(self, usage: &str) -> Self {
        Self { usage: usage.to_owned(), ..self }
    }
}

/// Describes every certificate of a PEM text, which must have at least one.
pub(super) fn describe_all(pem: &str) -> Result<Vec<CertificateInfo>, FilesError> {
    let read = |der: Result<CertificateDer<'static>, _>| describe(&der.ok()?);
    let all: Option<Vec<CertificateInfo>> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(read).collect();
    all.filter(|list| !list.is_empty()).ok_or(FilesError::Invalid("the PEM text"))
}

fn describe(der: &CertificateDer<'_>) -> Option<CertificateInfo> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let name = |name: &x509_parser::x509::X509Name<'_>| {
        name.iter_common_name().find_map(|n| n.as_str().ok()).unwrap_or_default().to_owned()
    };
    let validity = parsed.validity();
    Some(CertificateInfo {
        usage: String::new(),
        subject: name(parsed.subject()),
        issuer: name(parsed.issuer()),
        not_before: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
        not_after: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
        fingerprint: hex::encode(Sha256::digest(der)),
    })
}

impl Identity {
    /// Returns whether the certificate is valid for all these addresses.
    pub(super) fn covers(&self, addresses: &[std::net::IpAddr]) -> bool {
        let Ok(der) = CertificateDer::from_pem_slice(self.cert_pem.as_bytes()) else {
            return false;
        };
        let Ok(certificate) = rustls::server::ParsedCertificate::try_from(&der) else { return false };
        addresses
            .iter()
            .all(|address| rustls::client::verify_server_name(&certificate, &(*address).into()).is_ok())
    }

    pub(super) fn info(&self) -> Result<CertificateInfo, FilesError> {
        Ok(describe_all(&self.cert_pem)?.swap_remove(0))
    }

    fn parse(text: &str) -> Option<Self> {
        let (certificates, key) = text.split_once(KEY_HEADER)?;
        let identity =
            Self { cert_pem: certificates.to_owned(), key_pem: format!("{KEY_HEADER}{key}").into() };
        identity.info().ok().map(|_| identity)
    }
}

impl Credentials {
    /// Writes the CAs last: if they exist, the credentials are complete.
    pub(super) fn store(&self, dir: &Path) -> Result<(), FilesError> {
        let pair = |identity: &Identity| format!("{}{}", identity.cert_pem, identity.key_pem.expose());
        write(&dir.join(CLIENT), &pair(&self.client))?;
        if let Some(serving) = &self.serving {
            write(&dir.join(SERVING), &pair(serving))?;
        }
        write(&dir.join(CA), &self.ca_pem)
    }
}

/// Reads the credentials in `dir`; `None` if the node has not joined.
///
/// # Errors
/// A file cannot be read, or its content is unusable.
pub fn load(dir: &Path) -> Result<Option<Credentials>, FilesError> {
    let read = |name: &'static str| match std::fs::read_to_string(dir.join(name)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FilesError::File { path: dir.join(name), source }),
    };
    let Some(ca_pem) = read(CA)? else { return Ok(None) };
    describe_all(&ca_pem)?;
    let client = read(CLIENT)?.as_deref().and_then(Identity::parse).ok_or(FilesError::Invalid(CLIENT))?;
    // Optional: a new one can be requested with the client certificate.
    let serving = read(SERVING)?.as_deref().and_then(Identity::parse);
    Ok(Some(Credentials { ca_pem, client, serving }))
}

/// Replaces the file atomically and durably.
fn write(path: &Path, text: &str) -> Result<(), FilesError> {
    let replace = || {
        atomic_file::create_parents(path)?;
        atomic_file::write(path, text, FileMode::Private, Durability::Durable)
    };
    replace().map_err(|source| FilesError::File { path: path.to_owned(), source })
}

/// Directory of the credentials in an agent's data directory.
pub fn credentials_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("pki")
}

/// Returns whether the data directory has node credentials. If they are damaged, the agent reports that when it starts.
pub fn has_joined(data_dir: &Path) -> bool {
    !matches!(load(&credentials_dir(data_dir)), Ok(None))
}

/// Returns the name under which the node has joined. `None` without readable credentials.
pub fn joined_name(data_dir: &Path) -> Option<String> {
    let subject = load(&credentials_dir(data_dir)).ok()??.client.info().ok()?.subject;
    subject.strip_prefix("system:node:").map(str::to_owned)
}

/// Returns whether the node has no credentials, or expired ones, which the servers may refuse.
pub fn may_need_token(data_dir: &Path) -> bool {
    load(&credentials_dir(data_dir)).is_ok_and(|stored| {
        stored.is_none_or(|stored| expired_at(&stored, std::time::SystemTime::now()).is_some())
    })
}

/// Returns when the client certificate expired; `None` if it is valid.
pub fn expired_at(stored: &Credentials, now: std::time::SystemTime) -> Option<String> {
    // The certificate was parsed when it was loaded.
    let expiry = pki::describe("client certificate", &stored.client.cert_pem).ok()?.not_after;
    (std::time::SystemTime::from(expiry) < now).then(|| expiry.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(name: &str) -> Identity {
        let generated = rcgen::generate_simple_self_signed(vec![name.to_owned()]).unwrap();
        Identity { cert_pem: generated.cert.pem(), key_pem: generated.signing_key.serialize_pem().into() }
    }

    #[test]
    fn stored_credentials_are_loaded_and_invalid_files_reported() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        assert!(load(dir.path()).unwrap().is_none());
        let client = identity("c");
        let serving = identity("s");
        let mut whole = Credentials { ca_pem: identity("ca").cert_pem, client, serving: None };
        whole.store(dir.path()).unwrap();
        assert!(load(dir.path()).unwrap().unwrap().serving.is_none());
        whole.serving = Some(serving);
        whole.store(dir.path()).unwrap();
        let loaded = load(dir.path()).unwrap().unwrap();
        assert_eq!(loaded.client.key_pem, whole.client.key_pem);
        assert_eq!(loaded.serving.unwrap().cert_pem, whole.serving.unwrap().cert_pem);
        let mode = std::fs::metadata(dir.path().join(CLIENT)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(dir.path().join(SERVING), "x").unwrap();
        assert!(load(dir.path()).unwrap().unwrap().serving.is_none(), "a new one can be requested");
        std::fs::write(dir.path().join(CLIENT), "x").unwrap();
        assert!(load(dir.path()).unwrap_err().to_string().contains(CLIENT));
    }
}
