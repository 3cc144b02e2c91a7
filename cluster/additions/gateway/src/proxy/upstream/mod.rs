//! The endpoints of the backends, and the connections to them.

pub(crate) mod backend_http1;
pub(crate) mod pool;
