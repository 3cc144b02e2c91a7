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
//! - `keys`: the keys of the cluster; `files`, `private_file`: their files; `authority`, `signer`: CAs and signing keys; `rsa`: new RSA keys
//! - `templates`, `issue`, `request`, `subject`, `der`: certificates; `identity`: a certificate with its key; `inspect`:
//!   certificate metadata
//! - `renew`, `presented`, `verify`, `client_certificate`, `tls`, `front_proxy`: identities and verifiers that
//!   follow key changes
//! - `rotation`, `change`, `seal`: rotation of keys without downtime
//! - `imported`: keys of a cluster of kubeadm or k3s; `exported`: keys for kubeadm; `external`: a serving certificate and client CAs of the user
//! - `token`, `join`, `kubeconfig`: credentials of new servers, nodes and clients
//! - `error`: errors

#![forbid(unsafe_code)]

mod authority;
mod certificate_token;
mod change;
mod client_certificate;
mod der;
mod error;
mod exported;
mod external;
mod files;
mod front_proxy;
mod identity;
mod imported;
mod inspect;
mod issue;
mod join;
mod keys;
mod kubeconfig;
mod presented;
mod private_file;
mod renew;
mod request;
pub mod rotation;
mod rsa;
mod seal;
mod signer;
mod subject;
mod templates;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod verify;

pub use certificate_token::CERTIFICATE_TOKEN;
pub use change::{KeyUpdate, NewKeys};
pub use client_certificate::{ClientCertificate, ClientTrust, OutOfDate};
pub use error::PkiError;
pub use exported::kubeadm_files;
pub use files::KeyFiles;
pub use front_proxy::ALLOWED_NAME as FRONT_PROXY;
pub use identity::IssuedCertificate;
pub use imported::{ImportedKeys, check_public_keys};
pub use inspect::{CertificateInfo, describe, not_after};
pub use join::{JoinError, join_member, join_server, pinned_ca, post_to_servers};
pub use keys::{Keys, Pki, SignersSnapshot};
pub use kubeconfig::{Access, Credentials, KubeconfigError, kubeconfig, read_users};
pub use private_file::write_private;
pub use request::{
    CertificateRequest, CsrError, Signer, check_encoded, has_valid_signature, subject_of_request,
};
pub use rsa::{RsaSize, generate_rsa_key};
pub use seal::{PendingKeyRequest, SealError, seal};
pub use signer::TokenAlgorithm;
pub use subject::{Subject, user_of_certificate};
pub use tls::PeerTls;
pub use token::{
    InvalidJoinToken, JoinRole, JoinToken, SINGLE_USE, TOKEN_SECRET_PREFIX, TokenOptions, ca_hash,
    ca_key_hash, random_text,
};
