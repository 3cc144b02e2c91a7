//! The keys of the cluster, the same on every server.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::authority::{Authorities, Authority};
use super::error::PkiError;
use super::files::{
    FILES, FRONT_PROXY_CERTIFICATE, KeyFiles, add_front_proxy_ca, load_front_proxy_ca, write_files,
};
use super::signer::{Signers, SigningKey, TokenAlgorithm, TokenError};
use super::x509::inspect::CertificateInfo;
use super::x509::presented::{PresentedCertificate, PresentedCertificates};

/// Parsed contents of the files.
pub struct Keys {
    /// CAs of servers, clients and nodes.
    pub cluster: Authorities,
    /// CAs of the Raft peers.
    pub peers: Authorities,
    /// CAs of front proxies, which authenticate users in request headers.
    pub front_proxies: Authorities,
    /// Signing keys of service-account tokens.
    pub signers: Signers,
}

impl Keys {
    pub(super) fn parse(files: &KeyFiles) -> Result<Self, PkiError> {
        Ok(Self {
            cluster: Authorities::parse(&files.ca_cert, &files.ca_key, "ca.crt")?,
            peers: Authorities::parse(&files.peer_ca_cert, &files.peer_ca_key, "peer-ca.crt")?,
            front_proxies: Authorities::parse(
                &files.front_proxy_ca_cert,
                &files.front_proxy_ca_key,
                FRONT_PROXY_CERTIFICATE,
            )?,
            signers: Signers::parse(&files.service_account_key)?,
        })
    }

    pub(super) fn files(&self) -> KeyFiles {
        KeyFiles {
            ca_cert: self.cluster.bundle(),
            ca_key: self.cluster.keys(),
            peer_ca_cert: self.peers.bundle(),
            peer_ca_key: self.peers.keys(),
            service_account_key: self.signers.all().iter().map(SigningKey::pem).collect(),
            front_proxy_ca_cert: self.front_proxies.bundle(),
            front_proxy_ca_key: self.front_proxies.keys(),
        }
    }
}

/// CAs of `--client-ca-file`.
pub(super) struct ClientAuthorities {
    pub roots: https::Roots,
    pub pem: String,
}

pub(super) struct Shared {
    pub(super) keys: ArcSwap<Keys>,
    /// Signing keys of service accounts from the administrator. They are not rotated, stored or sent to other servers.
    pub(super) external_signers: ArcSwapOption<Signers>,
    pub(super) external_certificate: ArcSwapOption<rustls::sign::CertifiedKey>,
    pub(super) external_clients: ArcSwapOption<ClientAuthorities>,
    pub(super) dir: PathBuf,
    presented: PresentedCertificates,
    /// Incremented when the keys change.
    pub(super) changes: watch::Sender<u64>,
    /// True while new keys are kept that the cluster has not agreed on.
    pub(super) adding: Mutex<bool>,
}

/// CAs and signing keys of the cluster, the same on every server. Cheap to clone; all clones see a change.
#[derive(Clone)]
pub struct Pki {
    pub(super) shared: Arc<Shared>,
}

impl Pki {
    /// Calls [`Pki::create_with`] for ES256, whose keys take no time to generate. For tests and temporary keys.
    pub fn create(dir: &Path) -> Result<Pki, PkiError> {
        Self::create_with(dir, TokenAlgorithm::Es256)
    }

    /// Creates the keys of a new cluster in `dir`, or loads existing ones.
    ///
    /// # Errors
    /// A file cannot be read or written, or is damaged.
    pub fn create_with(dir: &Path, tokens: TokenAlgorithm) -> Result<Pki, PkiError> {
        if FILES.iter().all(|f| dir.join(f).exists()) {
            return Self::load(dir);
        }
        let ca = Authority::create("kubernetes")?;
        let peer = Authority::create("trireme-peers")?;
        let files = KeyFiles {
            ca_cert: ca.pem().to_owned(),
            ca_key: ca.key_pem().to_owned(),
            peer_ca_cert: peer.pem().to_owned(),
            peer_ca_key: peer.key_pem().to_owned(),
            service_account_key: tokens.new_key()?,
            front_proxy_ca_cert: String::new(),
            front_proxy_ca_key: String::new(),
        };
        Self::adopt(files, dir)
    }

    /// Loads the keys from `dir`.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn load(dir: &Path) -> Result<Pki, PkiError> {
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read_to_string(&path).map_err(|source| PkiError::File { path, source })
        };
        let [ca, ca_key, peer, peer_key, sa] = FILES.map(read);
        let mut files = KeyFiles {
            ca_cert: ca?,
            ca_key: ca_key?,
            peer_ca_cert: peer?,
            peer_ca_key: peer_key?,
            service_account_key: sa?,
            front_proxy_ca_cert: String::new(),
            front_proxy_ca_key: String::new(),
        };
        load_front_proxy_ca(&mut files, dir)?;
        Ok(Self::of(Keys::parse(&files)?, dir))
    }

    fn of(keys: Keys, dir: &Path) -> Pki {
        let shared = Shared {
            keys: ArcSwap::from_pointee(keys),
            external_signers: ArcSwapOption::empty(),
            external_certificate: ArcSwapOption::empty(),
            external_clients: ArcSwapOption::empty(),
            dir: dir.to_owned(),
            presented: PresentedCertificates::default(),
            changes: watch::Sender::new(0),
            adding: Mutex::new(false),
        };
        Pki { shared: Arc::new(shared) }
    }

    /// Verifies keys from another server and stores them in `dir`.
    pub fn adopt(mut files: KeyFiles, dir: &Path) -> Result<Pki, PkiError> {
        add_front_proxy_ca(&mut files)?;
        let keys = Keys::parse(&files)?;
        write_files(&files, dir)?;
        Ok(Self::of(keys, dir))
    }

    /// Returns the current keys.
    pub fn keys(&self) -> Arc<Keys> {
        self.shared.keys.load_full()
    }

    /// Returns the certificates of all trusted CAs as PEM, the issuing one first.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        self.keys().cluster.bundle()
    }

    /// Returns the SHA-256 of the issuing CA certificate's DER, which join tokens pin.
    #[must_use]
    pub fn ca_hash(&self) -> [u8; 32] {
        Sha256::digest(self.keys().cluster.issuing().der()).into()
    }

    /// Notifies of key changes.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Returns the certificates that this server presents, after renewing due ones.
    #[must_use]
    pub fn presented_certificates(&self) -> Vec<CertificateInfo> {
        self.shared.presented.all()
    }

    pub(super) fn register_presented(&self, identity: Weak<dyn PresentedCertificate>) {
        self.shared.presented.add(identity);
    }

    pub fn files(&self) -> KeyFiles {
        self.keys().files()
    }

    pub fn signer(&self) -> SignersSnapshot {
        SignersSnapshot { keys: self.keys(), external: self.shared.external_signers.load_full() }
    }

    /// Seed of the first encryption key at rest: known to all servers of this cluster, and only to them.
    pub fn encryption_seed(&self) -> [u8; 32] {
        let hash = Sha256::new().chain_update(b"trireme encryption at rest 1");
        hash.chain_update(&self.files().peer_ca_key).finalize().into()
    }
}

/// Snapshot of the service accounts' keys. External ones sign; the cluster's own stay trusted.
pub struct SignersSnapshot {
    keys: Arc<Keys>,
    external: Option<Arc<Signers>>,
}

impl SignersSnapshot {
    fn all(&self) -> impl Iterator<Item = &SigningKey> {
        self.external.iter().flat_map(|external| external.all()).chain(self.keys.signers.all())
    }

    /// Signs claims as a compact JWS.
    pub fn sign(&self, claims: &Value) -> Result<String, ring::error::Unspecified> {
        self.external.as_deref().unwrap_or(&self.keys.signers).sign(claims)
    }

    /// Verifies that one of the keys signed a token. The caller has to check the claims.
    pub fn verify(&self, token: &str) -> Result<(), TokenError> {
        match self.external.as_ref().map(|external| external.verify(token)) {
            None | Some(Err(TokenError::ForeignKey)) => self.keys.signers.verify(token),
            Some(result) => result,
        }
    }

    /// Returns the JSON Web Key Set with which others verify the tokens.
    pub fn key_set(&self) -> Value {
        serde_json::json!({ "keys": self.all().map(SigningKey::web_key).collect::<Value>() })
    }

    /// Returns the signature algorithms of all keys, each once.
    pub fn algorithms(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = self.all().map(SigningKey::algorithm).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}
