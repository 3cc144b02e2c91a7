//! Authentication and response helpers for the request handlers of extensions.

pub use super::auth::{Caller, of_certificate};
pub use super::local_volumes::respond;
pub use super::response::{Query, empty, text};
pub use super::tls::ClientCertificate;
