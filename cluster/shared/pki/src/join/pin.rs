//! Server verification with a CA that is known only by its hash in the join token.

use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};

/// Name in every server's certificate, whatever address is used to reach it. Nodes cannot get a certificate with this
/// name, so they cannot impersonate a server.
pub(super) const EXPECTED_NAME: &str = "kubernetes.default.svc";

/// Returns a TLS client configuration that trusts only servers with a certificate of the CA with this hash.
pub(super) fn pinned_client(hash: [u8; 32]) -> ClientConfig {
    let builder = https::config_with_check(move |leaf, intermediates, name, now| {
        let is_pinned = |ca: &&CertificateDer<'_>| <[u8; 32]>::from(Sha256::digest(ca)) == hash;
        // This error is the only way to report to the caller which check failed.
        let ca =
            intermediates.iter().find(is_pinned).ok_or(CertificateError::ApplicationVerificationFailure)?;
        https::Roots::default().with([ca.clone().into_owned()]).at_any_time().verify_server(
            leaf,
            intermediates,
            name,
            now,
        )
    });
    builder.with_no_client_auth()
}
