//! Certificates that a server presents.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::inspect::CertificateInfo;

/// An identity that a server presents.
pub(crate) trait PresentedCertificate: Send + Sync {
    /// Describes the certificate in use, after renewing it if due.
    fn certificate_info(&self) -> CertificateInfo;
}

/// Identities that exist.
#[derive(Default)]
pub(crate) struct PresentedCertificates(Mutex<Vec<Weak<dyn PresentedCertificate>>>);

impl PresentedCertificates {
    pub(crate) fn add(&self, identity: Weak<dyn PresentedCertificate>) {
        let mut list = self.0.lock();
        list.retain(|known| known.strong_count() > 0);
        list.push(identity);
    }

    pub(crate) fn all(&self) -> Vec<CertificateInfo> {
        let existing: Vec<Arc<dyn PresentedCertificate>> =
            self.0.lock().iter().filter_map(Weak::upgrade).collect();
        existing.iter().map(|identity| identity.certificate_info()).collect()
    }
}
