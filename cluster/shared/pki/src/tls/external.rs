//! Certificates from outside the cluster: a serving certificate (`--tls-cert-file`) and CAs of clients (`--client-ca-file`).
//! They are used beside the cluster's own, and are not rotated, stored or sent to other servers.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use https::Roots;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::ServerName;

use crate::error::PkiError;
use crate::keys::{ClientAuthorities, Pki};
use crate::kubeadm::imported::read;

impl Pki {
    /// Loads a serving certificate with its chain and key, for [`Pki::with_external_certificate`].
    ///
    /// # Errors
    /// A file cannot be read or parsed, or the key belongs to another certificate. The previous certificate stays in use.
    pub fn use_serving_certificate(&self, certificate: &Path, key: &Path) -> Result<(), PkiError> {
        let loaded = https::parse_identity(&read(certificate)?, &read(key)?).map_err(|why| {
            PkiError::Unusable { what: format!("{} and {}", certificate.display(), key.display()), why }
        })?;
        let current = &self.shared.external_certificate;
        if current.load().as_ref().is_none_or(|current| current.cert != loaded.cert) {
            current.store(Some(Arc::new(loaded)));
            self.shared.changes.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// Accepts client certificates of the CAs in a PEM file, besides those of the cluster's CA.
    ///
    /// # Errors
    /// The file cannot be read, or has no certificate. The previous CAs stay in use.
    pub fn use_client_authorities(&self, file: &Path) -> Result<(), PkiError> {
        let unusable = |why| PkiError::Unusable { what: file.display().to_string(), why };
        let certificates = https::parse_certificates(&read(file)?).map_err(unusable)?;
        let pem: String =
            certificates.iter().map(|certificate| https::pem("CERTIFICATE", certificate)).collect();
        if pem != self.external_client_ca_pem() {
            let roots = Roots::from_pem(pem.as_bytes()).map_err(unusable)?;
            self.shared.external_clients.store(Some(Arc::new(ClientAuthorities { roots, pem })));
            self.shared.changes.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// Returns the CAs of [`Pki::use_client_authorities`] as PEM; empty without any.
    #[must_use]
    pub fn external_client_ca_pem(&self) -> String {
        self.shared.external_clients.load().as_ref().map(|found| found.pem.clone()).unwrap_or_default()
    }

    /// Returns the certificates that verify this server under all its names: the cluster's CAs, then the external certificate.
    #[must_use]
    pub fn server_trust_pem(&self) -> String {
        let external = self.shared.external_certificate.load();
        let leaf = external.as_ref().map(|found| https::pem("CERTIFICATE", &found.cert[0]));
        self.ca_pem() + &leaf.unwrap_or_default()
    }

    /// Returns whether the external serving certificate is valid for a host name or an address.
    #[must_use]
    pub fn external_certificate_covers(&self, name: &str) -> bool {
        self.shared.external_certificate.load().as_ref().is_some_and(|found| covers(found, name))
    }

    /// Returns the TLS configuration for one connection to the address `local`. It presents the external certificate if that is
    /// valid for the requested host name, or for `local` if the client names none, except for the `reserved` names and addresses.
    /// With `None` it always presents that certificate.
    #[must_use]
    pub fn with_external_certificate(
        &self,
        config: &Arc<ServerConfig>,
        local: IpAddr,
        reserved: Option<Arc<[String]>>,
    ) -> Arc<ServerConfig> {
        let Some(external) = self.shared.external_certificate.load_full() else { return config.clone() };
        let mut config = ServerConfig::clone(config);
        let own = config.cert_resolver;
        config.cert_resolver = Arc::new(CertificateChoice { own, external, local, reserved });
        Arc::new(config)
    }
}

fn covers(certificate: &CertifiedKey, name: &str) -> bool {
    ServerName::try_from(name).is_ok_and(|name| https::verify_name(&certificate.cert[0], &name).is_ok())
}

/// Selects the cluster's certificate or the external one for a connection.
#[derive(Debug)]
struct CertificateChoice {
    own: Arc<dyn ResolvesServerCert>,
    external: Arc<CertifiedKey>,
    local: IpAddr,
    reserved: Option<Arc<[String]>>,
}

impl ResolvesServerCert for CertificateChoice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().map_or_else(|| self.local.to_canonical().to_string(), str::to_owned);
        let is_external = self
            .reserved
            .as_ref()
            .is_none_or(|reserved| !reserved.contains(&name) && covers(&self.external, &name));
        if is_external { Some(self.external.clone()) } else { self.own.resolve(hello) }
    }
}
