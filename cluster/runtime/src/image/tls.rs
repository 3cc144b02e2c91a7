//! HTTP clients for registries, with the configured certificates.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::redirects;
use crate::spec::{HostConfig, RegistryConfig};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a response, and for more of it. Registries that fetch the image from another one respond late.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether a host needs its own client.
pub fn needs_own_client(host: &HostConfig) -> bool {
    host.ca_file.is_some() || host.identity.is_some() || host.skip_verify
}

/// Creates a client; the error contains the path of an unusable file.
pub fn client(cfg: &RegistryConfig, host: Option<&HostConfig>) -> Result<reqwest::Client, String> {
    let proxies = https::Proxies::from_environment(cfg.proxy.as_deref()).map_err(|e| e.to_string())?;
    let builder = reqwest::Client::builder()
        .proxy(proxies.into_reqwest())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .redirect(redirects::policy(cfg))
        .referer(false)
        .user_agent(concat!("trireme/", env!("CARGO_PKG_VERSION")))
        .tls_backend_preconfigured(tls(host)?);
    builder.build().map_err(|e| format!("HTTP client: {e}"))
}

fn tls(host: Option<&HostConfig>) -> Result<ClientConfig, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    let verified = if host.is_some_and(|h| h.skip_verify) {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)))
    } else {
        builder.with_root_certificates(roots(host.and_then(|h| h.ca_file.as_deref()))?)
    };
    let Some((certificate, key)) = host.and_then(|h| h.identity.as_ref()) else {
        return Ok(verified.with_no_client_auth());
    };
    let chain = certificates(certificate)?;
    let invalid = |e: &dyn std::fmt::Display| format!("{}: {e}", key.display());
    let key = PrivateKeyDer::from_pem_file(key).map_err(|e| invalid(&e))?;
    verified.with_client_auth_cert(chain, key).map_err(|e| e.to_string())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let invalid = |e: &dyn std::fmt::Display| format!("{}: {e}", path.display());
    let found = CertificateDer::pem_file_iter(path).map_err(|e| invalid(&e))?;
    let found = found.collect::<Result<Vec<_>, _>>().map_err(|e| invalid(&e))?;
    if found.is_empty() { Err(invalid(&"it contains no certificate")) } else { Ok(found) }
}

/// Returns the machine's CA certificates, and those in the file `more`.
fn roots(more: Option<&Path>) -> Result<RootCertStore, String> {
    let mut roots = https::machine_roots();
    for certificate in more.map(certificates).transpose()?.into_iter().flatten() {
        roots.add(certificate).map_err(|e| format!("{}: {e}", more.unwrap_or(Path::new("")).display()))?;
    }
    Ok(roots)
}

/// Accepts every certificate, for `insecure_skip_verify`. Signatures would only prove that the server has the key of a
/// certificate that anyone can issue; rustls cannot check those of X.509 version 1.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_created_without_certificates_and_errors_name_the_invalid_file() {
        let cfg = RegistryConfig::default();
        client(&cfg, None).expect("the machine's or the bundled CA certificates");
        client(&cfg, Some(&HostConfig { skip_verify: true, ..HostConfig::default() }))
            .expect("without verification");
        let dir = tempfile::tempdir().expect("tempdir");
        let empty = dir.path().join("ca.pem");
        std::fs::write(&empty, "nothing").expect("write");
        for host in [
            HostConfig { ca_file: Some(empty.clone()), ..HostConfig::default() },
            HostConfig { identity: Some((empty.clone(), empty.clone())), ..HostConfig::default() },
        ] {
            let error = client(&cfg, Some(&host)).expect_err("invalid");
            assert!(error.contains("ca.pem"), "{error}");
        }
    }
}
