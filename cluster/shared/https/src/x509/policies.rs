//! Certificate policies, by section 6.1 of RFC 5280. Any policy is acceptable, so a set replaces the tree of that algorithm.

use std::collections::BTreeSet;

use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension as Parsed;

use super::refusal;

/// The encoding of 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// Checks that a path has a policy in common if one of its CAs requires that. `path` begins with the leaf, and lacks the trusted CA.
pub(super) fn check(path: &[&X509Certificate<'_>]) -> Result<(), CertificateError> {
    let invalid = || refusal("certificate chain has invalid policies");
    // The numbers of certificates until a policy is required, until mappings are refused, and until `anyPolicy` is ignored.
    let [mut until_required, mut until_unmapped, mut until_explicit] = [u32::MAX; 3];
    let mut valid = BTreeSet::from([ANY_POLICY]);
    for (position, certificate) in path.iter().enumerate().rev() {
        let is_renewed_ca = position > 0 && certificate.subject().as_raw() == certificate.issuer().as_raw();
        let (mut own, mut mappings, mut inhibits_any) = (BTreeSet::new(), &[][..], u32::MAX);
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                Parsed::CertificatePolicies(all) => {
                    own.extend(all.iter().map(|one| one.policy_id.as_bytes()))
                }
                Parsed::PolicyMappings(all) if position > 0 => mappings = &all.mappings,
                Parsed::InhibitAnyPolicy(limit) => inhibits_any = limit.skip_certs,
                _ => {}
            }
        }
        let keeps_all = own.remove(ANY_POLICY) && (until_explicit > 0 || is_renewed_ca);
        own.retain(|policy| valid.contains(policy) || valid.contains(ANY_POLICY));
        valid.retain(|_| keeps_all);
        valid.extend(own);

        let pairs = || {
            mappings
                .iter()
                .map(|pair| (pair.issuer_domain_policy.as_bytes(), pair.subject_domain_policy.as_bytes()))
        };
        if pairs().any(|(from, to)| from == ANY_POLICY || to == ANY_POLICY) {
            return Err(invalid());
        }
        let is_mapped = |from| until_unmapped > 0 && (valid.contains(from) || valid.contains(ANY_POLICY));
        let mapped: Vec<_> = pairs().filter(|(from, _)| is_mapped(*from)).map(|(_, to)| to).collect();
        pairs().for_each(|(from, _)| _ = valid.remove(from));
        valid.extend(mapped);

        let constraints = certificate.policy_constraints().map_err(|_| CertificateError::BadEncoding)?;
        let constraints = constraints.map(|extension| extension.value);
        for (count, limit) in [
            (&mut until_required, constraints.and_then(|limits| limits.require_explicit_policy)),
            (&mut until_unmapped, constraints.and_then(|limits| limits.inhibit_policy_mapping)),
            (&mut until_explicit, Some(inhibits_any)),
        ] {
            *count = count.saturating_sub(u32::from(!is_renewed_ca)).min(limit.unwrap_or(u32::MAX));
        }
    }
    if until_required == 0 && valid.is_empty() { Err(invalid()) } else { Ok(()) }
}
