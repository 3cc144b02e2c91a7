//! Tests of the whole crate, except for the controller's I/O: the end-to-end test covers that.

mod access;
mod acme;
mod backends;
mod differential;
mod documented;
mod gateways;
mod ingresses;
mod lab;
mod objects;
mod tables;
mod tenants;
mod traffic;
