//! The header of a file. Each of its stanzas has the file key, encrypted for one recipient. A MAC ends it:
//!
//! ```text
//! age-encryption.org/v1
//! -> X25519 EPHEMERAL-PUBLIC-KEY
//! ENCRYPTED-FILE-KEY
//! --- MAC
//! ```

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use x25519_dalek::SharedSecret;

use super::keys::{PrivateKey, PublicKey};
use super::{DecryptError, MAGIC};

/// The key from which those of the MAC and the content are derived.
pub type FileKey = [u8; 16];

/// Returns the header for one recipient; `None` if its key is a point of low order, which would hide nothing.
pub fn write(file_key: &FileKey, recipient: &PublicKey) -> Option<String> {
    let ephemeral = PrivateKey::generate();
    let share = ephemeral.public();
    let key = wrapping_key(&ephemeral.0.diffie_hellman(&recipient.0), &share, recipient)?;
    let mut body = file_key.to_vec();
    key.seal_in_place_append_tag(only_nonce(), Aad::empty(), &mut body).ok()?;
    let (share, body) = (BASE64.encode(share.0), BASE64.encode(body));
    let signed = format!("{MAGIC}-> X25519 {share}\n{body}\n---");
    let mac = BASE64.encode(hmac::sign(&mac_key(file_key), signed.as_bytes()));
    Some(format!("{signed} {mac}\n"))
}

/// Returns the file key. Stanzas of other types and for other keys are skipped.
pub fn read(header: &[u8], keys: &[PrivateKey]) -> Result<FileKey, DecryptError> {
    let header = str::from_utf8(header).ok().filter(|text| text.starts_with(MAGIC));
    let (signed, mac) = header.and_then(|text| text.rsplit_once(' ')).ok_or(DecryptError::Damaged)?;
    let mut stanzas = signed.split("\n-> ").skip(1);
    let file_key = stanzas.find_map(|stanza| keys.iter().find_map(|key| open_stanza(stanza, key)));
    let file_key = file_key.ok_or(DecryptError::WrongKey)?;
    let mac = BASE64.decode(mac.trim_end_matches('\n')).map_err(|_| DecryptError::Damaged)?;
    hmac::verify(&mac_key(&file_key), signed.as_bytes(), &mac).map_err(|_| DecryptError::Damaged)?;
    Ok(file_key)
}

fn open_stanza(stanza: &str, key: &PrivateKey) -> Option<FileKey> {
    let mut lines = stanza.strip_prefix("X25519 ")?.split('\n');
    let share: [u8; 32] = BASE64.decode(lines.next()?).ok()?.try_into().ok()?;
    let share = PublicKey(share.into());
    let mut body = BASE64.decode(lines.next()?).ok()?;
    let wrapping = wrapping_key(&key.0.diffie_hellman(&share.0), &share, &key.public())?;
    (&*wrapping.open_in_place(only_nonce(), Aad::empty(), &mut body).ok()?).try_into().ok()
}

fn wrapping_key(secret: &SharedSecret, share: &PublicKey, recipient: &PublicKey) -> Option<LessSafeKey> {
    let salt = [share.0.to_bytes(), recipient.0.to_bytes()].concat();
    secret.was_contributory().then(|| derive_key(secret.as_bytes(), &salt, "age-encryption.org/v1/X25519"))
}

/// A wrapping key encrypts only once.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

/// Derives a key for ChaCha20-Poly1305 with HKDF-SHA-256.
pub fn derive_key(secret: &[u8], salt: &[u8], label: &str) -> LessSafeKey {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let info = [label.as_bytes()];
    LessSafeKey::new(UnboundKey::from(extracted.expand(&info, &CHACHA20_POLY1305).expect("32 bytes")))
}

fn mac_key(file_key: &FileKey) -> hmac::Key {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(file_key);
    extracted.expand(&[b"header"], hmac::HMAC_SHA256).expect("32 bytes").into()
}
