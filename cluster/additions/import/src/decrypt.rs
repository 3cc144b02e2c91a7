//! Decrypts values that kube-apiserver encrypted, with the file of its option `--encryption-provider-config`.
//!
//! An encrypted value begins with `k8s:enc:PROVIDER:v1:KEY:`, where KEY is a name in that file.

use std::path::Path;

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyInit, KeyIvInit, StreamCipher};
use anyhow::{Context, Result, bail};
use api::formats::byte_string;
use cbc::Decryptor;
use poly1305::Poly1305;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use salsa20::XSalsa20;
use serde::Deserialize;

const PREFIX: &[u8] = b"k8s:enc:";
/// Size of the initialization vector of AES-CBC, and of the authentication tag of secretbox.
const BLOCK: usize = 16;
const SECRETBOX_NONCE: usize = 24;

/// The parts of an `EncryptionConfiguration` that decryption needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Configuration {
    kind: String,
    resources: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    providers: Vec<Provider>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Provider {
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
}

#[derive(Deserialize)]
struct Keys {
    keys: Vec<Key>,
}

#[derive(Deserialize)]
struct Key {
    name: String,
    secret: String,
}

/// Keys of the old cluster, by provider and name.
#[derive(Default)]
pub struct OldKeys(Vec<(&'static str, String, Vec<u8>)>);

impl OldKeys {
    /// Reads the configuration file.
    ///
    /// # Errors
    /// The file cannot be read or is not an `EncryptionConfiguration`.
    pub fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read(path)
            .map(base::config_file::to_text)
            .with_context(|| format!("read {}", path.display()))?;
        let configuration: Configuration =
            base::config_file::read(&text).with_context(|| format!("{} is invalid", path.display()))?;
        if !["EncryptionConfiguration", "EncryptionConfig"].contains(&configuration.kind.as_str()) {
            bail!("{} is not an EncryptionConfiguration", path.display());
        }
        let mut all = Vec::new();
        for provider in configuration.resources.into_iter().flat_map(|rule| rule.providers) {
            for (kind, keys) in
                [("aesgcm", provider.aesgcm), ("aescbc", provider.aescbc), ("secretbox", provider.secretbox)]
            {
                for key in keys.into_iter().flat_map(|keys| keys.keys) {
                    let secret = byte_string::decode(&key.secret).ok();
                    let secret = secret.with_context(|| {
                        format!("{}: the secret of the key {} is not base64", path.display(), key.name)
                    })?;
                    all.push((kind, key.name, secret));
                }
            }
        }
        Ok(Self(all))
    }

    /// Decrypts the value of a key of etcd. Returns other values unchanged.
    ///
    /// # Errors
    /// The encryption key is missing or another one, or the provider is a KMS plugin.
    pub fn decrypt(&self, key: &str, value: Vec<u8>) -> Result<Vec<u8>> {
        let Some(rest) = value.strip_prefix(PREFIX) else { return Ok(value) };
        let mut parts = rest.splitn(4, |byte| *byte == b':');
        let mut text = || String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        let provider = text();
        let _version = text();
        let name = text();
        if provider == "kms" {
            bail!(
                "it is encrypted by the KMS plugin {name}: before the snapshot, make `identity` the first provider and \
                 write all Secrets again (kubectl get secrets -A -o json | kubectl replace -f -)"
            );
        }
        let content = parts.next().unwrap_or_default();
        let mut keys =
            self.0.iter().filter(|(kind, known, _)| *kind == provider && *known == name).peekable();
        if keys.peek().is_none() {
            bail!(
                "it is encrypted with the {provider} key {name:?}: set --encryption-provider-config to the file that the \
                 old API server uses"
            );
        }
        let opened = keys.find_map(|(kind, _, secret)| match *kind {
            "aescbc" => aes_cbc(secret, content),
            "aesgcm" => aes_gcm(secret, content, key),
            _ => secretbox(secret, content),
        });
        opened.with_context(|| format!("it cannot be decrypted with the {provider} key {name:?} of the file"))
    }
}

/// Decrypts AES-CBC: initialization vector, then the padded text.
fn aes_cbc(secret: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let (iv, text) = content.split_at_checked(BLOCK)?;
    let opened = match secret.len() {
        16 => Decryptor::<aes::Aes128>::new_from_slices(secret, iv).ok()?.decrypt_padded_vec::<Pkcs7>(text),
        24 => Decryptor::<aes::Aes192>::new_from_slices(secret, iv).ok()?.decrypt_padded_vec::<Pkcs7>(text),
        _ => Decryptor::<aes::Aes256>::new_from_slices(secret, iv).ok()?.decrypt_padded_vec::<Pkcs7>(text),
    };
    opened.ok()
}

/// Decrypts AES-GCM: nonce, then the text with its tag. The additional authenticated data is the object's key in etcd.
fn aes_gcm(secret: &[u8], content: &[u8], key: &str) -> Option<Vec<u8>> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    let cipher = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, text) = content.split_first_chunk::<NONCE_LEN>()?;
    let mut text = text.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let length = cipher.open_in_place(nonce, Aad::from(key.as_bytes()), &mut text).ok()?.len();
    text.truncate(length);
    Some(text)
}

/// Decrypts NaCl's secretbox: nonce, Poly1305 tag, text. The first 32 bytes of the XSalsa20 key stream are the key of the tag.
fn secretbox(secret: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let (nonce, sealed) = content.split_at_checked(SECRETBOX_NONCE)?;
    let (tag, text) = sealed.split_at_checked(BLOCK)?;
    let mut cipher = XSalsa20::new_from_slices(secret, nonce).ok()?;
    let mut tag_key = poly1305::Key::default();
    cipher.apply_keystream(&mut tag_key);
    if Poly1305::new(&tag_key).compute_unpadded(text).as_slice() != tag {
        return None;
    }
    let mut text = text.to_vec();
    cipher.apply_keystream(&mut text);
    Some(text)
}
