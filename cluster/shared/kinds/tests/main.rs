//! Decoding, schemas, validation and policies, through the public interface of `kinds` and `api`.

mod definitions;
mod fuzz;
mod paths;
mod policy;
mod schema;
