//! WireGuard keys. The private key of a node is a file in its state directory; its public key is an annotation of its Node,
//! which no other node may change.

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

use api::accessors::Annotated;
use base::atomic_file::{self, Durability, FileMode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Node;
use x25519_dalek::StaticSecret;

/// Name of the file in the state directory, in the format of `wg genkey`.
pub const KEY_FILE: &str = "wireguard.key";
pub const KEY_ANNOTATION: &str = "trireme.io/wireguard-public-key";

pub struct PrivateKey(StaticSecret);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PrivateKey {
    /// Reads the key, or creates one if the file does not exist.
    pub fn load(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read_to_string(path) {
            Ok(text) => decode(&text)
                .ok_or_else(|| io::Error::other("not a WireGuard key: delete the file to get a new one"))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => create(path)?,
            Err(error) => return Err(error),
        };
        Ok(Self(bytes.into()))
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn public_key(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.0).to_bytes())
    }
}

impl PublicKey {
    /// Returns the key that a node has published, if it is valid.
    pub fn from_node(node: &Node) -> Option<Self> {
        decode(node.metadata.annotation(KEY_ANNOTATION)?).map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

fn decode(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

fn create(path: &Path) -> io::Result<[u8; 32]> {
    let key = rand::random::<[u8; 32]>();
    atomic_file::create_parents(path)?;
    atomic_file::write(path, STANDARD.encode(key) + "\n", FileMode::Private, Durability::Durable)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_created_once_and_kept_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("network").join(KEY_FILE);
        let first = PrivateKey::load(&path).unwrap().public_key();
        assert_eq!(PrivateKey::load(&path).unwrap().public_key(), first);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        // The first pair of RFC 7748, section 6.1.
        fs::write(&path, "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=\n").unwrap();
        let public = PrivateKey::load(&path).unwrap().public_key();
        assert_eq!(public.to_string(), "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=");
        fs::write(&path, "short").unwrap();
        assert!(PrivateKey::load(&path).err().unwrap().to_string().contains("delete the file"));
    }
}
