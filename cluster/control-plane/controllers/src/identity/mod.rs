//! Controllers of certificates, service accounts, tokens and roles.

pub(crate) mod bootstrap_signer;
pub(crate) mod certificate_authorities;
pub(crate) mod certificates;
pub(crate) mod cluster_role;
pub(crate) mod legacy_token_cleaner;
pub(crate) mod pod_certificate_cleaner;
pub(crate) mod servers;
pub(crate) mod service_account;
pub(crate) mod service_account_tokens;
pub(crate) mod token_cleaner;
pub(crate) mod trust_bundle;
