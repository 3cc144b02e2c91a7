//! Encrypted form of an object: `magic | DEK | salt | length of the pairs | pairs | body`.
//!
//! Pairs (labels and secret fields) and body (the JSON, with the position of its revision) are encrypted separately,
//! so that selecting by label does not decrypt a large body. Each write has its own AES-256-GCM key, derived with
//! HKDF-SHA256 from the DEK and 32 random bytes: however many replicas write concurrently, no nonce is used twice
//! with a key. The header before the pairs and the object's key in the store are authenticated with both parts, so an
//! encrypted object cannot be moved to another name.

use bytes::{BufMut, Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{SecureRandom, SystemRandom};
use store::{Pairs, Revision};

const MAGIC: [u8; 4] = *b"\0tE\x01";
const DEK_AT: usize = MAGIC.len();
const SALT_AT: usize = DEK_AT + 8;
const LEN_AT: usize = SALT_AT + SALT;
const PAIRS_AT: usize = LEN_AT + 4;
const SALT: usize = 32;
const TAG: usize = 16;
/// HKDF context of the derived keys.
const PURPOSE: &[u8] = b"trireme object 1";
/// The JSON has no position for a revision.
const NO_SPLICE: u32 = u32::MAX;

const PAIRS: u8 = 0;
const BODY: u8 = 1;

/// ID of a data-encryption key, in the keyring and in each object that it encrypts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DekId(pub [u8; 8]);

impl std::fmt::Display for DekId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Debug for DekId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

impl serde::Serialize for DekId {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for DekId {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(from)?;
        let mut id = [0; 8];
        hex::decode_to_slice(text.as_bytes(), &mut id).map_err(serde::de::Error::custom)?;
        Ok(DekId(id))
    }
}

/// An unwrapped data-encryption key.
pub(crate) struct Dek {
    pub id: DekId,
    prk: Prk,
}

/// Plain text of a put.
pub(crate) struct Clear<'p> {
    pub json: &'p [u8],
    pub splice_at: Option<u32>,
    pub labels: &'p [(String, String)],
    pub fields: &'p [(String, String)],
}

/// A decrypted object without its revision.
pub struct Opened {
    pub json: Bytes,
    pub splice_at: Option<u32>,
}

impl Opened {
    /// Returns the JSON with a revision.
    pub(crate) fn at(&self, revision: Revision) -> Bytes {
        let Some(at) = self.splice_at else { return self.json.clone() };
        let (head, tail) = self.json.split_at((at as usize).min(self.json.len()));
        let digits = revision.to_string();
        let mut out = BytesMut::with_capacity(self.json.len() + digits.len());
        out.extend_from_slice(head);
        out.extend_from_slice(digits.as_bytes());
        out.extend_from_slice(tail);
        out.freeze()
    }
}

/// Returns whether a stored object is encrypted, without reading its value. In an unencrypted one the store has inserted the revision.
pub fn is_sealed(object: &store::Object) -> bool {
    object.splice.is_none() && MAGIC.starts_with(&object.value.prefix())
}

/// Returns the ID of the DEK in an encrypted value.
pub fn dek_of(value: &[u8]) -> Option<DekId> {
    Some(DekId(value.get(DEK_AT..SALT_AT)?.try_into().ok()?))
}

impl Dek {
    pub(crate) fn new(id: DekId, secret: &[u8; 32]) -> Self {
        Self { id, prk: Prk::new_less_safe(HKDF_SHA256, secret) }
    }

    pub(crate) fn seal(&self, key: &str, clear: &Clear<'_>) -> Result<Bytes, Unspecified> {
        let mut out = BytesMut::with_capacity(PAIRS_AT + clear.json.len() + 4 * TAG + 256);
        out.put_slice(&MAGIC);
        out.put_slice(&self.id.0);
        let mut salt = [0; SALT];
        SystemRandom::new().fill(&mut salt)?;
        out.put_slice(&salt);
        let derived = self.derived(&salt)?;
        let mut pairs = pack(clear.labels, clear.fields);
        out.put_u32_le((pairs.len() + TAG) as u32);
        let aad = |part, head: &[u8]| Aad::from([head, &[part], key.as_bytes()].concat());
        let head = out.clone();
        let tag = derived.seal_in_place_separate_tag(nonce(PAIRS), aad(PAIRS, &head), &mut pairs)?;
        out.put_slice(&pairs);
        out.put_slice(tag.as_ref());
        let body_at = out.len();
        out.put_u32_le(clear.splice_at.unwrap_or(NO_SPLICE));
        out.put_slice(clear.json);
        let tag = derived.seal_in_place_separate_tag(nonce(BODY), aad(BODY, &head), &mut out[body_at..])?;
        out.put_slice(tag.as_ref());
        Ok(out.freeze())
    }

    pub(crate) fn open(&self, key: &str, value: &[u8]) -> Result<Opened, Unspecified> {
        let parts = Parts::of(value)?;
        let plain = Bytes::from(self.open_part(BODY, key, &parts, parts.body)?);
        let splice = plain.get(..4).and_then(|b| b.try_into().ok()).ok_or(Unspecified)?;
        let splice = u32::from_le_bytes(splice);
        Ok(Opened { json: plain.slice(4..), splice_at: (splice != NO_SPLICE).then_some(splice) })
    }

    pub(crate) fn open_pairs(&self, key: &str, value: &[u8]) -> Result<SealedPairs, Unspecified> {
        let parts = Parts::of(value)?;
        let plain = self.open_part(PAIRS, key, &parts, parts.pairs)?;
        unpack(&plain).ok_or(Unspecified)
    }

    fn open_part(
        &self,
        part: u8,
        key: &str,
        parts: &Parts<'_>,
        bytes: &[u8],
    ) -> Result<Vec<u8>, Unspecified> {
        let aad = Aad::from([parts.head, &[part], key.as_bytes()].concat());
        let mut bytes = bytes.to_vec();
        let length = self.derived(parts.salt)?.open_in_place(nonce(part), aad, &mut bytes)?.len();
        bytes.truncate(length);
        Ok(bytes)
    }

    fn derived(&self, salt: &[u8]) -> Result<LessSafeKey, Unspecified> {
        let info = [PURPOSE, salt];
        let key: UnboundKey = self.prk.expand(&info, &AES_256_GCM)?.into();
        Ok(LessSafeKey::new(key))
    }
}

/// A derived key encrypts two messages, each with its own nonce.
fn nonce(part: u8) -> Nonce {
    Nonce::assume_unique_for_key([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, part])
}

struct Parts<'v> {
    head: &'v [u8],
    salt: &'v [u8],
    pairs: &'v [u8],
    body: &'v [u8],
}

impl<'v> Parts<'v> {
    fn of(value: &'v [u8]) -> Result<Self, Unspecified> {
        let length = value.get(LEN_AT..PAIRS_AT).and_then(|b| b.try_into().ok()).ok_or(Unspecified)?;
        let body_at = PAIRS_AT + u32::from_le_bytes(length) as usize;
        Ok(Self {
            head: &value[..PAIRS_AT],
            salt: &value[SALT_AT..LEN_AT],
            pairs: value.get(PAIRS_AT..body_at).ok_or(Unspecified)?,
            body: &value[body_at..],
        })
    }
}

/// Encodes labels, then fields: each list as a count and its names and values, all prefixed with their length.
fn pack(labels: &[(String, String)], fields: &[(String, String)]) -> Vec<u8> {
    let mut out = Vec::new();
    for list in [labels, fields] {
        out.put_u32_le(list.len() as u32);
        for text in list.iter().flat_map(|(name, value)| [name, value]) {
            out.put_u32_le(text.len() as u32);
            out.put_slice(text.as_bytes());
        }
    }
    out
}

fn unpack(mut packed: &[u8]) -> Option<SealedPairs> {
    let labels = unpack_list(&mut packed)?;
    let fields = unpack_list(&mut packed)?;
    Some(SealedPairs { labels, fields })
}

fn unpack_list(packed: &mut &[u8]) -> Option<Pairs> {
    let count = take_u32(packed)?;
    let mut list = Vec::new();
    for _ in 0..count {
        list.push((take_text(packed)?, take_text(packed)?));
    }
    Some(Pairs::new(list.into_iter()))
}

fn take_u32(packed: &mut &[u8]) -> Option<usize> {
    let (number, rest) = packed.split_first_chunk::<4>()?;
    *packed = rest;
    Some(u32::from_le_bytes(*number) as usize)
}

fn take_text<'p>(packed: &mut &'p [u8]) -> Option<&'p str> {
    let length = take_u32(packed)?;
    let (text, rest) = packed.split_at_checked(length)?;
    *packed = rest;
    std::str::from_utf8(text).ok()
}

/// Labels and fields that were encrypted with their object.
#[derive(Default)]
pub struct SealedPairs {
    pub labels: Pairs,
    pub fields: Pairs,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dek(byte: u8) -> Dek {
        Dek::new(DekId([byte; 8]), &[byte; 32])
    }

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    fn sealed(key: &str) -> Bytes {
        let labels = pairs(&[("app", "web"), ("tier", "")]);
        let fields = pairs(&[("type", "Opaque")]);
        let clear =
            Clear { json: b"{\"v\":\"\",\"s\":1}", splice_at: Some(6), labels: &labels, fields: &fields };
        dek(1).seal(key, &clear).unwrap()
    }

    #[test]
    fn encrypted_object_round_trips() {
        let value = sealed("/core/secrets/a/b");
        let opened = dek(1).open("/core/secrets/a/b", &value).unwrap();
        assert_eq!(opened.at(407), &b"{\"v\":\"407\",\"s\":1}"[..]);
        let pairs = dek(1).open_pairs("/core/secrets/a/b", &value).unwrap();
        assert_eq!(pairs.labels.get("app"), Some("web"));
        assert_eq!(pairs.labels.get("tier"), Some(""));
        assert_eq!(pairs.fields.get("type"), Some("Opaque"));
        assert_eq!(dek_of(&value), Some(DekId([1; 8])));
    }

    #[test]
    fn decryption_fails_for_another_name_or_key_or_changed_bytes() {
        let value = sealed("/core/secrets/a/b");
        assert!(dek(1).open("/core/secrets/a/c", &value).is_err(), "another name");
        assert!(dek(1).open_pairs("/core/secrets/a/c", &value).is_err(), "another name");
        assert!(dek(2).open("/core/secrets/a/b", &value).is_err(), "another key");
        for at in MAGIC.len()..value.len() {
            let mut changed = value.to_vec();
            changed[at] ^= 1;
            let both = dek(1).open("/core/secrets/a/b", &changed).is_ok()
                && dek(1).open_pairs("/core/secrets/a/b", &changed).is_ok();
            assert!(!both, "byte {at} was changed");
        }
        for length in 0..value.len() {
            assert!(dek(1).open("/core/secrets/a/b", &value[..length]).is_err(), "cut at {length}");
        }
    }

    #[test]
    fn encrypting_twice_gives_different_ciphertexts() {
        let one = sealed("/core/secrets/a/b");
        let two = sealed("/core/secrets/a/b");
        assert_ne!(one[SALT_AT..], two[SALT_AT..]);
        assert!(!one.windows(3).any(|w| w == b"web"));
    }
}
