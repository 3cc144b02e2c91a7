//! Volumes whose files come from the API: ConfigMaps, Secrets, the downward API, tokens and certificates.

pub(crate) mod atomic;
pub(crate) mod certificates;
pub mod content;
pub(crate) mod large;
pub(crate) mod nested;
pub(crate) mod signing_key;
pub(crate) mod token;
mod trust_bundle;
