//! Front proxy: the CA of proxies that may authenticate users in request headers, and the identity with which the API
//! servers do so towards the backends of APIServices.

use std::sync::Arc;

use https::{ClientVerifier, Usage};
use rcgen::ExtendedKeyUsagePurpose;
use rustls::client::ResolvesClientCert;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::renew::AutoRenewedCertificate;
use super::verify::{CaPurpose, CurrentRoots, roots};
use crate::error::PkiError;
use crate::issue::sign;
use crate::keys::Pki;
use crate::x509::identity::IssuedCertificate;
use crate::x509::subject::node_of_certificate;
use crate::x509::templates::leaf;

/// Common name that a front proxy's certificate must have.
pub const ALLOWED_NAME: &str = "front-proxy-client";

impl Pki {
    /// Returns the certificates of the front-proxy CAs as PEM.
    #[must_use]
    pub fn front_proxy_ca_pem(&self) -> String {
        self.keys().front_proxies.bundle()
    }

    /// Issues a client certificate of the front-proxy CA. The servers only accept the name `front-proxy-client`.
    ///
    /// # Errors
    /// Signing failed.
    pub fn issue_front_proxy(&self, common_name: &str) -> Result<IssuedCertificate, PkiError> {
        let params = leaf(common_name, &[], &[ExtendedKeyUsagePurpose::ClientAuth]);
        sign(params, &self.keys().front_proxies, common_name)
    }

    /// Client certificate of the API servers for the backends of APIServices.
    pub fn front_proxy_identity(&self) -> Result<Arc<dyn ResolvesClientCert>, PkiError> {
        Ok(AutoRenewedCertificate::new(self, "front proxy", |pki| pki.issue_front_proxy(ALLOWED_NAME))?)
    }

    /// Returns whether a client certificate, already verified in the handshake, was issued by a front-proxy CA.
    pub fn is_front_proxy(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, between)) = chain.split_first() else { return false };
        let keys = self.keys();
        // Most are not: comparing the issuer's name is enough for them.
        let issuer = |certificate: &[u8]| {
            X509Certificate::from_der(certificate).map(|(_, c)| c.issuer().as_raw().to_vec()).ok()
        };
        let named = issuer(leaf);
        if named.is_none() || !keys.front_proxies.all().iter().any(|ca| issuer(ca.der()) == named) {
            return false;
        }
        roots(&keys.front_proxies).verify(leaf, between, Usage::Client, UnixTime::now()).is_ok()
    }

    /// Verifier for optional client certificates, issued by the cluster CA, the front-proxy CA or an external CA.
    /// It leaves the dates of a node's certificate to the authentication of each request.
    pub(crate) fn clients_and_front_proxies(&self) -> Arc<dyn ClientCertVerifier> {
        let [clients, proxies] =
            [CaPurpose::Cluster, CaPurpose::FrontProxies].map(|purpose| CurrentRoots::new(self, purpose));
        let shared = self.shared.clone();
        let verifier = ClientVerifier::new(move |leaf, between, now| {
            let verify = |roots: &CurrentRoots| roots.get().verify(leaf, between, Usage::Client, now);
            let is_external = || {
                let external = shared.external_clients.load();
                external
                    .as_ref()
                    .is_some_and(|found| found.roots.verify(leaf, between, Usage::Client, now).is_ok())
            };
            // Reports the error of the cluster CA.
            verify(&clients).or_else(|refusal| {
                if verify(&proxies).is_ok() || is_external() { Ok(()) } else { Err(refusal) }
            })
        });
        let nodes = CurrentRoots::new(self, CaPurpose::Nodes);
        let verifier = verifier.or(move |leaf, between, now| {
            node_of_certificate(leaf).is_some()
                && https::verify_dates(leaf, now).is_err()
                && nodes.get().verify(leaf, between, Usage::Client, now).is_ok()
        });
        Arc::new(verifier.optional())
    }
}
