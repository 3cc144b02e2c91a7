//! Encryption, and key files that are cheap to open. Those of `rustic_core` cost 128 MiB each time, which a random
//! password does not need.

use std::io;

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use rustic_core::repofile::{KeyFile, MasterKey};

use super::session::IntoIo;
use file_tree::invalid;

const MIN_PASSWORD_BYTES: usize = 32;

type Nonce = [u8; 16];

/// Returns the content of a key file.
pub(super) fn file(master: &MasterKey, password: &str) -> io::Result<Vec<u8>> {
    if password.len() < MIN_PASSWORD_BYTES {
        return Err(invalid(format!("the password needs at least {MIN_PASSWORD_BYTES} random characters")));
    }
    let mut file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 128,
        r: 1,
        p: 1,
        data: Vec::new(),
        salt: rand::random::<[u8; 64]>().to_vec(),
    };
    let mut derived = MasterKey::new();
    (derived.encrypt, derived.mac.k, derived.mac.r) = file.kdf_key(&password).into_io()?.to_keys();
    file.data = encrypt(&derived, serde_json::to_vec(master)?)?;
    Ok(serde_json::to_vec(&file)?)
}

/// Returns the nonce, the text under AES-256-CTR, and its Poly1305-AES tag. `rustic_core` does not export this function.
pub(super) fn encrypt(key: &MasterKey, text: Vec<u8>) -> io::Result<Vec<u8>> {
    let nonce: Nonce = rand::random();
    let sealed = cipher(key)?.encrypt(&nonce.into(), text.as_slice()).map_err(invalid)?;
    Ok([nonce.as_slice(), &sealed].concat())
}

/// Reverses [`encrypt`]. Returns `None` if the text is damaged.
pub(super) fn decrypt(key: &MasterKey, sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, text): (&Nonce, _) = sealed.split_first_chunk()?;
    cipher(key).ok()?.decrypt(&(*nonce).into(), text).ok()
}

fn cipher(key: &MasterKey) -> io::Result<Aes256CtrPoly1305Aes> {
    let bytes = [key.encrypt.as_slice(), &key.mac.k, &key.mac.r].concat();
    let key = Key::from_exact_iter(bytes).ok_or_else(|| invalid("the master key does not have 64 bytes"))?;
    Ok(Aes256CtrPoly1305Aes::new(&key))
}
