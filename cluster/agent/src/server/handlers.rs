//! What the request handlers of an extension share with those of the agent.

pub use super::auth::{Caller, of_certificate};
pub use super::local_volumes::respond;
pub use super::response::{Query, empty, text};
pub use super::tls::ClientCertificate;
