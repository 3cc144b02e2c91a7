//! Steps about admission, identities and Secrets.

pub(crate) mod admission;
pub(crate) mod governance;
pub(crate) mod identity;
pub(crate) mod pod_certificates;
pub(crate) mod protection;
pub(crate) mod secrets;
pub(crate) mod webhook;
