//! Subject alternative names: comparison with a server's name, and with the name constraints of a CA. The common name is not used.

use std::mem::discriminant;
use std::net::IpAddr;

use rustls::CertificateError;
use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use super::{parse, refusal};

/// Maximum product of a certificate's names and a CA's name constraints. Each pair is compared during a handshake.
const MAX_COMPARISONS: usize = 250_000;

/// Verifies that a certificate has this host name or address.
pub fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), rustls::Error> {
    let certificate = parse(certificate)?;
    let own = alternative_names(&certificate)?;
    let is_match = |own: &GeneralName<'_>| match (own, name) {
        (GeneralName::DNSName(pattern), ServerName::DnsName(name)) => covers(pattern, name.as_ref()),
        (GeneralName::IPAddress(own), ServerName::IpAddress(name)) => {
            address(own).map(|own| own.to_canonical()) == Some(IpAddr::from(*name).to_canonical())
        }
        _ => false,
    };
    if own.iter().any(is_match) {
        return Ok(());
    }
    let text = |own: &GeneralName<'_>| match own {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => address(bytes).map(|address| address.to_string()),
        _ => None,
    };
    let presented = own.iter().filter_map(text).collect();
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into())
}

fn alternative_names<'c>(
    certificate: &'c X509Certificate<'c>,
) -> Result<&'c [GeneralName<'c>], CertificateError> {
    let extension = certificate.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    Ok(extension.map_or(&[], |extension| &extension.value.general_names))
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// A wildcard stands for exactly one label, the first.
fn covers(pattern: &str, name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    match pattern.strip_prefix("*.") {
        Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

fn bases<'c>(subtrees: &'c Option<Vec<GeneralSubtree<'c>>>) -> impl Iterator<Item = &'c GeneralName<'c>> {
    subtrees.iter().flatten().map(|subtree| &subtree.base)
}

fn is_known(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

/// Returns whether [`check_constraints`] enforces all of these constraints.
pub(super) fn are_known(constraints: &NameConstraints<'_>) -> bool {
    bases(&constraints.permitted_subtrees).chain(bases(&constraints.excluded_subtrees)).all(is_known)
}

/// Returns whether the parsed lists account for all bytes of the extension. The parser drops a list that it cannot read.
pub(super) fn are_complete(constraints: &NameConstraints<'_>, extension: &[u8]) -> bool {
    let Ok(([], sequence)) = Any::from_der(extension) else { return false };
    let mut lists = constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees);
    let rest = lists.try_fold(sequence.data, |bytes, _| Any::from_der(bytes).ok().map(|(rest, _)| rest));
    rest.is_some_and(<[u8]>::is_empty)
}

/// Checks the names of a certificate against the constraints of a CA above it (RFC 5280, 4.2.1.10).
pub(super) fn check_constraints(
    constraints: &NameConstraints<'_>,
    issued: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let names = alternative_names(issued)?;
    let subtrees =
        bases(&constraints.permitted_subtrees).count() + bases(&constraints.excluded_subtrees).count();
    if subtrees == 0 {
        return Err(refusal("empty name constraints extension"));
    }
    if names.len().saturating_mul(subtrees) > MAX_COMPARISONS {
        return Err(refusal("too many names and name constraints to compare"));
    }
    let is_allowed = |name: &GeneralName<'_>| {
        let has_same_type = |base: &&GeneralName<'_>| discriminant(*base) == discriminant(name);
        let mut permitted = bases(&constraints.permitted_subtrees).filter(has_same_type).peekable();
        let mut excluded = bases(&constraints.excluded_subtrees).filter(has_same_type);
        (permitted.peek().is_none() || permitted.any(|base| is_within(name, base) == Some(true)))
            && excluded.all(|base| is_within(name, base) == Some(false) && !wildcard_reaches(name, base))
    };
    let are_allowed = names.iter().all(|name| match name {
        GeneralName::Invalid(..) => false,
        name => !is_known(name) || is_allowed(name),
    });
    are_allowed
        .then_some(())
        .ok_or_else(|| refusal("a root or intermediate certificate is not authorized to sign for this name"))
}

/// Returns whether `name` lies in the subtree `base`, or nothing if one of them is malformed.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    match (name, base) {
        (GeneralName::DNSName(name), GeneralName::DNSName(domain)) => is_in_domain(name, domain),
        (GeneralName::RFC822Name(mailbox), GeneralName::RFC822Name(base)) => {
            let (user, host) = mailbox.rsplit_once('@')?;
            let is_quoted = user.starts_with('"') && user.ends_with('"');
            if user.contains('@') && !is_quoted {
                return None;
            }
            match base.rsplit_once('@') {
                Some((only_user, only_host)) => {
                    Some(user == only_user && host.eq_ignore_ascii_case(only_host))
                }
                None => is_in_domain(host, base),
            }
        }
        (GeneralName::URI(uri), GeneralName::URI(domain)) => {
            let url = reqwest::Url::parse(uri).ok()?;
            is_in_domain(url.domain().filter(|host| host.parse::<IpAddr>().is_err())?, domain)
        }
        (GeneralName::IPAddress(own), GeneralName::IPAddress(range)) => {
            let (network, mask) = range.split_at(range.len() / 2);
            let is_equal = |((own, network), mask): ((&u8, &u8), &u8)| own & mask == network & mask;
            address(own).and(address(mask))?;
            Some(own.len() == network.len() && own.iter().zip(network).zip(mask).all(is_equal))
        }
        _ => None,
    }
}

/// A domain with a leading dot contains only the names below it.
fn is_in_domain(name: &str, domain: &str) -> Option<bool> {
    if name.split('.').any(str::is_empty) {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    let is_at_label = |rest: &str| rest.is_empty() || rest.ends_with('.') || domain.starts_with('.');
    Some(domain.is_empty() || name.strip_suffix(&domain).is_some_and(is_at_label))
}

/// Returns whether a wildcard name stands for the excluded name `base`.
fn wildcard_reaches(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    matches!((name, base), (GeneralName::DNSName(name), GeneralName::DNSName(base))
        if name.starts_with("*.") && !base.starts_with('.') && covers(name, base))
}
