//! kubeconfig files: written here, read in `read`.

mod read;

pub use read::{Access, Credentials, KubeconfigError, read_users};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::error::PkiError;
use crate::keys::Pki;
use crate::x509::identity::IssuedCertificate;

/// Returns a kubeconfig with one cluster, one user and one context, all data inline.
#[must_use]
pub fn kubeconfig(
    cluster: &str,
    server_url: &str,
    ca_pem: &str,
    user: &str,
    identity: &IssuedCertificate,
) -> String {
    // JSON strings are valid YAML, whatever characters the names contain.
    let context = serde_json::Value::from(format!("{user}@{cluster}"));
    let cluster = serde_json::Value::from(cluster);
    let user = serde_json::Value::from(user);
    let ca = STANDARD.encode(ca_pem);
    let cert = STANDARD.encode(&identity.cert_pem);
    let key = STANDARD.encode(identity.key_pem.expose());
    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: {cluster}
  cluster:
    server: {server_url}
    certificate-authority-data: {ca}
users:
- name: {user}
  user:
    client-certificate-data: {cert}
    client-key-data: {key}
contexts:
- name: {context}
  context:
    cluster: {cluster}
    user: {user}
current-context: {context}
"
    )
}

impl Pki {
    /// Returns a kubeconfig for the administrator.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn admin_kubeconfig(&self, server_url: &str) -> Result<String, PkiError> {
        let admin = self.issue_client("kubernetes-admin", &["system:masters"])?;
        Ok(kubeconfig("trireme", server_url, &self.server_trust_pem(), "kubernetes-admin", &admin))
    }
}
