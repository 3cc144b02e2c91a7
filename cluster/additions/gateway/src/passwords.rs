//! Password hashes of basic authentication, in the formats of `htpasswd` and `openssl passwd`.

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use sha_crypt::{PasswordVerifier, ShaCrypt};
use subtle::ConstantTimeEq;

/// Limits of the work of one verification: each is about a second.
const BCRYPT_COST: u32 = 14;
const SHA_ROUNDS: u32 = 1_000_000;
const PASSWORD_BYTES: usize = 256;
pub const HASH_BYTES: usize = 256;

enum Hash<'a> {
    Plain(&'a str),
    /// The digest, followed by the salt.
    Sha1(Vec<u8>),
    Md5 {
        prefix: &'a str,
        salt: &'a str,
        digest: &'a str,
    },
    Bcrypt,
    ShaCrypt,
}

fn parse(hash: &str) -> Result<Hash<'_>, String> {
    let unknown = || "its format is not supported: use bcrypt (htpasswd -B), apr1 or SHA".to_owned();
    if hash.len() > HASH_BYTES {
        return Err(unknown());
    }
    let within = |name: &str, value: &str, limit: u32| match value.parse::<u32>() {
        Ok(value) if value <= limit => Ok(()),
        Ok(value) => Err(format!("it has the {name} {value}, the limit is {limit}")),
        Err(_) => Err(unknown()),
    };
    match (hash.split_once('}'), &hash.split('$').collect::<Vec<_>>()[..]) {
        (Some(("{PLAIN", password)), _) => Ok(Hash::Plain(password)),
        (Some(("{SHA" | "{SSHA", encoded)), _) => {
            let bytes = BASE64_STANDARD.decode(encoded).ok();
            bytes.filter(|bytes| bytes.len() >= SHA1_OUTPUT_LEN).map(Hash::Sha1).ok_or_else(unknown)
        }
        (_, ["", id @ ("1" | "apr1"), salt, digest]) => {
            Ok(Hash::Md5 { prefix: &hash[..id.len() + 2], salt, digest })
        }
        (_, ["", "2a" | "2b" | "2y", cost, _]) => within("cost", cost, BCRYPT_COST).map(|()| Hash::Bcrypt),
        (_, ["", "5" | "6", salt, _]) if !salt.starts_with("rounds=") => Ok(Hash::ShaCrypt),
        (_, ["", "5" | "6", rounds, _, _]) => {
            within("rounds", rounds.trim_start_matches("rounds="), SHA_ROUNDS).map(|()| Hash::ShaCrypt)
        }
        _ => Err(unknown()),
    }
}

/// Returns why no password can match a hash.
pub fn check(hash: &str) -> Result<(), String> {
    parse(hash).map(drop)
}

/// Returns whether the password has this hash. Blocking.
pub fn verify(password: &[u8], hash: &str) -> bool {
    let Some(parsed) = parse(hash).ok().filter(|_| password.len() <= PASSWORD_BYTES) else { return false };
    match parsed {
        Hash::Plain(expected) => password.ct_eq(expected.as_bytes()).into(),
        Hash::Sha1(bytes) => {
            let (expected, salt) = bytes.split_at(SHA1_OUTPUT_LEN);
            digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref().ct_eq(expected).into()
        }
        Hash::Md5 { prefix, salt, digest } => {
            md5_crypt(password, prefix, salt).ct_eq(digest.as_bytes()).into()
        }
        Hash::Bcrypt => bcrypt::verify(password, hash).unwrap_or(false),
        Hash::ShaCrypt => ShaCrypt::default().verify_password(password, hash).is_ok(),
    }
}

/// Returns the encoded digest of MD5-crypt. Apache's variant differs only in its prefix.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let salt = salt.as_bytes();
    let mut input = [password, prefix.as_bytes(), salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let bits =
        std::iter::successors(Some(password.len()), |rest| Some(rest >> 1)).take_while(|rest| *rest > 0);
    input.extend(bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let digest = (0..1000).fold(Md5::digest(input), |last, round| {
        let (first, end) = if round % 2 == 1 { (password, &last[..]) } else { (&last[..], password) };
        let unless = |divisor: u32, part| if round % divisor == 0 { &[][..] } else { part };
        Md5::digest([first, unless(3, salt), unless(7, password), end].concat())
    });
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, index| value << 8 | usize::from(digest[*index]));
        (0..=group.len()).map(move |digit| ALPHABET[value >> (6 * digit) & 63])
    };
    GROUPS.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `htpasswd` and `openssl passwd`.
    const HASHES: [&str; 8] = [
        "$apr1$iTf4WIr9$ijA/9AeH65pB3SUVSIj1Y.",
        "$2y$05$rphhC7sKxW/GyYP9jhdEWu/6vy3luXuA/MVvcW7ZAAAoC3bjkV6yO",
        "{SHA}Hp6GSV5RJoig/S21VOmNCfv1KgA=",
        "$1$izwf3vaw$d0SEV2rKBP9Td2kpsVf/50",
        "$5$IqrCPIPJU99g0kRJ$so9/gVchetyPs8zKzgxAOD/bnrsg5r48tvs9Jls5eM7",
        "$6$eG4LpLYr0rOCBnvh$adavB9g3xDdk2Iqo1BlVQH5HvFnh3ufWAkpEwwRoTB6c5CtPZgIn4HW2YaqdS155akU2TS8Fgz4QtZdvMKdns.",
        "$6$rounds=1000$YnWeDEq2w2hSCKcr$vH/I3PWaqnxjdB3h9gbG/1zx494IP739dTX19vfuqkwLzXEDUiFnUpgHQsHzMmnxVB0c1YJUAtz.FLQ37/2iG/",
        "{PLAIN}a long example password",
    ];

    #[test]
    fn only_the_right_password_matches() {
        for hash in HASHES {
            assert!(verify(b"a long example password", hash), "{hash}");
            assert!(!verify(b"a long example passwort", hash) && !verify(b"", hash), "{hash}");
        }
    }

    #[test]
    fn unknown_and_costly_hashes_are_refused() {
        for (hash, reason) in [
            ("example", "not supported"),
            ("{SHA}", "not supported"),
            ("$2y$31$x", "the limit is 14"),
            ("$6$rounds=999999999$salt$x", "the limit is 1000000"),
            ("$6$rounds=999999999$salt", "not supported"),
        ] {
            assert!(check(hash).unwrap_err().contains(reason) && !verify(b"example", hash), "{hash}");
        }
    }
}
