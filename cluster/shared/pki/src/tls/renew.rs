//! Certificates that are renewed without a restart: after a third of their validity, at once when another CA issues
//! certificates, and when the clock was set back.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::error::PkiError;
use crate::keys::{Keys, Pki};
use crate::x509::identity::{IssuedCertificate, chain_and_key};
use crate::x509::inspect::{CertificateInfo, describe};
use crate::x509::presented::PresentedCertificate;

/// Pause after a failed renewal.
const RETRY_DELAY: Duration = Duration::from_secs(60);

type Issue = Box<dyn Fn(&Pki) -> Result<IssuedCertificate, PkiError> + Send + Sync>;

/// An issued certificate.
struct Current {
    key: Arc<CertifiedKey>,
    certificate_info: CertificateInfo,
    /// Keys that it was issued with.
    from: Arc<Keys>,
}

impl Current {
    fn issue(usage: &str, pki: &Pki, issue: &Issue) -> Result<Self, PkiError> {
        let from = pki.keys();
        let issued = issue(pki)?;
        let (chain, key) = chain_and_key(&issued)?;
        let certificate_info = describe(usage, &issued.cert_pem)?;
        let key = Arc::new(CertifiedKey::from_der(chain, key, &https::provider())?);
        Ok(Self { key, certificate_info, from })
    }

    fn is_due(&self, keys: &Arc<Keys>, now: Timestamp) -> bool {
        !Arc::ptr_eq(&self.from, keys) || needs_renewal(&self.certificate_info, now)
    }
}

/// Returns whether a certificate must be renewed. One that is not valid yet was issued while the clock was ahead, and
/// is rejected until then.
fn needs_renewal(certificate_info: &CertificateInfo, now: Timestamp) -> bool {
    now < certificate_info.not_before || now >= renewal_time(certificate_info)
}

/// Time of renewal: after a third of the validity.
fn renewal_time(certificate_info: &CertificateInfo) -> Timestamp {
    let life = certificate_info.not_after.duration_since(certificate_info.not_before);
    let third = life.checked_div(3).unwrap_or(SignedDuration::ZERO);
    certificate_info.not_before.saturating_add(third).unwrap_or(certificate_info.not_after)
}

/// A renewable certificate. Checked in every handshake, and by the task that reports the certificates in use.
pub(super) struct AutoRenewedCertificate {
    usage: String,
    pki: Pki,
    issue: Issue,
    current: ArcSwap<Current>,
    retry_at: Mutex<Option<Instant>>,
}

impl AutoRenewedCertificate {
    /// Issues the first certificate. `usage` names it in reports.
    pub(super) fn new(
        pki: &Pki,
        usage: &str,
        issue: impl Fn(&Pki) -> Result<IssuedCertificate, PkiError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, PkiError> {
        let issue: Issue = Box::new(issue);
        let first = Current::issue(usage, pki, &issue)?;
        let made = Arc::new(Self {
            usage: usage.to_owned(),
            pki: pki.clone(),
            issue,
            current: ArcSwap::from_pointee(first),
            retry_at: Mutex::new(None),
        });
        let presented: Arc<dyn PresentedCertificate> = made.clone();
        pki.register_presented(Arc::downgrade(&presented));
        Ok(made)
    }

    fn get(&self) -> Arc<CertifiedKey> {
        self.refresh().key.clone()
    }

    fn refresh(&self) -> Arc<Current> {
        let current = self.current.load_full();
        if !current.is_due(&self.pki.keys(), Timestamp::now()) {
            return current;
        }
        {
            let mut retry_at = self.retry_at.lock();
            let now = Instant::now();
            if retry_at.is_some_and(|at| now < at) {
                return current;
            }
            *retry_at = Some(now + RETRY_DELAY);
        }
        match Current::issue(&self.usage, &self.pki, &self.issue) {
            Ok(fresh) => {
                let fresh = Arc::new(fresh);
                self.current.store(fresh.clone());
                *self.retry_at.lock() = None;
                fresh
            }
            Err(error) => {
                tracing::error!(usage = self.usage, %error, "cannot renew a certificate");
                current
            }
        }
    }
}

impl PresentedCertificate for AutoRenewedCertificate {
    fn certificate_info(&self) -> CertificateInfo {
        self.refresh().certificate_info.clone()
    }
}

impl fmt::Debug for AutoRenewedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AutoRenewedCertificate").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for AutoRenewedCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }
}

impl ResolvesClientCert for AutoRenewedCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_renewed_after_a_third_of_its_validity_or_if_not_yet_valid() {
        let day = |n: i64| Timestamp::from_second(1_700_000_000 + n * 86_400).unwrap();
        let certificate_info = CertificateInfo {
            usage: String::new(),
            subject: String::new(),
            issuer: String::new(),
            not_before: day(0),
            not_after: day(300),
            fingerprint: String::new(),
        };
        for (now, expected) in [(-1, true), (0, false), (99, false), (100, true), (301, true)] {
            assert_eq!(needs_renewal(&certificate_info, day(now)), expected, "day {now}");
        }
    }
}
