//! Connections authenticated with a client certificate: they are closed when it expires or its CA is removed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::keys::Pki;
use crate::x509::subject::node_of_certificate;

/// Lifetime of a connection whose certificate is [`OutOfDate`]. It ends the watches of a node whose Node was deleted.
const OUT_OF_DATE_CONNECTION: Duration = Duration::from_secs(600);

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
        let at = UnixTime::now();
        let out_of_date = OutOfDate::from_certificate(&chain[0], at);
        Some(Arc::new(ClientCertificate { trust: self, chain, at, expires, out_of_date }))
    }
}

/// A node's certificate that has expired or is not yet valid by this server's clock. It alone authenticates no request.
pub struct OutOfDate {
    pub node: String,
    /// SHA-256 of the certificate, hex.
    pub fingerprint: String,
    /// End of its validity, in seconds since the Unix epoch, if that has passed.
    pub expired_at: Option<u64>,
    /// Description with the time of the handshake and the date of the certificate.
    pub problem: String,
}

impl OutOfDate {
    fn from_certificate(certificate: &CertificateDer<'_>, at: UnixTime) -> Option<OutOfDate> {
        let problem = https::verify_dates(certificate, at).err()?;
        Some(OutOfDate {
            node: node_of_certificate(certificate)?,
            fingerprint: hex::encode(Sha256::digest(certificate)),
            expired_at: match problem {
                CertificateError::ExpiredContext { not_after, .. } => Some(not_after.as_secs()),
                _ => None,
            },
            problem: https::certificate_problem(&problem),
        })
    }
}

/// Certificates that a client has presented, with the time.
pub struct ClientCertificate {
    trust: ClientTrust,
    chain: Vec<CertificateDer<'static>>,
    at: UnixTime,
    /// In seconds since the Unix epoch.
    expires: u64,
    pub out_of_date: Option<OutOfDate>,
}

impl ClientCertificate {
    /// Returns when the certificate has expired or its CA is no longer trusted.
    pub async fn until_untrusted(&self) {
        let lifetime =
            if self.out_of_date.is_some() { OUT_OF_DATE_CONNECTION } else { self.remaining_validity() };
        tokio::select! {
            () = tokio::time::sleep(lifetime) => {}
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
