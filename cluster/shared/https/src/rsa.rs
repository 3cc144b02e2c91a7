//! RSA signatures (RFC 8017) with the keys that Go accepts and ring does not: public keys below 2,048 bits, and private keys
//! outside of 2,048 to 4,096 bits or with a small exponent. The arithmetic is that of `crypto-bigint`.
//!
//! Operations on private keys take constant time, and each signature is verified before it is used. Secrets are not wiped from
//! memory.

use std::ops::RangeInclusive;

use p521::elliptic_curve::bigint::modular::{FixedMontyForm, FixedMontyParams};
use p521::elliptic_curve::bigint::{Odd, U64, U4096, U8192, Uint};
use ring::digest::{self, Algorithm};
use ring::rand::{SecureRandom, SystemRandom};
use x509_parser::der_parser::ber::BerObjectContent;
use x509_parser::der_parser::der::parse_der;

/// Sizes of the modulus that Go accepts in TLS.
const BITS: RangeInclusive<u32> = 1024..=8192;
const MAX_EXPONENT_BITS: u32 = 31;

/// Encoding of a digest. The salt of PSS has the length of the digest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Padding {
    Pkcs1(&'static Algorithm),
    Pss(&'static Algorithm),
}

#[derive(PartialEq)]
pub(crate) struct PublicKey {
    modulus: Odd<U8192>,
    exponent: U64,
}

pub(crate) struct PrivateKey {
    pub public: PublicKey,
    /// The primes p and q, each with its exponent.
    factors: [(FixedMontyParams<{ U4096::LIMBS }>, U4096); 2],
    q_inverse: U4096,
}

impl PublicKey {
    /// Reads an `RSAPublicKey`; `None` if it is malformed, or has an unsupported size.
    pub fn parse(der: &[u8]) -> Option<PublicKey> {
        let [modulus, exponent] = integers(der)?;
        PublicKey::new(modulus, exponent)
    }

    fn new(modulus: &[u8], exponent: &[u8]) -> Option<PublicKey> {
        let (modulus, exponent): (U8192, U64) = (number(modulus)?, number(exponent)?);
        let is_supported = BITS.contains(&modulus.bit_width_vartime())
            && (2..=MAX_EXPONENT_BITS).contains(&exponent.bit_width_vartime())
            && exponent.bit_vartime(0);
        Some(PublicKey { modulus: modulus.to_odd().into_option()?, exponent }).filter(|_| is_supported)
    }

    pub fn bits(&self) -> usize {
        self.modulus.bit_width_vartime() as usize
    }

    /// Returns whether the modulus has room for the padding.
    pub fn fits(&self, padding: Padding) -> bool {
        match padding {
            Padding::Pkcs1(_) => true,
            Padding::Pss(hash) => 2 * hash.output_len() + 2 <= (self.bits() - 1).div_ceil(8),
        }
    }

    /// Takes the salt from the signature, encodes the message again, and compares all bytes.
    pub fn verify(&self, padding: Padding, message: &[u8], signature: &[u8]) -> bool {
        let has_length = signature.len() == self.bits().div_ceil(8) && self.fits(padding);
        let Some(signature) = number(signature).filter(|found| has_length && *found < *self.modulus) else {
            return false;
        };
        let params = FixedMontyParams::new_vartime(self.modulus);
        let found = FixedMontyForm::new(&signature, &params).pow_vartime(&self.exponent).retrieve();
        let encoded = match padding {
            Padding::Pkcs1(hash) => self.encode_pkcs1(hash, message),
            Padding::Pss(hash) => {
                let mut block = last_bytes(&found, (self.bits() - 1).div_ceil(8));
                let seed = block.split_off(block.len() - hash.output_len() - 1);
                mask(hash, &seed[..hash.output_len()], &mut block);
                self.encode_pss(hash, message, &block[block.len() - hash.output_len()..])
            }
        };
        number(&encoded) == Some(found)
    }

    fn encode_pkcs1(&self, hash: &'static Algorithm, message: &[u8]) -> Vec<u8> {
        let length = hash.output_len() as u8;
        // The `DigestInfo` of SHA-256, SHA-384 and SHA-512, whose OIDs end in 1, 2 and 3.
        let oid = [6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, length / 16 - 1];
        let digest = digest::digest(hash, message);
        let info = [&[0x30, length + 17, 0x30, 13][..], &oid, &[5, 0, 4, length], digest.as_ref()].concat();
        let filler = vec![0xff; self.bits().div_ceil(8) - info.len() - 3];
        [&[0, 1][..], &filler, &[0], &info].concat()
    }

    fn encode_pss(&self, hash: &'static Algorithm, message: &[u8], salt: &[u8]) -> Vec<u8> {
        let bits = self.bits() - 1;
        let seed = digest::digest(hash, &[&[0; 8], digest::digest(hash, message).as_ref(), salt].concat());
        let zeros = vec![0; bits.div_ceil(8) - 2 * hash.output_len() - 2];
        let mut block = [&zeros[..], &[1], salt].concat();
        mask(hash, seed.as_ref(), &mut block);
        block[0] &= 0xff >> (bits.next_multiple_of(8) - bits);
        [&block[..], seed.as_ref(), &[0xbc]].concat()
    }
}

impl PrivateKey {
    /// Reads an `RSAPrivateKey` with two primes; `None` if it is malformed, or has an unsupported size.
    pub fn parse(der: &[u8]) -> Option<PrivateKey> {
        let [_, n, e, _, p, q, d_p, d_q, q_inverse] = integers(der)?;
        let public = PublicKey::new(n, e)?;
        let (p, q): (U4096, U4096) = (number(p)?, number(q)?);
        let product: U8192 = p.concatenating_mul(&q);
        let factor = |prime: U4096, exponent: &[u8]| {
            Some((FixedMontyParams::new(prime.to_odd().into_option()?), number(exponent)?))
        };
        if product != *public.modulus {
            return None;
        }
        Some(PrivateKey {
            public,
            factors: [factor(p, d_p)?, factor(q, d_q)?],
            q_inverse: number(q_inverse)?,
        })
    }

    /// Signs with a padding that fits. Returns `None` if the parts of the key do not agree.
    pub fn sign(&self, padding: Padding, message: &[u8]) -> Option<Vec<u8>> {
        let encoded: U8192 = number(&match padding {
            Padding::Pkcs1(hash) => self.public.encode_pkcs1(hash, message),
            Padding::Pss(hash) => {
                let mut salt = vec![0; hash.output_len()];
                SystemRandom::new().fill(&mut salt).ok()?;
                self.public.encode_pss(hash, message, &salt)
            }
        })?;
        let [modulo_p, modulo_q] = self.factors.each_ref().map(|(prime, exponent)| {
            let base = FixedMontyForm::new(&encoded.rem(prime.modulus().as_nz_ref()), prime);
            base.pow_bounded_exp(exponent, prime.modulus().bit_width_vartime())
        });
        let [(p, _), (q, _)] = &self.factors;
        let reduced = |value: &U4096| FixedMontyForm::new(&value.rem(p.modulus().as_nz_ref()), p);
        let low = modulo_q.retrieve();
        let high = modulo_p.sub(&reduced(&low)).mul(&reduced(&self.q_inverse)).retrieve();
        let product: U8192 = high.concatenating_mul(q.modulus().as_ref());
        let signature = last_bytes(&product.wrapping_add(&low.resize()), self.public.bits().div_ceil(8));
        // A wrong signature would reveal the primes.
        self.public.verify(padding, message, &signature).then_some(signature)
    }
}

/// Applies the mask that MGF1 generates from `seed`.
fn mask(hash: &'static Algorithm, seed: &[u8], block: &mut [u8]) {
    for (counter, chunk) in (0_u32..).zip(block.chunks_mut(hash.output_len())) {
        let mask = digest::digest(hash, &[seed, &counter.to_be_bytes()].concat());
        chunk.iter_mut().zip(mask.as_ref()).for_each(|(byte, mask)| *byte ^= mask);
    }
}

/// Returns the contents of a sequence of exactly `N` integers that are not negative.
fn integers<const N: usize>(der: &[u8]) -> Option<[&[u8]; N]> {
    let (_, sequence) = parse_der(der).ok().filter(|(rest, _)| rest.is_empty())?;
    let fields = sequence.as_sequence().ok()?.iter().map(|field| match field.content {
        BerObjectContent::Integer(bytes @ [0..0x80, ..]) => Some(bytes.strip_prefix(&[0]).unwrap_or(bytes)),
        _ => None,
    });
    fields.collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn number<const LIMBS: usize>(bytes: &[u8]) -> Option<Uint<LIMBS>> {
    let zeros = vec![0; Uint::<LIMBS>::BYTES.checked_sub(bytes.len())?];
    Some(Uint::from_be_slice(&[&zeros[..], bytes].concat()))
}

fn last_bytes(number: &U8192, length: usize) -> Vec<u8> {
    number.to_be_bytes().as_slice()[U8192::BYTES - length..].to_vec()
}

#[cfg(test)]
mod tests {
    use ring::signature::{RSA_PSS_2048_8192_SHA384, UnparsedPublicKey};
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;

    /// A certificate and its key in PKCS #1, which takes a minute to generate.
    const LARGE: &[u8] = include_bytes!("../tests/fixtures/rsa-8192.pem");

    #[test]
    fn ring_verifies_the_signature_of_a_key_with_8192_bits() {
        let identity = crate::parse_identity(LARGE, LARGE).unwrap();
        let signer = identity.key.choose_scheme(&[rustls::SignatureScheme::RSA_PSS_SHA384]).unwrap();
        let signature = signer.sign(b"message").unwrap();
        let certificate = CertificateDer::from_pem_slice(LARGE).unwrap();
        let certificate = crate::x509::parse(&certificate).unwrap();
        let public = &certificate.public_key().subject_public_key.data;
        UnparsedPublicKey::new(&RSA_PSS_2048_8192_SHA384, public).verify(b"message", &signature).unwrap();

        let key = PublicKey::parse(public).unwrap();
        let padding = Padding::Pss(&digest::SHA384);
        assert!(key.verify(padding, b"message", &signature));
        assert!(!key.verify(padding, b"other", &signature));
        assert!(!key.verify(padding, b"message", &signature[1..]));
        assert!(!key.verify(padding, b"message", &[0xff; 1024]));
        assert!(!key.verify(Padding::Pkcs1(&digest::SHA384), b"message", &signature));
    }

    #[test]
    fn a_damaged_key_gives_no_signature() {
        let mut key = PrivateKey::parse(PrivateKeyDer::from_pem_slice(LARGE).unwrap().secret_der()).unwrap();
        // Small primes keep this quick.
        key.factors =
            [3, 5].map(|prime| (FixedMontyParams::new(U4096::from_u8(prime).to_odd().unwrap()), U4096::ONE));
        assert_eq!(key.sign(Padding::Pkcs1(&digest::SHA256), b"message"), None);
    }
}
