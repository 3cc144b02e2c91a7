//! Verifies the certificates of an Ingress's clients. As in nginx, this follows the handshake, so that a refused client
//! gets a response.

use crate::{
    certificates::{certificates, parse},
    text::Parse,
};
use jiff::Timestamp;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};
use x509_parser::{
    objects::{oid_registry, oid2abbrev},
    parse_x509_crl,
    x509::X509Name,
};

/// CA certificates and their revocation lists, parsed from one text in PEM.
pub struct Authorities {
    roots: https::Roots,
    /// CAs below a revoked one. They count only with another chain to the roots.
    intermediates: Vec<CertificateDer<'static>>,
    /// Issuers and serial numbers.
    revoked: HashSet<(Vec<u8>, Vec<u8>)>,
    /// Subjects of all CAs, each with its issuer.
    issuers: Vec<[Vec<u8>; 2]>,
    /// End of the newest revocation list of each issuer.
    list_ends: HashMap<Vec<u8>, Timestamp>,
}

impl Parse for Arc<Authorities> {
    fn parse(text: &str) -> Result<Self, String> {
        let all = certificates(text)?;
        let mut revoked = HashSet::new();
        let mut list_ends: HashMap<Vec<u8>, Timestamp> = HashMap::new();
        for der in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
            let der = der.map_err(|error| format!("invalid revocation list: {error}"))?;
            let (_, list) =
                parse_x509_crl(&der).map_err(|error| format!("invalid revocation list: {error}"))?;
            let end = list.next_update().and_then(|time| Timestamp::from_second(time.timestamp()).ok());
            let newest = list_ends.entry(issuer_digest(list.issuer())).or_insert(Timestamp::MIN);
            *newest = end.unwrap_or(Timestamp::MAX).max(*newest);
            let serials = list.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec());
            revoked.extend(serials.map(|serial| (issuer_digest(list.issuer()), serial)));
        }
        let mut trusted = Vec::new();
        let mut distrusted = Vec::new();
        let mut issuers = Vec::new();
        for der in &all {
            let ca = parse(der)?;
            let [issuer, subject] = [ca.issuer(), ca.subject()].map(issuer_digest);
            issuers.push([subject.clone(), issuer.clone()]);
            if revoked.contains(&(issuer.clone(), ca.raw_serial().to_vec())) {
                distrusted.push(subject);
            } else {
                trusted.push((issuer, subject, der.clone()));
            }
        }
        let mut intermediates = Vec::new();
        while let Some(name) = distrusted.pop() {
            for (_, subject, der) in
                trusted.extract_if(.., |(issuer, subject, _)| *issuer == name && *subject != name)
            {
                distrusted.push(subject);
                intermediates.push(der);
            }
        }
        let roots = https::Roots::default().with(trusted.into_iter().map(|(.., der)| der));
        Ok(Arc::new(Authorities { roots, intermediates, revoked, issuers, list_ends }))
    }
}

fn issuer_digest(name: &X509Name<'_>) -> Vec<u8> {
    <sha2::Sha256 as sha2::Digest>::digest(name.as_raw()).to_vec()
}

impl Authorities {
    /// Verifies a client's certificate, with at most `depth` of its intermediate ones.
    pub fn verify(&self, chain: &[CertificateDer<'_>], depth: usize) -> Result<(), String> {
        let (leaf, intermediates) = chain.split_first().ok_or("no certificate")?;
        let intermediates =
            [&intermediates[..depth.min(intermediates.len())], &self.intermediates[..]].concat();
        let mut issuers = Vec::new();
        for der in chain {
            let certificate = parse(der)?;
            issuers.push(issuer_digest(certificate.issuer()));
            if self
                .revoked
                .contains(&(issuer_digest(certificate.issuer()), certificate.raw_serial().to_vec()))
            {
                return Err("certificate revoked".into());
            }
        }
        let verified = self.roots.verify(leaf, &intermediates, https::Usage::Client, UnixTime::now());
        verified.map_err(|error| error.to_string())?;
        if self.has_expired_list(issuers, Timestamp::now()) {
            return Err("CRL has expired".into());
        }
        Ok(())
    }

    /// Returns the time at which the first CA is left without a valid revocation list.
    pub fn first_list_end(&self) -> Option<Timestamp> {
        self.list_ends.values().copied().min()
    }

    /// Checks the lists of these CAs and of all above them. An expired list may lack revocations.
    fn has_expired_list(&self, mut names: Vec<Vec<u8>>, now: Timestamp) -> bool {
        if self.first_list_end().is_none_or(|end| end >= now) {
            return false;
        }
        let mut unvisited: Vec<&[Vec<u8>; 2]> = self.issuers.iter().collect();
        while let Some(name) = names.pop() {
            if self.list_ends.get(&name).is_some_and(|end| *end < now) {
                return true;
            }
            names.extend(
                unvisited.extract_if(.., |[subject, _]| *subject == name).map(|[_, issuer]| issuer.clone()),
            );
        }
        false
    }
}

/// Formats a name as RFC 2253 and nginx do: `CN=client,O=Example`.
pub fn distinguished_name(name: &X509Name<'_>) -> String {
    let escape = |(index, byte): (usize, &u8)| match byte {
        b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => format!("\\{}", char::from(*byte)),
        b'#' | b' ' if index == 0 => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\{byte:02X}"),
    };
    let attributes = name.iter_attributes().map(|attribute| {
        let kind = match oid2abbrev(attribute.attr_type(), oid_registry()) {
            Ok("Email") => "emailAddress".to_owned(),
            Ok(known) => known.to_owned(),
            Err(_) => attribute.attr_type().to_id_string(),
        };
        format!("{kind}={}", attribute.as_slice().iter().enumerate().map(escape).collect::<String>())
    });
    Vec::from_iter(attributes).into_iter().rev().collect::<Vec<_>>().join(",")
}
