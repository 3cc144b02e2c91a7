//! Issues certificates.

use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose};

use super::authority::Authorities;
use super::error::PkiError;
use super::keys::Pki;
use super::x509::identity::IssuedCertificate;
use super::x509::subject::SERVER_UNIT;
use super::x509::templates::{LEAF_LIFETIME, alternative_names, leaf, new_key};

impl Pki {
    /// Issues a serving certificate for these DNS names and addresses.
    ///
    /// # Errors
    /// A name is not a DNS name, or signing failed.
    pub fn issue_server(&self, common_name: &str, names: &[String]) -> Result<IssuedCertificate, PkiError> {
        let mut params = leaf(common_name, &[], &[ExtendedKeyUsagePurpose::ServerAuth]);
        params.subject_alt_names = alternative_names(names)?;
        sign(params, &self.keys().cluster, common_name)
    }

    /// Issues a client certificate for the user `common_name` in `groups` (at most one).
    ///
    /// # Errors
    /// More than one group, or signing failed.
    pub fn issue_client(&self, common_name: &str, groups: &[&str]) -> Result<IssuedCertificate, PkiError> {
        self.issue_client_for(common_name, groups, LEAF_LIFETIME)
    }

    /// Issues a client certificate that is valid for `life`, at most one year.
    ///
    /// # Errors
    /// As [`Pki::issue_client`].
    pub fn issue_client_for(
        &self,
        common_name: &str,
        groups: &[&str],
        life: Duration,
    ) -> Result<IssuedCertificate, PkiError> {
        if groups.len() > 1 {
            // rcgen keeps one value per attribute type in a subject.
            return Err(PkiError::Groups(groups.len()));
        }
        let mut params = leaf(common_name, groups, &[ExtendedKeyUsagePurpose::ClientAuth]);
        params.not_after = (SystemTime::now() + life.min(LEAF_LIFETIME)).into();
        sign(params, &self.keys().cluster, common_name)
    }

    /// Issues the certificate with which a server connects to agents. Those of release 0.4 recognise it by kubeadm's user
    /// and group alone.
    pub(super) fn issue_agent_client(&self) -> Result<IssuedCertificate, PkiError> {
        let user = "kube-apiserver-kubelet-client";
        let mut params = leaf(user, &["kubeadm:cluster-admins"], &[ExtendedKeyUsagePurpose::ClientAuth]);
        params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, SERVER_UNIT);
        sign(params, &self.keys().cluster, user)
    }

    /// Issues the certificate of a Raft peer, for server and client authentication, by the peer CA.
    pub(super) fn issue_peer(
        &self,
        common_name: &str,
        dns_name: &str,
    ) -> Result<IssuedCertificate, PkiError> {
        let uses = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let mut params = leaf(common_name, &[], &uses);
        params.subject_alt_names = alternative_names(&[dns_name.to_owned()])?;
        sign(params, &self.keys().peers, common_name)
    }
}

pub(super) fn sign(
    params: CertificateParams,
    by: &Authorities,
    what: &str,
) -> Result<IssuedCertificate, PkiError> {
    let key = new_key(what)?;
    let certificate = params
        .signed_by(&key, &by.issuing().issuer()?)
        .map_err(|source| PkiError::Certificate { what: what.to_owned(), source })?;
    Ok(IssuedCertificate { cert_pem: certificate.pem() + &by.chain(), key_pem: key.serialize_pem().into() })
}
