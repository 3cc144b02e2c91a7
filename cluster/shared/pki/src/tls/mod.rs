//! TLS configurations. All of them use ring.
//!
//! Its children renew, present and verify certificates while the keys of the cluster change.

pub(crate) mod certificate_token;
pub(crate) mod client_certificate;
mod external;
pub(crate) mod front_proxy;
mod renew;
mod verify;

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::CertificateDer;

use super::error::PkiError;
use super::keys::Pki;
use super::x509::identity::{IssuedCertificate, chain_and_key};
use renew::AutoRenewedCertificate;
use verify::{CaPurpose, CurrentRoots, roots};

/// Name in every peer certificate: peers are verified by their CA, not by their address.
const PEER_NAME: &str = "peer.trireme.internal";

/// Mutual TLS of the Raft peers.
#[derive(Clone)]
pub struct PeerTls {
    /// Configuration of the peer listener, which requires a peer certificate.
    pub server: Arc<ServerConfig>,
    /// Configuration of connections to peers.
    pub client: Arc<ClientConfig>,
    /// Server name in every peer certificate.
    pub server_name: String,
}

/// Disables session resumption. A resumed session is not verified again, so a certificate that has expired, or whose
/// CA was removed, would still be accepted. Important clients keep their connections open anyway.
fn without_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

impl Pki {
    /// Returns the TLS configurations for mutual authentication of Raft peers.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn peer_tls(&self, name: &str) -> Result<PeerTls, PkiError> {
        let common_name = format!("trireme:peer:{name}");
        let identity = AutoRenewedCertificate::new(self, "Raft peer", move |pki| {
            pki.issue_peer(&common_name, PEER_NAME)
        })?;
        let trust = || CurrentRoots::new(self, CaPurpose::Peers);
        let mut server = ServerConfig::builder_with_provider(https::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(trust().for_clients()))
            .with_cert_resolver(identity.clone());
        without_resumption(&mut server);
        let mut client = trust().for_servers().with_client_cert_resolver(identity);
        client.resumption = Resumption::disabled();
        Ok(PeerTls { server: Arc::new(server), client: Arc::new(client), server_name: PEER_NAME.to_owned() })
    }

    /// TLS configuration of the API listener. Client certificates are optional.
    pub fn api_tls(&self, common_name: &str, names: Vec<String>) -> Result<ServerConfig, PkiError> {
        let common_name = common_name.to_owned();
        let identity = AutoRenewedCertificate::new(self, "API server", move |pki| {
            pki.issue_server(&common_name, &names)
        })?;
        let mut config = https::server_config()
            .with_client_cert_verifier(self.clients_and_front_proxies())
            .with_cert_resolver(identity);
        without_resumption(&mut config);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    /// TLS configuration of connections to the agents, with the identity that they expect of an API server.
    pub fn agent_tls(&self) -> Result<ClientConfig, PkiError> {
        self.node_tls(Pki::issue_agent_client, CurrentRoots::new(self, CaPurpose::Nodes).for_servers())
    }

    /// TLS configuration of connections to the API of other servers, as an administrator.
    pub fn server_client_tls(&self) -> Result<ClientConfig, PkiError> {
        let identity = AutoRenewedCertificate::new(self, "client of the servers", |pki| {
            pki.issue_client("trireme:server", &["system:masters"])
        })?;
        let mut config =
            CurrentRoots::new(self, CaPurpose::Nodes).for_servers().with_client_cert_resolver(identity);
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Like [`Pki::agent_tls`], but verifies only certificates that name the cluster's CA: kubelets sign their own by default.
    /// A node can direct these connections to any server, so their identity may only use the API of kubelets.
    pub fn kubelet_tls(&self) -> Result<ClientConfig, PkiError> {
        let current = CurrentRoots::new(self, CaPurpose::Nodes);
        self.node_tls(
            |pki| pki.issue_client("trireme:kubelet-client", &["trireme:kubelet-clients"]),
            https::config_with_check(move |leaf, between, name, now| {
                let roots = current.get();
                if roots.is_named_in([leaf].into_iter().chain(between)) {
                    roots.verify_server(leaf, between, name, now)
                } else {
                    Ok(())
                }
            }),
        )
    }

    /// Returns whether a chain claims to come from the cluster's CA.
    pub fn names_cluster_ca(&self, chain: &[CertificateDer<'_>]) -> bool {
        roots(&self.keys().cluster).is_named_in(chain.iter())
    }

    fn node_tls(
        &self,
        issue: fn(&Pki) -> Result<IssuedCertificate, PkiError>,
        builder: https::ClientBuilder,
    ) -> Result<ClientConfig, PkiError> {
        let identity = AutoRenewedCertificate::new(self, "client of the nodes", issue)?;
        let mut config = builder.with_client_cert_resolver(identity);
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }

    /// TLS configuration of a client of the API servers with this identity.
    pub(super) fn client_tls(&self, identity: &IssuedCertificate) -> Result<ClientConfig, PkiError> {
        let (chain, key) = chain_and_key(identity)?;
        Ok(https::config_with_roots(roots(&self.keys().cluster)).with_client_auth_cert(chain, key)?)
    }
}
