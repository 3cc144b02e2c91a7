//! The cluster's keys in the layout of kubeadm.

use std::collections::BTreeMap;

use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::PkiError;

/// Converts the files of a server's directory `pki` to those of `/etc/kubernetes/pki`, both by name.
///
/// kube-controller-manager takes one CA. If further ones are trusted, as during a rotation, `NAME-bundle.crt` has all.
///
/// # Errors
/// A file is missing or damaged.
pub fn kubeadm_files(files: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, PkiError> {
    let mut converted = BTreeMap::new();
    for name in ["ca", "front-proxy-ca"] {
        let certificate = format!("{name}.crt");
        // Releases before the front-proxy CA leave it to kubeadm.
        if name != "ca" && !files.contains_key(&certificate) {
            continue;
        }
        let trusted = parse::<CertificateDer>(files, &certificate)?;
        if trusted.len() > 1 {
            converted.insert(format!("{name}-bundle.crt"), files[&certificate].clone());
        }
        converted.insert(certificate, https::pem("CERTIFICATE", &trusted[0]));
        let key = format!("{name}.key");
        converted.insert(key.clone(), key_pairs(files, &key)?[0].serialize_pem());
    }
    let signers = key_pairs(files, "sa.key")?;
    converted.insert("sa.key".to_owned(), signers[0].serialize_pem());
    let public = signers.iter().map(|key| https::pem("PUBLIC KEY", &key.subject_public_key_info()));
    converted.insert("sa.pub".to_owned(), public.collect());
    Ok(converted)
}

fn key_pairs(files: &BTreeMap<String, String>, name: &str) -> Result<Vec<KeyPair>, PkiError> {
    let keys = parse::<PrivateKeyDer>(files, name)?;
    let pairs = keys.iter().map(KeyPair::try_from).collect::<Result<_, _>>();
    pairs.map_err(|source| PkiError::Certificate { what: name.to_owned(), source })
}

/// Returns the items of a PEM file, which are at least one.
fn parse<T: PemObject>(files: &BTreeMap<String, String>, name: &str) -> Result<Vec<T>, PkiError> {
    let text = files.get(name).map_or("", String::as_str);
    let items = T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let items = items.map_err(|source| PkiError::Pem { what: name.to_owned(), source })?;
    match items.is_empty() {
        true => Err(PkiError::Unusable { what: name.to_owned(), why: "it is missing or empty".to_owned() }),
        false => Ok(items),
    }
}
