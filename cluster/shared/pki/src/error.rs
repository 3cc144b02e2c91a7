//! Errors of keys and certificates.

use std::path::PathBuf;

/// Errors of keys and certificates.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// A key or a certificate is damaged or could not be created.
    #[error("{what}: {source}")]
    Certificate {
        /// Subject of the certificate, or name of the key or file.
        what: String,
        /// Cause.
        source: rcgen::Error,
    },
    /// A key could not be generated.
    #[error(transparent)]
    NewKey(#[from] crate::new_keys::KeyError),
    /// Not PEM, or not the expected kind of PEM.
    #[error("{what} is not usable PEM: {source}")]
    Pem {
        /// Name of the file or document.
        what: String,
        /// Cause.
        source: rustls_pki_types::pem::Error,
    },
    /// rustls rejects the certificate or key.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The service-account key is neither a P-256 key nor an RSA key of at least 2048 bits.
    #[error(
        "cannot use the service-account key (sa.key): {0}. It must be a P-256 key, or an RSA key of at least 2048 bits"
    )]
    SigningKey(ring::error::KeyRejected),
    /// More than one group: certificates issued here hold at most one.
    #[error("a certificate can contain one group, not {0}")]
    Groups(usize),
    /// A CA cannot be used.
    #[error("certificate authority: {0}")]
    Authority(String),
    /// A file of the user cannot be used.
    #[error("cannot use {what}: {why}")]
    Unusable {
        /// Paths of the files.
        what: String,
        /// Cause.
        why: String,
    },
    /// A name of a serving certificate is neither a DNS name nor an IP address.
    #[error("{0:?} is not a DNS name")]
    Name(String),
}
