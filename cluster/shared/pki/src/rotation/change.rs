//! Replaces the keys of a running server: first in its files, then in memory.

use super::seal::SharedSecret;
use super::{Fingerprints, Kind, State, conforms};
use crate::authority::{Authorities, Authority};
use crate::error::PkiError;
use crate::files::{FILES, FRONT_PROXY_CERTIFICATE, FRONT_PROXY_KEY, KeyFiles, write_files};
use crate::keys::{Keys, Pki};
use crate::private_file::write_private;
use crate::signer::SigningKey;
use crate::token::random_text;

/// File with the last agreed state, beside the keys.
const STATE_FILE: &str = "agreement.json";

impl Keys {
    /// Returns the fingerprints of all keys, in order.
    fn fingerprints(&self) -> Fingerprints {
        let of = |list: &Authorities| list.all().iter().map(|a| a.fingerprint().to_owned()).collect();
        Fingerprints::from([
            (Kind::Ca, of(&self.cluster)),
            (Kind::PeerCa, of(&self.peers)),
            (Kind::ServiceAccount, self.signers.all().iter().map(|key| key.id().to_owned()).collect()),
            (Kind::FrontProxyCa, of(&self.front_proxies)),
        ])
    }

    fn authority(&self, kind: Kind, fingerprint: &str) -> Option<&Authority> {
        let list = match kind {
            Kind::Ca => &self.cluster,
            Kind::PeerCa => &self.peers,
            Kind::FrontProxyCa => &self.front_proxies,
            Kind::ServiceAccount => return None,
        };
        list.all().iter().find(|authority| authority.fingerprint() == fingerprint)
    }

    fn private_key(&self, kind: Kind, fingerprint: &str) -> Option<&str> {
        match kind {
            Kind::ServiceAccount => {
                self.signers.all().iter().find(|key| key.id() == fingerprint).map(SigningKey::pem)
            }
            _ => self.authority(kind, fingerprint).map(Authority::key_pem),
        }
    }
}

/// Returns the files for exactly the keys in `fingerprints`, or `None` if a source lacks one of them.
fn files_with_keys(fingerprints: &Fingerprints, sources: &[&Keys]) -> Option<KeyFiles> {
    let all = |kind: Kind, text: fn(&Keys, Kind, &str) -> Option<String>| -> Option<String> {
        let list = fingerprints.get(&kind)?;
        list.iter().map(|fingerprint| sources.iter().find_map(|keys| text(keys, kind, fingerprint))).collect()
    };
    let certificate = |keys: &Keys, kind: Kind, fingerprint: &str| {
        keys.authority(kind, fingerprint).map(|authority| authority.pem().to_owned())
    };
    let key =
        |keys: &Keys, kind: Kind, fingerprint: &str| keys.private_key(kind, fingerprint).map(str::to_owned);
    Some(KeyFiles {
        ca_cert: all(Kind::Ca, certificate)?,
        ca_key: all(Kind::Ca, key)?,
        peer_ca_cert: all(Kind::PeerCa, certificate)?,
        peer_ca_key: all(Kind::PeerCa, key)?,
        service_account_key: all(Kind::ServiceAccount, key)?,
        front_proxy_ca_cert: all(Kind::FrontProxyCa, certificate)?,
        front_proxy_ca_key: all(Kind::FrontProxyCa, key)?,
    })
}

/// Result of [`Pki::update_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUpdate {
    Unchanged,
    Changed,
    /// A key is not available on this server.
    Missing,
    /// New keys are being added (see [`NewKeys`]), or were since the decision: decide again.
    Postponed,
}

/// New keys of this server. As long as this exists, [`Pki::update_keys`] does not remove them, so that the cluster can
/// agree on them.
pub struct NewKeys<'p> {
    /// Fingerprints of all keys of this server, with the new ones.
    pub fingerprints: Fingerprints,
    pki: &'p Pki,
}

impl Drop for NewKeys<'_> {
    fn drop(&mut self) {
        let mut adding = self.pki.shared.adding.lock();
        *adding = false;
        self.pki.shared.changes.send_modify(|count| *count += 1);
    }
}

impl Pki {
    /// Returns the fingerprints of this server's keys.
    pub fn fingerprints(&self) -> Fingerprints {
        self.keys().fingerprints()
    }

    /// Returns a secret shared by all servers that have the first key of each kind in `fingerprints`, or `None` if this
    /// server lacks one of them. The front-proxy CA is not included, because servers of older clusters created one
    /// each.
    pub fn shared_secret(&self, fingerprints: &Fingerprints) -> Option<SharedSecret> {
        let keys = self.keys();
        let first = |(kind, list): (&Kind, &Vec<String>)| keys.private_key(*kind, list.first()?);
        let shared = fingerprints.iter().filter(|(kind, _)| **kind != Kind::FrontProxyCa);
        let firsts: Vec<&str> = shared.map(first).collect::<Option<_>>()?;
        Some(SharedSecret::of(&firsts))
    }

    /// Creates new keys of these kinds. They are trusted at once, and ordered after the present ones.
    pub fn add(&self, kinds: &[Kind]) -> Result<Fingerprints, PkiError> {
        let keys = self.keys();
        let mut files = keys.files();
        for kind in kinds {
            match kind {
                Kind::Ca => {
                    let new = Authority::create(&format!("kubernetes-{}", random_text(8)))?;
                    files.ca_cert += new.pem();
                    files.ca_key += new.key_pem();
                }
                Kind::PeerCa => {
                    let new = Authority::create(&format!("trireme-peers-{}", random_text(8)))?;
                    files.peer_ca_cert += new.pem();
                    files.peer_ca_key += new.key_pem();
                }
                Kind::FrontProxyCa => {
                    let new = Authority::create(&format!("front-proxy-ca-{}", random_text(8)))?;
                    files.front_proxy_ca_cert += new.pem();
                    files.front_proxy_ca_key += new.key_pem();
                }
                // Outside services may accept only the algorithm that they were set up with.
                Kind::ServiceAccount => files.service_account_key += &keys.signers.algorithm().new_key()?,
            }
        }
        self.replace(&files)?;
        Ok(self.fingerprints())
    }

    /// Creates new keys like [`Pki::add`], and keeps them until the result is dropped.
    pub fn add_for_rotation(&self, kinds: &[Kind]) -> Result<NewKeys<'_>, PkiError> {
        *self.shared.adding.lock() = true;
        let mut new = NewKeys { fingerprints: Fingerprints::new(), pki: self };
        new.fingerprints = self.add(kinds)?;
        Ok(new)
    }

    /// Returns the number of changes of this server's keys: see [`Pki::update_keys`].
    pub fn generation(&self) -> u64 {
        *self.shared.changes.borrow()
    }

    /// Makes the server's keys exactly these, in this order. Missing ones are taken from `more`. `generation` is that
    /// from before the decision: an outdated decision must not remove new keys.
    pub fn update_keys(
        &self,
        generation: u64,
        fingerprints: &Fingerprints,
        more: Option<&KeyFiles>,
    ) -> Result<KeyUpdate, PkiError> {
        let adding = self.shared.adding.lock();
        let keys = self.keys();
        let mut wanted = keys.fingerprints();
        if conforms(&wanted, fingerprints) {
            return Ok(KeyUpdate::Unchanged);
        }
        if *adding || self.generation() != generation {
            return Ok(KeyUpdate::Postponed);
        }
        wanted.extend(fingerprints.clone());
        let more = more.map(Keys::parse).transpose()?;
        let sources: Vec<&Keys> = std::iter::once(&*keys).chain(more.as_ref()).collect();
        let Some(files) = files_with_keys(&wanted, &sources) else { return Ok(KeyUpdate::Missing) };
        self.replace(&files)?;
        Ok(KeyUpdate::Changed)
    }

    /// Returns the last state that was applied to these keys, if it is available.
    pub fn load_rotation_state(&self) -> Option<State> {
        serde_json::from_slice(&std::fs::read(self.shared.dir.join(STATE_FILE)).ok()?).ok()
    }

    /// Stores the state beside the keys, so that a copy of the keys includes it.
    pub fn save_rotation_state(&self, state: &State) -> Result<(), PkiError> {
        let text = serde_json::to_string(state).unwrap_or_default();
        write_private(&self.shared.dir.join(STATE_FILE), &text)
    }

    /// Replaces the keys. At every moment each certificate in the files has its key there.
    fn replace(&self, files: &KeyFiles) -> Result<(), PkiError> {
        let fresh = Keys::parse(files)?;
        let now = self.keys().files();
        let dir = &self.shared.dir;
        let [_, ca_key, _, peer_key, _] = FILES;
        write_private(&dir.join(ca_key), &(now.ca_key + &files.ca_key))?;
        write_private(&dir.join(peer_key), &(now.peer_ca_key + &files.peer_ca_key))?;
        write_private(&dir.join(FRONT_PROXY_KEY), &(now.front_proxy_ca_key + &files.front_proxy_ca_key))?;
        let [ca_cert, _, peer_cert, _, _] = FILES;
        write_private(&dir.join(ca_cert), &files.ca_cert)?;
        write_private(&dir.join(peer_cert), &files.peer_ca_cert)?;
        write_private(&dir.join(FRONT_PROXY_CERTIFICATE), &files.front_proxy_ca_cert)?;
        write_files(files, dir)?;
        self.shared.keys.store(std::sync::Arc::new(fresh));
        self.shared.changes.send_modify(|count| *count += 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reversed(fingerprints: &Fingerprints) -> Fingerprints {
        let mut fingerprints = fingerprints.clone();
        fingerprints.values_mut().for_each(|list| list.reverse());
        fingerprints
    }

    #[test]
    fn rotation_updates_keys_in_files_and_memory() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let clone = pki.clone();
        let token = pki.signer().sign(&serde_json::json!({"sub": "x"})).unwrap();
        let old = pki.fingerprints();
        let old_ca = pki.ca_hash();
        let both = pki.add(&[Kind::Ca, Kind::PeerCa, Kind::ServiceAccount, Kind::FrontProxyCa]).unwrap();
        assert!(both.values().all(|list| list.len() == 2));
        assert_eq!(pki.ca_hash(), old_ca, "the old one issues on");
        assert_eq!(Pki::load(dir.path()).unwrap().fingerprints(), both);
        assert_eq!(pki.update_keys(pki.generation(), &reversed(&both), None).unwrap(), KeyUpdate::Changed);
        assert_eq!(pki.update_keys(pki.generation(), &reversed(&both), None).unwrap(), KeyUpdate::Unchanged);
        assert_ne!(clone.ca_hash(), old_ca);
        assert!(pki.signer().verify(&token).is_ok());
        let new: Fingerprints = reversed(&both).into_iter().map(|(k, l)| (k, l[..1].to_vec())).collect();
        assert_eq!(pki.update_keys(pki.generation(), &new, None).unwrap(), KeyUpdate::Changed);
        assert_eq!(Pki::load(dir.path()).unwrap().fingerprints(), new);
        assert!(pki.signer().verify(&token).is_err(), "the key is gone");
        assert_eq!(pki.update_keys(pki.generation(), &old, None).unwrap(), KeyUpdate::Missing);
        assert_eq!(pki.load_rotation_state(), None);
        let state = State { number: 3, fingerprints: new, ..State::default() };
        pki.save_rotation_state(&state).unwrap();
        assert_eq!(Pki::load(dir.path()).unwrap().load_rotation_state(), Some(state));
    }

    #[test]
    fn new_keys_are_kept_until_the_state_contains_them() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let old = pki.fingerprints();
        let new = pki.add_for_rotation(&[Kind::Ca]).unwrap();
        assert_eq!(pki.update_keys(pki.generation(), &old, None).unwrap(), KeyUpdate::Postponed);
        assert_eq!(pki.fingerprints(), new.fingerprints);
        let mut changes = pki.changes();
        changes.mark_unchanged();
        let generation = pki.generation();
        drop(new);
        assert_eq!(
            pki.update_keys(generation, &old, None).unwrap(),
            KeyUpdate::Postponed,
            "an outdated decision"
        );
        assert!(changes.has_changed().unwrap(), "the server arranges its keys again");
        assert_eq!(pki.update_keys(pki.generation(), &old, None).unwrap(), KeyUpdate::Changed);
        assert_eq!(pki.fingerprints(), old);
    }

    #[test]
    fn missing_keys_are_received_from_another_server() {
        let a = tempfile::tempdir().unwrap();
        let b = tempfile::tempdir().unwrap();
        let first = Pki::create(a.path()).unwrap();
        let second = Pki::adopt(first.files(), b.path()).unwrap();
        let old = first.fingerprints();
        let both = first.add(&[Kind::Ca]).unwrap();
        assert_eq!(second.update_keys(second.generation(), &both, None).unwrap(), KeyUpdate::Missing);
        let pending =
            super::super::seal::PendingKeyRequest::new(&second.shared_secret(&old).unwrap(), 2, 1).unwrap();
        let shared_secret = first.shared_secret(&old).unwrap();
        let sealed =
            super::super::seal::seal(&first.files(), &shared_secret, &pending.request, 2, 1).unwrap();
        let files = pending.open(&second.shared_secret(&old).unwrap(), &sealed).unwrap();
        assert_eq!(second.update_keys(second.generation(), &both, Some(&files)).unwrap(), KeyUpdate::Changed);
        assert_eq!(second.ca_pem(), first.ca_pem());
    }

    #[test]
    fn clients_with_only_the_old_ca_verify_new_certificates_during_overlap() {
        use rustls::client::WebPkiServerVerifier;
        use rustls::client::danger::ServerCertVerifier;
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let roots_of = |pem: &str| {
            let mut roots = rustls::RootCertStore::empty();
            roots.add(crate::x509::identity::certificate_der(pem, "ca").unwrap()).unwrap();
            WebPkiServerVerifier::builder_with_provider(roots.into(), https::provider()).build().unwrap()
        };
        let old = roots_of(&pki.ca_pem());
        let both = pki.add(&[Kind::Ca]).unwrap();
        pki.update_keys(pki.generation(), &reversed(&both), None).unwrap();
        let new = roots_of(&pki.ca_pem());
        let judge = |verifier: &WebPkiServerVerifier| {
            let issued = pki.issue_server("s", &["s".to_owned()]).unwrap();
            let (chain, _) = crate::x509::identity::chain_and_key(&issued).unwrap();
            let now = rustls_pki_types::UnixTime::now();
            verifier.verify_server_cert(&chain[0], &chain[1..], &"s".try_into().unwrap(), &[], now).is_ok()
        };
        assert!(judge(&old) && judge(&new));
        let single = pki.fingerprints().into_iter().map(|(kind, list)| (kind, list[..1].to_vec())).collect();
        pki.update_keys(pki.generation(), &single, None).unwrap();
        assert!(!judge(&old) && judge(&new));
    }
}
