//! Decoding, schemas, validation and policies, through the public interface of the crate.

mod fuzz;
mod kinds;
mod paths;
mod policy;
mod schema;
