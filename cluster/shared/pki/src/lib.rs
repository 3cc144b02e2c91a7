//! Public key infrastructure: CAs, certificates, the service accounts' signing key, join tokens, both sides of
//! joining, and kubeconfig files.
//!
//! A server stores four kinds of keys: the cluster CA, the peer CA of the Raft servers (so that client certificates
//! cannot connect to the peer port), the service accounts' signing key, and the front-proxy CA. During a rotation
//! there is an old and a new CA or key (see `rotation`): a file holds all certificates, or keys, of its kind, and the issuing one
//! comes first. The server's own certificates are issued at start, kept in memory, and renewed while it runs.
//!
//! Invariants:
//! - Private keys leave a server only encrypted for another member of the cluster, or to a server that joins with a token.
//! - Every step of a rotation keeps all certificates in use trusted by all parties.
//! - No clock separates the members of a cluster, and no time is remembered. Servers are verified without dates: they have the
//!   CA's key, so only a rotation excludes one. So are nodes, but outside of its dates the API accepts only the certificate
//!   that an existing Node lists. The dates of all other certificates are compared with the verifier's clock.
//!
//! - `keys`: the keys of the cluster; `files`, `private_file`: their files; `authority`, `signer`: CAs and signing keys; `new_keys`: new private keys
//! - `x509`: formats of certificates; `issue`, `request`: new ones; `tls`: identities and verifiers that follow key changes
//! - `rotation`: rotation of keys without downtime; `kubeadm`: keys in the layouts of kubeadm and k3s
//! - `token`, `join`, `kubeconfig`: credentials of new servers, nodes and clients; `error`: errors

#![forbid(unsafe_code)]

mod authority;
mod error;
mod files;
mod issue;
mod join;
mod keys;
mod kubeadm;
pub mod kubeconfig;
pub mod new_keys;
mod private_file;
mod request;
pub mod rotation;
mod signer;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod x509;

pub use error::PkiError;
pub use files::KeyFiles;
pub use https::pem;
pub use join::{JoinError, join_member, join_server, pinned_ca, post_to_servers};
pub use keys::{Keys, Pki, SignersSnapshot};
pub use kubeadm::exported::kubeadm_files;
pub use kubeadm::imported::{ImportedKeys, check_public_keys};
pub use kubeconfig::{Access, Credentials, KubeconfigError, kubeconfig, read_users};
pub use private_file::write_private;
pub use request::{
    CertificateRequest, CsrError, Signer, check_encoded, has_valid_signature, subject_of_request,
};
pub use rotation::change::{KeyUpdate, NewKeys};
pub use rotation::seal::{PendingKeyRequest, SealError, seal};
pub use signer::TokenAlgorithm;
pub use tls::PeerTls;
pub use tls::certificate_token::CERTIFICATE_TOKEN;
pub use tls::client_certificate::{ClientCertificate, ClientTrust, OutOfDate};
pub use tls::front_proxy::ALLOWED_NAME as FRONT_PROXY;
pub use token::{
    InvalidJoinToken, JoinRole, JoinToken, SINGLE_USE, TOKEN_SECRET_PREFIX, TokenOptions, ca_hash,
    ca_key_hash, random_text,
};
pub use x509::identity::IssuedCertificate;
pub use x509::inspect::{CertificateInfo, describe, not_after};
pub use x509::subject::{Subject, user_of_certificate};
