//! Generation of RSA keys, which ring lacks. The primes come from `crypto-primes`, and the arithmetic is that of `crypto-bigint`.
//! ring checks the key before it signs with it.
//!
//! This is not the procedure of FIPS 186-5. It has another primality test, and checks neither the distance of the primes nor the
//! size of the private exponent: random primes fail those checks with negligible probability. Secrets are not wiped from memory.

use crypto_primes::hazmat::{SetBits, SmallFactorsSieveFactory};
use crypto_primes::{Flavor, is_prime, sieve_and_find};
use p521::elliptic_curve::bigint::{U1024, U1536, U2048, U4096, Uint};

use super::x509::der;

const EXPONENT: u32 = 65537;

/// Size of the modulus of an RSA key.
#[derive(Clone, Copy, Debug)]
pub enum RsaSize {
    Bits2048,
    Bits3072,
    Bits4096,
}

/// Returns a new private key as PKCS #8 in DER. Blocks for about 0.2 s with 2,048 bits, and for seconds with more.
#[must_use]
pub fn generate_rsa_key(size: RsaSize) -> Vec<u8> {
    loop {
        let primes = match size {
            // The first start of a server waits for this key.
            RsaSize::Bits2048 => std::thread::scope(|scope| {
                let other = scope.spawn(random_prime::<{ U1024::LIMBS }>);
                random_prime::<{ U1024::LIMBS }>().zip(other.join().expect("the search does not panic"))
            }),
            RsaSize::Bits3072 => random_prime::<{ U1536::LIMBS }>().zip(random_prime::<{ U1536::LIMBS }>()),
            RsaSize::Bits4096 => random_prime::<{ U2048::LIMBS }>().zip(random_prime::<{ U2048::LIMBS }>()),
        };
        if let Some(key) = primes.and_then(|(one, other)| private_key(one, other)) {
            return der::private_key_info(der::RSA_KEY, &key);
        }
    }
}

/// Encodes the `RSAPrivateKey` (RFC 8017) of two primes; `None` if they are equal or do not suit the public exponent.
fn private_key(one: U2048, other: U2048) -> Option<Vec<u8>> {
    let p = one.max(other);
    let q = one.min(other);
    let p_1 = p.wrapping_sub(&U2048::ONE);
    let q_1 = q.wrapping_sub(&U2048::ONE);
    let (n, lambda): (U4096, U4096) = (p.concatenating_mul(&q), p_1.lcm(&q_1));
    let e = U4096::from_u32(EXPONENT);
    let d = e.invert_mod(&lambda.to_nz().into_option()?).into_option()?;
    let d_p = d.rem(&p_1.to_nz().into_option()?);
    let d_q = d.rem(&q_1.to_nz().into_option()?);
    let q_inverse = q.invert_mod(&p.to_nz().into_option()?).into_option()?;
    let numbers =
        [U4096::ZERO, n, e, d].into_iter().chain([p, q, d_p, d_q, q_inverse].map(|half| half.resize()));
    let fields: Vec<u8> = numbers.flat_map(|number| der::integer(number.to_be_bytes().as_slice())).collect();
    Some(der::sequence(&[&fields]))
}

/// Returns a prime whose two highest bits are set, so that the product of two has the full length.
fn random_prime<const LIMBS: usize>() -> Option<U2048> {
    let candidates = SmallFactorsSieveFactory::new(Flavor::Any, Uint::<LIMBS>::BITS, SetBits::TwoMsb);
    let candidates = candidates.expect("the type has that many bits");
    let found = sieve_and_find(&mut rand::rng(), candidates, |_, candidate| {
        is_prime::<Uint<LIMBS>>(Flavor::Any, candidate)
    });
    found.expect("the type has that many bits").map(|prime| prime.resize())
}
