//! Gets certificates from an ACME server (RFC 8555), within the rate limits of public ones.
//!
//! - `orders`: when to order; `issuance`: one order; `account`: the Secret of a namespace's account; `server`: HTTP

mod account;
mod issuance;
mod orders;
mod server;

pub use orders::Orders;
