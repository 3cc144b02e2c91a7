//! Tests of plans, and of proxies that serve them. The end-to-end test covers the controller's I/O.

mod access;
mod acme;
mod backends;
mod differential;
mod documented;
mod gateways;
mod ingresses;
mod lab;
mod local;
mod objects;
mod tables;
mod tenants;
mod traffic;
