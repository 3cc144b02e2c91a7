//! The servers' part of fencing. The crate `fencing` has the protocol.

pub(crate) mod release;
pub(crate) mod requests;
