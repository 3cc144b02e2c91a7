//! Tests of the API over real sockets, with servers in this process. They are one test binary, because each binary
//! would compile the server's generic code again.

mod additions;
mod admission;
mod aggregation;
mod fairness;
mod nodes;
mod operation;
mod reference;
mod requests;
mod security;
mod support;
mod with_controllers;

test_support::sandbox!();
