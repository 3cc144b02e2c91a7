//! Tests of the whole crate, except for the controller's I/O: the end-to-end test covers that.

mod acme;
mod gateways;
mod ingresses;
mod lab;
mod objects;
mod traffic;
