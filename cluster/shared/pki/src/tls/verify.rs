//! Certificate verification that follows CA changes: every handshake uses the current CAs.

use std::sync::Arc;

use arc_swap::ArcSwap;
use https::{ClientBuilder, ClientVerifier, Roots, Usage};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::authority::Authorities;
use crate::keys::{Keys, Pki};

/// Purpose of the CAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CaPurpose {
    Cluster,
    /// The cluster CAs, for the certificates of nodes.
    Nodes,
    Peers,
    FrontProxies,
}

impl CaPurpose {
    fn roots(self, keys: &Keys) -> Roots {
        match self {
            CaPurpose::Cluster => roots(&keys.cluster),
            CaPurpose::Nodes => roots(&keys.cluster).at_any_time(),
            CaPurpose::Peers => roots(&keys.peers).at_any_time(),
            CaPurpose::FrontProxies => roots(&keys.front_proxies),
        }
    }
}

pub(super) fn roots(authorities: &Authorities) -> Roots {
    Roots::default().with(authorities.all().iter().map(|authority| authority.der().clone())).valid_early()
}

impl Pki {
    /// Returns a verifier for the certificates of Raft peers, for any point in time, with the current CAs.
    pub fn peer_trust(&self) -> impl Fn(&[CertificateDer<'_>], UnixTime) -> bool + use<> {
        let trust = CurrentRoots::new(self, CaPurpose::Peers);
        move |chain: &[CertificateDer<'_>], at: UnixTime| {
            let leaf = chain.split_first();
            leaf.is_some_and(|(leaf, between)| trust.get().verify(leaf, between, Usage::Client, at).is_ok())
        }
    }
}

/// The CAs of one purpose, parsed again when the keys change.
pub(super) struct CurrentRoots {
    pki: Pki,
    purpose: CaPurpose,
    parsed: ArcSwap<(Arc<Keys>, Roots)>,
}

impl CurrentRoots {
    pub(super) fn new(pki: &Pki, purpose: CaPurpose) -> CurrentRoots {
        let keys = pki.keys();
        let parsed = ArcSwap::from_pointee((keys.clone(), purpose.roots(&keys)));
        CurrentRoots { pki: pki.clone(), purpose, parsed }
    }

    pub(super) fn get(&self) -> Roots {
        let keys = self.pki.keys();
        let parsed = self.parsed.load();
        if Arc::ptr_eq(&keys, &parsed.0) {
            return parsed.1.clone();
        }
        let roots = self.purpose.roots(&keys);
        self.parsed.store(Arc::new((keys, roots.clone())));
        roots
    }

    /// Returns a verifier that sends no names of CAs: they may change, and clients then send the certificate that they have.
    pub(super) fn for_clients(self) -> ClientVerifier {
        ClientVerifier::new(move |leaf, between, now| self.get().verify(leaf, between, Usage::Client, now))
    }

    /// Begins the configuration of a client of servers with these CAs.
    pub(super) fn for_servers(self) -> ClientBuilder {
        https::config_with_check(move |leaf, between, name, now| {
            self.get().verify_server(leaf, between, name, now)
        })
    }
}
