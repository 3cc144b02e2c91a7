//! Errors at start.

use std::net::SocketAddr;

use pki::PkiError;
use registry::encryption::VaultError;
use registry::outbound::KubeconfigError;

use crate::audit::AuditError;
use crate::authn::AuthenticationError;
use crate::authz::AuthorizationError;

/// Errors at start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address is in use or does not belong to this machine.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// Configured address.
        addr: SocketAddr,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// A key or certificate is missing or damaged.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The file of an option cannot be used.
    #[error("{0}: {1}")]
    TlsFile(&'static str, PkiError),
    /// The keys or the configuration of encryption at rest cannot be used.
    #[error(transparent)]
    Encryption(#[from] VaultError),
    /// The authentication configuration cannot be used.
    #[error(transparent)]
    Authentication(#[from] AuthenticationError),
    /// The kubeconfig of the image policy webhook is invalid.
    #[error("image policy webhook: {0}")]
    ImagePolicy(String),
    /// The authorization configuration cannot be used.
    #[error(transparent)]
    Authorization(#[from] AuthorizationError),
    /// The audit policy, log or webhook cannot be used.
    #[error(transparent)]
    Audit(#[from] AuditError),
    /// A metric of the same name is already registered.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

impl From<KubeconfigError> for StartError {
    fn from(error: KubeconfigError) -> Self {
        Self::ImagePolicy(error.to_string())
    }
}
