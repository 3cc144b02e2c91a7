//! Kinds of accounts, roles, secrets and certificates.

pub(crate) mod certificate_request;
pub(crate) mod pod_certificate_request;
pub(crate) mod rbac;
pub(crate) mod review;
pub(crate) mod secret;
pub(crate) mod service_account;
pub(crate) mod signer;
pub(crate) mod trust_bundle;
