//! Connections authenticated with a client certificate: they are closed when it expires or its CA is removed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::keys::Pki;

/// Verifies client certificates at any time, with the rules of the TLS handshake.
#[derive(Clone)]
pub struct ClientTrust {
    verifier: Arc<dyn ClientCertVerifier>,
    changes: watch::Receiver<u64>,
}

impl Pki {
    /// Returns the verifier for new connections.
    pub fn client_trust(&self) -> ClientTrust {
        ClientTrust { verifier: self.clients_and_front_proxies(), changes: self.changes() }
    }
}

impl ClientTrust {
    /// To be called before a handshake: later changes of the CAs are noticed.
    pub fn snapshot(&self) -> ClientTrust {
        let mut now = self.clone();
        now.changes.mark_unchanged();
        now
    }

    /// Stores the client's certificate chain; `None` if it presented none.
    pub fn client_certificate(self, chain: &[CertificateDer<'_>]) -> Option<Arc<ClientCertificate>> {
        let chain: Vec<_> = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let end = X509Certificate::from_der(chain.first()?).map(|(_, c)| c.validity().not_after.timestamp());
        let expires = end.ok().and_then(|end| u64::try_from(end).ok()).unwrap_or_default();
        Some(Arc::new(ClientCertificate { trust: self, chain, at: UnixTime::now(), expires }))
    }
}

/// Certificates that a client has presented, with the time.
pub struct ClientCertificate {
    trust: ClientTrust,
    chain: Vec<CertificateDer<'static>>,
    at: UnixTime,
    /// In seconds since the Unix epoch.
    expires: u64,
}

impl ClientCertificate {
    /// Returns when the certificate has expired or its CA is no longer trusted.
    pub async fn until_untrusted(&self) {
        tokio::select! {
            () = tokio::time::sleep(self.remaining_validity()) => {}
            () = self.until_ca_removed() => {}
        }
    }

    /// Remaining validity of the certificate.
    pub fn remaining_validity(&self) -> Duration {
        Duration::from_secs(self.expires.saturating_sub(UnixTime::now().as_secs()))
    }

    async fn until_ca_removed(&self) {
        let mut changes = self.trust.changes.clone();
        while changes.changed().await.is_ok() {
            if self.trust.verifier.verify_client_cert(&self.chain[0], &self.chain[1..], self.at).is_err() {
                return;
            }
        }
        // The server that owns the keys has stopped.
        std::future::pending().await
    }
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCertificate").field("at", &self.at).finish_non_exhaustive()
    }
}
