//! The servers' part of fencing. The crate `fencing` has the protocol.
//!
//! - `decision`: which pods ask for fencing, also through their `workload`; `requests` writes that into their conditions
//! - `upgrade`: keeps the pods fenced that an earlier release has fenced unasked; `release`: removes fenced pods of lost nodes

mod decision;
pub(crate) mod release;
pub(crate) mod requests;
mod upgrade;
mod workload;
