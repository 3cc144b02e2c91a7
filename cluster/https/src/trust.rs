//! Trusted CAs.

use std::sync::{Arc, LazyLock};

use rustls::client::WantsClientCert;
use rustls::crypto::ring;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// Returns the machine's CAs, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`; without any, as in a container, Mozilla's list.
/// They are read once.
pub fn machine_roots() -> RootCertStore {
    static ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
        let (found, mut roots) = (rustls_native_certs::load_native_certs(), RootCertStore::empty());
        found
            .errors
            .iter()
            .for_each(|error| tracing::warn!(%error, "cannot read CA certificates of this machine"));
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() { webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect() } else { roots }
    });
    ROOTS.clone()
}

/// Returns the CAs of a PEM bundle, or the machine's if it is empty.
///
/// # Errors
/// The bundle has no certificate, or an invalid one.
pub fn parse_roots(pem: &[u8]) -> Result<RootCertStore, String> {
    if pem.is_empty() {
        return Ok(machine_roots());
    }
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        roots.add(certificate.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
    }
    match roots.is_empty() {
        true => Err("data does not contain any valid RSA or ECDSA certificates".to_owned()),
        false => Ok(roots),
    }
}

/// Returns a client configuration that trusts these CAs. The caller adds the client certificate.
pub fn config_with_roots(
    roots: RootCertStore,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots))
}
