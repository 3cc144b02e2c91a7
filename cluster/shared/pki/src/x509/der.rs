//! DER encoding (X.690) of the parts of an X.509 certificate (RFC 5280).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use jiff::tz::TimeZone;

const SEQUENCE: u8 = 0x30;
const OCTETS: u8 = 0x04;
const OID: u8 = 0x06;
const NULL: &[u8] = &[0x05, 0x00];
/// ecdsa-with-SHA256, 1.2.840.10045.4.3.2.
const ECDSA_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];
/// ecdsa-with-SHA384, 1.2.840.10045.4.3.3.
const ECDSA_SHA384: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03];
/// sha256WithRSAEncryption, 1.2.840.113549.1.1.11.
const RSA_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0b];
/// Key algorithms of [`private_key_info`], each with its parameters: rsaEncryption, and id-ecPublicKey on P-256 and
/// P-384 (RFC 3279, RFC 5480).
pub(crate) const RSA_KEY: &[u8] =
    &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];
pub(crate) const P256_KEY: &[u8] = &[
    0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03,
    0x01, 0x07,
];
pub(crate) const P384_KEY: &[u8] =
    &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];
/// id-ce, 2.5.29: the certificate extensions of X.509.
const ID_CE: [u8; 2] = [0x55, 0x1d];
/// id-kp, 1.3.6.1.5.5.7.3: extended key usages.
const ID_KP: [u8; 7] = [0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03];

/// Tag, length, content.
pub(crate) fn value(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    let length = content.len();
    if length < 0x80 {
        out.push(length as u8);
    } else {
        let bytes = length.to_be_bytes();
        let skip = bytes.iter().take_while(|b| **b == 0).count();
        out.push(0x80 | (bytes.len() - skip) as u8);
        out.extend_from_slice(&bytes[skip..]);
    }
    out.extend_from_slice(content);
    out
}

/// Encodes an unsigned big-endian number.
pub(crate) fn integer(number: &[u8]) -> Vec<u8> {
    let digits = &number[number.iter().take_while(|byte| **byte == 0).count()..];
    let sign: &[u8] = if matches!(digits, [0..0x80, ..]) { &[] } else { &[0] };
    value(0x02, &[sign, digits].concat())
}

pub(crate) fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    value(SEQUENCE, &parts.concat())
}

/// UTCTime until 2049, GeneralizedTime after (RFC 5280 section 4.1.2.5).
fn time(at: Timestamp) -> Vec<u8> {
    let at = at.to_zoned(TimeZone::UTC);
    match at.year() < 2050 {
        true => value(0x17, at.strftime("%y%m%d%H%M%SZ").to_string().as_bytes()),
        false => value(0x18, at.strftime("%Y%m%d%H%M%SZ").to_string().as_bytes()),
    }
}

fn extension(id: u8, critical: bool, content: &[u8]) -> Vec<u8> {
    let id = value(OID, &[ID_CE[0], ID_CE[1], id]);
    let critical: &[u8] = if critical { &[0x01, 0x01, 0xff] } else { &[] };
    sequence(&[&id, critical, &value(OCTETS, content)])
}

pub(crate) fn basic_constraints_leaf() -> Vec<u8> {
    extension(19, true, &sequence(&[]))
}

/// Key usage extension for usages of the certificates API.
pub(crate) fn key_usage(usages: &[&str]) -> Vec<u8> {
    let bit = |usage: &str, bit: u8| if usages.contains(&usage) { bit } else { 0 };
    let bits = bit("digital signature", 0x80) | bit("key encipherment", 0x20);
    let unused = if bits == 0 { 7 } else { bits.trailing_zeros() as u8 };
    extension(15, true, &value(0x03, &[unused, bits]))
}

/// Extended key usage extension, or `None` if no usage needs it.
pub(crate) fn extended_key_usage(usages: &[&str]) -> Option<Vec<u8>> {
    let purposes: Vec<u8> = [("server auth", 1), ("client auth", 2)]
        .iter()
        .filter(|(usage, _)| usages.contains(usage))
        .flat_map(|(_, last)| value(OID, &[&ID_KP[..], &[*last]].concat()))
        .collect();
    (!purposes.is_empty()).then(|| extension(37, false, &value(SEQUENCE, &purposes)))
}

pub(crate) fn authority_key_identifier(id: &[u8]) -> Vec<u8> {
    extension(35, false, &sequence(&[&value(0x80, id)]))
}

/// Subject alternative names, from encoded GeneralNames.
pub(crate) fn alternative_names(names: &[Vec<u8>]) -> Vec<u8> {
    extension(17, false, &value(SEQUENCE, &names.concat()))
}

/// Parts of a certificate. Names and key are DER.
pub(crate) struct Certificate<'a> {
    pub serial: [u8; 16],
    /// See [`signature_algorithm`].
    pub algorithm: &'a [u8],
    pub issuer: &'a [u8],
    pub begin: Timestamp,
    pub end: Timestamp,
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
    pub extensions: &'a [Vec<u8>],
}

/// Encodes a TBSCertificate.
pub(crate) fn to_be_signed(certificate: &Certificate<'_>) -> Vec<u8> {
    let version = value(0xa0, &[0x02, 0x01, 0x02]);
    let mut serial = certificate.serial;
    // Positive, and always of the same length.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    let validity = sequence(&[&time(certificate.begin), &time(certificate.end)]);
    let extensions = value(0xa3, &value(SEQUENCE, &certificate.extensions.concat()));
    sequence(&[
        &version,
        &value(0x02, &serial),
        certificate.algorithm,
        certificate.issuer,
        &validity,
        certificate.subject,
        certificate.public_key,
        &extensions,
    ])
}

/// Encodes a certificate with its signature.
pub(crate) fn signed(to_be_signed: &[u8], algorithm: &[u8], signature: &[u8]) -> Vec<u8> {
    let bits = [&[0], signature].concat();
    sequence(&[to_be_signed, algorithm, &value(0x03, &bits)])
}

/// Encodes the AlgorithmIdentifier of the signatures that a CA's key makes. New CAs have P-256 keys; imported ones may
/// have others.
pub(crate) fn signature_algorithm(key: &rcgen::KeyPair) -> Vec<u8> {
    if key.is_compatible(&rcgen::PKCS_RSA_SHA256) {
        return sequence(&[&value(OID, RSA_SHA256), NULL]);
    }
    let p384 = key.is_compatible(&rcgen::PKCS_ECDSA_P384_SHA384);
    sequence(&[&value(OID, if p384 { ECDSA_SHA384 } else { ECDSA_SHA256 })])
}

/// Encodes a PKCS #8 PrivateKeyInfo.
pub(crate) fn private_key_info(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    sequence(&[&value(0x02, &[0]), &value(SEQUENCE, algorithm), &value(OCTETS, key)])
}

/// Encodes PEM (RFC 7468).
pub fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(64));
        out.push_str(line);
        out.push('\n');
        rest = more;
    }
    out + &format!("-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn der_lengths_use_the_shortest_form() {
        for (length, head) in
            [(0, vec![4, 0]), (127, vec![4, 127]), (128, vec![4, 0x81, 128]), (300, vec![4, 0x82, 1, 44])]
        {
            let encoded = value(4, &vec![7; length]);
            assert_eq!(encoded[..head.len()], head[..], "{length}");
            assert_eq!(encoded.len(), head.len() + length);
        }
    }

    #[test]
    fn dates_from_2050_use_generalized_time() {
        let at = |text: &str| time(text.parse().unwrap());
        assert_eq!(at("2049-12-31T23:59:59Z"), [&[0x17, 13], &b"491231235959Z"[..]].concat());
        assert_eq!(at("2050-01-01T00:00:00Z"), [&[0x18, 15], &b"20500101000000Z"[..]].concat());
    }
}
