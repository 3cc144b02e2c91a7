//! Encryption, and key files that are cheap to open. Those of `rustic_core` cost 128 MiB each time, which a random
//! password does not need.

use std::io;

use aes::cipher::{Array, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes256};
use poly1305::Poly1305;
use rustic_core::repofile::{KeyFile, MasterKey};

use super::session::IntoIo;
use file_tree::invalid;

const MIN_PASSWORD_BYTES: usize = 32;
const TAG_BYTES: usize = 16;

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
pub(super) fn encrypt(key: &MasterKey, mut text: Vec<u8>) -> io::Result<Vec<u8>> {
    let nonce: Nonce = rand::random();
    apply_stream(key, nonce, &mut text)?;
    Ok([nonce.as_slice(), &text, &tag(key, nonce, &text)?].concat())
}

/// Reverses [`encrypt`]. Returns `None` if the text is damaged.
pub(super) fn decrypt(key: &MasterKey, sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, text) = authenticate(key, sealed)?;
    let mut text = text.to_vec();
    apply_stream(key, nonce, &mut text).ok()?;
    Some(text)
}

/// Returns the nonce and the encrypted text if their tag is correct.
pub(super) fn authenticate<'a>(key: &MasterKey, sealed: &'a [u8]) -> Option<(Nonce, &'a [u8])> {
    let (nonce, rest) = sealed.split_first_chunk()?;
    let (text, stored) = rest.split_last_chunk::<TAG_BYTES>()?;
    // A comparison of two numbers takes the same time wherever they differ.
    let is_correct = u128::from_le_bytes(tag(key, *nonce, text).ok()?) == u128::from_le_bytes(*stored);
    is_correct.then_some((*nonce, text))
}

fn apply_stream(key: &MasterKey, nonce: Nonce, text: &mut [u8]) -> io::Result<()> {
    let cipher = Aes256::new_from_slice(&key.encrypt).map_err(invalid)?;
    for (number, block) in text.chunks_mut(16).enumerate() {
        let mut stream = Array::from(u128::from_be_bytes(nonce).wrapping_add(number as u128).to_be_bytes());
        cipher.encrypt_block(&mut stream);
        block.iter_mut().zip(stream.as_slice()).for_each(|(byte, mask)| *byte ^= *mask);
    }
    Ok(())
}

fn tag(key: &MasterKey, nonce: Nonce, text: &[u8]) -> io::Result<[u8; TAG_BYTES]> {
    let mut pad = Array::from(nonce);
    Aes128::new_from_slice(&key.mac.k).map_err(invalid)?.encrypt_block(&mut pad);
    let mac = Poly1305::new_from_slice(&[key.mac.r.as_slice(), pad.as_slice()].concat()).map_err(invalid)?;
    Ok(mac.compute_unpadded(text).into())
}
